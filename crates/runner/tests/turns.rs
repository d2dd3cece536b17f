//! Talks to a real runner whose program is a shell that runs each message as a script.

#![expect(clippy::unwrap_used, reason = "these are helpers of tests")]

use std::{
    fs,
    io::{BufRead, BufReader},
    net::{TcpListener, TcpStream},
    path::Path,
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
        loop {
            let Message::Text(text) = self.0.read().unwrap() else { continue };
            let answer: Value = serde_json::from_str(&text).unwrap();
            let parts = [&answer["type"], &answer["text"], &answer["error"]["message"]];
            return parts.into_iter().filter_map(Value::as_str).collect::<Vec<_>>().join(": ");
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
