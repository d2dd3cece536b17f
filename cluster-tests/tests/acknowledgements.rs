//! No acknowledgement leaves a node before the keeper has the agent's files.

use std::{fs, time::Instant};

use cluster_tests::{CALM, Cluster, trace::Trace, until};

/// Agent that writes the last part of each request's path into the file `memory`.
const AGENT: &str = r"
import http.server, os, pathlib
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        pathlib.Path('memory').write_text(self.path.split('/')[-1])
        self.send_response(204)
        self.end_headers()
http.server.HTTPServer(('127.0.0.1', int(os.environ['PORT_BASE'])), Handler).serve_forever()
";
const SYNC: &str = r#"curl -s -XPOST -H "Authorization: Bearer $FLEET_KEY" $FLEET_URL/home/sync"#;

/// Returns a cluster whose agents run on node 1, and whose node 2 makes regular rounds rarely.
pub fn with_keeper(profile: &str, role: &str) -> Cluster {
    with_keeper_on(Cluster::hosts(2), profile, role)
}

fn with_keeper_on(hosts: Cluster, profile: &str, role: &str) -> Cluster {
    let cluster = hosts.timers("home_copy_pause_ms = 10000, uncopied_wait_ms = 6000");
    let made = rcgen::generate_simple_self_signed(["example.com".to_owned()]).unwrap();
    let pem = cluster.shared().join("both.pem");
    fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let listener = format!("address = \"127.0.0.1:8443\"\ncertificate = {pem:?}\nkey = {pem:?}");
    (1..=2).for_each(|host| cluster.configure(host, &format!("[webhooks]\n{listener}\n")));
    let mut cluster = cluster.form(1, profile);
    assert_eq!(cluster.join(2, &cluster.token(&["--role", role])).code, 0);
    cluster.start(2);
    until(30, "the keeper", || cluster.log(2).contains("this node is ready").then_some(()));
    cluster.ok(&["node", "cordon", "n2"]);
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/hook", "--runtime", "exec", "--allow-overcommit"];
    let options = ["--config", r#"{"probe": {"kind": "tcp"}}"#, "--public-path", "/in/*=0", "--"];
    cluster.ok(&[&create[..], &options, &["/usr/bin/python3", "-c", AGENT]].concat());
    cluster
}

/// Returns the file `memory` in a copy, once the keeper has applied its complete journal.
fn copy_of(cluster: &Cluster, agent: &str) -> String {
    let store = cluster.folder(2, "fleets").join(".homes").join(agent);
    until(30, "an applied journal", || (!store.join("incoming").exists()).then_some(()));
    fs::read_to_string(store.join("copy/memory")).unwrap_or_default()
}

fn is_accepted(cluster: &Cluster, host: u32, header: &str, word: &str) -> bool {
    let url = format!("https://127.0.0.1:8443/a/f/hook/in/{word}");
    let mut sender = cluster.spawn_on(host, "curl", &["-fksS", "-XPOST", "-H", header, &url]);
    sender.wait().unwrap().success()
}

#[test]
fn webhooks_chats_and_polls_wait_for_the_keeper() {
    let cluster = with_keeper(CALM, "worker");
    let create = ["agent", "create", "f/chat", "--runtime", "command", "--allow-overcommit"];
    cluster.ok(&[&create[..], &["--", "sh"]].concat());
    for (host, word) in [(1, "one"), (2, "two"), (1, "three")] {
        assert!(is_accepted(&cluster, host, "Accept: */*", word));
        assert_eq!(copy_of(&cluster, "f/hook"), word);

        cluster.ok(&["agent", "send", "f/chat", &format!("printf {word} >~/memory")]);
        assert_eq!(copy_of(&cluster, "f/chat"), word);

        let poll = format!("printf polled >~/memory; {SYNC}");
        let said = cluster.ok(&["agent", "exec", "f/hook", "--", "sh", "-c", &poll]);
        assert_eq!((said.trim(), &*copy_of(&cluster, "f/hook")), (r#"{"copied":true}"#, "polled"));
    }

    // Regular rounds would need over a minute for these writes.
    let mut written = 0;
    let home = cluster.folder(1, "fleets").join("f/hook/memory");
    fs::write(&home, "0").unwrap();
    until(15, "eight writes in the copy", || {
        if copy_of(&cluster, "f/hook") == written.to_string() {
            written += 1;
            fs::write(&home, written.to_string()).unwrap();
        }
        (written == 8).then_some(())
    });
}

/// Returns the largest number of syncs that one thread has made for HOMEs and copies.
fn syncs_in_a_row(trace: &Trace) -> usize {
    let calls = trace.calls_with("/f/hook");
    let mut threads: Vec<_> = calls.iter().map(|call| call.split(' ').next()).collect();
    threads.sort_unstable();
    threads.chunk_by(|one, other| one == other).map(<[_]>::len).max().unwrap_or(0)
}

#[test]
fn an_acknowledgement_waits_for_four_syncs_in_a_row_and_survives_a_power_cut() {
    let mut cluster = with_keeper_on(Cluster::hosts(2).on_disks(), CALM, "worker");
    cluster.point_at(&[1]);
    assert!(is_accepted(&cluster, 1, "Accept: */*", "first"));
    let syncs = "--trace=fsync,fdatasync,syncfs";
    let mut word = String::new();
    // On a busy machine, the count may include another round or later syncs.
    let slow_keeper = until(60, "an acknowledgement after four syncs", || {
        word.push('x');
        copy_of(&cluster, "f/hook");
        let source = Trace::start(cluster.daemon_pid(1), &[syncs]);
        let keeper =
            Trace::start(cluster.daemon_pid(2), &[syncs, "--inject=fsync:delay_enter=400ms"]);
        // A new folder is no write, so it starts no round of its own.
        fs::create_dir_all(cluster.folder(1, "fleets").join(format!("f/hook/{word}/a/b"))).unwrap();
        assert!(is_accepted(&cluster, 1, "Accept: */*", &word));
        let counts = [&source, &keeper].map(syncs_in_a_row);
        println!("syncs in a row at the source and at the keeper: {counts:?}");
        (counts == [2, 2]).then_some(keeper)
    });
    cluster.cut_power(&[2, 1]);
    drop(slow_keeper);
    assert_eq!(
        fs::read_to_string(cluster.folder(1, "fleets").join("f/hook/memory")).unwrap(),
        word
    );
    // Only the keeper returns, so that no new round can bring the word.
    cluster.start(2);
    assert_eq!(copy_of(&cluster, "f/hook"), word);
}

#[test]
fn only_a_loose_bot_serves_while_its_keeper_hangs_and_the_cluster_says_so() {
    let mut cluster = with_keeper(CALM, "worker");
    cluster.point_at(&[1]);
    assert!(is_accepted(&cluster, 1, "Accept: */*", "copied"));
    assert_eq!(copy_of(&cluster, "f/hook"), "copied");
    cluster.signal(2, "STOP");
    let slack = "curl -ks -XPOST -w %{http_code} -H X-Slack-Signature:v0=0";
    let refused = cluster.shell(1, &format!("{slack} https://127.0.0.1:8443/a/f/hook/in/refused"));
    assert_eq!(refused.out, "503");

    cluster.ok(&["agent", "update", "f/hook", "--home", "loose"]);
    let trace = Trace::start(cluster.daemon_pid(1), &["--trace=syncfs"]);
    for word in ["first", "second"] {
        assert!(is_accepted(&cluster, 1, "X-Slack-Signature: v0=0", word));
    }
    until(30, "a sync for each answer", || (trace.calls_with("/f/hook").len() >= 2).then_some(()));
    assert_eq!(copy_of(&cluster, "f/hook"), "copied");
    cluster.signal(2, "CONT");
    until(30, "the exceptions", || {
        cluster.ok(&["agent", "get", "f/hook"]).contains("2 answers, the latest").then_some(())
    });
    let status = cluster.cli(&["status"]);
    assert!(status.out.contains("the keeper did not confirm the copy in time"), "{status:?}");
    until(30, "the late copy", || (copy_of(&cluster, "f/hook") == "second").then_some(()));
}

#[test]
fn an_acknowledgement_that_follows_no_write_needs_no_keeper() {
    let mut cluster = with_keeper(CALM, "worker");
    cluster.point_at(&[1]);
    let sync = |cluster: &Cluster| cluster.ok(&["agent", "exec", "f/hook", "--", "sh", "-c", SYNC]);
    assert!(is_accepted(&cluster, 1, "Accept: */*", "copied"));
    assert_eq!(copy_of(&cluster, "f/hook"), "copied");
    // The first round may have read the file so early that its times prove nothing.
    assert_eq!(sync(&cluster).trim(), r#"{"copied":true}"#);
    cluster.signal(2, "STOP");
    assert_eq!(sync(&cluster).trim(), r#"{"copied":true}"#);
    fs::write(cluster.folder(1, "fleets").join("f/hook/memory"), "uncopied").unwrap();
    let impatient = format!("{SYNC} --max-time 2; echo $?");
    assert_eq!(cluster.ok(&["agent", "exec", "f/hook", "--", "sh", "-c", &impatient]).trim(), "28");
    cluster.signal(2, "CONT");
    assert_eq!(sync(&cluster).trim(), r#"{"copied":true}"#);
    assert_eq!(copy_of(&cluster, "f/hook"), "uncopied");
}

#[test]
fn a_node_that_is_cut_off_acknowledges_nothing() {
    let cluster = with_keeper("default", "voter");
    cluster.wait_active(2);
    assert!(is_accepted(&cluster, 1, "Accept: */*", "copied"));
    cluster.cut(1);
    // This sender's limit for the copy ends seconds before the lease.
    assert!(!is_accepted(&cluster, 1, "X-Line-Signature: 0", "doomed"));
    let home = cluster.folder(1, "fleets").join("f/hook/memory");
    assert_eq!(fs::read_to_string(home).unwrap(), "doomed", "the agent has accepted the request");
}

#[test]
fn a_sticky_agent_without_a_leader_acknowledges_only_with_a_note_on_disk() {
    let cluster = with_keeper("default", "voter");
    cluster.wait_active(2);
    let shared = cluster.shared();
    let script = format!(
        "cd {}; until [ -e go ]; do sleep 0.1; done; \
         while echo >>~/memory; do echo \"$({SYNC})\" >>answers; sleep 0.1; done",
        shared.display()
    );
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--allow-overcommit"];
    cluster.ok(&[&create[..], &["--class", "sticky", "--", "sh", "-c", &script]].concat());
    assert_eq!(cluster.wait_ready("f/a", 1, 30), 1);
    let said = cluster.ok(&["agent", "exec", "f/a", "--", "sh", "-c", SYNC]);
    assert_eq!(said.trim(), r#"{"copied":true}"#);
    let note = cluster.folder(1, "data").join("untold-answers");
    // No file can take the place of a folder.
    fs::create_dir(note.with_extension("new")).unwrap();
    cluster.cut(1);
    fs::write(shared.join("go"), "").unwrap();
    let answers_with =
        |text: &str| fs::read_to_string(shared.join("answers")).ok().filter(|it| it.contains(text));
    let refused = until(60, "an answer", || answers_with("\n"));
    assert!(!refused.contains(r#""copied":"#), "{refused}");

    fs::remove_dir(note.with_extension("new")).unwrap();
    until(60, "an acknowledgement", || answers_with(r#"{"copied":false}"#));
    assert_eq!(fs::read_to_string(note).unwrap(), "f/a 1\n");
}

#[test]
fn the_loss_of_a_node_after_an_exception_is_named() {
    let mut cluster = with_keeper("default", "worker");
    cluster.point_at(&[1]);
    cluster.ok(&["node", "uncordon", "n2"]);
    cluster.ok(&["agent", "move", "f/hook", "n2"]);
    cluster.ok(&["agent", "update", "f/hook", "--home", "loose"]);
    assert!(is_accepted(&cluster, 2, "Accept: */*", "copied"));
    // No round can copy a file of over 1 TiB.
    let large = fs::File::create(cluster.folder(2, "fleets").join("f/hook/large")).unwrap();
    large.set_len(2 << 40).unwrap();
    assert!(is_accepted(&cluster, 2, "X-Line-Signature: 0", "stranded"));
    let names = |cluster: &Cluster, words: &str| {
        cluster.status()?.problems.iter().any(|it| it.message.contains(words)).then_some(())
    };
    until(30, "the exception", || names(&cluster, "that only its own node had"));
    cluster.power_off(2);
    until(30, "the wait", || (cluster.agent("f/hook")["waitsForHome"] == true).then_some(()));
    until(30, "the loss", || names(&cluster, "f/hook may have lost messages"));
    cluster.end(1, "TERM");
    cluster.start(1);
    until(30, "the loss in the next term", || names(&cluster, "f/hook may have lost messages"));
    cluster.ok(&["agent", "home", "dismiss", "--all"]);
    assert_eq!(names(&cluster, "may have lost"), None);
}

/// Lets `f/a` acknowledge a word, breaks its keeper, and expects the next word in another copy.
///
/// The result of `break_keeper` lives until the end, because a fault may end with it.
#[allow(clippy::print_stdout, reason = "the wait is a figure of the manual")]
fn assert_keeper_is_replaced<T>(
    cluster: &mut Cluster,
    break_keeper: impl FnOnce(&mut Cluster, u32) -> T,
) {
    let acknowledge = |cluster: &Cluster, word: &str| {
        let script = format!("printf {word} >~/memory; {SYNC}");
        let said = cluster.ok(&["agent", "exec", "f/a", "--", "sh", "-c", &script]);
        assert_eq!(said.trim(), r#"{"copied":true}"#);
    };
    let listed = |cluster: &Cluster| {
        let copies = cluster.agent("f/a")["homeCopies"].as_array()?.clone();
        let listed = copies.into_iter().find(|it| it["isListed"] == true)?;
        listed["nodeDisplayName"].as_str()?[1..].parse::<u32>().ok()
    };
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    cluster.wait_ready("f/a", 1, 30);
    acknowledge(cluster, "first");
    let first = until(30, "a listed copy", || listed(cluster));
    let keeper_leads = first == cluster.leader();
    let _fault = break_keeper(cluster, first);
    let began = Instant::now();
    acknowledge(cluster, "second");
    println!("the answer waited {:?}; the keeper was the leader: {keeper_leads}", began.elapsed());
    let second = until(30, "another keeper", || listed(cluster).filter(|it| *it != first));
    let copy = cluster.folder(second, "fleets").join(".homes/f/a/copy/memory");
    until(30, "the word in the new copy", || {
        fs::read_to_string(&copy).ok().filter(|it| it == "second")
    });
}

#[test]
fn a_keeper_whose_disk_hangs_is_replaced_before_the_answer_leaves() {
    let mut cluster = Cluster::hosts(3).form(3, CALM);
    let daemons: Vec<u32> = (1..=3).map(|host| cluster.daemon_pid(host)).collect();
    let paths = ["", "/incoming", "/copy", "/copy/memory"]
        .map(|path| format!("--trace-path=/var/lib/fleets/.homes/f/a{path}"));
    let hang = ["--trace=fsync,fdatasync", "--inject=fsync,fdatasync:delay_enter=600s"];
    let options: Vec<&str> = paths.iter().map(String::as_str).chain(hang).collect();
    assert_keeper_is_replaced(&mut cluster, |_, keeper| {
        Trace::start(daemons[keeper as usize - 1], &options)
    });
}

#[test]
fn a_keeper_without_power_is_replaced_before_the_answer_leaves() {
    assert_keeper_is_replaced(&mut Cluster::hosts(3).form(3, CALM), Cluster::power_off);
}
