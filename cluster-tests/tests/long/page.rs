//! The page in a real Chromium. `FLEET_PICTURES=FOLDER` saves pictures of its screens.

use std::fs;

use cluster_tests::{Cluster, browser::Browser, host_of, until};
use serde_json::json;

use crate::{
    grants::grant,
    overview::{curl, serve_page},
    page::{MARKUP, URL, certify, serve},
};

/// Agents that take some seconds until they are ready, and one that cannot start.
const MANIFEST: &str = r#"
x-agent: &agent {runtime: slow, wants: {memory_bytes: 96M}}
fleets:
  shop:
    agents: {support: {<<: *agent, count: 34}, orders: {<<: *agent, count: 12}}
  hotel:
    agents: {desk: {<<: *agent, count: 26}}
"#;

const RUNTIME: &str = r#"
name = "slow"
description = "listens after some seconds"
ports = 1
command = ["/bin/sh", "-c", "echo listening; sleep $(($$ % 4)); exec python3 -S -m http.server -b 127.0.0.1 $PORT_BASE 2>/dev/null"]
[probe]
kind = "tcp"
"#;

/// Checks that a screen fits a narrow window, and saves its pictures.
fn inspect(browser: &mut Browser, name: &str) {
    for (width, height, scheme) in
        [(320, 900, "light"), (390, 900, "dark"), (1_280, 720, "dark"), (1_280, 720, "light")]
    {
        browser.look(width, height, scheme);
        assert_eq!(browser.value("document.documentElement.scrollWidth"), width, "{name}");
        browser.save_picture(&format!("{name}-{width}-{scheme}"));
    }
}

#[test]
fn the_page_follows_a_takeover_to_its_end() {
    // The crashing agent must stay on its node while the test clicks on that node.
    let cluster = Cluster::hosts(5).timers("failing_after_ms = 3600000");
    for host in 1..=5 {
        let runtimes = cluster.folder(host, "etc").join("runtimes");
        fs::create_dir_all(&runtimes).unwrap();
        fs::write(runtimes.join("slow.toml"), RUNTIME).unwrap();
    }
    let mut cluster = cluster.form(5, "default");
    let (web, link) = serve_page(&cluster, &cluster.context());
    let mut browser = Browser::start(&cluster, &[]);
    browser.open(&link);
    browser.wait_for("There are no agents yet");
    let applied = cluster.cli_with(&["apply", "-f", "-", "--allow-overcommit"], MANIFEST);
    assert_eq!(applied.code, 0, "{applied:?}");
    browser.wait_for("72 agents are ready");
    browser.wait_for("All is well");
    browser.value("window.isSameDocument = true");

    let script = format!("printf '{MARKUP}\\033[2J\\n'; exit 1");
    let create =
        ["agent", "create", "shop/returns", "--runtime", "exec", "--no-wait", "--allow-overcommit"];
    cluster.ok(&[&create[..], &["--", "/bin/sh", "-c", &script]].concat());
    browser.wait_for("fleet-cluster agent logs shop/returns");
    let leader = cluster.leader();
    cluster.power_off(leader);
    browser.wait_for(&format!("n{leader} is lost"));
    browser.wait_for("The last was ready at");
    browser.wait_for("72 ready");
    assert_eq!(browser.value("document.querySelectorAll('.node.bad .square').length"), 0);
    inspect(&mut browser, "now");

    browser.value("location.hash = 'find/crash'");
    browser.wait_for("1 agent with “crash”");
    browser.value("location.hash = ''");
    browser.wait_for("What happened");
    "/returns".chars().for_each(|key| browser.press(&key.to_string()));
    browser.wait_for("1 agent with");
    browser.press("Enter");
    browser.wait_for(&format!("{MARKUP}\\u001b[2J"));
    assert_eq!(browser.value("document.images.length"), 0);
    inspect(&mut browser, "agent");
    let host = host_of(&cluster.agent("shop/returns"));
    browser.value("document.querySelector('.lead a').click()");
    browser.wait_for(&format!("fleet-cluster node drain n{host}"));
    browser.wait_for("If it were lost");
    inspect(&mut browser, "node");
    browser.press("Escape");
    browser.wait_for("What happened");

    drop(web);
    browser.wait_for("The command fleet-cluster web has not answered since");
    assert_eq!(
        browser.value("window.isSameDocument && document.body.classList.contains('stale')"),
        true
    );
    browser.save_picture("outage");
}

