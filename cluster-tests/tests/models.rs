//! Agents call models through routes, without seeing the key, and within their budgets.

use std::{fs, path::PathBuf, process::Child, thread};

use cluster_tests::{CALM, Cluster, SHORT_TRIAL, Said, host_of, until};
use serde_json::{Value, json};

use crate::secrets::{on_disks, with_worker};

/// The provider's key.
pub const KEY: &str = "sk-UHJvdmlkZXJLZXlPZlRlc3Rz";
/// Address of the provider.
pub const URL: &str = "http://10.87.0.254:8086";
/// Path of a call in the format of OpenAI, below the agent's entry.
const CHAT: &str = "main/chat/completions";

/// The provider of `agents/provider/by_name.py`, which runs beside the hosts.
pub struct Provider {
    process: Child,
    calls: PathBuf,
}

impl Provider {
    pub fn start(cluster: &Cluster) -> Self {
        // The calls have the key, so their file lies where no agent can read it.
        let calls = cluster.context().with_file_name("provider").join("calls");
        nix::unistd::mkdir(calls.parent().unwrap(), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let args = [calls.to_str().unwrap(), "8086"];
        let process = cluster.spawn_provider("by_name", &args);
        let ask = ["--silent", "--noproxy", "*", URL];
        until(30, "the provider", || {
            cluster.spawn_at_switch("curl", &ask).wait().unwrap().success().then_some(())
        });
        Self { process, calls }
    }

    /// Returns the path and the keys of each call so far.
    pub fn calls(&self) -> Vec<String> {
        fs::read_to_string(&self.calls).unwrap_or_default().lines().map(Into::into).collect()
    }

    /// Lets the streams of the models `slow` and `ticking` end.
    pub fn finish_streams(&self) {
        fs::write(self.calls.with_file_name("go"), "").unwrap();
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Forms a cluster whose fleet `f` has a route for each format, and the agent `f/a`.
pub fn with_routes(nodes: u32, profile: &str) -> (Cluster, Provider) {
    let timers = format!("{SHORT_TRIAL}, usage_pause_ms = 1000");
    let cluster = Cluster::hosts(nodes).timers(&timers).form(nodes, profile);
    let provider = Provider::start(&cluster);
    assert_eq!(cluster.cli_with(&["secret", "set", "f/provider"], KEY).code, 0);
    let routes = [("main", "openai"), ("claude", "anthropic"), ("gemini", "gemini")];
    let routes =
        routes.map(|(name, api)| format!("--route={name}:api={api},url={URL},secret=provider"));
    cluster.ok(&["fleet", "create", "f", &routes[0], &routes[1], &routes[2]]);
    cluster.create_sleeper("f/a");
    (cluster, provider)
}

/// Forms a cluster of the voter n1 and the worker n2.
pub fn voter_and_worker() -> Cluster {
    let cluster = with_worker();
    cluster.ok(&["node", "uncordon", "n1"]);
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster
}

/// Moves an agent to a host, unless the agent is there.
pub fn bring(cluster: &Cluster, agent: &str, host: u32) {
    if host_of(&cluster.agent(agent)) != host {
        // An open connection of a route would count as work, and delay the move.
        cluster.ok(&["agent", "move", "--now", agent, &format!("n{host}")]);
    }
}

pub fn shell(cluster: &Cluster, agent: &str, script: &str) -> Said {
    cluster.cli(&["agent", "exec", "-n", agent, "--", "sh", "-c", script])
}

fn curl(path: &str, options: &str) -> String {
    format!(
        "curl -sSNi --noproxy '*' -H \"Authorization: Bearer $FLEET_KEY\" \
         -H 'content-type: application/json' {options} \"$FLEET_URL/models/{path}\""
    )
}

/// Calls a model as an agent. The output has the headers and the body of the answer.
pub fn call(cluster: &Cluster, agent: &str, path: &str, model: &str, stream: bool) -> Said {
    let messages = json!([{"role": "user", "content": "hello"}]);
    let body = json!({"model": model, "stream": stream, "messages": messages});
    shell(cluster, agent, &curl(path, &format!("--data '{body}'")))
}

#[track_caller]
pub fn assert_answer(said: &Said, status: u16, text: &str) {
    assert!(
        said.out.contains(&format!("HTTP/1.1 {status} ")) && said.out.contains(text),
        "{said:?}"
    );
}

/// Waits until `usage` shows this many calls of the fleet's first agent, and returns its sums.
pub fn usage(cluster: &Cluster, calls: u64) -> Value {
    until(30, &format!("{calls} calls in `usage`"), || {
        let total = cluster.json(&["usage", "f"])["agents"][0]["total"].clone();
        (total["calls"] == *calls.to_string()).then_some(total)
    })
}

fn wait_problem(cluster: &Cluster, reason: &str) {
    until(30, reason, || cluster.cli(&["status"]).out.contains(reason).then_some(()));
}

#[test]
fn all_formats_pass_with_a_key_that_no_agent_can_read() {
    let (cluster, provider) = with_routes(2, CALM);
    assert!(cluster.ok(&["usage"]).contains("f/a"));
    for (path, streamed) in [
        (CHAT, CHAT),
        ("claude/v1/messages", "claude/v1/messages"),
        ("gemini/v1beta/models/m:generateContent", "gemini/v1beta/models/m:streamGenerateContent"),
    ] {
        assert_answer(&call(&cluster, "f/a", path, "m", false), 200, "hello from m");
        assert_answer(&call(&cluster, "f/a", streamed, "m", true), 200, "data: ");
    }
    let expected = [
        format!("/v1/chat/completions authorization: Bearer {KEY}"),
        format!("/v1/messages x-api-key: {KEY}"),
        format!("/v1beta/models/m:generateContent x-goog-api-key: {KEY}"),
    ];
    assert_eq!(provider.calls().into_iter().step_by(2).collect::<Vec<_>>(), expected);
    let total = usage(&cluster, 6);
    let tokens = ["inputTokens", "cachedInputTokens", "outputTokens"].map(|kind| &total[kind]);
    assert_eq!(tokens, ["360", "240", "60"], "{total}");

    let search =
        "env; cat /proc/*/environ; grep -rs '' $HOME /tmp /run/fleet-secrets $FLEET_SECRETS";
    let readable = shell(&cluster, "f/a", search).out;
    assert!(readable.contains("FLEET_KEY=") && !readable.contains(KEY), "{readable}");
    assert_eq!(on_disks(&cluster, KEY), Vec::<PathBuf>::new());
    assert!((1..=2).all(|host| !cluster.log(host).contains(KEY)));

    // The provider's key opens more than inference, and routes belong to one fleet.
    assert_answer(&call(&cluster, "f/a", "main/files", "m", false), 404, "does not pass");
    let stranger = curl(CHAT, "--data {}").replace("$FLEET_KEY", "fk.f.a.00");
    assert_answer(&shell(&cluster, "f/a", &stranger), 401, "$FLEET_KEY");
    cluster.ok(&["fleet", "create", "g"]);
    cluster.create_sleeper("g/a");
    assert_answer(&call(&cluster, "g/a", CHAT, "m", false), 404, "fleet g has no route main");
    assert_eq!(provider.calls().len(), 6);

    let pid = cluster.agent("f/a")["pid"].clone();
    assert_eq!(cluster.cli_with(&["secret", "set", "f/provider"], "sk-second\r\n").code, 0);
    until(30, "the second key at the provider", || {
        call(&cluster, "f/a", CHAT, "m", false);
        provider.calls().pop().filter(|it| it.ends_with("Bearer sk-second"))
    });
    assert_eq!(cluster.agent("f/a")["pid"], pid);
    let refused = cluster.cli(&["secret", "delete", "f/provider"]);
    assert!(refused.code != 0 && refused.err.contains("route"), "{refused:?}");
    assert_a_refused_key_needs_a_wish(&cluster);
}

fn assert_a_refused_key_needs_a_wish(cluster: &Cluster) {
    // Without a running agent, the leader asks for the list of models.
    cluster.ok(&["agent", "stop", "f/a"]);
    let key: &str = "sk-mistyped";
    let refused = cluster.cli_with(&["secret", "set", "f/provider"], key);
    assert!(refused.code == 5 && refused.err.contains("--allow-refused-key"), "{refused:?}");
    let stored = cluster.cli_with(&["secret", "set", "f/provider", "--allow-refused-key"], key);
    assert!(stored.code == 0 && stored.out.contains("within seconds"), "{stored:?}");
}

#[test]
fn a_bad_provider_leaks_no_key_and_fakes_no_success() {
    let (cluster, provider) = with_routes(1, CALM);
    let ask = |model: &str, stream: bool| {
        let said = call(&cluster, "f/a", CHAT, model, stream);
        assert!(!said.out.contains(&KEY[..12]), "{said:?}");
        said
    };
    assert_answer(&ask("redirect", false), 502, "redirects (307)");
    assert_answer(&ask("busy", false), 429, "retry-after: 7");
    assert_answer(&ask("refuses", false), 502, "temporarily unavailable");
    assert_answer(&ask("tells", true), 200, "Bearer ****");
    assert_answer(&ask("unmetered", false), 200, "hello");
    let cut = ask("cut", true);
    assert!(cut.code != 0 && !cut.out.contains("[DONE]"), "{cut:?}");
    assert_eq!(provider.calls().len(), 6, "a call was repeated");
    let total = usage(&cluster, 6);
    assert_eq!([&total["failedCalls"], &total["callsWithoutFigures"]], ["4", "2"], "{total}");
    assert!(total["estimatedTokens"].is_string(), "{total}");

    let large = format!("head -c 33554433 /dev/zero | {}", curl(CHAT, "--data-binary @-"));
    assert_answer(&shell(&cluster, "f/a", &large), 413, "32 MiB");

    // The first event must arrive while the provider holds back the others.
    let seen = cluster.shared().join("seen");
    let options = format!(r#"--data '{{"model":"slow","stream":true}}' -o {}"#, seen.display());
    thread::scope(|scope| {
        let operator = cluster.operator();
        let script = curl(CHAT, &options);
        let slow = scope
            .spawn(move || operator.run(&["agent", "exec", "f/a", "--", "sh", "-c", &script], ""));
        until(30, "the first event", || {
            fs::read_to_string(&seen).ok().filter(|it| it.contains("hello from slow"))
        });
        provider.finish_streams();
        assert_eq!(slow.join().unwrap().code, 0);
    });
    drop(provider);
    assert_answer(&ask("m", false), 502, "does not answer");
}

#[test]
fn a_spent_budget_survives_a_move_and_a_restart_of_the_daemons() {
    let (mut cluster, provider) = with_routes(2, "default");
    let pid = cluster.agent("f/a")["pid"].clone();
    cluster.ok(&["agent", "update", "f/a", "--tokens-per-day", "250"]);
    assert_eq!(cluster.agent("f/a")["pid"], pid, "a budget needs no restart");
    for _ in 0..2 {
        assert_answer(&call(&cluster, "f/a", CHAT, "m", true), 200, "hello");
    }
    wait_problem(&cluster, "BUDGET_LOW");
    assert_answer(&call(&cluster, "f/a", CHAT, "m", true), 200, "hello");
    let assert_spent = |cluster: &Cluster| {
        assert_answer(&call(cluster, "f/a", CHAT, "m", true), 402, "330 of 250 tokens");
    };
    assert_spent(&cluster);
    // Other nodes learn of a call through the leader, which polls the nodes.
    wait_problem(&cluster, "BUDGET_SPENT");
    cluster.ok(&["agent", "move", "f/a"]);
    assert_spent(&cluster);
    for host in 1..=2 {
        assert_eq!(cluster.end(host, "TERM"), Some(0));
        cluster.start(host);
        cluster.wait_active(2);
    }
    cluster.wait_ready_anywhere("f/a", 60);
    wait_problem(&cluster, "BUDGET_SPENT");
    // A call waits for its new route, which arrives together with the leader's latest sums.
    cluster.ok(&["fleet", "update", "f", "--route", &format!("new:api=openai,url={URL}")]);
    assert_answer(&call(&cluster, "f/a", "new/chat/completions", "m", true), 402, "330 of 250");
    assert_eq!(provider.calls().len(), 3);

    // The budget of a fleet counts the agents of all nodes.
    cluster.ok(&["fleet", "update", "f", "--tokens-per-day", "400"]);
    cluster.create_sleeper("f/b");
    assert_ne!(host_of(&cluster.agent("f/a")), host_of(&cluster.agent("f/b")));
    assert_answer(&call(&cluster, "f/b", CHAT, "m", true), 200, "hello");
    assert_answer(&call(&cluster, "f/b", CHAT, "m", true), 402, "fleet f is spent: 440 of 400");
    cluster.ok(&["fleet", "update", "f", "--tokens-per-day", "0"]);
    until(30, "an answer without the budget", || {
        call(&cluster, "f/b", CHAT, "m", true).out.contains("hello").then_some(())
    });
}

#[test]
fn a_route_follows_its_agent_to_another_node() {
    let cluster = voter_and_worker();
    cluster.ok(&["fleet", "create", "f", "--route", "main:api=openai,agent=models/proxy"]);
    cluster.ok(&["fleet", "create", "models"]);
    cluster.create_sleeper("f/a");
    for file in ["by_name.py", "wire.py"] {
        let source = cluster_tests::read_checkout(&format!("cluster-tests/agents/provider/{file}"));
        fs::write(cluster.shared().join(file), source).unwrap();
    }
    let script = format!("exec python3 {}/by_name.py calls $PORT_BASE", cluster.shared().display());
    let create = ["agent", "create", "models/proxy", "--runtime", "exec", "--"];
    cluster.ok(&[&create[..], &["/bin/sh", "-c", &script]].concat());
    let wait_answer = |cluster: &Cluster| {
        until(30, "an answer of the proxy", || {
            call(cluster, "f/a", CHAT, "m", true).out.contains("hello from m").then_some(())
        });
    };
    bring(&cluster, "f/a", 2);
    bring(&cluster, "models/proxy", 2);
    wait_answer(&cluster);
    bring(&cluster, "models/proxy", 1);
    // The worker may speak only for its own agents.
    wait_answer(&cluster);
    cluster.ok(&["agent", "stop", "models/proxy"]);
    wait_problem(&cluster, "ROUTE_BROKEN");
    assert_answer(&call(&cluster, "f/a", CHAT, "m", true), 502, "models/proxy");
}

#[test]
fn status_names_a_route_whose_provider_is_down_until_a_call_succeeds() {
    let (mut cluster, provider) = with_routes(1, CALM);
    let ask = |cluster: &Cluster| call(cluster, "f/a", CHAT, "good", false);
    drop(provider);
    (0..3).for_each(|_| assert_answer(&ask(&cluster), 502, "does not answer"));
    cluster.end(1, "TERM");
    cluster.start(1);
    cluster.wait_ready_anywhere("f/a", 30);
    let is_named = || cluster.cli(&["status"]).out.contains("route main of fleet f has failing");
    until(20, "the problem", || is_named().then_some(()));
    assert!(cluster.ok(&["fleet", "get", "f"]).contains("main: failing calls on node"));
    fs::remove_dir_all(cluster.context().with_file_name("provider")).unwrap();
    let _provider = Provider::start(&cluster);
    assert_answer(&ask(&cluster), 200, "");
    until(20, "the end of the problem", || (!is_named()).then_some(()));
}

#[test]
fn the_settings_of_a_route_survive_an_export() {
    let cluster = Cluster::hosts(1).form(1, CALM);
    let roots = fs::read_to_string("/etc/ssl/certs/ca-certificates.crt").unwrap();
    let ca = roots.split_inclusive("END CERTIFICATE-----\n").next().unwrap();
    let manifest = format!(
        "fleets:\n  f:\n    models:\n      main: {{api: openai, url: 'https://a.invalid', \
         ca: {ca:?}, timeout: 90, fallback: [main/small], allowed_models: [large*], \
         query: {{api-version: 2024-10-21, v: 1.10}}, secret_headers: {{x-auth: gateway}}}}\n"
    );
    assert_eq!(cluster.cli_with(&["secret", "set", "f/gateway"], KEY).code, 0);
    let applied = cluster.cli_with(&["apply", "-"], &manifest);
    assert_eq!(applied.code, 0, "{applied:?}");
    let sheet = cluster.ok(&["fleet", "get", "f"]);
    assert!(sheet.contains("timeout=90s,query=api-version=2024-10-21,query=v=1.10"), "{sheet}");
    let exported = cluster.ok(&["export", "f"]);
    assert!(exported.contains("main/small") && !exported.contains(KEY), "{exported}");
    assert_eq!(cluster.cli_with(&["plan", "-"], &exported).code, 0, "{exported}");
}
