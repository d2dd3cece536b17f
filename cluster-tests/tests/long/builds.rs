//! Measures updates, a failover and a drain of two web programs with real dependencies.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::Stdio,
};

use cluster_tests::{Cluster, SHORT_TRIAL, checkout};

use super::moving_in::Installation;
use crate::model_libraries::installed;

/// `measure.py` takes the figures and judges them. The test only cuts the power when it asks.
#[test]
fn web_programs_are_updated_moved_and_failed_over_without_an_installation() {
    let hosts = Cluster::hosts(4).timers(SHORT_TRIAL);
    let made = rcgen::generate_simple_self_signed(vec!["10.87.0.1".to_owned()]).unwrap();
    let [certificate, key] = ["entry.pem", "entry.key"].map(|it| hosts.shared().join(it));
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let files: String = format!("certificate = {certificate:?}\nkey = {key:?}\n");
    hosts.configure(1, &format!("[webhooks]\naddress = '0.0.0.0:8443'\n{files}"));
    let packages = Installation::of(&hosts, &installed("web-packages"), "packages");
    let mut cluster = hosts.form(4, "fast");
    // Values are dropped in reverse order, and the mount must go before the folder of the cluster.
    let packages = { packages };
    let mut command = cluster.command_at_switch("python3");
    command.arg(checkout("cluster-tests/agents/web-programs/measure.py"));
    command
        .arg(cluster_tests::binary())
        .arg(cluster.context())
        .arg(&packages.0)
        .arg(cluster.shared());
    let mut measure = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    for line in BufReader::new(measure.stdout.take().unwrap()).lines().map(Result::unwrap) {
        println!("{line}");
        match line.split_once(' ').and_then(|(order, host)| Some((order, host.parse().ok()?))) {
            Some(("off", host)) => cluster.power_off(host),
            Some(("on", host)) => {
                cluster.power_on(host);
                cluster.wait_active(4);
            }
            _ => continue,
        }
        writeln!(measure.stdin.as_mut().unwrap()).unwrap();
    }
    assert!(measure.wait().unwrap().success());
}
