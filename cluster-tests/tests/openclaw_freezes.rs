//! The clients of WhatsApp, Slack and Discord keep their connections through the worst freezes.
//!
//! `FLEET_OPENCLAW` names the installation with these clients, which `scripts/test --all` makes.
#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{
    env, fs,
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use cluster_tests::checkout;
use fleet_process::{FREEZE_MAX, Freezer, Group, Thawer};
use serde_json::Value;

/// Time of the freezes, which outlasts the longest interval between two keepalives.
const FREEZING: Duration = Duration::from_secs(42);

/// Starts the server or the clients, which end with their input.
fn start(args: &[&str]) -> Child {
    let installation =
        env::var("FLEET_OPENCLAW").expect("FLEET_OPENCLAW: run `scripts/test --all`");
    let mut node = Command::new(format!("{installation}/node"));
    node.arg(checkout("cluster-tests/agents/quiet_channels.mjs")).arg(installation).args(args);
    node.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

fn first_line(child: &mut Child) -> String {
    BufReader::new(child.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap()
}

/// Freezes the clients as much as `thawer` allows, and returns their counts.
fn counts_after_freezes(name: &str, thawer: &Thawer, port: &str) -> Value {
    let mut clients = start(&[port]);
    assert_eq!(first_line(&mut clients), "ready");
    let name = format!("fleet-tests/freezing-{}-{name}", std::process::id());
    let group = Group::root().unwrap().child(&name).unwrap();
    fs::write(group.path().join("cgroup.procs"), clients.id().to_string()).unwrap();
    let [crowd, copy] = [(); 2].map(|()| Freezer::new(group.clone(), thawer.clone()));
    let began = Instant::now();
    thread::scope(|scope| {
        // Slow copies follow each other without a pause, and the crowd never lets go.
        scope.spawn(move || {
            while began.elapsed() < FREEZING {
                // Only a freeze that has expired meanwhile fails here.
                let _ = copy.freeze_within(FREEZE_MAX);
                thread::sleep(FREEZE_MAX * 3 / 4);
                copy.thaw();
            }
        });
        while began.elapsed() < FREEZING {
            crowd.hold().unwrap();
            thread::sleep(Duration::from_millis(50));
        }
        crowd.thaw();
    });
    let report = clients.wait_with_output().unwrap();
    group.remove().unwrap();
    serde_json::from_slice(&report.stdout).unwrap()
}

#[test]
fn no_channel_is_lost_unless_freezes_exceed_the_limit() {
    let mut server = start(&[]);
    let port = first_line(&mut server);
    let lax = Thawer::default().with_freeze_max(Duration::from_secs(12));
    let (within, beyond) = thread::scope(|scope| {
        let beyond = scope.spawn(|| counts_after_freezes("beyond", &lax, &port));
        (counts_after_freezes("within", &Thawer::default(), &port), beyond.join().unwrap())
    });
    server.wait().unwrap();
    println!("within the limit: {within}\nwith 12 s: {beyond}");
    for channel in ["whatsapp", "slack", "discord"] {
        assert_eq!(within[channel]["lost"], 0, "{channel}");
        assert!(within[channel]["answered"].as_u64() >= Some(12), "{channel}");
    }
    for channel in ["whatsapp", "slack"] {
        assert!(beyond[channel]["lost"].as_u64() > Some(0), "{channel}");
    }
}
