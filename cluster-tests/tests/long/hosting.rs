//! `docs/guides/hosting.md` works with its example, a real gateway and a stand-in for WhatsApp.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use cluster_tests::{Cluster, binary, checkout, read_checkout, until};

use super::moving_in::Installation;
use crate::owners::Owner;

const SWITCH: &str = "10.87.0.254";

/// Prints the text of the QR code that the command line has drawn.
const CAMERA: &str = r#"
const lines = process.argv[2].split("\n"), side = 4 * lines[0].length;
const pixels = new Uint8ClampedArray(4 * side * side).map((_, at) => {
  const [x, y] = [(at >> 2) % side >> 2, (at >> 2) / side >> 2];
  return ["█▀", "█▄"][y % 2].includes(lines[y >> 1][x]) ? 255 : 0;
});
const decode = require(process.argv[1] + "/jsqr");
console.log(decode(pixels, side, side, { inversionAttempts: "dontInvert" }).data);
"#;

/// A cluster with the agent `cedar/bot` of `examples/customer.yaml`, for invited guests.
pub struct Cedar {
    services: [Child; 2],
    installation: Installation,
    pub cluster: Cluster,
}

impl Cedar {
    pub fn open() -> Self {
        let (cluster, installation) = Installation::on_one_node(Cluster::hosts(1));
        let start = |script: &str, args: &[&str]| {
            let mut node = cluster.command_at_switch(installation.0.join("node"));
            node.arg(checkout(script)).args(args).stdout(Stdio::null()).spawn().unwrap()
        };
        let folder = installation.0.to_str().unwrap();
        let services = [
            start("cluster-tests/gateways/echo-model.mjs", &[SWITCH, "8086"]),
            start("cluster-tests/gateways/whatsapp-service.mjs", &[folder, SWITCH, "8088"]),
        ];
        let cedar = Self { services, installation, cluster };
        let environment = until(120, "the stand-in", || {
            Some(cedar.whatsapp("environment", "")).filter(|it| !it.is_empty())
        });
        // The stand-ins have a private address.
        let example = read_checkout("examples/customer.yaml")
            .replace("network: internet", "network: all")
            .replace("runtime: openclaw", "runtime: openclaw\n        network: all")
            .replace("https://models.example.com", &format!("http://{SWITCH}:8086"))
            .replace("audience: everyone", "audience: invited")
            .replace("whatsapp: {}", r#"whatsapp: {me: "+15550111"}"#)
            .replace("main/large", &format!("main/large\n        environment: {environment}"));
        let cluster = &cedar.cluster;
        let manifest = cluster.shared().join("customer.yaml");
        fs::write(&manifest, example).unwrap();
        assert_eq!(cluster.cli_with(&["secret", "set", "cedar/provider"], "made-up").code, 0);
        cluster.ok(&["apply", "-f", manifest.to_str().unwrap(), "--no-wait"]);
        cedar.await_channel("not linked");
        cedar
    }

    /// Calls a route of `cluster-tests/gateways/whatsapp-service.mjs`.
    pub fn whatsapp(&self, route: &str, body: &str) -> String {
        let url = format!("http://{SWITCH}:8088/{route}");
        printed(self.cluster.command_at_switch("curl").args([
            "-s",
            "--noproxy",
            "*",
            "--data-raw",
            body,
            &url,
        ]))
    }

    /// Returns when the stranger waits for admission.
    pub fn let_a_stranger_write(&self) {
        self.whatsapp("stranger", "hello");
        until(180, "the stranger", || {
            self.cluster.ok(&["agent", "admit", "cedar/bot"]).contains("Ada").then_some(())
        });
    }

    pub fn await_channel(&self, state: &str) {
        let line = format!("whatsapp {state}");
        until(400, &line, || {
            self.cluster.ok(&["agent", "get", "cedar/bot"]).contains(&line).then_some(())
        });
    }

    /// Runs `agent login`, lets the code change, and scans the second code.
    fn link(&self, owner: &Owner, options: &[&str]) {
        let tools = printed(&mut Command::new(checkout("cluster-tests/tools/install-page-tools")));
        let mut login = self.cluster.command_at_switch(binary());
        login.args(["agent", "login", "cedar/bot", "whatsapp", "--context"]).arg(&owner.context);
        let mut login = login.args(options).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(login.stdout.take().unwrap()).lines().map(Result::unwrap);
        let mut next_code = || {
            let picture: Vec<String> =
                lines.by_ref().take_while(|it| it.starts_with('█')).collect();
            let mut node = Command::new(self.installation.0.join("node"));
            printed(node.args(["--eval", CAMERA, tools.trim(), &picture.join("\n")]))
        };
        let first = next_code();
        self.whatsapp("next-code", "");
        let second = next_code();
        assert_ne!(first, second);
        assert_eq!(self.whatsapp("scan", &second), "linked");
        assert_eq!(lines.last().unwrap(), "whatsapp of agent cedar/bot is linked");
        assert!(login.wait().unwrap().success());
        self.await_channel("connected");
    }
}

impl Drop for Cedar {
    fn drop(&mut self) {
        if std::thread::panicking() {
            #[allow(clippy::print_stderr, reason = "a failed test shows its agent")]
            for about in ["logs", "get"] {
                eprintln!("{}", self.cluster.cli(&["agent", about, "cedar/bot"]).out);
            }
        }
        for service in &mut self.services {
            let _ = service.kill().and_then(|()| service.wait());
        }
    }
}

fn printed(command: &mut Command) -> String {
    String::from_utf8(command.stderr(Stdio::inherit()).output().unwrap().stdout).unwrap()
}

#[test]
fn a_customer_links_whatsapp_admits_a_guest_gets_a_bill_and_leaves() {
    let cedar = Cedar::open();
    let cluster = &cedar.cluster;
    let maria = Owner::new(cluster);
    let guest_gets = |message: &str, text: &str| {
        let reply = cedar.whatsapp("customer", message);
        assert!(reply.contains(text), "{reply}");
    };
    cedar.link(&maria, &[]);
    maria.sees("agent login cedar/bot whatsapp", "was linked already");
    cedar.let_a_stranger_write();
    maria.sees("agent admit cedar/bot", "Ada <b>");
    maria.sees("agent admit cedar/bot +15550100", "answers");
    guest_gets("question one", "question one");
    for command in ["/config", "!id", "/reset"] {
        maria.sees(&format!("agent send cedar/bot {command}"), "Message from maria");
    }
    cedar.link(&maria, &["--relink"]);
    // OpenClaw misses the end of a link while it still connects.
    guest_gets("question again", "question again");
    cedar.whatsapp("unlink", "");
    cedar.await_channel("not linked");
    cedar.link(&maria, &[]);
    guest_gets("question two", "question two");

    let month = printed(Command::new("date").args(["-u", "+%Y-%m"]));
    let bill = ["usage", "cedar", "--month", month.trim(), "-o", "csv"];
    until(120, "the bill", || cluster.ok(&bill).contains("large").then_some(()));
    cluster.ok(&["fleet", "delete", "cedar", "--with-agents", "1", "--purge"]);
    maria.is_refused("agent list", "revoked");
    assert!(cluster.ok(&bill).contains("large"));
}
