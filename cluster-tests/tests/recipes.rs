//! The recipes run as written: generated clients, the playbook of Ansible and the module of
//! OpenTofu. They share one node, on which the command line also shows its other forms.

mod lost_node;

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use cluster_tests::{binary, checkout, read_checkout};
use serde_json::Value;

use crate::clients::{API, Site, output_of};

const INSTALLER: &str = "cluster-tests/tools/install-recipe-tools";

/// The machine of an operator, with the tools and the context of a deployer.
struct Desk {
    site: Site,
    tools: PathBuf,
}

#[track_caller]
fn assert_output(output: &Output, code: i32, text: &str) {
    let said = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it)).concat();
    assert!(output.status.code() == Some(code) && said.contains(text), "{}: {said}", output.status);
}

/// Returns the program below a heading of the manual, after its commands but the first, which
/// installs packages.
fn generated_client(heading: &str) -> (String, String) {
    let page: String = read_checkout("docs/reference/api.md");
    let (_, section) = page.split_once(&format!("\n### {heading}\n")).unwrap();
    let block = |at: usize| section.split("```").nth(at).unwrap().split_once('\n').unwrap().1;
    let (install, commands) = block(1).split_once('\n').unwrap();
    for package in install.split(' ').skip(2) {
        assert!(read_checkout(INSTALLER).contains(package), "nobody installs {package}");
    }
    (commands.into(), block(3).into())
}

impl Desk {
    fn start(site: Site) -> Self {
        let tools: PathBuf = output_of(&mut Command::new(checkout(INSTALLER))).trim().into();
        let context: String = site.path("deployer.json");
        site.cluster.ok(&["access", "grant", "app", "--role", "deployer", "--save", &context]);
        symlink(checkout("proto"), site.path("proto")).unwrap();
        symlink(tools.join("node_modules"), site.path("node_modules")).unwrap();
        output_of(site.client("cp").arg("-r").arg(checkout("examples/opentofu")).arg("."));
        Self { site, tools }
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let folders = [self.tools.join("bin"), binary().parent().unwrap().into()];
        let path: String = std::env::var("PATH").unwrap();
        let path = std::env::join_paths(folders.into_iter().chain(std::env::split_paths(&path)));
        let mut command: Command = self.site.client(program);
        command.env("PATH", path.unwrap()).env("HOME", self.site.path("")).env("LC_ALL", "C.UTF-8");
        for name in ["CONTEXT", "FLEET_CLUSTER_CONTEXT"] {
            command.env(name, self.site.path("deployer.json"));
        }
        command.env("FLEET_CLUSTER_FIRST_TRIAL", "0").env("npm_config_update_notifier", "false");
        command
    }

    fn generated_clients_await_a_task(&self) {
        for (heading, file, taken) in [
            ("gRPC from Python", "task.py", "ALREADY_EXISTS"),
            ("Connect from TypeScript", "task.mts", "[already_exists]"),
        ] {
            let (commands, program) = generated_client(heading);
            self.site.write(file, &program);
            let out: String = output_of(self.command("bash").args(["-ec", &commands]));
            assert_eq!(out.trim(), "42", "{heading}");
            let again = ["-ec", commands.lines().last().unwrap()];
            assert_output(&self.command("bash").args(again).output().unwrap(), 1, taken);
        }
    }

    fn id_of(&self, fleet: &str) -> String {
        let got: Value = self.site.cluster.json(&["fleet", "get", fleet]);
        got["fleet"]["uniqueId"].as_str().unwrap().into()
    }

    /// Returns the command `tofu WORDS` for the module of the manual.
    fn tofu(&self, viewer_token: &str, words: &str) -> Command {
        let mut tofu: Command = self.command(self.tools.join("opentofu/bin/tofu"));
        tofu.env("TF_VAR_api", API).env("TF_VAR_viewer_token", viewer_token.trim());
        tofu.arg("-chdir=opentofu").args(words.split(' ')).arg("-no-color");
        tofu
    }

