//! Owners use the page in Chromium, at a phone's size. `FLEET_PICTURES=FOLDER` saves the screens.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::Stdio,
};

use cluster_tests::{CALM, Cluster, binary, browser::Browser, until};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use serde_json::json;

use crate::{
    grants::grant,
    long::hosting::Cedar,
    models::{self, Provider},
    overview::{Running, curl},
    owners::hosted_runtime,
};

pub const URL: &str = "https://localhost:8443";
pub const MARKUP: &str = "<img src=x onerror=alert(1)>";
const DESK: &str = "fleets/cedar/agents/desk";
const STOP: &str = r#"{"method": "StopAgent"}"#;

/// A runtime whose channels are not watched.
const QUIET: &str = r#"
name = "quiet"
description = "reveals nothing about its channels"
ports = 1
command = ["/usr/bin/python3", "-m", "http.server", "-b", "127.0.0.1", "{port}"]
config = { path = "quiet.json" }
probe = { kind = "tcp" }
channels = { stated = "channels.*", settle_s = 1 }
"#;

const FLEETS: &str = r#"
fleets:
  cedar:
    models: {main: {api: openai, url: "PROVIDER", secret: provider}}
    prices: {main/m: {call: 4.20}, main/tool: {call: 4.20}}
    cost_per_month: 50
    currency: EUR
    contact: help@bots.test
    agents: {desk: {runtime: hosted}}
  birch:
    agents: {orders: {runtime: quiet, config: {channels: {email: {enabled: true}}}}}
"#;

/// Collects each text that enters the chat in `parts`.
const WATCH_CHAT: &str = "window.parts = []; new MutationObserver((all) => \
    parts.push(...all.map((it) => it.addedNodes[0]?.data))\
    ).observe(document.querySelector('.chat'), {childList: true, subtree: true})";

/// Writes a certificate. Returns the file of its CA, and the arguments that serve the page.
pub fn certify(cluster: &Cluster) -> (String, Vec<String>) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "authority of the test");
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let own = CertificateParams::new(["localhost".to_owned()]).unwrap().signed_by(&key, &authority);
    let files = [
        ("authority", authority.pem()),
        ("chain", own.unwrap().pem()),
        ("key", key.serialize_pem()),
    ];
    let [authority, chain, key] = files.map(|(name, text)| {
        fs::write(cluster.shared().join(name), text).unwrap();
        cluster.shared().join(name).display().to_string()
    });
    let serve =
        ["web", "--listen=0.0.0.0:8443", "--url", URL, "--certificate", &chain, "--key", &key];
    (authority, serve.map(Into::into).into())
}

/// Serves the page at [`URL`].
pub fn serve(cluster: &Cluster, context: impl AsRef<std::ffi::OsStr>) -> Running {
    let (authority, serve) = certify(cluster);
    let mut web = cluster.command_at_switch(binary());
    web.arg("--context").arg(context).args(serve).env("SSL_CERT_FILE", &authority);
    let web = Running(web.stdin(Stdio::null()).spawn().unwrap());
    until(30, "the page", || {
        curl(cluster, &["--cacert", &authority, URL]).ends_with("200").then_some(())
    });
    web
}

fn link(cluster: &Cluster, name: &str, role: &str, fleet: &str) -> String {
    link_with(cluster, name, role, fleet, &[])
}

fn link_with(cluster: &Cluster, name: &str, role: &str, fleet: &str, options: &[&str]) -> String {
    let grant = ["access", "grant", name, "--role", role, "--fleet", fleet, "--page", URL];
    cluster.ok(&[&grant[..], options].concat()).trim().into()
}

pub fn phone(cluster: &Cluster, link: &str) -> Browser {
    let mut browser = Browser::start(cluster, &["--ignore-certificate-errors"]);
    browser.look(390, 844, "light");
    browser.open(link);
    browser.click("Log in this browser");
    browser
}

