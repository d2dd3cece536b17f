//! Grants limit the command line and real commands, and the audit tells who used them.
//!
//! The testbed compares each method with the manual, and asserts how soon a revocation acts.

use std::{fs, path::PathBuf, sync::mpsc, thread, time::Duration};

use cluster_tests::{CALM, Cluster, Said, until};
use fleet_client::Context;
use prost_reflect::MethodDescriptor;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::{
    every_method::{methods, refusal},
    models::{bring, voter_and_worker},
    secrets::on_disks,
};

/// A value that only deployers and admins may read.
const VALUE: &str = "T25seUZvckRlcGxveWVycw";

/// Creates a grant, and returns its context file.
pub fn grant(cluster: &Cluster, name: &str, options: &[&str]) -> PathBuf {
    let file = cluster.context().with_file_name(format!("{name}.json"));
    cluster.ok(&[&["access", "grant", name, "--save", file.to_str().unwrap()], options].concat());
    file
}

/// Runs `fleet-cluster ARGS` with a context file.
fn run(cluster: &Cluster, context: &std::path::Path, args: &[&str]) -> Said {
    cluster.cli(&[&["--context", context.to_str().unwrap()], args].concat())
}

/// Changes a field of a context file.
fn edit(context: &std::path::Path, field: &str, value: serde_json::Value) {
    let mut all: serde_json::Value = serde_json::from_slice(&fs::read(context).unwrap()).unwrap();
    all[field] = value;
    fs::write(context, all.to_string()).unwrap();
}

#[track_caller]
fn assert_refused(said: &Said, text: &str) {
    assert!(said.code != 0 && said.err.contains(text), "{said:?}");
}

fn channel(context: &Context, host: u32, identity: Option<Identity>) -> Channel {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&context.ca_pem))
        .domain_name(format!("member.{}.fleet", context.cluster));
    let tls = identity.into_iter().fold(tls, ClientTlsConfig::identity);
    let endpoint = Endpoint::from_shared(format!("https://10.87.0.{host}:7400")).unwrap();
    endpoint.tls_config(tls).unwrap().connect_lazy()
}

/// Checks that no host stores a token, and tries tokens with a line end, of another cluster, and
/// old.
fn assert_tokens_are_checked(cluster: &Cluster, viewer: &std::path::Path) {
    let token = Context::load(viewer).unwrap().token;
    let secret = token.rsplit('.').next().unwrap();
    assert!(on_disks(cluster, secret).is_empty() && !cluster.log(1).contains(secret));
    edit(viewer, "token", format!("{token}\r\n").into());
    assert!(run(cluster, viewer, &["access", "whoami"]).out.contains("board"));
    edit(
        viewer,
        "token",
        token.replace(token.split('.').nth(1).unwrap(), "0123456789abcdef").into(),
    );
    assert_refused(&run(cluster, viewer, &["access", "whoami"]), "0123456789abcdef");
    let brief = grant(cluster, "brief", &["--role", "viewer", "--for", "1s"]);
    until(30, "the end of the grant", || {
        run(cluster, &brief, &["agent", "list"]).err.contains("expired at").then_some(())
    });
}

#[test]
fn a_grant_sees_its_fleets_and_the_audit_has_no_values() {
    let cluster = voter_and_worker();
    let deployer = grant(&cluster, "app", &["--role", "deployer", "--fleet", "shop"]);
    let viewer = grant(&cluster, "board", &["--role", "viewer", "--fleet", "shop"]);
    cluster.ok(&["fleet", "create", "hidden"]);
    cluster.create_sleeper("hidden/a");
    let variable = format!("A={VALUE}");
    let archive = cluster.shared().join("home.tar");
    for args in [
        &["fleet", "create", "shop"][..],
        &["agent", "create", "shop/a", "--runtime", "exec", "--", "/bin/sleep", "infinity"],
        &["agent", "update", "shop/a", "--env", &variable],
        &["agent", "exec", "shop/a", "--", "echo", VALUE],
        &["agent", "home", "export", "shop/a", archive.to_str().unwrap()],
    ] {
        let said = run(&cluster, &deployer, args);
        assert_eq!(said.code, 0, "{args:?}: {said:?}");
    }
    assert_refused(&run(&cluster, &deployer, &["agent", "stop", "hidden/a"]), "only fleet shop");
    let route = ["fleet", "update", "shop", "--route", "m:api=openai,agent=hidden/a"];
    assert_refused(&run(&cluster, &deployer, &route), "hidden");
    cluster.ok(&route);
    let beside = ["fleet", "update", "shop", "--route", "n:api=gemini,agent=hidden/a"];
    assert_eq!(run(&cluster, &deployer, &beside).code, 0, "an admin has opened the way");
    cluster.ok(&[
        "agent",
        "create",
        "hidden/b",
        "--runtime",
        "exec",
        "--no-wait",
        "--",
        "/missing",
    ]);
    until(30, "a problem", || cluster.cli(&["status"]).out.contains("hidden/b").then_some(()));
    for command in
        ["agent list", "agent get shop/a", "fleet list", "events", "status", "usage", "node get n2"]
    {
        let args: Vec<&str> = command.split(' ').chain(["-o", "json"]).collect();
        let said = run(&cluster, &viewer, &args);
        assert!(said.out.starts_with('{'), "{said:?}");
        assert!(!said.out.contains("hidden/b") && !said.out.contains("fleets/hidden"), "{said:?}");
        assert!(!said.out.contains(VALUE), "{said:?}");
    }
    assert!(
        run(&cluster, &deployer, &["agent", "get", "shop/a", "-o", "json"]).out.contains(VALUE)
    );

    let audit = cluster.json(&["audit", "--by", "app", "--fleet", "shop", "--since", "1h"]);
    let entries = audit["entries"].as_array().unwrap().iter().rev();
    let actions: Vec<&str> = entries.map(|it| it["action"].as_str().unwrap()).collect();
    assert_eq!(
        actions,
        ["CreateFleet", "CreateAgent", "UpdateAgent", "Exec", "ExportHome", "UpdateFleet"]
    );
    let all = cluster.ok(&["audit", "-o", "json"]);
    assert!(
        all.contains("environment") && all.contains("certificate") && !all.contains(VALUE),
        "{all}"
    );

    assert_tokens_are_checked(&cluster, &viewer);
}