    fn ansible_reports_only_changes(&self) {
        let play = |agents: &str, options: &[&str]| -> Output {
            let manifest = format!("fleets: {{birch: {{agents: {{{agents}}}}}}}");
            let file: String = self.site.write("a b.yaml", &manifest);
            let mut ansible: Command = self.command("ansible-playbook");
            ansible.arg(checkout("examples/ansible/apply.yml")).args(options);
            ansible.args(["-e", &format!("fleet_manifest='{file}'")]).output().unwrap()
        };
        // The fleet has another agent, which the manifest does not state.
        let agent = "new: {runtime: exec, command: [sleep, infinity]}";
        assert_output(&play(agent, &["--check"]), 0, "changed=1");
        assert_output(&play(agent, &[]), 0, "changed=1");
        let with_id = |id: &str| play(agent, &["-e", &format!("{{fleet_ids: [{id:?}]}}")]);
        assert_output(&with_id(&self.id_of("birch")), 0, "changed=0");
        assert_output(&with_id("fleets/birch@1-1"), 2, "ID_MISMATCH");
        assert_output(&play("new: {runtme: command}", &[]), 2, "runtme");
        let broken = "new: {runtime: exec, command: [/bin/false]}";
        assert_output(&play(broken, &[]), 2, "stays stopped");
        assert_output(&play(broken, &["--check"]), 2, "stays stopped");
    }

    fn opentofu_notices_a_deleted_agent(&self) {
        let cluster = &self.site.cluster;
        let grant = ["access", "grant", "tofu", "--role", "viewer", "--fleet", "shop", "--token"];
        let token: String = cluster.ok(&grant);
        let tofu = |words: &str| -> Output { self.tofu(&token, words).output().unwrap() };
        let (plan, apply) = ("plan -detailed-exitcode -out=saved", "apply -auto-approve");
        assert_output(&tofu("init"), 0, "initialized");
        assert_output(&tofu(apply), 0, "shop/worker-2 created");
        assert_output(&tofu(plan), 0, "No changes");
        // The second round shows that a repair leaves nothing behind that hides the next loss.
        for agent in ["shop/worker-2", "shop/boss"] {
            cluster.ok(&["agent", "delete", agent]);
            assert_output(&tofu(plan), 2, "missing_agents");
            assert_output(&tofu(apply), 0, &format!("{agent} created"));
            assert_output(&tofu(plan), 0, "No changes");
        }
        let manifest: String = read_checkout("examples/opentofu/shop.yaml");
        self.site.write("opentofu/shop.yaml", &format!("# Another comment.\n{manifest}"));
        assert_output(&tofu(plan), 0, "No changes");
        self.site.write("opentofu/shop.yaml", &manifest.replace("count: 2", "count: 2, colr: 1"));
        assert_output(&tofu(apply), 1, "colr");
        assert_output(&tofu(plan), 2, "tainted");
        self.site.write("opentofu/shop.yaml", &manifest);
        let with_id = |id: &str| tofu(&format!("{apply} -var=fleet_ids=[{id:?}]"));
        assert_output(&with_id("fleets/shop@1-1"), 1, "ID_MISMATCH");
        assert_output(&with_id(&self.id_of("shop")), 0, "Apply complete");
        self.site.write("opentofu/shop.yaml", &manifest.replace("count: 2", "count: 2001"));
        assert_output(&tofu(plan), 2, "missing_agents");
    }

