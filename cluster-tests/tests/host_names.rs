//! Agents serve websites at host names of their own.

use std::{
    fs,
    io::{BufRead, BufReader, Lines},
    process::{ChildStdout, Stdio},
};

use cluster_tests::{CALM, Cluster, browser::Browser, host_of, read_checkout, until};
use serde_json::Value;

use crate::{
    acknowledgements::with_keeper,
    domain::World,
    long::moving_in::Installation,
    overview::{Running, curl},
    sockets::{PEER, ask_gateway, await_request},
};

const WEBSITE: &str = include_str!("../agents/website.py");
const VISIT: &str = "curl -ksN -H Host:app.test https://127.0.0.1:8443/";
const WEBHOOK: &str = "curl -ks https://127.0.0.1:8443/a/f/web/in";

/// A command on the first host, whose output a test reads line by line.
struct Visitor {
    lines: Lines<BufReader<ChildStdout>>,
    _process: Running,
}

impl Visitor {
    fn start(cluster: &Cluster, script: &str, args: &[&str]) -> Self {
        let mut command = cluster.shell_command(1);
        command.args(["-c", script]).args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Running(command.spawn().unwrap());
        Self { lines: BufReader::new(process.0.stdout.take().unwrap()).lines(), _process: process }
    }

    fn line(&mut self) -> String {
        self.lines.next().map(Result::unwrap).unwrap_or_default()
    }
}

fn create(cluster: &Cluster, name: &str, options: &[&str], program: &str) {
    // A wait would fail, because no certificate covers the names.
    let create = ["agent", "create", name, "--runtime=exec", "--allow-overcommit", "--no-wait"];
    cluster.ok(&[&create[..], options, &["--", "/usr/bin/python3", "-S", "-c", program]].concat());
}

/// The agent has no probe, so its node cannot know when it listens.
fn requests_outwait_a_slow_restart(cluster: &Cluster) {
    let first_pid: Value = cluster.agent("f/web")["pid"].clone();
    cluster.ok(&["agent", "update", "f/web", "-eVERSION=2", "-eSTART_SECONDS=11", "--no-wait"]);
    until(60, "the new process", || {
        let pid: Value = cluster.agent("f/web")["pid"].clone();
        (pid.is_number() && pid != first_pid).then_some(())
    });
    let visitors = [WEBHOOK, VISIT].map(|it| Visitor::start(cluster, it, &[]));
    assert_eq!(visitors.map(|mut it| it.line()), ["version 2"; 2]);
}

fn the_end_of_a_stream_waits_for_the_keeper(cluster: &mut Cluster) {
    let mut patient = Visitor::start(cluster, &format!("{VISIT} -XPOST"), &[]);
    let mut hasty =
        Visitor::start(cluster, &format!("{VISIT} -XPOST --speed-time 2 --speed-limit 9"), &[]);
    assert_eq!([patient.line(), hasty.line()], ["begun"; 2]);
    cluster.signal(2, "STOP");
    fs::write(cluster.folder(1, "fleets").join("f/web/go"), "uncopied").unwrap();
    assert_eq!(hasty.line(), "", "the keeper lacks the write");
    cluster.signal(2, "CONT");
    assert_eq!(patient.line(), "saved");
}

#[test]
fn a_website_takes_uploads_and_sockets_and_waits_for_its_copy_and_its_restart() {
    let mut cluster = with_keeper(CALM, "worker");
    cluster.point_at(&[1]);
    cluster.ok(&["domain", "set", "page.test", "--own-certificate", "--no-wait"]);
    create(&cluster, "f/web", &["--host-name=app.test", "--public-path=/in"], WEBSITE);
    let resting = ["--host-name=bots.test", "--idle=stop", "--idle-after=1s"];
    create(&cluster, "f/echo", &resting, PEER);
    until(30, "the name", || (cluster.shell(1, VISIT).out.trim() == "version 1").then_some(()));
    let upload = format!("head -c 30000000 /dev/zero | {VISIT} -XPUT --data-binary @-");
    assert_eq!(cluster.shell(1, &upload).out.trim(), "30000000 bytes");
    the_end_of_a_stream_waits_for_the_keeper(&mut cluster);
    requests_outwait_a_slow_restart(&cluster);

    until(90, "the rest", || {
        (cluster.agent("f/echo")["load"]["rest"] == "REST_STOPPED").then_some(())
    });
    let open: &str = r#"exec /usr/bin/python3 -S -c "$0" 127.0.0.1 /live 1"#;
    assert_eq!(Visitor::start(&cluster, open, &[PEER]).line(), "101");
}

