//! The command of the table `history` is confined, wakes no sleeper, and reads a stopped agent.

use std::fs;

use cluster_tests::{CALM, Cluster, until};

/// The reply is a file in HOME, with `UID` replaced. The agent counts while it is awake.
const RUNTIME: &str = r#"
name = "talker"
description = "Stores conversations"
ports = 1
probe.kind = "none"
command = ["/bin/sh", "-c", "while echo >>beats; do sleep 0.1; done"]
[history]
command = ["/bin/sh", "-c", "/bin/sed s/UID/$(/usr/bin/id -u)/ reply"]
"#;

const REPLY: &str = r#"{
  "conversations": [{"id": "uid-UID", "guest_name": "A\nB\u202e", "preview": "\u001b[2J"}],
  "messages": [{
    "author": "guest", "text": "hi\n- owner\u001b[2J", "at_ms": 18446744073709551615,
    "tool_calls": [{"name": "exec", "result": "API_KEY=hidden-value"}]
  }, {"author": "owner", "text": "hello", "undelivered": "failed"}]
}"#;

#[test]
fn reading_wakes_no_agent_and_a_guests_text_stays_text() {
    let cluster = Cluster::hosts(1).timers("idle_after_ms = 1000");
    let runtimes = cluster.shared().join("runtimes");
    fs::create_dir(&runtimes).unwrap();
    fs::write(runtimes.join("talker.toml"), RUNTIME).unwrap();
    cluster.configure(1, &format!("runtime_dirs = [{runtimes:?}]\nswap = 'off'\n"));
    let cluster = cluster.form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let options = ["--runtime=talker", "--idle=sleep", "--env=API_KEY=hidden-value"];
    cluster.ok(&[&["agent", "create", "f/a"][..], &options].concat());
    let home = cluster.folder(1, "fleets").join("f/a");
    fs::write(home.join("reply"), REPLY).unwrap();
    let group = cluster.agent_group(1, "f.a");
    let await_sleep = || {
        let events = || fs::read_to_string(group.join("cgroup.events")).unwrap();
        let sleeps = || cluster.agent("f/a")["load"]["rest"] == "REST_ASLEEP";
        until(30, "the sleep", || (sleeps() && events().contains("frozen 1")).then_some(()));
        fs::read(home.join("beats")).unwrap().len()
    };
    let beats = await_sleep();

    let list = cluster.ok(&["conversation", "list", "f/a"]);
    assert!(list.contains(&format!("uid-{} ", cluster.agent("f/a")["uid"])), "{list}");
    assert!(list.lines().count() == 2 && !list.contains(['\u{1b}', '\u{202e}']), "{list}");
    let read = cluster.ok(&["conversation", "read", "f/a", "c"]);
    assert!(read.contains("\n  | - owner\\u001b[2J") && read.contains("API_KEY=***"), "{read}");
    assert!(read.contains("- guest\n") && read.contains("owner (NOT DELIVERED: failed)"), "{read}");
    cluster.ok(&["conversation", "activity", "f/a"]);
    assert_eq!(await_sleep(), beats, "a read has woken the agent");
    cluster.ok(&["conversation", "take-over", "f/a", "c"]);
    until(30, "a wake for the change", || (await_sleep() > beats).then_some(()));

    for (reply, warns) in [(r#"{"conversations": []}"#, true), (REPLY, false)] {
        fs::write(home.join("reply"), reply).unwrap();
        let said = cluster.cli(&["conversation", "block", "f/a", "a:1"]);
        assert!(said.code == 0 && said.err.contains("no conversation") == warns, "{said:?}");
    }

    cluster.ok(&["agent", "stop", "f/a"]);
    assert_eq!(cluster.ok(&["conversation", "list", "f/a"]), list);
    assert!(cluster.cli(&["conversation", "block", "f/a", "a:1"]).err.contains("is stopped"));
    for (reply, words) in [
        (r#"{"total": "private"}"#, "no valid reply"),
        (r#"{"error": "not_found"}"#, "no such conversation"),
        (&" ".repeat(4 << 20), "wrote more than"),
    ] {
        fs::write(home.join("reply"), reply).unwrap();
        let said = cluster.cli(&["conversation", "read", "f/a", "c"]);
        assert!(said.err.contains(words) && !said.err.contains("private"), "{said:?}");
    }
    until(20, "the end of the readers", || {
        let mut groups = fs::read_dir(group.parent()?).unwrap().flatten();
        groups.all(|it| !it.file_name().to_string_lossy().contains("reader")).then_some(())
    });
}

#[test]
fn a_phone_number_may_have_gaps_and_an_empty_export_warns() {
    // This runtime refuses each request about a guest, and names the guest.
    let script = r#"s/.*"guest":("[^"]+").*/{"error":"refused","message":\1}/;t;s/.*/{}/"#;
    let head = RUNTIME.split_once("[history]").unwrap().0;
    let runtime = format!("{head}history.command = ['/bin/sed', '-Ef', 'script']");
    let cluster = Cluster::hosts(1);
    let runtimes = cluster.shared().join("runtimes");
    fs::create_dir(&runtimes).unwrap();
    fs::write(runtimes.join("talker.toml"), runtime).unwrap();
    cluster.configure(1, &format!("runtime_dirs = [{runtimes:?}]\n"));
    let cluster = cluster.form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["agent", "create", "f/a", "--runtime=talker"]);
    fs::write(cluster.folder(1, "fleets").join("f/a/script"), script).unwrap();

    let warns = ["table", "csv", "json"].map(|format| {
        let said = cluster.cli(&["conversation", "export", "f/a", "-o", format]);
        said.code == 0 && said.err.contains("f/a has no conversation")
    });
    let uuid = "signal:00000000-0000-4000-8000-000000000001";
    let mut wrong = Vec::new();
    for (typed, id) in [
        ("sms:+1 555 0403", "sms:+15550403"),
        ("signal: +1 (555) 04\u{2011}03", "signal:+15550403"),
        ("whatsapp:+44 (0)20-7946", "whatsapp:+44207946"),
        ("whatsapp_cloud:1\u{a0}555", "whatsapp_cloud:1555"),
        ("telegram:-5", "telegram:-5"),
        (uuid, uuid),
    ] {
        for verb in
            [&["block", "f/a"][..], &["erase", "f/a", "--yes"], &["export", "f/a", "--guest"]]
        {
            let said = cluster.cli(&[&["conversation"], verb, &[typed]].concat());
            wrong.extend((!said.err.contains(&format!("refused: {id} "))).then_some(said.err));
        }
    }
    assert!(warns == [true; 3] && wrong.is_empty(), "{warns:?} {wrong:#?}");

    // Release 0.6.0 stored a block under the typed form.
    let typed = "whatsapp_cloud:1 555-0403";
    for id in [typed, "whatsapp_cloud:15550403"] {
        let script = script.replace(r#"[^"]+"#, id);
        fs::write(cluster.folder(1, "fleets").join("f/a/script"), script).unwrap();
        let said = cluster.cli(&["conversation", "unblock", "f/a", typed]);
        assert!(said.err.contains(&format!("refused: {id} ")), "{said:?}");
    }
}