fn two_shops() -> (Cluster, Provider) {
    let cluster = Cluster::hosts(1).timers("usage_pause_ms = 1000");
    cluster.configure(1, &hosted_runtime(&cluster));
    fs::write(cluster.shared().join("runtimes/quiet.toml"), QUIET).unwrap();
    let cluster = cluster.form(1, CALM);
    let provider = Provider::start(&cluster);
    assert_eq!(cluster.cli_with(&["secret", "set", "cedar/provider"], models::KEY).code, 0);
    let applied =
        cluster.cli_with(&["apply", "-", "--no-wait"], &FLEETS.replace("PROVIDER", models::URL));
    assert_eq!(applied.code, 0, "{applied:?}");
    cluster.wait_ready_anywhere("cedar/desk", 60);
    (cluster, provider)
}

fn chat(browser: &mut Browser, text: &str) {
    browser.fill("Message", text);
    browser.click("Send");
}

fn assert_markdown_is_safe_and_survives_a_reload(browser: &mut Browser) {
    chat(
        browser,
        "**Bold** [a](javascript:alert(1)) [b](/logout) ![menu](https://menu.test/a.png)",
    );
    let shown = "Bold [a](javascript:alert(1)) [b](/logout) menu (menu.test)";
    browser.wait_for(shown);
    browser.reload();
    browser.wait_for(shown);
    let tags =
        "[...document.querySelectorAll('.markdown :not(p)')].map((it) => it.href ?? it.localName)";
    assert_eq!(browser.value(tags), json!(["strong", "https://menu.test/a.png", "bdi"]));
}

fn assert_refusals_are_explained(cluster: &Cluster, browser: &mut Browser) {
    browser.open(&format!("{URL}/#fleets/birch"));
    browser.wait_for("Not available");
    browser.click("Go to the first screen");
    cluster.ok(&["fleet", "update", "cedar", "--cost-per-month=4"]);
    browser.wait_for("The budget is used up until ");
    browser.wait_for("ask help@bots.test");
    browser.inspect("owner-budget");
}

/// Opens the QR code, lets it change, and returns the texts of both codes.
fn two_codes(browser: &mut Browser, renew: impl Fn()) -> [String; 2] {
    browser.click("Link");
    browser.wait_for("scan this code");
    let first = until(30, "a code", || browser.scan());
    renew();
    let second = until(90, "another code", || browser.scan().filter(|it| *it != first));
    browser.inspect("owner-code");
    [first, second]
}

fn admit(browser: &mut Browser) {
    browser.click("See who is waiting");
    browser.wait_for("Ada <b>");
    browser.click("Admit");
    browser.wait_for("Admitted");
}

/// Returns the page's answer to a link, with its headers.
fn log_in(cluster: &Cluster, link: &str) -> String {
    let code = format!("authorization: Bearer {}", link.trim().rsplit('/').next().unwrap());
    curl(cluster, &["-ki", "-XPOST", "-H", &code, &format!("{URL}/login")])
}

fn assert_links_work_once(cluster: &Cluster) {
    for (name, options) in [("plain", &[][..]), ("stated", &["--once"])] {
        let link: String = link_with(cluster, name, "viewer", "cedar", options);
        assert_status(&log_in(cluster, &link), "200");
        assert_status(&log_in(cluster, &link), "401");
    }
}

/// Logs in with a link, and returns a function that makes requests with a path and curl's options.
fn session<'a>(cluster: &'a Cluster, link: &str) -> impl Fn(&str, &[&str]) -> String + use<'a> {
    let answer = log_in(cluster, link);
    let cookie = answer.split_once("set-").expect(&answer).1.split(';').next().unwrap().to_owned();
    move |path, options| {
        curl(cluster, &[&["-k", "-H", &cookie, &format!("{URL}/{path}")], options].concat())
    }
}

#[track_caller]
fn assert_status(answer: &str, status: &str) {
    assert!(answer.ends_with(status), "{answer}");
}