/// Copies an example beside the cluster, with its host names below `test`. Returns the copy's path.
fn copy_example(world: &World, path: &str) -> String {
    let copy: String = world.file(path.rsplit('/').next().unwrap());
    fs::write(&copy, read_checkout(path).replace(".example.com", ".bots.test")).unwrap();
    copy
}

/// Runs curl while a name leads to a host, and checks the certificate.
pub fn visit(world: &World, name: &str, host: u32, path: &str, more: &[&str]) -> String {
    let (address, roots) = (format!("{name}:443:10.87.0.{host}"), world.file("roots.pem"));
    let own = ["--resolve", &address, "--cacert", &roots, &format!("https://{name}{path}")];
    curl(&world.cluster, &[&own, more].concat())
}

fn browser(world: &World, host: u32) -> Browser {
    let names: String = format!("--host-resolver-rules=MAP *.test 10.87.0.{host}");
    Browser::start(&world.cluster, &["--ignore-certificate-errors", &names])
}

/// Sends the page's only form with a value.
fn submit(browser: &mut Browser, value: &str) {
    browser.value(&format!("document.querySelector('input').value = {value:?}"));
    browser.value("document.forms[0].submit()");
}

/// Lets the page ask 10 times a second. Each answer becomes its title, or the error, and its wait.
const LOAD: &str = "window.asked = []; window.timer = setInterval(() => { const began = Date.now();
  asked.push(fetch('/', { cache: 'no-store' }).then((it) => it.text()).catch(String)
    .then((text) => [text.match(/<h1>(.*)<.h1><p>buy tea/)?.[1] ?? text, Date.now() - began])) }, 100)";

