//! The domain over time and in Chromium.

use cluster_tests::{CALM, Cluster, browser::Browser, until};

use crate::{
    domain::{PAGE, World},
    overview::{curl, serve_page},
};

/// An agent that serves a document with a script.
const AGENT: &str = "echo '<p>a menu</p><script>window.ran = true</script>' >menu.html; \
    exec python3 -m http.server -b 127.0.0.1 $PORT_BASE";

#[test]
fn a_short_certificate_is_renewed_through_a_worker_and_a_failure_shows_before_the_end() {
    let mut cluster = Cluster::hosts(2).timers("certificate_pause_ms = 200").form(1, CALM);
    cluster.configure(2, "[webhooks]\naddress = '0.0.0.0:443'\n");
    assert_eq!(cluster.join(2, &cluster.token(&["--role", "worker"])).code, 0);
    cluster.start(2);
    let world = World::start(cluster, 45);
    let await_problem = |reason: &str, is_there: bool| {
        until(90, reason, || {
            (world.cluster.cli(&["status", "-o", "json"]).out.contains(reason) == is_there)
                .then_some(())
        })
    };
    await_problem("WEBHOOKS_DOWN", true);
    world.point_name_at(2);
    assert_eq!(world.set_domain(&[]).code, 0);
    let first = world.chain(1);
    assert_eq!(world.visit("nobody", 2, &[PAGE]), "000", "an unnamed worker gets no key");
    assert_eq!(world.set_domain(&["--worker", "n2"]).code, 0);
    assert_eq!(world.chain(2), first);
    world.point_name_at(254);
    await_problem("RENEWAL_FAILING", true);
    assert_eq!(world.chain(2), first, "the certificate is still valid");
    await_problem("DOMAIN_DOWN", true);
    world.point_name_at(2);
    await_problem("DOMAIN_DOWN", false);
    assert_ne!(world.chain(2), first);
    world.cluster.ok(&["domain", "clear"]);
    until(30, "a closed port", || {
        (world.visit("nobody", 1, &["-w", "%{exitcode}", PAGE]) == "7").then_some(())
    });
}

#[test]
fn a_browser_logs_in_and_gives_an_agent_another_origin() {
    let world = World::start(Cluster::formed(1, CALM), 3_600);
    let cluster = &world.cluster;
    world.point_name_at(1);
    assert_eq!(world.set_domain(&[]).code, 0);
    world.set_provider("12h");
    cluster.ok(&["secret", "replace-key"]);
    cluster.ok(&[
        "access",
        "grant",
        "maria",
        "--role=owner",
        "--fleet=cedar",
        "--email=maria@cedar.test",
    ]);
    cluster.ok(&["fleet", "create", "cedar"]);
    let create = [
        "agent",
        "create",
        "cedar/desk",
        "--runtime=exec",
        "--ports=1",
        "--public-path=/menu.html",
    ];
    cluster.ok(&[&create[..], &["--", "/bin/sh", "-c", AGENT]].concat());
    world.await_text("nobody", 1, "/a/cedar/desk/menu.html", "a menu");
    let options = ["--ignore-certificate-errors", "--host-resolver-rules=MAP bots.test 10.87.0.1"];
    let mut browser = Browser::start(cluster, &options);
    browser.look(390, 844, "light");
    browser.open(&format!("{PAGE}/oidc/callback?error=access_denied"));
    browser.wait_for("was cancelled");
    browser.save_picture("login-refused");
    browser.open(&format!("{PAGE}/oidc/start"));
    browser.click("I am Maria");
    browser.wait_for("desk");
    browser.open(&format!("{PAGE}/a/cedar/desk/menu.html"));
    until(60, "the menu", || (browser.value("document.body?.innerText") == "a menu").then_some(()));
    assert_eq!(browser.value("`${window.origin} ${window.ran}`"), "null undefined");
    browser.errors.retain(|it| !it.contains("sandboxed"));

    for _ in 0..8 {
        assert_eq!(world.log_in("maria", 1, ""), "303");
    }
    browser.open(PAGE);
    browser.wait_for("Your login has ended");
    world.set_provider("5s");
    assert_eq!(world.log_in("maria", 1, ""), "303");
    world.await_text("maria", 1, "/data/fleets/", "sizes");
    world.await_text("maria", 1, "/data/fleets/", "Your login has ended");
}

#[test]
fn silent_connections_make_room_for_a_visitor_of_the_page() {
    let cluster = Cluster::formed(1, CALM);
    let (_web, link) = serve_page(&cluster, &cluster.context());
    let address = link.split('/').nth(2).unwrap();
    let _silent: Vec<_> = cluster.beside(async {
        (0..600).map(|_| std::net::TcpStream::connect(address).unwrap()).collect()
    });
    // Without room, the visitor would wait until these connections time out after 10 s.
    assert!(curl(&cluster, &["--max-time", "3", &link]).ends_with("200"));
}