fn assert_rights_hold(cluster: &Cluster, owner: &str) {
    let (act, origin) = (format!("act/{DESK}"), format!("origin: {URL}"));
    let [owner, viewer, caller] =
        [owner, &link(cluster, "eye", "viewer", "cedar"), &link(cluster, "app", "caller", "cedar")]
            .map(|it| session(cluster, it));
    for ask in [&owner, &viewer, &caller] {
        for path in ["visitor/", "fleets/", "fleet/fleets/cedar", &format!("member/{DESK}")] {
            let data = ask(&format!("data/{path}"), &[]);
            assert_status(&data, "200");
            assert!(
                !["node", "\"n1", "10.87.", "birch"].iter().any(|it| data.contains(it)),
                "{data}"
            );
        }
        for path in
            ["changes/", "silence/", "node/nodes/1", &format!("agent/{DESK}"), "fleet/fleets/birch"]
        {
            assert_status(&ask(&format!("data/{path}"), &[]), "403");
        }
    }
    // This link stands for the page's own context, which is an admin's.
    let read_only = session(cluster, &cluster.ok(&["web", "link", "--logs", "--url", URL]));
    assert_status(&read_only("data/fleet/fleets/birch", &[]), "200");
    assert_status(&read_only("data/task/fleets/cedar/tasks/1", &[]), "403");
    let fleet = read_only("data/fleet/fleets/cedar", &[]);
    assert!(fleet.contains(r#""title":"""#) && !fleet.contains(MARKUP), "{fleet}");
    for ask in [&read_only, &viewer] {
        assert_status(&ask(&act, &["-H", &origin, "-d", STOP]), "403");
    }
    assert_status(&owner("act/fleets/birch/agents/orders", &["-H", &origin, "-d", STOP]), "403");
    for foreign in ["origin:", "origin: null", "origin: https://localhost:8444"] {
        assert_status(&owner(&act, &["-H", foreign, "-d", STOP]), "403");
    }
    assert_status(&owner("data/fleets/", &["-H", "sec-fetch-site: same-site"]), "403");
    assert_status(&owner(&act, &[]), "404");
    assert_status(&owner(&act, &["-H", &origin, "-d", r#"{"method": "Exec"}"#]), "400");
    let half = "x".repeat(65_600);
    assert_status(&owner(&act, &["-H", &origin, "-d", &half, "-d", &half]), "131072 bytes.400");
    assert_status(&owner(&format!("data/fleet/{}", &half[..600]), &[]), "414");
    let (tail, together) =
        (format!("data/tail/{DESK}"), ["-Z", "--parallel-immediate", "-m2", "-i"]);
    // The second round gets its streams only if the first round has returned its permits.
    for _ in 0..2 {
        until(30, "twelve streams and a refusal", || {
            let heads = owner(&format!("{tail}?[1-13]"), &together);
            (heads.matches("200 OK").count() == 12 && heads.contains("429 Too")).then_some(())
        });
    }
}

/// Checks the heading for an agent with a condition, a channel, and a critical problem.
fn assert_verdicts(browser: &mut Browser) {
    for (condition, channel, reason, subject, verdict) in [
        ("serving", "connected", "BUDGET_SPENT", "fleets/ced", "Guests are served"),
        ("budget-spent", "connected", "", "", "Guests are not served"),
        ("message-unanswered", "connected", "", "", "Some guests may get no answer"),
        ("serving", "connected", "OF_A_LATER_RELEASE", DESK, "Some guests may get no answer"),
        ("serving", "not-watched", "", "", "Up and running"),
        ("channel-connecting", "connecting", "", "", "Getting ready"),
        ("unknown", "connected", "AGENT_NOT_SERVING", DESK, "Guests are not served"),
    ] {
        let agent = json!({"name": DESK, "reason": condition, "shouldRun": true, "channels": [{"state": channel}]});
        let problem = json!({"reason": reason, "subject": subject, "severity": "critical"});
        let health = json!({"isComplete": true, "problems": [problem]});
        let ask =
            format!("import('/health.js').then((it) => it.verdictOf([{agent}], {health}).words)");
        assert_eq!(browser.value(&ask), verdict, "{agent} {problem}");
    }
}

fn assert_loopback_acts_only_on_request(cluster: &Cluster) {
    for (options, status) in [(&[][..], "403"), (&["--actions"], "200")] {
        let mut web = cluster.command_at_switch(binary());
        web.args(["web", "--no-browser", "--context"]).arg(cluster.context()).args(options);
        let mut web = Running(web.stdout(Stdio::piped()).spawn().unwrap());
        let link = BufReader::new(web.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let (site, code) = link.split_once("/#login/").unwrap();
        let post = |ticket: &str, path: &str| {
            let (ticket, origin) =
                (format!("-Hauthorization: Bearer {ticket}"), format!("-Horigin: {site}"));
            curl(cluster, &[&ticket, &origin, "-d", STOP, &format!("{site}/{path}")])
        };
        let login = post(code, "login");
        assert_status(&post(login.split('"').nth(3).unwrap(), &format!("act/{DESK}")), status);
    }
}

#[test]
fn two_owners_look_after_their_own_bots() {
    let (cluster, _provider) = two_shops();
    let web = serve(&cluster, cluster.context());
    assert_links_work_once(&cluster);
    let marias = link_with(&cluster, "maria", "owner", "cedar", &["--reusable"]);
    let mut maria = phone(&cluster, &marias);
    let mut ben = phone(&cluster, &link(&cluster, "ben", "owner", "birch"));
    maria.wait_for("Guests are not served");
    ben.wait_for("Email is not watched");
    assert_eq!(maria.value("document.cookie + localStorage.length + location.hash"), "0");
    assert_eq!(ben.value("/cedar|desk|served/.test(document.body.innerText)"), false);

    maria.click("desk");
    let codes = two_codes(&mut maria, || ());
    assert!(codes == ["first", "second"] || codes == ["second", "first"], "{codes:?}");
    models::shell(&cluster, "cedar/desk", r#"echo '{"connected": true}' >new; mv new outcome"#);
    maria.wait_for("WhatsApp is linked");
    maria.click("Close");
    admit(&mut maria);
    maria.click("Technical log");
    maria.value(WATCH_CHAT);
    chat(&mut maria, MARKUP);
    maria.wait_for(&format!("heard Message from maria:\n{MARKUP}"));
    maria.wait_for(&format!("echo: Message from maria:\n{MARKUP}"));
    assert_eq!(maria.value("parts.includes('echo: ')"), true);
    maria.inspect("owner-agent");
    assert_markdown_is_safe_and_survives_a_reload(&mut maria);

    maria.click("Actions");
    maria.wait_for("No tool was asked for yet");
    models::call(&cluster, "cedar/desk", "main/chat/completions", "tool", false);
    maria.wait_for("Asked for write_note");
    cluster.ok(&["task", "submit", "cedar/desk", "--wait", MARKUP]);
    maria.click("cedar");
    maria.click("Done");
    maria.click("Actions");
    for text in ["Guests are served", "€4.20", "8 % of €50.00", "echo: ", MARKUP, "write_note"]
    {
        maria.wait_for(text);
    }
    maria.inspect("owner-fleet");
    // Closing the card must return its stream, because the next step needs all twelve.
    maria.click("Actions");
    assert_rights_hold(&cluster, &marias);

    drop(web);
    maria.wait_for("The state is unknown");
    let _web = serve(&cluster, grant(&cluster, "page", &["--role=viewer", "--fleet=no-fleet"]));
    maria.wait_for("Guests are served");
    assert_refusals_are_explained(&cluster, &mut maria);
    cluster.ok(&["access", "revoke", "maria"]);
    maria.wait_for("Your access was revoked");
    assert_eq!(maria.value("Object.keys(sessionStorage)"), json!(["place"]));
    assert_eq!(maria.value("/cedar|desk/.test(document.title + document.body.innerHTML)"), false);
    ["orders", "Restart", "Restart now"].into_iter().for_each(|step| ben.click(step));
    until(30, "the restart", || cluster.ok(&["audit", "-o", "json"]).find("RestartAgent"));
    ["Stop", "Stop now", "Start"].into_iter().for_each(|step| ben.click(step));
    ben.wait_for("Running");
    for (person, methods) in [
        ("maria", ["LinkChannel", "AdmitPerson", "SendMessage"]),
        ("ben", ["RestartAgent", "StopAgent", "StartAgent"]),
    ] {
        let audit = cluster.ok(&["audit", "--by", person, "-o", "json"]);
        assert!(methods.iter().all(|it| audit.contains(it)), "{audit}");
    }
    ben.click("Log out ben");
    ben.wait_for("You have logged out");
    assert_eq!(ben.value("fetch('data/visitor/').then((it) => it.status)"), 401);
    assert_verdicts(&mut ben);
    assert_loopback_acts_only_on_request(&cluster);
}

#[test]
fn slow_an_owner_links_whatsapp_to_a_real_gateway() {
    let cedar = Cedar::open();
    let cluster = &cedar.cluster;
    let _web = serve(cluster, grant(cluster, "page", &["--role=viewer", "--fleet=no-fleet"]));
    let mut maria = phone(cluster, &link(cluster, "maria", "owner", "cedar"));
    maria.patience = 240;
    maria.click("bot");
    maria.wait_for("WhatsApp is not linked");
    chat(&mut maria, "Are you open today?");
    until(240, "the answer", || {
        let answer =
            maria.value("document.querySelector('.bubble:not(.own, [aria-busy])')?.textContent");
        answer.as_str().map(|it| assert!(it.contains("Are you open today?"), "{it}"))
    });
    let [_, code] = two_codes(&mut maria, || drop(cedar.whatsapp("next-code", "")));
    assert_eq!(cedar.whatsapp("scan", &code), "linked");
    maria.wait_for("WhatsApp is linked");
    maria.click("Close");
    maria.wait_for("Serving guests");
    cedar.let_a_stranger_write();
    admit(&mut maria);
    assert!(cedar.whatsapp("customer", "question one").contains("question one"));
    maria.look(390, 844, "dark");
    maria.inspect("gateway-agent");
    maria.click("cedar");
    maria.wait_for("Guests are served");
    maria.inspect("gateway-fleet");
    cluster.ok(&["access", "revoke", "maria"]);
    maria.wait_for("Your access was revoked");
    maria.inspect("gateway-revoked");
}

/// Returns the sorted times from the start of five page loads until the agents show, in milliseconds.
fn load_times(browser: &mut Browser) -> [u64; 5] {
    let source = "window.shown = new Promise((done) => new MutationObserver(() => \
        document.querySelector('a.entry') \
        && requestAnimationFrame(() => done(Math.round(performance.now())))\
        ).observe(document, {childList: true, subtree: true}))";
    browser.call("Page.enable", &json!({}));
    browser.call("Page.addScriptToEvaluateOnNewDocument", &json!({"source": source}));
    let mut times = [0; 5].map(|_| {
        browser.value("window.shown = null; location.reload()");
        until(60, "the screen", || browser.value("window.shown").as_u64())
    });
    times.sort_unstable();
    times
}

#[test]
fn slow_one_of_two_hundred_fleets_shows_within_a_second() {
    let cluster = Cluster::formed(1, CALM);
    let fleet =
        "{agents: {a: {runtime: exec, command: [/bin/true], ports: 1, stopped: true, count: 10}}}";
    for part in 0..4 {
        let fleets: Vec<_> = (0..50).map(|it| format!("c{}: {fleet}", 50 * part + it)).collect();
        let manifest = format!("fleets: {{{}}}", fleets.join(", "));
        let applied =
            cluster.cli_with(&["apply", "-", "--no-wait", "--allow-overcommit"], &manifest);
        assert_eq!(applied.code, 0, "{applied:?}");
    }
    let _web = serve(&cluster, cluster.context());
    let admins = cluster.ok(&["access", "grant", "boss", "--role=admin", "--page", URL]);
    let mut browser = phone(&cluster, admins.trim());
    browser.wait_for("2,000 stopped");
    browser.click("Fleets");
    browser.wait_for("200 fleets");
    browser.inspect("fleets");
    browser.click("c150");
    browser.wait_for("10 agents stopped");
    let of_admin = load_times(&mut browser);
    browser.open(&link(&cluster, "maria", "owner", "c150"));
    browser.click("Log in this browser");
    browser.wait_for("Log out maria");
    let of_owner = load_times(&mut browser);
    eprintln!("milliseconds until a fleet's screen: owner {of_owner:?}, admin {of_admin:?}");
    assert!(of_owner[2] < 1_000 && of_admin[2] < 1_000);
}