#[test]
fn slow_chromium_stays_logged_in_across_an_update_a_move_and_a_power_cut() {
    let mut world = World::start(Cluster::formed(3, "default"), 3_600);
    world.point_name_at(1);
    assert_eq!(world.set_domain(&[]).code, 0);
    assert_eq!(world.cluster.cli_with(&["secret", "set", "web/password"], "made-up").code, 0);
    let manifest: String = copy_example(&world, "examples/website/notes.yaml");
    let program: String = copy_example(&world, "examples/website/website.py");
    world.point_name_at(254);
    let failed = world.cluster.cli(&["apply", &manifest]);
    assert!(failed.code != 0 && failed.err.contains("notes.bots.test has no"), "{failed:?}");
    until(90, "the failed order", || {
        let status: String = world.cluster.cli(&["status"]).out;
        (status.contains("notes.bots.test has no") && status.contains("10.87.0.254")).then_some(())
    });
    world.point_name_at(1);
    let chain: String = world.chain(1);
    println!("{}", world.cluster.ok(&["domain", "renew", "--failed"]));
    assert_eq!(world.chain(1), chain, "only failed orders are repeated");
    let first: u32 = host_of(&world.cluster.agent("web/notes"));
    let (entry, second) = (first % 3 + 1, (first + 1) % 3 + 1);
    until(30, "HTTPS", || {
        visit(&world, "notes.bots.test", entry, "/", &[]).ends_with("200").then_some(())
    });

    let mut browser = browser(&world, entry);
    browser.open("https://notes.bots.test/");
    browser.wait_for("Log in");
    submit(&mut browser, "made-up");
    browser.wait_for("Add");
    submit(&mut browser, "buy tea");
    browser.wait_for("buy tea");

    browser.value(LOAD);
    let changed = fs::read_to_string(&program).unwrap().replace(r#""Notes""#, r#""Mine""#);
    fs::write(&program, format!("import time\ntime.sleep(10)\n{changed}")).unwrap();
    world.cluster.ok(&["apply", &manifest]);
    world.cluster.ok(&["agent", "move", "web/notes", &format!("n{second}")]);
    let answers: Value = browser.value("clearInterval(timer); Promise.all(asked)");
    let answers: Vec<(String, u64)> = serde_json::from_value(answers).unwrap();
    let failed = Vec::from_iter(answers.iter().filter(|it| it.0 != "Notes" && it.0 != "Mine"));
    let longest_ms: u64 = answers.iter().map(|it| it.1).max().unwrap();
    println!("{} requests, the longest wait {longest_ms} ms", answers.len());
    assert!(failed.is_empty() && answers.last().unwrap().0 == "Mine", "{failed:?}");

    submit(&mut browser, "buy milk");
    browser.wait_for("buy milk");
    world.cluster.point_at(&[entry]);
    world.cluster.power_off(second);
    // This one request waits for the failover.
    let page: Value = browser.value("fetch('/', { cache: 'no-store' }).then((it) => it.text())");
    assert!(page.as_str().is_some_and(|it| it.contains("buy milk")), "{page}");
}

#[test]
fn slow_openclaw_serves_its_control_page_and_canvas_behind_its_token() {
    const NAME: &str = "claw.bots.test";
    let hosts = Cluster::hosts(1);
    let mounted = Installation::mount(&hosts, 1);
    let world = World::start(hosts.form(1, CALM), 3_600);
    // The mount must go before the folder of the cluster.
    let _installation = mounted;
    let cluster = &world.cluster;
    world.point_name_at(1);
    assert_eq!(world.set_domain(&[]).code, 0);
    assert_eq!(cluster.cli_with(&["secret", "set", "home/model"], "made-up-key").code, 0);
    let manifest: String = copy_example(&world, "examples/control-page.yaml");
    cluster.ok(&["apply", "--timeout=10m", "--allow-overcommit", &manifest]);
    until(60, "the control page", || {
        visit(&world, NAME, 1, "/", &[]).ends_with("200").then_some(())
    });
    let state = cluster.folder(1, "fleets").join("home/claw/.openclaw");
    let config: Value =
        serde_json::from_slice(&fs::read(state.join("openclaw.json")).unwrap()).unwrap();
    let token: &str = config["gateway"]["auth"]["token"].as_str().unwrap();

    let show: String = read_checkout("cluster-tests/gateways/openclaw/show-widget.sh");
    cluster.ok(&["agent", "exec", "-n", "home/claw", "--", "sh", "-c", &show]);
    let canvas: &str = "/__openclaw__/canvas/documents/menu/index.html";
    for path in [canvas, "/control-ui-config.json"] {
        let forged = ["-H", "X-Forwarded-For: 127.0.0.1"];
        let answer: String = visit(&world, NAME, 1, path, &forged);
        assert!(answer.ends_with("401"), "{path}: {answer}");
    }
    let document: String = visit(&world, NAME, 1, canvas, &["--oauth2-bearer", token]);
    assert!(document.contains("soup") && document.ends_with("200"), "{document}");

    let mut browser = browser(&world, 1);
    browser.open(&format!("https://{NAME}/#token={token}"));
    // On loopback, the token alone would admit the browser.
    let request: Value = await_request(cluster, &["devices", "list"], "/pending/0");
    assert_eq!(request["remoteIp"], "10.87.0.254", "{request}");
    ask_gateway(cluster, &["devices", "approve", request["requestId"].as_str().unwrap()]);
    browser.value("addEventListener('message', (it) => { window.isShown ||= it.data === 'soup' })");
    until(180, "the widget's script", || (browser.value("window.isShown") == true).then_some(()));
    browser.save_picture("control-page");
}
