//! Talks to a real runner whose program is a shell that runs each message as a script.

#![expect(clippy::unwrap_used, reason = "these are helpers of tests")]

use std::{
    fs,
    io::{BufRead, BufReader},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::{Value, json};
use tempfile::TempDir;
use tungstenite::{Message, WebSocket};

const SHELL: [&str; 3] = ["/bin/sh", "-s", "--"];

struct Runner {
    process: Child,
    port: u16,
    home: TempDir,
}

struct Caller(WebSocket<TcpStream>);

impl Runner {
    fn new(turn: &Value, program: &[&str]) -> Self {
        // Another test may take the port before the runner does.
        for _ in 0..10 {
            let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            let home = tempfile::tempdir().unwrap();
            let mut command = Command::new(env!("CARGO_BIN_EXE_fleet-runner"));
            command.arg(turn.to_string()).args(program).env("HOME", home.path());
            command.env("FLEET_TOKEN", "right").env("PORT_BASE", port.to_string());
            let mut runner =
                Self { process: command.stderr(Stdio::piped()).spawn().unwrap(), port, home };
            let mut lines = BufReader::new(runner.process.stderr.take().unwrap()).lines();
            if lines.next().unwrap().unwrap().contains("ready") {
                return runner;
            }
        }
        panic!("the runner does not start");
    }

    fn shell() -> Self {
        Self::new(&json!({}), &SHELL)
    }

    fn connect(&self) -> Caller {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        Caller(tungstenite::client("ws://127.0.0.1/", stream).unwrap().0)
    }

    fn send(&self, request: &Value) -> Caller {
        let mut caller = self.connect();
        caller.send(&json!({"type": "login", "token": "right"}));
        assert_eq!(caller.next(), "welcome");
        caller.send(request);
        caller
    }

    fn ask(&self, request: &str, text: &str) -> String {
        self.send(&json!({"type": "turn", "request": request, "text": text})).next()
    }

    /// Runs a turn with these fields.
    fn turn(&self, mut fields: Value) -> (String, Value) {
        fields["type"] = "turn".into();
        self.send(&fields).rest()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Starts a runner whose program prints JSON lines, and has all features of a model's program.
    fn with_model() -> Self {
        let part = |key: &str| json!({"when": {}, "value": format!("/{key}")});
        let turn = json!({
            "reply": part("reply"), "session": part("id"), "resume": ["-r"], "delta": part("text"),
            "session_files": ["chats/*-{short_id}"],
            "progress": [{"when": {}, "label": "tool", "values": ["/tool"]}],
            "cut": {"when": [{"is": "cut"}], "text": part("text"), "text_begins": {"tool": {}}},
            "background": {
                "names": {"when": {"is": "jobs"}, "value": "/jobs/*"},
                "replied": {"is": "result"}, "resumed": {"is": "again"},
            },
            "usage": [{
                "when": {}, "cumulative": true, "input_tokens": ["/in/*"],
                "output_tokens": ["/out"], "cost_usd": ["/usd"],
            }],
        });
        Self::new(&turn, &SHELL)
    }

    fn cancel(&self, request: &str) {
        assert_eq!(self.send(&json!({"type": "cancel", "request": request})).next(), "cancelled");
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Caller {
    fn send(&mut self, request: &Value) {
        self.0.send(Message::text(request.to_string())).unwrap();
    }

    /// Returns the type and the text of the next answer.
    fn next(&mut self) -> String {
        let answer = self.answer();
        let parts = [&answer["type"], &answer["text"], &answer["error"]["message"]];
        parts.into_iter().filter_map(Value::as_str).collect::<Vec<_>>().join(": ")
    }

    fn answer(&mut self) -> Value {
        loop {
            let Message::Text(text) = self.0.read().unwrap() else { continue };
            return serde_json::from_str(&text).unwrap();
        }
    }

    /// Returns the joined deltas, and the last answer.
    fn rest(&mut self) -> (String, Value) {
        let mut deltas = String::new();
        loop {
            let answer = self.answer();
            if answer["type"] != "delta" {
                return (deltas, answer);
            }
            deltas += answer["text"].as_str().unwrap();
        }
    }
}

#[test]
fn only_the_token_opens_the_runner() {
    let runner = Runner::shell();
    for first in [json!({"type": "login", "token": "wrong"}), json!({"type": "turn", "text": ":"})]
    {
        let mut caller = runner.connect();
        caller.send(&first);
        assert!(caller.next().starts_with("failed: log in"));
        assert!(caller.0.read().is_err());
    }
    assert_eq!(runner.ask("1", "printf %s \"$FLEET_TOKEN$FLEET_REQUEST\""), "reply: 1");
}

#[test]
fn any_text_reaches_the_program_unchanged() {
    let runner = Runner::new(&json!({}), &["/bin/cat"]);
    for text in ["--help", "/clear", &"🦞\n".repeat(200_000)] {
        assert!(runner.ask("", text) == format!("reply: {text}"));
    }
    assert_eq!(Runner::new(&json!({}), &["/bin/true"]).ask("", &"x".repeat(1 << 20)), "reply: ");
}

#[test]
fn a_repeated_request_runs_once() {
    let runner = Runner::shell();
    let text = "echo >>runs; mkfifo go; echo begun >&2; cat go";
    let turn = json!({"type": "turn", "request": "1", "text": text, "log": true});
    assert_eq!(runner.send(&turn).next(), "delta: begun\n");
    let mut again = runner.send(&turn);
    fs::write(runner.home.path().join("go"), "done").unwrap();
    let answer = std::iter::repeat_with(|| again.next()).find(|it| !it.starts_with("delta"));
    assert_eq!(answer.unwrap(), "reply: done");
    assert_eq!(runner.ask("1", text), "reply: done");
    assert_eq!(runner.ask("2", "wc -l <runs"), "reply: 1\n");
}

#[test]
fn a_cancel_leaves_no_process_and_stops_a_late_request() {
    let runner = Runner::shell();
    let text = "(setsid sh -c 'trap \"\" TERM; sleep 1000 & echo $!; wait' &); sleep 1000";
    let mut caller =
        runner.send(&json!({"type": "turn", "request": "1", "text": text, "log": true}));
    let orphan = Path::new("/proc").join(caller.next().trim_start_matches("delta: ").trim());
    let mut waiting = runner.send(&json!({"type": "turn", "request": "2", "text": "touch ran"}));
    assert!(orphan.exists());
    runner.cancel("2");
    runner.cancel("1");
    assert!(!orphan.exists());
    runner.cancel("3");
    for answer in [caller.next(), waiting.next(), runner.ask("3", "touch ran")] {
        assert!(answer.contains("cancelled"), "{answer}");
    }
    assert_eq!(runner.ask("4", "ls"), "reply: ");
}

#[test]
fn every_bad_turn_ends_with_its_reason() {
    let runner = Runner::shell();
    for (text, reason) in [
        ("echo sorry >&2; exit 3", "exit code 3: sorry"),
        ("kill -9 $$", "ended by SIGKILL"),
        ("yes", "longer than 3 MiB"),
        ("yes >&2", "more than 64 MiB"),
    ] {
        let answer = runner.ask("", text);
        assert!(answer.starts_with("failed") && answer.contains(reason), "{text}: {answer}");
    }
    let hangs = json!({"type": "turn", "text": "sleep 1000", "seconds_max": 1});
    assert!(runner.send(&hangs).next().contains("within 1 s"));
    assert!(runner.send(&json!({"type": "turn", "to": "x"})).next().contains("no agents inside"));
    assert!(Runner::new(&json!({}), &["/nowhere"]).ask("", "").contains("cannot run /nowhere"));
}

#[test]
fn sessions_go_on_and_a_lost_one_begins_anew() {
    let part = |kind: &str| json!({"when": {"type": kind}, "value": "/it"});
    let turn = json!({
        "reply": part("text"), "reply_begins": {"type": "tool"}, "failed": [part("error")],
        "session": part("init"), "resume": ["-r"], "once": ["-1"], "lost": ["unknown id"],
    });
    let runner = Runner::new(&turn, &SHELL);
    let ask = |session: &str, script: &str| {
        let text = format!(r#"say() {{ echo "{{\"type\":\"$1\",\"it\":\"$2\"}}"; }}; {script}"#);
        runner.send(&json!({"type": "turn", "session": session, "text": text})).next()
    };
    let show = r#"say init "$FLEET_SESSION-id"; say text no; say tool; echo remark; say text "[$*"; say text ]"#;
    assert_eq!([ask("a", show), ask("b", show)], ["reply: []", "reply: []"]);
    assert_eq!(ask("a", show), "reply: [-r a-id]");
    assert_eq!([ask("c.once", show), ask("c.once", show)], ["reply: [-1]", "reply: [-1]"]);
    let forgets = "if [ $# = 2 ]; then echo unknown id >&2; exit 1; fi; say init new; say text hi";
    assert!(ask("a", forgets).ends_with("was lost, so this reply begins a new one.]\n\nhi"));
    assert_eq!(ask("a", show), "reply: [-r new]");
    assert_eq!(ask("a", "say error tired"), "failed: its program failed: tired");
    assert_eq!(ask("a", "echo hello"), "failed: its program printed no reply");
}

/// Returns a script that prints JSON lines.
fn printing(lines: &Value) -> String {
    lines
        .as_array()
        .unwrap()
        .iter()
        .map(|line| format!("echo '{line}'; "))
        .collect::<Vec<_>>()
        .concat()
}

#[test]
fn a_result_is_exact_up_to_its_limit_in_constant_memory() {
    let runner = Runner::shell();
    let run = |folder: &str, text: &str| {
        let answer = runner.turn(json!({"text": text, "task": {"folder": folder}})).1;
        (answer, runner.path(folder).join("result"))
    };
    let (answer, file) = run("short", r"printf 'a\f\r\n'");
    assert!(answer["text"] == "a\x0c\r\n" && !file.exists(), "{answer}");
    let numbers = (1..=30_000).map(|it| format!("{it}\n")).collect::<Vec<_>>().concat();
    for (folder, text, bytes) in [
        ("latin", r"printf 'caf\351'", &b"caf\xe9"[..]),
        ("long", "seq 30000", numbers.as_bytes()),
        ("own", "seq 90000; printf mine >$FLEET_TASK_DIR/result", b"mine"),
    ] {
        let (answer, file) = run(folder, text);
        assert!(answer["details"]["is_in_file"] == true && fs::read(file).unwrap() == bytes);
    }
    assert_eq!(run("most", "head -c 104857600 /dev/zero").1.metadata().unwrap().len(), 100 << 20);
    assert!(run("more", "head -c 104857601 /dev/zero").0.to_string().contains("than 100 MiB"));
    assert_eq!(runner.path("more").read_dir().unwrap().count(), 0);
    assert!(run("/dev/null", "seq 30000").0.to_string().contains("cannot store its result"));
    let peak = runner.ask("", "awk '/VmHWM/ { printf $2 }' /proc/$PPID/status");
    assert!(peak.trim_start_matches("reply: ").parse::<u32>().unwrap() < 16_000, "{peak} KiB");
    assert!(runner.ask("", r"printf 'caf\351'").contains("not UTF-8 were replaced"));
}

#[test]
fn every_forced_end_begins_with_sigterm() {
    // The tool has a process group of its own, as the tools of Claude Code have.
    let tool = r#"mkfifo up; setsid sh -c 'trap "rm lock; echo bye; exit" TERM; touch lock
        echo >up; while :; do sleep 0.1; done' & read it <up; echo begun"#;
    for (end, rest) in [
        ("cancel", "wait"),
        ("timeout", "wait"),
        ("limit", "yes"),
        ("stop", "kill $PPID; wait"),
        ("exit", ":"),
    ] {
        let mut runner = Runner::shell();
        // The tool must have set its trap before the timeout, also on a busy machine.
        let mut caller = runner.send(&json!({
            "type": "turn", "request": "1", "text": format!("{tool}; {rest}"),
            "log": end == "cancel", "seconds_max": if end == "timeout" { 5 } else { 0 },
        }));
        match end {
            "cancel" => {
                assert_eq!(caller.next(), "delta: begun\n");
                runner.cancel("1");
            }
            "stop" => assert_eq!(runner.process.wait().unwrap().code(), None),
            "exit" => assert_eq!(caller.next(), "reply: begun\n"),
            _ => assert!(caller.next().starts_with("failed")),
        }
        assert!(runner.path("up").exists() && !runner.path("lock").exists(), "{end}");
    }
}

#[test]
fn a_chat_gets_its_text_while_the_program_runs() {
    let runner = Runner::shell();
    let text = "mkfifo go; echo remark >&2; printf one; cat go";
    let turn = json!({"type": "turn", "request": "1", "text": text, "stream": true});
    assert_eq!(runner.send(&turn).next(), "delta: one");
    let mut again = runner.send(&turn);
    assert_eq!(again.next(), "delta: one");
    fs::write(runner.path("go"), " two").unwrap();
    assert_eq!([again.next(), again.next()], ["delta:  two", "reply: one two"]);
}

#[test]
fn a_log_is_readable_and_a_cut_reply_is_joined_or_fails() {
    let runner = Runner::with_model();
    let (cut, tool) =
        (json!({"is": "cut"}), json!({"tool": {"all": "x".repeat(999), "path": "a"}}));
    let text = printing(&json!([
        {"text": "Wait."}, cut, tool, {"text": "a"}, cut, {"text": "b"}, cut, {"text": "c"},
        {"reply": "c"},
    ]));
    let (log, answer) = runner.turn(json!({"text": text, "log": true}));
    assert_eq!(log, format!("Wait.\n[tool] path=a, all={}…\nabc", "x".repeat(181)));
    assert_eq!(answer["text"], "abc");
    assert_eq!(runner.turn(json!({"text": text, "stream": true})).0, "Wait.\n\nabc");
    let half = runner.ask("", &printing(&json!([{"text": "a", "reply": "a"}, cut])));
    assert!(half.starts_with("failed") && half.contains("limit of output tokens"), "{half}");
}

#[test]
fn work_in_the_background_does_not_cost_the_reply() {
    let runner = Runner::with_model();
    let first =
        printing(&json!([{"is": "jobs", "jobs": ["web"]}, {"is": "result", "reply": "up"}]));
    let turn = json!({"text": format!("{first} sleep 1000"), "log": true, "seconds_max": 40});
    let (log, answer) = runner.turn(turn);
    assert_eq!(log, "[waiting] for work in the background: web\n");
    assert_eq!(answer["text"], "up\n\n[This work ended with the turn, unfinished: web]");
    let second = json!([{"is": "jobs"}, {"is": "again"}, {"is": "result", "reply": "down"}]);
    assert_eq!(runner.ask("", &(first + &printing(&second))), "reply: up\n\ndown");
}

#[test]
fn an_attempt_knows_its_number_and_may_get_a_clean_workspace() {
    let task = json!({"folder": "t", "clean_workspace": true, "attempt": 2});
    let runner = Runner::shell();
    for _ in 0..2 {
        let text = "ls -A; touch left; printf %s $FLEET_ATTEMPT ${PWD#$FLEET_TASK_DIR}";
        assert_eq!(runner.turn(json!({"text": text, "task": task})).1["text"], "2/work");
    }
    let runner = Runner::with_model();
    let turn = |name| json!({"text": "cat >&2 <<END", "task": task, "log": true, "session": name});
    assert!(runner.turn(turn("t.once")).0.contains("This is attempt 2"));
    assert!(runner.turn(turn("kept")).1.to_string().contains("cannot go on in a clean workspace"));
}

#[test]
fn stored_sessions_keep_their_totals_and_a_forgotten_one_says_so() {
    let runner = Runner::with_model();
    let stray = format!("grant.ann.once.{}", "a".repeat(32));
    let mut list: Vec<_> = (0..9_999).map(|n| [format!("s{n}"), format!("{n:08}-id")]).collect();
    list.push([stray, "stray-id".into()]);
    runner.ask("", "mkdir .fleet-runner chats; cd chats; touch a-00000000 a-00000001 a-stray-id");
    for (name, bytes) in [
        ("sessions", &*json!(list).to_string()),
        ("forgotten", r#"["old"]"#),
        ("totals", r#"{"00000007-id":{"input_tokens":4,"output_tokens":1,"cost_usd":0.5}}"#),
    ] {
        fs::write(runner.path(&format!(".fleet-runner/{name}.json")), bytes).unwrap();
    }
    let ask = |name: &str, id: &str| {
        let line = json!([{"id": id, "reply": "hi", "in": {"a": 4, "b": 6}, "out": 3, "usd": 2}]);
        runner.turn(json!({"session": name, "text": printing(&line)})).1
    };
    let usage = |name, id| {
        let usage = &ask(name, id)["details"]["usage"];
        json!([usage["input_tokens"], usage["output_tokens"], usage["cost_usd"]])
    };
    assert_eq!(usage("s7", "00000007-id"), json!([6, 2, 1.5]));
    assert_eq!(usage("s7", "00000007-id"), json!([0, 0, 0.0]));
    assert_eq!(usage("s8", "00000008-id"), json!([null, null, null]));
    assert!(ask("old", "x").to_string().contains("old was lost"));
    // The list is full, and neither of these may cost a session or its files.
    assert_eq!(usage("chat-1.once", "00000001-other"), json!([10, 3, 2.0]));
    ask("responses-1", "y");
    let files = || {
        ["00000000", "00000001", "stray-id"]
            .map(|it| runner.path(&format!("chats/a-{it}")).exists())
    };
    assert_eq!(files(), [true, true, false]);
    assert_eq!(ask("new", "z")["text"], "hi");
    assert_eq!(files(), [false, true, false]);
    assert!(ask("s0", "w").to_string().contains("s0 was lost"));
}

/// A node freezes an agent for a copy of HOME, which interrupts reads as SIGSTOP does.
#[test]
fn a_connection_outlasts_a_freeze() {
    let runner = Runner::shell();
    let cancel = json!({"type": "cancel", "request": "a"});
    let mut caller = runner.send(&cancel);
    let freeze = "kill -STOP $0; until grep -q stopped /proc/$0/status; do :; done; kill -CONT $0";
    for _ in 0..10 {
        assert_eq!(caller.next(), "cancelled");
        let frozen =
            Command::new("sh").args(["-c", freeze, &runner.process.id().to_string()]).status();
        assert!(frozen.unwrap().success());
        caller.send(&cancel);
    }
}