    fn commands_take_a_group(&self) {
        let cluster = &self.site.cluster;
        let file: String = self.site.write(
            "pool.yaml",
            "fleets: {pool: {agents: {boss: &a {runtime: exec, \
             command: [sh, -c, 'echo up; exec sleep 999']}, w: {<<: *a, count: 2}}}}",
        );
        cluster.ok(&["apply", &file]);
        let mut logs: Command = self.command(binary());
        let logs = logs.args(["agent", "logs", "-f", "pool/w-*"]).stdout(Stdio::piped());
        let mut logs = logs.spawn().unwrap();
        let lines = BufReader::new(logs.stdout.take().unwrap()).lines().map(Result::unwrap);
        let mut lines: Vec<String> = lines.filter(|it| it.ends_with("| up")).take(2).collect();
        logs.kill().unwrap();
        logs.wait().unwrap();
        lines.sort();
        assert_eq!(lines, ["pool/w-1 | up", "pool/w-2 | up"]);
        let last: String = cluster.ok(&["agent", "logs", "pool/w-*"]);
        assert!(lines.iter().all(|it| last.contains(it)) && !last.contains("boss"), "{last}");

        let stopped = || -> Vec<bool> {
            let all: Value = cluster.json(&["agent", "list", "pool"]);
            let is_stopped = |it: &Value| it["desiredState"] == "DESIRED_STATE_STOPPED";
            all["agents"].as_array().unwrap().iter().map(is_stopped).collect()
        };
        cluster.ok(&["agent", "stop", "pool/w-*"]);
        assert_eq!(stopped(), [false, true, true]);
        assert_eq!(cluster.cli(&["agent", "start", "pool/w-*", "pool/x-*"]).code, 4);
        assert_eq!(cluster.cli(&["agent", "delete", "pool/w-*"]).code, 1);
        assert_eq!(stopped(), [false, true, true]);
        cluster.ok(&["agent", "start", "pool/w-*"]);
        assert_eq!(stopped(), [false; 3]);
        let restarted = cluster.cli(&["agent", "restart", "pool/w-*", "--now"]);
        let count = restarted.err.matches("was restarted").count();
        assert_eq!((restarted.code, count), (0, 2), "{restarted:?}");
        // A directory has this name, too.
        let bare = self.command(binary()).args(["delete", "opentofu", "--yes"]).output().unwrap();
        assert_output(&bare, 2, "./shop");
        cluster.ok(&["delete", &file, "--with-agents", "3"]);
        assert_eq!(cluster.cli(&["fleet", "get", "pool"]).code, 4);
    }

    fn lists_take_a_fleet_in_both_forms(&self) {
        let cluster = &self.site.cluster;
        for command in ["task list", "schedule list", "events"] {
            for fleet in ["none", "--fleet=none"] {
                let words: Vec<&str> = command.split(' ').chain([fleet]).collect();
                assert_eq!(cluster.cli(&words).code, 4, "{words:?}");
            }
        }
        let tasks: Value = cluster.json(&["task", "list", "--fleet", "maple"]);
        assert_eq!(tasks["tasks"].as_array().unwrap().len(), 1, "{tasks}");
        assert_eq!(cluster.cli_with(&["secret", "set", "maple/pin"], "12345678").code, 0);
        assert!(cluster.ok(&["secret", "list", "--fleet", "maple"]).contains("pin"));
        assert!(!cluster.ok(&["secret", "list", "--fleet", "birch"]).contains("pin"));
    }
}

#[test]
fn the_recipes_run_as_written() {
    let desk = Desk::start(Site::start(|_| String::new()));
    desk.generated_clients_await_a_task();
    desk.ansible_reports_only_changes();
    desk.opentofu_notices_a_deleted_agent();
    desk.commands_take_a_group();
    desk.lists_take_a_fleet_in_both_forms();
}

#[test]
fn the_map_of_the_api_names_calls_that_exist() {
    let protos = fs::read_dir(checkout("proto/fleet/v1")).unwrap();
    let protos: String = protos.map(|it| fs::read_to_string(it.unwrap().path()).unwrap()).collect();
    let page: String = read_checkout("docs/reference/api.md");
    let map: &str = page.split("\n## ").nth(1).unwrap();
    for row in map.lines().filter(|it| it.contains('`')) {
        let mut names = row.split('`').skip(1).step_by(2);
        let (_, service) =
            protos.split_once(&format!("\nservice {} {{", names.next().unwrap())).unwrap();
        let (service, _) = service.split_once("\n}").unwrap();
        assert!(names.all(|call| service.contains(&format!("rpc {call}("))), "{row}");
    }
    for rest in protos.split("\nservice ").skip(1) {
        let service: &str = rest.split(' ').next().unwrap();
        // Only machines call this service.
        assert!(service == "JoinService" || map.contains(service), "the map lacks {service}");
    }
}
