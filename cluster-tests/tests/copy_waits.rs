//! The gateways wait for a copy for as long as their node holds or refuses the call.
//!
//! The gateways' own functions run here without a gateway, on clocks that are 100 times too fast.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use cluster_tests::checkout;

/// A hold of the node, which the gateways' clocks show as 100 s.
const HOLD: Duration = Duration::from_secs(1);

const OPENCLAW: &str = r#"
const timers = require("node:timers/promises");
const [sleep, timeout] = [timers.setTimeout, AbortSignal.timeout];
timers.setTimeout = (ms, ...rest) => sleep(ms / 100, ...rest);
AbortSignal.timeout = (ms) => timeout(ms / 100);
require("./helpers.cjs").awaitCopy().then(() => process.exit(0));
"#;

const NANOBOT: &str = r"
import socket, sys, time, fleet_store
monotonic, sleep, settimeout = time.monotonic, time.sleep, socket.socket.settimeout
time.monotonic = lambda: monotonic() * 100
time.sleep = lambda seconds: sleep(seconds / 100)
socket.socket.settimeout = lambda self, seconds: settimeout(self, seconds and seconds / 100)
fleet_store.warn = lambda text: print(text, file=sys.stderr)
fleet_store.request_copy(lambda: False)
";

fn gateways() -> [Command; 2] {
    let mut openclaw = Command::new("node");
    openclaw.args(["--eval", OPENCLAW]).current_dir(checkout("gateways/openclaw/tuning"));
    let mut nanobot = Command::new("python3");
    nanobot.args(["-B", "-c", NANOBOT]).current_dir(checkout("gateways/nanobot/tuning"));
    [openclaw, nanobot]
}

/// Lets a gateway wait at a node that answers each call with a status after a delay.
///
/// Returns the statuses that were sent when the wait ended, and the gateway's warnings.
fn wait_at_node(mut gateway: Command, answers: Vec<(Duration, u16)>) -> (Vec<u16>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, sent) = mpsc::channel();
    thread::spawn(move || {
        for (delay, status) in answers {
            let (mut call, _) = listener.accept().unwrap();
            let lines = BufReader::new(&call).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            thread::sleep(delay);
            let _ = sender.send(status);
            let _ = write!(call, "HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n");
        }
    });
    gateway.env("FLEET_URL", url).env("FLEET_KEY", "key").stdin(Stdio::null());
    let output = gateway.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    (sent.try_iter().collect(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn gateways_acknowledge_nothing_while_their_node_holds_the_call() {
    let outcomes = gateways().map(|it| wait_at_node(it, vec![(HOLD, 503), (Duration::ZERO, 200)]));
    let patient = (vec![503, 200], String::new());
    assert_eq!(outcomes, [patient.clone(), patient]);
}

#[test]
fn gateways_never_give_up_by_themselves() {
    // On the gateways' clocks, the pauses between these calls add up to more than 30 s.
    let statuses = [vec![503; 130], vec![200]].concat();
    for gateway in gateways() {
        let answers = statuses.iter().map(|status| (Duration::ZERO, *status)).collect();
        assert_eq!(wait_at_node(gateway, answers), (statuses.clone(), String::new()));
    }
}
