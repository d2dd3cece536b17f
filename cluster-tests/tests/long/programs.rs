//! The real command-line programs work with a fake model, alone and as `examples/review.yaml`.
//!
//! `FLEET_RUNTIMES` names the folder with their installations, which `scripts/gate` makes.

use std::{fs, process::Child};

use cluster_tests::{Cluster, host_of, until};

use super::moving_in::Installation;
use crate::models::{KEY, URL, bring, shell};

const RUNTIMES: [&str; 6] = ["claude-code", "codex", "gemini-cli", "qwen-code", "kilo", "nanobot"];
/// Succeeds if the settings of a program name the MCP server.
const HAS_SERVER: &str =
    "grep -qs $FLEET_URL/mcp .*/settings.json .*/config.* .config/kilo/kilo.json";

/// A cluster with the programs, and the model of `agents/provider/tools.py` beside the hosts.
pub struct Workshop {
    model: Child,
    /// The mounts must go before the folder of the cluster, so they come first.
    _installations: Vec<Installation>,
    pub cluster: Cluster,
}

/// Mounts the programs, and configures the hosts to use them.
pub fn mount_runtimes(cluster: &Cluster, nodes: u32, with_openclaw: bool) -> Vec<Installation> {
    let mut installations = vec![Installation::at(cluster, "FLEET_RUNTIMES", "runtimes")];
    let mut settings = "[runtime_variables]\n".to_owned();
    for name in RUNTIMES {
        let path = installations[0].0.join(format!("{name}-{{version}}"));
        settings += &format!("{} = {path:?}\n", name.replace('-', "_"));
    }
    if with_openclaw {
        let mounted = Installation::at(cluster, "FLEET_OPENCLAW", "openclaw");
        let [node, package] = ["node", "node_modules/openclaw"].map(|it| mounted.0.join(it));
        settings += &format!("node = {node:?}\nopenclaw = {package:?}\n");
        installations.push(mounted);
    }
    (1..=nodes).for_each(|host| cluster.configure(host, &settings));
    installations
}

impl Workshop {
    pub fn new(nodes: u32, with_openclaw: bool) -> Self {
        let cluster = Cluster::hosts(nodes);
        let installations = mount_runtimes(&cluster, nodes, with_openclaw);
        let cluster = cluster.form(nodes, "default");
        let model = cluster.spawn_provider("tools", &["8086"]);
        let ask = ["--silent", "--noproxy", "*", URL];
        until(30, "the model", || {
            cluster.spawn_at_switch("curl", &ask).wait().unwrap().success().then_some(())
        });
        Self { model, _installations: installations, cluster }
    }
}

impl Drop for Workshop {
    fn drop(&mut self) {
        let _ = self.model.kill();
        let _ = self.model.wait();
    }
}

/// Returns a command that prints `WORD-42`, which the command itself does not contain.
fn printing(word: &str) -> String {
    format!("printf '%s-%s' {word} 42")
}

#[track_caller]
fn assert_has(text: &str, wanted: &[&str]) {
    assert!(wanted.iter().all(|it| text.contains(it)), "{wanted:?} in {text}");
}

