//! Model routes under load, and with a real LiteLLM behind them.
//!
//! `FLEET_LITELLM` names the installation, which `scripts/search` makes.

use std::{fs, thread, time::Duration};

use cluster_tests::{Cluster, host_of, until};

use super::moving_in::Installation;
use crate::models::{KEY, Provider, URL, assert_answer, bring, call, shell, usage, with_routes};

/// Opens 125 streams, reads all of them to their ends, and prints how many were complete.
const STREAMS: &str = r#"
import http.client, os, concurrent.futures
def stream(_):
    it = http.client.HTTPConnection(os.environ["FLEET_URL"].removeprefix("http://"))
    key = {"authorization": "Bearer " + os.environ["FLEET_KEY"]}
    it.request("POST", "/models/main/chat/completions", b'{"model":"ticking","stream":true}', key)
    return it.getresponse().read().endswith(b"[DONE]\n\n")
print(sum(concurrent.futures.ThreadPoolExecutor(125).map(stream, range(125))))
"#;

#[test]
fn five_hundred_streams_miss_no_lease() {
    let (cluster, provider) = with_routes(1, "fast");
    let agents = ["f/a", "f/b", "f/c", "f/d"];
    agents[1..].iter().for_each(|agent| cluster.create_sleeper(agent));
    let pids = || agents.map(|agent| cluster.agent(agent)["pid"].clone());
    let before = pids();
    let callers = agents.map(|agent| {
        let operator = cluster.operator();
        thread::spawn(move || {
            operator.run(&["agent", "exec", agent, "--", "python3", "-c", STREAMS], "")
        })
    });
    until(60, "500 streams", || (provider.calls().len() == 500).then_some(()));
    // The streams stay open for many leases.
    thread::sleep(Duration::from_secs(30));
    provider.finish_streams();
    for caller in callers {
        let said = caller.join().unwrap();
        assert_eq!(said.out, "125\n", "{said:?}");
    }
    assert_eq!(pids(), before);
    assert_eq!(usage(&cluster, 125)["outputTokens"], "1250");
}

/// Prints the time to the first byte: direct, through a route, and through LiteLLM alone.
#[expect(clippy::print_stderr, reason = "the benchmarks quote this line")]
fn compare_first_bytes(cluster: &Cluster, port: &str) {
    let program = include_str!("../../agents/first_byte.py");
    let (direct, proxy) = (format!("{URL}/v1"), format!("http://127.0.0.1:{port}/v1"));
    let route = format!("direct:api=openai,url={URL},secret=proxy");
    cluster.ok(&["fleet", "update", "shop", "--route", &route]);
    let ways = [&*direct, KEY, "$FLEET_URL/models/direct", "$FLEET_KEY", &proxy, "sk-of-the-proxy"];
    let command = ["agent", "exec", "shop/plain", "--", "python3", "-c", program];
    let medians = cluster.ok(&[&command[..], &ways].concat());
    eprintln!("median microseconds to the first byte, direct, route and LiteLLM: {medians}");
    let medians: Vec<u64> = medians.split_whitespace().map(|it| it.parse().unwrap()).collect();
    assert!(medians[1] < medians[2], "{medians:?}");
}

#[test]
fn the_example_of_litellm_fails_over_and_moves() {
    let cluster = Cluster::hosts(2);
    let installation = Installation::mount(&cluster, 2);
    let litellm = Installation::at(&cluster, "FLEET_LITELLM", "litellm");
    let cluster = cluster.form(2, "default");
    // Values are dropped in reverse order, and the mounts must go before the folder of the cluster.
    let (_installation, litellm) = { (installation, litellm) };
    let provider = Provider::start(&cluster);
    let example = cluster_tests::read_checkout("examples/litellm.yaml")
        .replace("https://models.example.com", URL)
        .replace("https://spare.example.com", URL)
        .replace("openai/large", "openai/busy")
        .replace(
            "/opt/litellm/bin/litellm",
            &format!("{0}/bin/python {0}/bin/litellm", litellm.0.display()),
        )
        .replace("model_name: spare", "model_name: m")
        .replace("[spare]", "[m]");
    let manifest = cluster.shared().join("litellm.yaml");
    fs::write(&manifest, example).unwrap();
    for (secret, value) in [
        ("models/provider", KEY),
        ("models/spare", "sk-of-the-spare"),
        ("models/proxy", "sk-of-the-proxy"),
        ("shop/proxy", "sk-of-the-proxy"),
    ] {
        assert_eq!(cluster.cli_with(&["secret", "set", secret], value).code, 0);
    }
    cluster.ok(&["apply", "--timeout", "10m", manifest.to_str().unwrap()]);
    cluster.create_sleeper("shop/plain");
    let assert_served = || {
        let said = until(240, "an answer of LiteLLM", || {
            let said = call(&cluster, "shop/plain", "main/chat/completions", "large", true);
            (!said.out.contains("does not answer")).then_some(said)
        });
        assert_answer(&said, 200, "hello from small");
        cluster.wait_ready_anywhere("shop/support", 240);
        assert!(
            cluster.ok(&["agent", "send", "shop/support", "hello"]).contains("hello from small")
        );
    };
    assert_served();
    cluster.ok(&["agent", "move", "models/litellm", "--timeout", "10m"]);
    assert_served();
    let calls = provider.calls();
    assert!(
        calls[0].ends_with(KEY) && calls.last().unwrap().ends_with("sk-of-the-spare"),
        "{calls:?}"
    );

    bring(&cluster, "shop/plain", host_of(&cluster.agent("models/litellm")));
    cluster.ok(&["agent", "stop", "shop/support"]);
    // Only the comparison calls LiteLLM from another fleet without a route.
    cluster.ok(&["agent", "update", "models/litellm", "--open-port", "0"]);
    compare_first_bytes(&cluster, &shell(&cluster, "models/litellm", "printf $PORT_BASE").out);
}

