//! Webhooks from outside the cluster reach agents, wherever these are.

use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt, path::PathBuf};

use cluster_tests::{CALM, Cluster, host_of, until};

/// Agent that records each request in the directory `$1`, and refuses those to `/in/secret`.
/// While the file `hang` is there, the agent answers nothing, and does not start.
const AGENT: &str = r#"
import hashlib, http.server, json, os, sys, time
def hang():
    while os.path.exists(sys.argv[1] + '/hang'): time.sleep(0.1)
hang()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers['content-length']))
        said = {'path': self.path, 'headers': sorted(name.lower() for name in self.headers),
                'number': self.headers['x-number'], 'sha': hashlib.sha256(body).hexdigest()}
        with open(sys.argv[1] + '/seen', 'a') as seen: seen.write(json.dumps(said) + '\n')
        hang()
        self.send_response(401 if 'secret' in self.path else 200)
        self.send_header('set-cookie', 'a=b')
        self.send_header('content-length', '2')
        self.end_headers()
        self.wfile.write(b'ok')
    def log_message(self, *_): pass
address = ('127.0.0.1', int(os.environ['PORT_BASE']) + 1)
http.server.ThreadingHTTPServer(address, Handler).serve_forever()
"#;

/// Caller that posts numbered requests to `$1`, each again until its answer is 200. It ends once
/// the file `$3` exists, and writes numbers and hashes to the file `$2`.
const CALLER: &str = r#"
import hashlib, http.client, json, os, ssl, sys, time
host, path = sys.argv[1].split('/', 1)
sent = {}
while not os.path.exists(sys.argv[3]):
    number, body = str(len(sent)), os.urandom(20_000)
    while True:
        try:
            context = ssl._create_unverified_context()
            to = http.client.HTTPSConnection(host, context=context, timeout=30)
            headers = {'X-Number': number, 'X-Forwarded-For': '192.0.2.1', 'Cookie': 'c=d'}
            to.request('POST', '/' + path, body, headers)
            answer = to.getresponse()
            if answer.status == 200: break
        except OSError: pass
        time.sleep(0.2)
    assert answer.getheader('set-cookie') is None
    sent[number] = hashlib.sha256(body).hexdigest()
with open(sys.argv[2], 'w') as file: json.dump(sent, file)
"#;

/// Sends one request, and writes everything but the date of the answer to the file `$4`.
const ONE: &str = r#"
import http.client, ssl, sys
to = http.client.HTTPSConnection(sys.argv[1], context=ssl._create_unverified_context(), timeout=30)
to.putrequest('POST', sys.argv[2], skip_accept_encoding=True)
to.putheader('content-length', sys.argv[3])
to.endheaders()
if sys.argv[3] == '2': to.send(b'{}')
answer = to.getresponse()
headers = [header for header in answer.getheaders() if header[0] != 'date']
open(sys.argv[4], 'w').write(f'{answer.status} {headers} {answer.read()}')
"#;