/// Checks a program's log and tokens, and its reply at the model's limit of tokens.
fn check_tasks(cluster: &Cluster, runtime: &str) {
    let run = |option: &str, text: &str| {
        let task = cluster.ok(&["task", "submit", "f/a", "--attempts=1", option, text]);
        (cluster.cli(&["task", "wait", task.trim(), "--timeout", "5m"]), task.trim().to_owned())
    };
    let (said, task) = run("--clean-workspace", "[[shell echo ${PWD##*/}-42]]");
    assert!(said.out.contains("work-42"), "{said:?}");
    let log = cluster.ok(&["task", "logs", &task]);
    assert!(log.contains("[tool] ") && !log.contains(r#"{"type""#), "{log}");
    assert_has(&cluster.ok(&["task", "get", &task]), &["tokens"]);
    let long = || run("--session=long", "[[long answer]]").0;
    match runtime {
        "codex" | "gemini-cli" | "kilo" => assert_has(&long().err, &["output", "tokens"]),
        _ => assert_eq!(long().out.trim(), "The first half and the second half."),
    }
    if runtime == "claude-code" {
        let (said, _) = run("--attempt-timeout=15s", "[[background sleep 1000]]");
        assert!(said.code == 0 && said.out.contains("unfinished: serves"), "{said:?}");
    }
}

/// Takes a program through tools, sessions, delegation and a failure of its model.
fn works(runtime: &str, api: &str) {
    let workshop = Workshop::new(1, false);
    let cluster = &workshop.cluster;
    assert_eq!(cluster.cli_with(&["secret", "set", "f/provider"], KEY).code, 0);
    let route = format!("--route=main:api={api},url={URL},secret=provider");
    cluster.ok(&["fleet", "create", "f", &route]);
    cluster.ok(&["agent", "create", "f/a", "--runtime", runtime, "--model", "main/large"]);
    cluster.ok(&["agent", "create", "f/colleague", "--runtime", "command", "--", "cat"]);
    let send = |text: &str| cluster.ok(&["agent", "send", "f/a", "--", text]);
    let submit = |text: &str| {
        cluster.cli(&[
            "task",
            "submit",
            "f/a",
            "--attempts=1",
            "--wait",
            "--timeout",
            "5m",
            "--",
            text,
        ])
    };

    assert_has(&send(&format!("--help [[shell {}]]", printing("first"))), &["first-42"]);
    let has_server = || shell(cluster, "f/a", HAS_SERVER).code == 0;
    assert!(!has_server());
    cluster.ok(&["fleet", "update", "f", "--caller", "f"]);
    until(30, "the MCP server in its settings", || has_server().then_some(()));
    assert_has(&send("[[list agents]]"), &["seen: first-42;", "f/colleague"]);
    let said = submit(&format!("/clear [[shell {}]]", printing("task")));
    assert!(said.out.contains("seen: task-42;"), "{said:?}");
    let said = submit("[[fail now]]");
    // nanobot keeps the provider's words to its log, and has no runner that notices a lost session.
    if runtime == "nanobot" {
        assert!(said.code != 0 && said.err.contains("provider"), "{said:?}");
        return;
    }
    assert!(said.code != 0 && said.err.contains("the model declines"), "{said:?}");

    check_tasks(cluster, runtime);

    let forget =
        "rm -rf .claude/projects .gemini/tmp .qwen/projects .local/share/kilo .codex/sessions";
    assert_eq!(shell(cluster, "f/a", forget).code, 0);
    assert_has(&send("hello"), &["The session main was lost", "seen: ;"]);
}

#[test]
fn no_runtime_passes_a_cut_reply_off_as_whole() {
    let workshop = Workshop::new(1, true);
    let cluster = &workshop.cluster;
    assert_eq!(cluster.cli_with(&["secret", "set", "f/provider"], KEY).code, 0);
    let route = |api: &str| format!("--route={api}:api={api},url={URL},secret=provider");
    cluster.ok(&["fleet", "create", "f", &route("gemini"), &route("openai")]);
    let mut untold = Vec::new();
    for runtime in ["gemini-cli", "qwen-code", "nanobot", "openclaw"] {
        let agent = format!("f/{runtime}");
        let model = if runtime == "gemini-cli" { "gemini/large" } else { "openai/large" };
        cluster.ok(&["agent", "create", &agent, "--runtime", runtime, "--model", model]);
        let order = "[[long forever]]";
        let task = cluster.cli(&["task", "submit", &agent, "--attempts=1", "--wait", order]);
        let chat = cluster.cli(&["agent", "send", &agent, order]);
        let notices = format!("{}{}", chat.out, chat.err).matches("output token").count();
        if task.code == 0 || !task.err.contains("output token") || notices != 1 {
            untold.push((runtime, task, chat));
        }
    }
    assert!(untold.is_empty(), "{untold:#?}");
}

#[test]
fn claude_code_works() {
    works("claude-code", "anthropic");
}

#[test]
fn codex_works() {
    works("codex", "openai");
}

#[test]
fn nanobot_works_with_openai() {
    works("nanobot", "openai");
}

#[test]
fn nanobot_works_with_anthropic() {
    works("nanobot", "anthropic");
}

#[test]
fn gemini_cli_works() {
    works("gemini-cli", "gemini");
}

#[test]
fn qwen_code_works() {
    works("qwen-code", "openai");
}

#[test]
fn kilo_works() {
    works("kilo", "openai");
}

#[test]
fn the_example_of_a_review_survives_the_loss_of_a_node() {
    let mut workshop = Workshop::new(3, true);
    let cluster = &mut workshop.cluster;
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    let mut example = cluster_tests::read_checkout("examples/review.yaml");
    for provider in ["anthropic", "gemini", "openai"] {
        example = example.replace(&format!("https://{provider}.example.com"), URL);
        assert_eq!(cluster.cli_with(&["secret", "set", &format!("dev/{provider}")], KEY).code, 0);
    }
    let manifest = cluster.shared().join("review.yaml");
    fs::write(&manifest, example).unwrap();
    cluster.ok(&["apply", "--timeout", "10m", manifest.to_str().unwrap()]);
    let lost = host_of(&cluster.agent("dev/lead")) % 3 + 1;
    bring(cluster, "dev/coder", lost);

    // The coder's first attempt stays in its tool until the node is gone.
    let begun = cluster.shared().join("begun");
    let work = format!("mkdir {} && tail -f /dev/null; {}", begun.display(), printing("patch"));
    let job = cluster.ok(&["task", "submit", "dev/lead", &format!("[[ask dev/coder {work}]]")]);
    let job = job.trim();
    let reviews = ["gemini", "qwen", "kilo"].map(|name| {
        let text = format!("Review this. [[shell {}]]", printing(name));
        (name, cluster.ok(&["task", "submit", &format!("dev/{name}"), "--after", job, &text]))
    });
    until(300, "the coder's tool", || {
        let ended = cluster.ok(&["task", "list", "dev/lead", "--state", "succeeded,failed"]);
        assert!(!ended.contains(job), "{}", cluster.ok(&["task", "get", job]));
        begun.exists().then_some(())
    });
    cluster.power_off(lost);
    cluster.point_at(&[1, 2, 3].into_iter().filter(|host| *host != lost).collect::<Vec<_>>());

    let wait = |task: &str| cluster.ok(&["task", "wait", task.trim(), "--timeout", "10m"]);
    assert_has(&wait(job), &["patch-42"]);
    assert_ne!(host_of(&cluster.agent("dev/coder")), lost);
    for (name, review) in reviews {
        assert_has(&wait(&review), &["patch-42", &format!("{name}-42")]);
    }
}