#[test]
fn openclaw_uses_each_format_and_keeps_its_conversation() {
    let cluster = Cluster::hosts(1);
    let installation = Installation::mount(&cluster, 1);
    let mut cluster = cluster.form(1, "default");
    // Values are dropped in reverse order, and the mount must go before the folder of the cluster.
    let _installation = { installation };
    let provider = Provider::start(&cluster);
    assert_eq!(cluster.cli_with(&["secret", "set", "f/provider"], KEY).code, 0);
    let routes = ["openai", "anthropic", "gemini"]
        .map(|api| format!("--route={api}:api={api},url={URL},secret=provider"));
    cluster.ok(&["fleet", "create", "f", &routes[0], &routes[1], &routes[2]]);
    let options = ["--timeout", "10m", "--network", "local", "--model"];
    cluster.ok(&[&["agent", "create", "f/a"][..], &options, &["gemini/m"]].concat());
    let send = |cluster: &Cluster, text: &str| cluster.cli(&["agent", "send", "f/a", text]);
    for next in ["anthropic/m", "openai/slow"] {
        let said = send(&cluster, "the word is swordfish");
        assert!(said.out.contains("hello from"), "before {next}: {said:?}");
        cluster.ok(&[&["agent", "update", "f/a"][..], &options, &[next]].concat());
    }
    let calls = provider.calls().len();
    assert_eq!(usage(&cluster, calls as u64)["outputTokens"], (calls * 10).to_string());
    assert_eq!(shell(&cluster, "f/a", &format!("grep -rl {KEY} $HOME /tmp")).out, "");

    // The daemon restarts in the middle of a turn.
    let pid = cluster.agent("f/a")["pid"].clone();
    let operator = cluster.operator();
    let turn = thread::spawn(move || operator.run(&["agent", "send", "f/a", "wait"], ""));
    until(120, "the call of the turn", || (provider.calls().len() > calls).then_some(()));
    assert_eq!(cluster.end(1, "TERM"), Some(0));
    provider.finish_streams();
    cluster.start(1);
    until(120, "the repeated call", || (provider.calls().len() > calls + 1).then_some(()));
    eprintln!("the sender of the turn got: {:?}", turn.join().unwrap());
    cluster.wait_ready_anywhere("f/a", 60);
    assert!(send(&cluster, "and now?").out.contains("who remembers"));
    assert_eq!(cluster.agent("f/a")["pid"], pid);

    // The gateway says why it is silent, and answers again soon after its budget allows.
    cluster.ok(&["agent", "update", "f/a", "--tokens-per-day", "1"]);
    let refused = send(&cluster, "more");
    eprintln!("with a spent budget: {refused:?}");
    assert!(refused.code != 0 && !refused.out.contains("hello from"), "{refused:?}");
    cluster.ok(&["agent", "update", "f/a", "--tokens-per-day", "0"]);
    until(90, "an answer", || send(&cluster, "again").out.contains("hello from").then_some(()));
}

#[test]
fn no_limit_of_a_fleet_locks_a_gateway() {
    let (cluster, _installation) = Installation::on_one_node(Cluster::hosts(1));
    let _provider = Provider::start(&cluster);
    let route = format!("--route=main:api=openai,url={URL}");
    cluster.ok(&["fleet", "create", "f", &route, "--price", "main/m,input=10000,output=10000"]);
    cluster.ok(&["agent", "create", "f/a", "--timeout", "10m", "--model", "main/m"]);
    let is_served = || cluster.cli(&["agent", "send", "f/a", "hello"]).out.contains("hello from");
    for (flag, code) in
        [("--cost-per-month", "budget_spent"), ("--calls-per-minute", "too_many_calls")]
    {
        cluster.ok(&["fleet", "update", "f", flag, "1"]);
        until(240, code, || {
            // A gateway may wait for the end of the limit, and then answer.
            is_served();
            cluster.log(1).contains(code).then_some(())
        });
        cluster.ok(&["fleet", "update", "f", flag, "0"]);
        until(90, "an answer", || is_served().then_some(()));
    }
}