/// Creates a cluster whose nodes receive webhooks, and an agent with public paths.
fn with_agent(hosts: u32, profile: &str) -> (Cluster, PathBuf) {
    let cluster =
        Cluster::hosts(hosts).timers("certificate_pause_ms = 100, port_check_pause_ms = 1000");
    let shared = cluster.shared();
    let made =
        rcgen::generate_simple_self_signed(["example.com".to_owned()]).expect("a certificate");
    let (certificate, key) = (shared.join("certificate.pem"), shared.join("key.pem"));
    fs::write(&certificate, made.cert.pem()).expect("a file of ours");
    fs::write(&key, made.signing_key.serialize_pem()).expect("a file of ours");
    let entry = format!("address = \"0.0.0.0:8443\"\ncertificate = {certificate:?}\nkey = {key:?}");
    (1..=hosts).for_each(|host| cluster.configure(host, &format!("[webhooks]\n{entry}\n")));
    let cluster = cluster.form(hosts, profile);
    let seen = shared.join("hooks");
    fs::create_dir(&seen).expect("a file of ours");
    fs::set_permissions(&seen, PermissionsExt::from_mode(0o777)).expect("a file of ours");
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/hook", "--runtime", "exec", "--ports", "2"];
    let options = ["--config", r#"{"probe": {"kind": "tcp", "port_offset": 1}}"#];
    let public = ["--public-path", "/in/*=1", "--"];
    let command = ["/usr/bin/python3", "-c", AGENT, seen.to_str().expect("a path")];
    cluster.ok(&[&create[..], &options, &public, &command].concat());
    (cluster, seen.join("seen"))
}

#[test]
fn an_open_webhook_fails_when_its_agent_ends_with_the_lease() {
    let (cluster, seen) = with_agent(2, "fast");
    let host = host_of(&cluster.agent("f/hook"));
    fs::write(seen.with_file_name("hang"), "").unwrap();
    let answer = cluster.shared().join("answer");
    let caller = ["-c", ONE, "127.0.0.1:8443", "/a/f/hook/in/x", "2", answer.to_str().unwrap()];
    let mut caller = cluster.spawn_on(host, "python3", &caller);
    until(30, "the request", || seen.exists().then_some(()));
    cluster.cut(host);
    assert!(caller.wait().unwrap().success(), "the caller has run into its own timeout");
    let answer = fs::read_to_string(answer).unwrap();
    assert!(answer.starts_with("502") || answer.starts_with("503"), "{answer}");
}

#[test]
fn every_webhook_arrives_while_the_agent_moves_and_loses_its_node() {
    let (mut cluster, seen) = with_agent(3, "fast");
    let (sent, end) = (cluster.shared().join("sent"), cluster.shared().join("end"));
    let files = [sent.to_str().unwrap(), end.to_str().unwrap()];
    let caller = ["-c", CALLER, "127.0.0.1:8443/a/f/hook/in/updates?a=b%20c", files[0], files[1]];
    let mut caller = cluster.spawn_on(1, "python3", &caller);
    let mut nodes = vec![host_of(&cluster.agent("f/hook"))];
    let await_requests = || {
        let count = || fs::read_to_string(&seen).unwrap_or_default().lines().count();
        let before = count();
        until(30, "further requests", || (count() > before + 5).then_some(()));
    };
    await_requests();
    for _ in 0..2 {
        cluster.ok(&["agent", "move", "f/hook"]);
        await_requests();
        nodes.push(host_of(&cluster.agent("f/hook")));
    }
    assert!(nodes[0] != nodes[1] && nodes[1] != nodes[2], "{nodes:?}");
    if nodes[2] == 1 {
        // The first node receives the requests, so it must stay.
        cluster.ok(&["agent", "move", "f/hook"]);
    }
    let lost = host_of(&cluster.agent("f/hook"));
    cluster.point_at(&(1..=3).filter(|host| *host != lost).collect::<Vec<_>>());
    cluster.power_off(lost);
    until(30, "the agent elsewhere", || {
        (cluster.wait_ready_anywhere("f/hook", 30) != lost).then_some(())
    });
    await_requests();
    fs::write(&end, "").unwrap();
    assert!(caller.wait().unwrap().success());

    let sent: BTreeMap<String, String> = serde_json::from_slice(&fs::read(&sent).unwrap()).unwrap();
    let text = fs::read_to_string(&seen).unwrap();
    let requests =
        text.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let mut arrived: BTreeMap<String, usize> = BTreeMap::new();
    for request in requests {
        let number = request["number"].as_str().unwrap().to_owned();
        assert_eq!(request["path"], "/in/updates?a=b%20c");
        assert_eq!(request["sha"], sent[&number]);
        let headers = request["headers"].to_string();
        assert!(!headers.contains("forwarded") && !headers.contains("cookie"), "{headers}");
        *arrived.entry(number).or_default() += 1;
    }
    assert!(sent.len() > 10, "only {} requests", sent.len());
    assert_eq!(arrived.len(), sent.len(), "each request arrived");
    // An agent that stops may have recorded a request whose answer the caller never got.
    let again = arrived.values().sum::<usize>() - sent.len();
    println!("{} requests, {again} of them twice", sent.len());
    assert!(again <= 3, "{again} requests arrived twice");
}

/// Posts the request number `$2` to the path `$1` once, and fails unless the status is `$3`.
const ONCE: &str = r#"
import http.client, ssl, sys
context = ssl._create_unverified_context()
to = http.client.HTTPSConnection('127.0.0.1:8443', context=context, timeout=30)
body = b'private words' + bytes(range(256))
to.request('POST', '/a/f/hook' + sys.argv[1], body, {'X-Number': sys.argv[2]})
status = to.getresponse().status
assert status == int(sys.argv[3]), status
"#;

#[test]
fn stored_webhooks_survive_the_loss_of_the_leader_that_has_the_agent() {
    let (mut cluster, seen) = with_agent(3, "default");
    cluster.ok(&["agent", "update", "f/hook", "--stored-path", "/in/stored"]);
    let lost = cluster.leader();
    if host_of(&cluster.agent("f/hook")) != lost {
        cluster.ok(&["agent", "move", "f/hook", "--to", &format!("n{lost}")]);
    }
    until(30, "a copy of the HOME", || cluster.agent("f/hook")["homeCopies"].get(0).map(drop));
    let others: Vec<u32> = (1..=3).filter(|host| *host != lost).collect();
    let post = |cluster: &Cluster, path: &str, number: usize, status: &str| {
        cluster.spawn_on(
            others[number % 2],
            "python3",
            &["-c", ONCE, path, &number.to_string(), status],
        )
    };
    let arrived = || -> Vec<serde_json::Value> {
        let text = fs::read_to_string(&seen).unwrap_or_default();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    };
    assert!(post(&cluster, "/in/plain", 8, "200").wait().unwrap().success());
    fs::write(seen.with_file_name("hang"), "").unwrap();
    let in_flight = [post(&cluster, "/in/stored", 0, "202"), post(&cluster, "/in/plain", 9, "502")];
    until(30, "both requests in the agent", || (arrived().len() == 3).then_some(()));
    cluster.point_at(&others);
    let began = std::time::Instant::now();
    cluster.power_off(lost);
    assert!(post(&cluster, "/in/stored", 1, "202").wait().unwrap().success());
    println!("a new request had its answer after {:?}", began.elapsed());
    assert!(in_flight.map(|mut it| it.wait().unwrap().success()) == [true; 2]);
    println!("the requests in flight had their answers after {:?}", began.elapsed());
    for number in 2..5 {
        assert!(post(&cluster, "/in/stored", number, "202").wait().unwrap().success());
    }
    for host in &others {
        let data = cluster.folder(*host, "data");
        let grep = |text| {
            cluster
                .spawn_on(*host, "grep", &["-rqF", text, data.to_str().unwrap()])
                .wait()
                .unwrap()
                .success()
        };
        assert!(grep("wf/hook/") && !grep("private words"));
    }

    fs::remove_file(seen.with_file_name("hang")).unwrap();
    until(60, "the delivery", || {
        let counts = &cluster.agent("f/hook")["webhooks"];
        (counts["delivered"] == "5" && counts["failed"] == "1").then_some(())
    });
    let arrived = arrived();
    assert!(arrived.iter().all(|it| it["sha"] == arrived[0]["sha"]));
    let mut numbers: Vec<&str> =
        arrived[3..].iter().map(|it| it["number"].as_str().unwrap()).collect();
    numbers.dedup();
    // The first two requests were open at the same time, so they have no order.
    numbers[..2].sort_unstable();
    assert_eq!(numbers, ["0", "1", "2", "3", "4"]);
    assert!(cluster.ok(&["agent", "get", "f/hook"]).contains("5 delivered late, 1 failed"));
}

#[test]
fn the_command_line_lists_replays_and_discards_a_kept_webhook() {
    let (cluster, seen) = with_agent(1, "default");
    cluster.ok(&["agent", "update", "f/hook", "--stored-path", "/in/*"]);
    fs::write(seen.with_file_name("hang"), "").unwrap();
    cluster.ok(&["agent", "stop", "f/hook"]);
    cluster.ok(&["agent", "start", "f/hook", "--no-wait"]);
    let mut post = cluster.spawn_on(1, "python3", &["-c", ONCE, "/in/secret", "1", "202"]);
    assert!(post.wait().unwrap().success());
    fs::remove_file(seen.with_file_name("hang")).unwrap();
    let await_kept = |attempts: usize| {
        until(30, "a kept request", || {
            let listed: String = cluster.ok(&["agent", "webhooks", "list", "f/hook"]);
            let arrived: usize = fs::read_to_string(&seen).unwrap_or_default().lines().count();
            (arrived == attempts && listed.contains("kept")).then_some(listed)
        })
    };
    let listed: String = await_kept(1);
    println!("{listed}");
    assert!(listed.contains("for /in/* got 401") && !listed.contains("secret"), "{listed}");
    assert!(cluster.cli(&["status"]).out.contains("agent webhooks discard f/hook --kept"));
    let replayed: String = cluster.ok(&["agent", "webhooks", "replay", "f/hook"]);
    assert_eq!(replayed.trim(), "1 stored webhook queued again for agent f/hook");
    await_kept(2);

    for deletion in
        [&["agent", "delete", "f/hook"][..], &["fleet", "delete", "f", "--with-agents", "1"]]
    {
        let refused = cluster.cli(deletion);
        assert!(refused.code == 5 && refused.err.contains("discard f/hook --all"), "{refused:?}");
    }
    assert_eq!(cluster.cli(&["agent", "webhooks", "discard", "f/hook"]).code, 2);
    assert_eq!(cluster.cli(&["agent", "webhooks", "discard", "f/hook", "1"]).code, 4);
    let discarded: String = cluster.ok(&["agent", "webhooks", "discard", "f/hook", "--kept"]);
    assert_eq!(discarded.trim(), "1 stored webhook of agent f/hook discarded");
    cluster.ok(&["agent", "delete", "f/hook"]);
}

/// Caller that posts to `$1` without repeating, until the file `$3` exists and at least `$4`
/// requests are sent. Every second body is chunked. It writes the count of each status to `$2`.
const COUNTING: &str = r#"
import collections, http.client, json, os, ssl, sys, threading, time
host, path = sys.argv[1].split('/', 1)
statuses = []
def call(is_chunked):
    while not os.path.exists(sys.argv[3]) or len(statuses) < int(sys.argv[4]):
        to = http.client.HTTPSConnection(host, context=ssl._create_unverified_context(), timeout=60)
        to.request('GET', '/' + path, iter([b'x']) if is_chunked else None)
        statuses.append(to.getresponse().status)
        time.sleep(0.05)
callers = [threading.Thread(target=call, args=(n % 2,)) for n in range(4)]
for caller in callers: caller.start()
for caller in callers: caller.join()
with open(sys.argv[2], 'w') as file: json.dump(collections.Counter(statuses), file)
"#;

/// Moves an agent that needs `stop_seconds` to end, while a caller sends at least `requests`
/// webhooks. Asserts that the caller is never told that there is no such agent, and returns the
/// number of answers with each status.
pub fn move_a_slow_agent(moves: usize, stop_seconds: u32, requests: u32) -> BTreeMap<String, u32> {
    let (cluster, _) = with_agent(2, CALM);
    let server = format!(
        "trap 'sleep {stop_seconds}; exit' TERM; python3 -m http.server -b 127.0.0.1 $PORT_BASE & wait"
    );
    let options =
        ["--runtime", "exec", "--public-path", "/", "--config", r#"{"probe": {"kind": "tcp"}}"#];
    cluster
        .ok(&[&["agent", "create", "f/slow"], &options[..], &["--", "sh", "-c", &server]].concat());
    let (counts, end) = (cluster.shared().join("counts"), cluster.shared().join("end"));
    let files = [counts.to_str().unwrap(), end.to_str().unwrap()];
    let requests = requests.to_string();
    let caller = ["-c", COUNTING, "127.0.0.1:8443/a/f/slow/", files[0], files[1], &requests];
    let mut caller = cluster.spawn_on(1, "python3", &caller);
    for _ in 0..moves {
        std::thread::scope(|scope| {
            let beside = scope.spawn(|| {
                cluster.cli(&[
                    "agent",
                    "exec",
                    "f/slow",
                    "--",
                    "sh",
                    "-c",
                    "touch began; exec sleep infinity",
                ])
            });
            let has_begun = ["agent", "exec", "f/slow", "--", "rm", "began"];
            until(30, "the command", || (cluster.cli(&has_begun).code == 0).then_some(()));
            cluster.ok(&["agent", "move", "f/slow", "--no-wait"]);
            // On a slow machine, the move may be over already.
            let agent = cluster.agent("f/slow");
            if agent["placement"]["evicting"] == true {
                assert!(
                    agent["stateMessage"].as_str().unwrap().starts_with("moves to n"),
                    "{agent}"
                );
            }
            let ended = beside.join().unwrap();
            assert!(ended.code == 137 && ended.err.contains("which ends the command"), "{ended:?}");
        });
        let waited = cluster.cli(&["agent", "exec", "f/slow", "--", "true"]);
        assert!(waited.code == 0 || waited.err.contains("AGENT_AWAY"), "{waited:?}");
        cluster.wait_ready_anywhere("f/slow", 60);
    }
    fs::write(&end, "").unwrap();
    assert!(caller.wait().unwrap().success());
    let counts: BTreeMap<String, u32> =
        serde_json::from_slice(&fs::read(&counts).unwrap()).unwrap();
    assert!(counts.contains_key("200") && !counts.contains_key("404"), "{counts:?}");

    cluster.ok(&["agent", "create", "f/idle", "--runtime", "exec", "--stopped", "--", "true"]);
    let idle = cluster.cli(&["agent", "exec", "f/idle", "--", "true"]);
    assert!(idle.code == 5 && idle.err.contains("AGENT_STOPPED"), "{idle:?}");
    counts
}

#[test]
fn an_agent_that_moves_is_not_called_stopped() {
    move_a_slow_agent(1, 2, 20);
}

#[test]
fn strangers_learn_nothing_about_agents() {
    let (cluster, _) = with_agent(1, CALM);
    let ask = |path: &str, length: &str| {
        let answer = cluster.shared().join("answer");
        let args = ["-c", ONE, "127.0.0.1:8443", path, length, answer.to_str().unwrap()];
        assert!(cluster.spawn_on(1, "python3", &args).wait().unwrap().success());
        fs::read_to_string(answer).unwrap()
    };
    assert!(ask("/a/f/hook/in/x", "2").starts_with("200 "));
    let unknown = ask("/a/f/nobody/in/x", "2");
    assert!(unknown.starts_with("404 "), "{unknown}");
    for path in
        ["/a/f/hook/in/secret", "/a/f/hook/other", "/a/f/hook/in/../other", "/a/no/hook/in/x", "/"]
    {
        assert_eq!(ask(path, "2"), unknown, "{path}");
    }
    assert!(ask("/a/f/hook/in/x", "99999999999").starts_with("413 "));
    cluster.ok(&["agent", "stop", "f/hook"]);
    assert_eq!(ask("/a/f/hook/in/x", "2"), unknown, "a stopped agent looks like no agent");
    cluster.ok(&["agent", "start", "f/hook"]);
    let starts = cluster.agent("f/hook")["starts"].clone();
    cluster.ok(&["agent", "update", "f/hook", "--remove-public-path", "/in/*"]);
    assert_eq!(cluster.agent("f/hook")["starts"], starts, "a closed path needs no restart");
    assert_eq!(ask("/a/f/hook/in/x", "2"), unknown);
}

/// Opens 2,300 connections, of which 600 stop in the middle of a request. Then sends a good request,
/// and ends with 0 if its answer is 200.
const IDLE: &str = r#"
import http.client, resource, socket, ssl, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
context, address, idle = ssl._create_unverified_context(), ('127.0.0.1', 8443), []
for number in range(600):
    idle.append(context.wrap_socket(socket.create_connection(address)))
    head = b'POST /a/f/nobody/x HTTP/1.1\r\nHost: a\r\nContent-Length: 262144\r\n\r\n'
    idle[-1].sendall(head + b'x' * (262_000 if number % 2 else 0))
idle += [socket.create_connection(address) for _ in range(1700)]
to = http.client.HTTPSConnection(*address, context=context, timeout=30)
to.request('POST', '/a/f/hook/in/x', b'x' * 200_000)
sys.exit(to.getresponse().status != 200)
"#;

#[test]
fn the_entry_survives_idle_callers_and_reports_its_certificate() {
    let (mut cluster, _) = with_agent(1, CALM);
    assert!(cluster.spawn_on(1, "python3", &["-c", IDLE]).wait().unwrap().success());

    let shared = cluster.shared();
    let write = |from_year: i32, to_year: i32| {
        let mut params = rcgen::CertificateParams::new(["example.com".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(from_year, 1, 1);
        params.not_after = rcgen::date_time_ymd(to_year, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        fs::write(shared.join("key.pem"), key.serialize_pem()).unwrap();
        fs::write(shared.join("certificate.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    };
    let await_problem = |cluster: &Cluster, words: &str, reason: &str| {
        until(20, words, || {
            let said = cluster.cli(&["status"]);
            (said.code == 6 && said.out.contains(words) && said.out.contains(reason)).then_some(())
        });
    };
    let set_domain = |name: &str| cluster.cli(&["domain", "set", name, "--own-certificate"]);
    let unserved = set_domain("bots.example.com");
    assert!(unserved.code == 1 && unserved.err.contains("for bots.example.com"), "{unserved:?}");
    await_problem(&cluster, "certificate for bots.example.com", "DOMAIN_DOWN");
    assert_eq!(set_domain("Example.com:8443").code, 0);
    assert!(!cluster.cli(&["status"]).out.contains("DOMAIN_DOWN"));
    fs::remove_file(shared.join("certificate.pem")).unwrap();
    await_problem(&cluster, "files are unusable", "WEBHOOK_CERTIFICATE_ENDS");
    let checked = cluster.on(1, &["run", "--check-config"], "");
    assert!(checked.code != 0 && checked.err.contains("certificate.pem"), "{checked:?}");
    cluster.end(1, "TERM");
    cluster.start(1);
    await_problem(&cluster, "no webhooks are received: cannot use", "WEBHOOKS_DOWN");
    write(2000, 2001);
    await_problem(&cluster, "the certificate expired on", "WEBHOOKS_DOWN");
    await_problem(&cluster, "certificate for example.com", "DOMAIN_DOWN");
    write(2000, 2999);
    until(20, "no problem", || (!cluster.cli(&["status"]).out.contains("WEBHOOK")).then_some(()));
    assert!(!cluster.ok(&["domain", "get"]).contains("failure"));
    cluster.wait_ready_anywhere("f/hook", 30);
    let answer = shared.join("answer");
    let args = ["-c", ONE, "127.0.0.1:8443", "/a/f/hook/in/x", "2", answer.to_str().unwrap()];
    assert!(cluster.spawn_on(1, "python3", &args).wait().unwrap().success());
    assert!(fs::read_to_string(answer).unwrap().starts_with("200 "));
}
