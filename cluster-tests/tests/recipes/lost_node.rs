//! Each documented client finishes its work after the node that it calls has lost its power.
//!
//! All clients call the leader n1 first. The `setup` of their agents lasts until the power cut, so
//! that each client is in the middle of a call by then.

#![allow(clippy::print_stdout, reason = "the log shows how long each client took")]

use std::{fs, process::Command, time::Instant};

use cluster_tests::{checkout, read_checkout, until, until_deadline};

use super::{Desk, assert_output, generated_client};
use crate::{
    clients::{Site, example, output_of, tools},
    overview::Running,
    provisioning,
};

/// Number of the agents that all clients create.
const AGENTS: usize = 11;

/// A client that runs.
struct Run {
    name: &'static str,
    /// A text that the client prints only after a call to another node has succeeded.
    proof: &'static str,
    log: String,
    process: Running,
}

impl Run {
    fn said(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Returns whether the client has printed a text. Fails if the client has failed.
    fn has_said(&mut self, text: &str) -> bool {
        let end = self.process.0.try_wait().unwrap();
        assert!(end.is_none_or(|it| it.success()), "{}: {}", self.name, self.said());
        self.said().contains(text)
    }
}

impl Desk {
    fn spawn(&self, name: &'static str, proof: &'static str, command: &mut Command) -> Run {
        let log: String = self.site.path(&format!("{name}.log"));
        let file = fs::File::create(&log).unwrap();
        let process = command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
        Run { name, proof, log, process: Running(process) }
    }

    /// Starts the examples of the manual, whose agents get the command `hold` as their setup.
    fn spawn_examples(&self, hold: &str) -> Vec<Run> {
        let site = &self.site;
        let runtime: String = provisioning::command_runtime(site);
        let mut shop = provisioning::shop(site, &format!(r#"{runtime}, "setup": {hold:?}"#));
        let mut runs = vec![self.spawn("Python", "hello from large", &mut shop)];
        let bot =
            format!("runtime: command, command: [sh, {}], setup: {hold}", site.path("bot.sh"));
        for (heading, program, file, fleet) in
            [("curl", "bash", "a.sh", "alder"), ("Node.js", "node", "a.mjs", "aspen")]
        {
            let text = example(heading).replace("runtime: nanobot", &bot).replace("cedar", fleet);
            let file: String = site.write(file, &text);
            runs.push(self.spawn(heading, "hello from large", site.client(program).arg(file)));
        }
        let in_spec = format!("setup: {{ command: {hold:?} }}, runtime:");
        for (heading, file, setup) in [
            ("gRPC from Python", "task.py", &format!("setup: {hold}, runtime:")),
            ("Connect from TypeScript", "task.mts", &in_spec),
        ] {
            let (commands, program) = generated_client(heading);
            site.write(file, &program.replace("runtime:", setup));
            runs.push(self.spawn(heading, "42\n", self.command("bash").args(["-ec", &commands])));
        }
        site.cluster.ok(&["fleet", "create", "demo"]);
        let file =
            site.write("grpc.cjs", &example("gRPC from Node.js").replace("runtime:", &in_spec));
        let mut node: Command = site.client("node");
        node.env("NODE_PATH", tools().join("node_modules"))
            .args([file, site.path("deployer.json")]);
        runs.push(self.spawn("gRPC from Node.js", "runs on", &mut node));
        runs
    }

    fn spawn_recipes(&self, hold: &str, viewer_token: &str) -> [Run; 2] {
        let manifest: String = read_checkout("examples/opentofu/shop.yaml")
            .replace("runtime:", &format!("setup: {hold}, runtime:"));
        self.site.write("opentofu/shop.yaml", &manifest);
        output_of(&mut self.tofu(viewer_token, "init"));
        let manifest = format!(
            "fleets: {{elm: {{agents: {{a: {{runtime: command, command: [cat], setup: {hold}}}}}}}}}"
        );
        let mut ansible: Command = self.command("ansible-playbook");
        ansible.arg(checkout("examples/ansible/apply.yml"));
        ansible.args(["-e", &format!("fleet_manifest={}", self.site.write("elm.yaml", &manifest))]);
        let mut tofu: Command = self.tofu(viewer_token, "apply -auto-approve");
        [
            self.spawn("Ansible", "changed=1", &mut ansible),
            self.spawn("OpenTofu", "Apply complete", &mut tofu),
        ]
    }
}

#[test]
fn slow_each_client_survives_the_loss_of_the_node_that_it_calls() {
    let mut desk = Desk::start(Site::with_nodes(3, "default", |_| String::new()));
    let cluster = &desk.site.cluster;
    cluster.ok(&["node", "cordon", "n1"]);
    let token: String = cluster.ok(&["access", "grant", "tofu", "--role=viewer", "--token"]);
    let wait = format!("until [ -e {} ]; do sleep 1; done", desk.site.path("go"));
    let hold = format!("sh {}", desk.site.write("hold.sh", &wait));
    let mut runs: Vec<Run> = desk.spawn_recipes(&hold, &token).into();
    runs.extend(desk.spawn_examples(&hold));
    until(120, "a call of each client at n1", || {
        assert!(!runs.iter_mut().any(|it| it.has_said(it.proof)), "a client has not waited");
        let agents = cluster.agents()?;
        let held = agents.iter().filter(|it| it["state"] == "STATE_PROVISIONING").count();
        let calls = cluster.connections(1, "10.87.0.254").matches("ESTAB").count();
        (held == AGENTS && calls >= runs.len()).then_some(())
    });

    let cut: Instant = Instant::now();
    desk.site.cluster.power_off(1);
    desk.site.write("go", "");
    until_deadline(15, "the end of the calls of Python", || {
        let mut pythons = runs.iter_mut().filter(|it| it.name.ends_with("Python"));
        pythons.all(|it| it.has_said("repeating")).then_some(())
    });
    let mut open: Vec<&mut Run> = runs.iter_mut().collect();
    until(120, "the work of all clients without n1", || {
        for run in open.extract_if(.., |it| it.has_said(it.proof)) {
            println!("{} has gone on after {:.1?}", run.name, cut.elapsed());
        }
        open.is_empty().then_some(())
    });
    let plan = desk.tofu(&token, "plan -detailed-exitcode").output().unwrap();
    assert_output(&plan, 0, "No changes");

    // A purge waits for the lost node.
    desk.site.cluster.power_on(1);
    for run in &mut runs {
        let end = until(120, run.name, || run.process.0.try_wait().unwrap());
        assert!(end.success(), "{}: {}", run.name, run.said());
    }
}
