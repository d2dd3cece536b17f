//! WebSockets from outside the cluster reach agents, wherever these are.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::Stdio,
    time::Instant,
};

use cluster_tests::{CALM, Cluster, checkout, host_of, read_checkout, until};
use serde_json::Value;

use crate::{domain::World, idle::forming, long::moving_in::Installation, overview::Running};

pub const PEER: &str = include_str!("../agents/socket_peer.py");

fn create(cluster: &Cluster, options: &[&str]) {
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--public-socket", "/live"];
    let probe = ["--config", r#"{"probe": {"kind": "tcp"}}"#];
    let command = ["--", "/usr/bin/python3", "-S", "-c", PEER];
    cluster.ok(&[&create[..], &probe, options, &command].concat());
}

/// Opens WebSockets from a host, or from the switch, at the entry of a host. Asserts the statuses,
/// and returns the process, which exits once all WebSockets have ended.
fn open(cluster: &Cluster, from: Option<u32>, entry: u32, statuses: &[&str]) -> Running {
    let (address, count) = (format!("10.87.0.{entry}"), statuses.len().to_string());
    let mut command = match from {
        Some(host) => cluster.shell_command(host),
        None => cluster.command_at_switch("sh"),
    };
    let run = r#"exec /usr/bin/python3 -S -c "$0" "$@""#;
    command.args(["-c", run, PEER, &address, "/a/f/a/live", &count]).stdout(Stdio::piped());
    let mut caller = Running(command.stdin(Stdio::piped()).spawn().unwrap());
    let mut said = String::new();
    BufReader::new(caller.0.stdout.take().unwrap()).read_line(&mut said).unwrap();
    assert_eq!(said.trim(), statuses.join(" "));
    caller
}

fn await_end(mut caller: Running) {
    assert!(until(90, "the end of the WebSockets", || caller.0.try_wait().unwrap()).success());
}

#[test]
fn sockets_have_limits_keep_their_agent_awake_and_end_with_their_path() {
    let cluster = forming(2, CALM, "");
    create(&cluster, &["--idle", "stop", "--idle-after", "2s"]);
    let await_rest = || {
        let rests = || cluster.agent("f/a")["load"]["rest"] == "REST_STOPPED";
        until(90, "the rest", || rests().then_some(()));
    };
    await_rest();
    let of_one_address = [&["101"; 16][..], &["429"]].concat();
    let mut callers = Vec::from(
        [(None, 1), (None, 2), (Some(1), 1), (Some(1), 2)]
            .map(|(from, entry)| open(&cluster, from, entry, &of_one_address)),
    );
    await_end(open(&cluster, Some(2), 1, &["503"]));
    await_end(open(&cluster, Some(2), 2, &["503"]));

    // The agent would have rested before another one that was used later.
    let other = ["agent", "create", "f/b", "--runtime=exec", "--idle=stop", "--idle-after=3s"];
    cluster.ok(&[&other[..], &["--", "sleep", "infinity"]].concat());
    until(90, "the other's rest", || {
        (cluster.agent("f/b")["load"]["rest"] == "REST_STOPPED").then_some(())
    });
    assert!(callers.iter_mut().all(|it| it.0.try_wait().unwrap().is_none()));
    drop(callers);
    await_rest();

    let open_at_both = || [1, 2].map(|entry| open(&cluster, None, entry, &["101"]));
    let callers = open_at_both();
    // A move that waited for them would outlast the timeout of the callers.
    cluster.ok(&["agent", "move", "f/a"]);
    callers.into_iter().for_each(await_end);
    let callers = open_at_both();
    let pid = cluster.agent("f/a")["pid"].as_u64().unwrap();
    cluster.ok(&["agent", "update", "f/a", "--remove-public-socket", "/live"]);
    callers.into_iter().for_each(await_end);
    assert_eq!(cluster.agent("f/a")["pid"], pid);
    await_end(open(&cluster, None, 1, &["404"]));
}

#[test]
fn a_socket_ends_with_the_lease_of_its_agent() {
    let cluster = forming(2, "fast", "");
    create(&cluster, &[]);
    let host = host_of(&cluster.agent("f/a"));
    let callers = [1, 2].map(|entry| open(&cluster, Some(entry), entry, &["101"]));
    cluster.cut(host);
    callers.into_iter().for_each(await_end);
}

/// Runs a device with the HOME `$1`, for which the domain leads to the address `$2`.
const DEVICE: &str = r#"
export HOME=$1
mkdir -p "$HOME"
printf '127.0.0.1 localhost\n%s bots.test\n' "$2" >"$HOME/hosts"
mount --bind "$HOME/hosts" /etc/hosts
shift 2
exec "$@" >>"$HOME/log" 2>&1
"#;

/// Runs OpenClaw's command line beside the gateway, and returns its JSON or its error.
pub fn ask_gateway(cluster: &Cluster, words: &[&str]) -> Value {
    let exec = ["agent", "exec", "-n", "home/claw", "--", "openclaw"];
    let said = cluster.cli(&[&exec[..], words, &["--json"]].concat());
    if said.code != 0 {
        return said.err.into();
    }
    serde_json::from_str(&said.out).unwrap_or_else(|_| panic!("{said:?}"))
}

/// Waits for a request in a list of the gateway, and returns it.
pub fn await_request(cluster: &Cluster, list: &[&str], pointer: &str) -> Value {
    until(300, "a request", || ask_gateway(cluster, list).pointer(pointer).cloned())
}

fn await_command_on(cluster: &Cluster, device: &str) {
    let invoke = ["nodes", "invoke", "--node", device, "--command", "system.which"];
    let words = [&invoke[..], &["--params", r#"{"bins": ["sh"]}"#]].concat();
    until(300, "the device's answer", || {
        ask_gateway(cluster, &words).to_string().contains("bin/sh").then_some(())
    });
}

#[test]
fn slow_an_openclaw_device_needs_its_approval_and_follows_its_gateway() {
    let hosts = Cluster::hosts(3).timers("home_copy_pause_ms = 500");
    let mounted = Installation::mount(&hosts, 3);
    let mut world = World::start(hosts.form(3, CALM), 3_600);
    // The mount must go before the folder of the cluster.
    let installation = mounted;
    let cluster = &world.cluster;
    world.point_name_at(1);
    assert_eq!(world.set_domain(&[]).code, 0);
    assert_eq!(cluster.cli_with(&["secret", "set", "home/model"], "made-up-key").code, 0);
    cluster.ok(&["apply", "--timeout=10m", checkout("examples/devices.yaml").to_str().unwrap()]);
    let lost = host_of(&cluster.agent("home/claw"));
    let others: Vec<u32> = (1..=3).filter(|host| *host != lost).collect();
    world.chain(others[0]);
    let start = |name: &str, token: Option<&str>, options: &[&str]| {
        let mut device = cluster.command_at_switch("unshare");
        device.args(["--mount", "sh", "-c", DEVICE, "-", &world.file(name)]);
        device.arg(format!("10.87.0.{}", others[0])).arg(installation.0.join("openclaw"));
        device.args(["node", "run", "--display-name", name]).args(options);
        device.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        device.env("NODE_EXTRA_CA_CERTS", world.file("roots.pem"));
        device.env("OPENCLAW_NO_AUTO_UPDATE", "1").env("OPENCLAW_NO_RESPAWN", "1");
        Running(device.envs(token.map(|it| ("OPENCLAW_GATEWAY_TOKEN", it))).spawn().unwrap())
    };

    // On loopback, the gateway's token would be enough.
    let config = cluster.folder(lost, "fleets").join("home/claw/.openclaw/openclaw.json");
    let config: Value = serde_json::from_slice(&fs::read(config).unwrap()).unwrap();
    let token = config["gateway"]["auth"]["token"].as_str();
    let address = ["--host=bots.test", "--port=443", "--tls", "--context-path=/a/home/claw"];
    let waiting = start("laptop", token, &address);
    let request = await_request(cluster, &["devices", "list"], "/pending/0");
    assert_eq!(request["remoteIp"], "10.87.0.254", "{request}");
    drop(waiting);
    ask_gateway(cluster, &["devices", "approve", request["requestId"].as_str().unwrap()]);
    let _laptop = start("laptop", token, &address);
    let request = await_request(cluster, &["nodes", "pending"], "/0/requestId");
    ask_gateway(cluster, &["nodes", "approve", request.as_str().unwrap()]);
    await_command_on(cluster, "laptop");

    let guide = read_checkout("docs/guides/devices.md").replace("bots.example.com", "bots.test");
    let params = guide.split('\'').find(|it| it.contains("bootstrapProfile")).unwrap();
    let call = ["gateway", "call", "device.pair.setupCode", "--params", params];
    let code = ask_gateway(cluster, &call);
    let _server = start("server", None, &["--pair", code["setupCode"].as_str().unwrap()]);
    await_command_on(cluster, "server");

    // No approval waits for a copy of the HOME.
    let paired = Instant::now();
    until(120, "a copy with the approvals", || {
        let since: u128 = paired.elapsed().as_millis();
        let agent = cluster.agent("home/claw");
        let age: u128 = agent["homeCopies"][0]["ageMs"].as_str()?.parse().ok()?;
        (age < since).then_some(())
    });
    cluster.point_at(&others);
    world.cluster.power_off(lost);
    until(600, "the gateway elsewhere", || {
        (world.cluster.wait_ready_anywhere("home/claw", 600) != lost).then_some(())
    });
    await_command_on(&world.cluster, "laptop");
    await_command_on(&world.cluster, "server");
}