#[test]
fn a_revocation_ends_running_commands_on_every_node() {
    let cluster = Cluster::formed(4, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    let (ended, ends) = mpsc::channel();
    let context = grant(&cluster, "app", &["--role", "deployer"]);
    for host in 1..=4 {
        let file = context.with_file_name(format!("through-{host}.json"));
        fs::copy(&context, &file).unwrap();
        edit(&file, "endpoints", [format!("10.87.0.{host}:7400")].as_slice().into());
        edit(&file, "members", serde_json::json!([]));
        let lock = cluster.shared().join(format!("lock-{host}"));
        let script = format!("echo $$ >{}; exec sleep 31415", lock.display());
        let (operator, ended) = (cluster.operator(), ended.clone());
        thread::spawn(move || {
            let exec = ["agent", "exec", "-n", "f/a", "--", "sh", "-c", &script];
            ended.send(
                operator.run(&[&["--context", file.to_str().unwrap()], &exec[..]].concat(), ""),
            )
        });
        until(30, "the command", || lock.exists().then_some(()));
    }
    cluster.ok(&["access", "revoke", "app"]);
    for _ in 1..=4 {
        assert_refused(&ends.recv_timeout(Duration::from_secs(30)).unwrap(), "revoked");
    }
    until(30, "the end of the commands", || {
        (cluster.shell(1, "pgrep -f '^sleep 31415$'").code == 1).then_some(())
    });
}

#[test]
fn no_worker_operates_and_after_the_end_of_certificates_only_grants_and_voters_do() {
    let mut cluster = voter_and_worker();
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    bring(&cluster, "f/a", 2);
    let context = Context::load(&cluster.context()).unwrap();
    let allowed_to_the_worker = |cluster: &Cluster, methods: &[MethodDescriptor]| {
        let read = |name| fs::read(cluster.folder(2, "data").join(name)).unwrap();
        let worker = Identity::from_pem(read("node.crt"), read("node.key"));
        cluster.beside(async {
            let mut allowed = Vec::new();
            for channel in [1, 2].map(|host| channel(&context, host, Some(worker.clone()))) {
                for method in methods {
                    if refusal(&channel, method, "f", ("fleet-passed-on", "1")).await.is_none() {
                        allowed.push(method.name().to_owned());
                    }
                }
            }
            allowed
        })
    };
    assert_eq!(allowed_to_the_worker(&cluster, &methods()), Vec::<String>::new());
    cluster.point_at(&[2]);
    assert_refused(&cluster.cli(&["node", "list", "--connect-timeout", "1"]), "call a voter");
    cluster.point_at(&[2, 1]);

    // The holder of a certificate would lock everybody out.
    assert_refused(&cluster.cli(&["access", "end-certificates"]), "grant");
    let admin = grant(&cluster, "ops", &["--role", "admin"]);
    assert_eq!(run(&cluster, &admin, &["access", "end-certificates"]).code, 0);
    for host in [1, 2] {
        cluster.point_at(&[host]);
        until(30, "a refusal of the certificate", || {
            let said = cluster.cli(&["agent", "exec", "f/a", "--", "true"]);
            said.err.contains("no longer accepts").then_some(())
        });
    }

    assert_eq!(run(&cluster, &admin, &["access", "revoke", "ops"]).code, 0);
    let again = cluster.on(1, &["access", "grant", "again", "--role", "admin", "--own-keys"], "");
    assert_eq!(again.code, 0, "{again:?}");
    assert_ne!(
        cluster.on(2, &["access", "grant", "no", "--role", "admin", "--own-keys"], "").code,
        0
    );
    fs::write(cluster.context(), again.out).unwrap();
    assert!(cluster.ok(&["audit", "--by", "root@n1"]).contains("grants/again"));

    // Nodes still do their own work: they move HOMEs, restart, and join.
    cluster.ok(&["agent", "exec", "f/a", "--", "touch", "luggage"]);

    for node in ["n1", "n2"] {
        cluster.ok(&["agent", "move", "f/a", node]);
        cluster.ok(&["agent", "exec", "f/a", "--", "cat", "luggage"]);
    }
    cluster.add_hosts(3);
    assert_eq!(cluster.join(3, &cluster.token(&[])).code, 0);
    cluster.start(3);
    cluster.end(2, "KILL");
    cluster.start(2);
    for host in [2, 3] {
        let ready = cluster.on(host, &["node", "wait-ready", "--timeout", "60"], "");
        assert_eq!(ready.code, 0, "{ready:?}");
    }
}

#[test]
fn after_the_end_of_certificates_a_recovery_still_finds_the_running_voters() {
    let mut cluster = Cluster::formed(3, "default");
    assert_eq!(cluster.on(1, &["access", "--own-keys", "end-certificates"], "").code, 0);
    until(30, "the end on all nodes", || {
        let knows = |host| cluster.folder(host, "data").join("certificates-ended").exists();
        (1..=3).all(knows).then_some(())
    });
    assert_eq!(cluster.end(3, "TERM"), Some(0));
    assert_refused(
        &cluster.on(3, &["recover", "--no-start"], "n1\nn2\ndone\n"),
        "that is a majority",
    );
}