#[test]
fn the_page_calls_no_agent_ready_without_a_majority() {
    let mut cluster = Cluster::formed(3, "default");
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    let (_web, link) = serve_page(&cluster, &cluster.context());
    let mut browser = Browser::start(&cluster, &[]);
    browser.open(&link);
    browser.wait_for("1 agent is ready");
    let assert_explained = |browser: &mut Browser| {
        let silent = "n1 (10.87.0.1:7400), n2 (10.87.0.2:7400)";
        for text in ["Strict agents have stopped", silent, "fleet-cluster recover"] {
            browser.wait_for(text);
        }
        let claims = "/ready|well/.test(document.title + document.body.innerText)";
        assert_eq!(browser.value(claims), false);
    };

    (1..=2).for_each(|host| cluster.power_off(host));
    assert_explained(&mut browser);
    inspect(&mut browser, "no-majority");
    let (_late, link) = serve_page(&cluster, &cluster.context());
    browser.open(&link);
    assert_explained(&mut browser);
    let top = cluster.cli(&["top", "--connect-timeout", "1"]);
    assert!(top.code == 3 && top.err.contains("Strict agents have stopped"), "{top:?}");

    for host in 1..=2 {
        cluster.power_on(host);
    }
    browser.wait_for("which ended 1 agent");
    browser.wait_for("1 agent is ready");
    let failing = "fleets: {g: {agents: {b: {runtime: exec, command: [/bin/false], count: 8}}}}";
    cluster.cli_with(&["apply", "-f", "-", "--no-wait"], failing);
    browser.wait_for("Likewise b");
    inspect(&mut browser, "after-outage");
    browser.value("location.hash = 'problems'");
    until(30, "all problems", || {
        (browser.value("!document.querySelector('.map')") == true).then_some(())
    });
    browser.wait_for("Likewise b");
}

#[test]
fn the_page_lists_tasks_and_schedules_without_their_texts() {
    let cluster = Cluster::formed(1, "default");
    cluster.ok(&["fleet", "create", "shop"]);
    cluster.ok(&["agent", "create", "shop/echo", "--runtime", "command", "--", "/bin/cat"]);
    let (_web, link) = serve_page(&cluster, &cluster.context());
    let mut browser = Browser::start(&cluster, &[]);
    // A page that has lost a script names the way out, and has not used up its link.
    browser.call("Network.enable", &json!({}));
    browser.call("Network.setBlockedURLs", &json!({"urls": ["*/dom.js"]}));
    browser.open(&link);
    until(30, "the load", || (browser.value("document.readyState") == "complete").then_some(()));
    browser.wait_for("reload the page");
    browser.call("Network.setBlockedURLs", &json!({"urls": []}));
    browser.call("Page.reload", &json!({}));
    browser.wait_for("1 agent is ready");
    assert_eq!(browser.value("document.querySelectorAll('.work').length"), 0);

    cluster.ok(&["schedule", "create", "shop/digest", "echo", "--cron", "0 8 1 1 *", MARKUP]);
    browser.wait_for("shop/digest");
    let task = cluster.ok(&["schedule", "run", "shop/digest"]);
    browser.wait_for(task.trim());
    browser.wait_for("1 succeeded");
    assert_eq!(browser.value("document.body.innerHTML.includes('onerror')"), false);
    inspect(&mut browser, "tasks");
    cluster.ok(&["schedule", "pause", "shop/digest"]);
    browser.wait_for("paused");
}

#[test]
fn a_phone_logs_in_once_with_a_real_certificate() {
    let cluster = Cluster::formed(1, "default");
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    let context = grant(&cluster, "phone", &["--role", "operator"]).display().to_string();
    let url = URL;
    let (authority, untrusted) = certify(&cluster);
    let untrusted: Vec<&str> = untrusted.iter().map(String::as_str).collect();
    assert!(cluster.cli(&untrusted).err.contains("browsers would not trust"));
    let start = || serve(&cluster, &context);
    let web = start();
    let link = cluster.ok(&["--context", &context, "web", "link", "--url", url]);
    let mut browser = Browser::start(&cluster, &["--ignore-certificate-errors"]);
    browser.open(url);
    browser.click("For operators");
    browser.wait_for("fleet-cluster web link --url https://localhost:8443");
    browser.open(link.trim());
    browser.wait_for("Log in this browser");
    browser.value("document.querySelector('.enter').click()");
    browser.wait_for("1 agent is ready");
    assert_eq!(browser.value("document.cookie + localStorage.length"), "0");
    let code = format!("authorization: Bearer {}", link.trim().rsplit('/').next().unwrap());
    let login = format!("{url}/login");
    assert!(
        curl(&cluster, &["--cacert", &authority, "-X", "POST", "-H", &code, &login])
            .ends_with("401")
    );

    drop(web);
    browser.wait_for("localhost:8443 has not answered since");
    let _web = start();
    browser.wait_for("live from n1");
    browser.value("location.hash = 'agents/f/a'");
    browser.wait_for("Logs need a link that was made with --logs");
    cluster.ok(&["access", "revoke", "phone"]);
    browser.wait_for("was revoked");
}
