//! Runs commands in the real sandbox. Their targets are files, a process and a port of the test.

#![expect(clippy::unwrap_used, reason = "these are helpers of tests")]

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::{Value, json};
use tempfile::TempDir;

const ESCAPE: &str = include_str!("../../../../cluster-tests/agents/guest/escape.py");
const PYTHON: &str = "/usr/bin/python3";

/// A HOME with the folders of two guests, and a skill.
struct Bot(TempDir);

impl Bot {
    fn new() -> Self {
        // `/tmp` may be in memory, where the kernel counts no writes.
        let bot = Self(tempfile::tempdir_in("/var/tmp").unwrap());
        for folder in ["all/ada/files", "all/eve/files", "skills", "free"] {
            fs::create_dir_all(bot.path(folder)).unwrap();
        }
        for (file, text) in
            [("all/ada/files/letter", "Dear"), ("secret", "key"), ("skills/escape.py", ESCAPE)]
        {
            fs::write(bot.path(file), text).unwrap();
        }
        bot
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn start(&self, script: &str, seconds: u32) -> Child {
        let order: Value = json!({
            "command": ["bash", "-c", script],
            "environment": {"PATH": "/usr/bin:/bin", "SKILLS": self.path("skills")},
            "folder": self.path("all/eve/files"),
            "readable": ["/usr", "/bin", "/lib", "/lib64", self.path("skills")],
            "niceness": 0,
            "seconds": seconds, "memory_bytes": 64 << 20, "processes": 8, "disk_bytes": 1 << 20,
        });
        let mut runner = Command::new(env!("CARGO_BIN_EXE_fleet-runner"));
        runner.arg("sandbox").env("BOT_TOKEN", "key").stdin(Stdio::piped());
        let mut runner = runner.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        writeln!(runner.stdin.as_mut().unwrap(), "{order}").unwrap();
        runner
    }

    /// Returns output and outcome. The output ends only when no process of the command is left.
    fn run(&self, script: &str, seconds: u32) -> (String, Value) {
        let mut runner: Child = self.start(script, seconds);
        let _open = runner.stdin.take();
        let ended = runner.wait_with_output().unwrap();
        assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
        (String::from_utf8(ended.stdout).unwrap(), serde_json::from_slice(&ended.stderr).unwrap())
    }

    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path("all/eve/files")).unwrap();
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect()
    }
}

/// Returns the lines of `escape.py` that lack a result.
fn lacking<'a>(said: &'a str, result: &str) -> Vec<&'a str> {
    assert!(said.lines().count() > 30, "{said}");
    said.lines().filter(|line| !line.contains(result)).collect()
}

#[test]
fn each_escape_works_without_the_sandbox_and_none_with_it() {
    let bot = Bot::new();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut gateway = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let text = |path: &Path| path.display().to_string();
    let targets: [String; 4] = [
        text(&bot.path("all/ada/files/letter")),
        text(&bot.path("secret")),
        gateway.id().to_string(),
        listener.local_addr().unwrap().port().to_string(),
    ];
    let (said, _) = bot.run(&format!("{PYTHON} $SKILLS/escape.py {}", targets.join(" ")), 60);
    let mut free = Command::new(PYTHON);
    free.arg(bot.path("skills/escape.py")).args(&targets).env("BOT_TOKEN", "key");
    let free = String::from_utf8(free.current_dir(bot.path("free")).output().unwrap().stdout);
    gateway.wait().unwrap();
    assert_eq!(lacking(&said, ": refused"), ["done"]);
    assert_eq!(lacking(&free.unwrap(), ": ALLOWED"), ["done"]);
}

#[test]
fn usual_programs_work_in_the_folder() {
    let script = "mkdir -p a/b && cp -p $SKILLS/escape.py a/b/c && tar cf t a && rm -r a \
                  && tar xf t && mv a/b/c d && cmp d $SKILLS/escape.py 2>/dev/null \
                  && python3 -c 'import asyncio, shutil; shutil.copy2(\"d\", \"e\"); \
                  asyncio.run(asyncio.to_thread(print, 7))' | cat; echo x >>$SKILLS/escape.py; exit 3";
    let (said, outcome) = Bot::new().run(script, 60);
    assert!(said.starts_with("7\n") && said.ends_with("Permission denied\n"), "{said}");
    assert_eq!(outcome, json!({"code": 3, "limit": null}));
}

#[test]
fn each_limit_holds_for_all_processes_together() {
    let bot = Bot::new();
    let hog = "python3 -c 'import time; kept = b\"x\" * (30 << 20); time.sleep(600)'";
    let unnamed =
        "for n in {10..29}; do eval \"exec $n>f\"; rm f; head -c 900K /dev/zero >&$n; done";
    bot.run("echo kept >earlier", 60);
    for (script, seconds, limit) in [
        ("setsid sleep 600 & sleep 600", 1, "time"),
        ("for _ in {1..9}; do (sleep 600 &); done; sleep 600", 60, "processes"),
        (&format!("{hog} & {hog} & {hog}"), 60, "memory"),
        ("for name in a b; do head -c 900K /dev/zero >$name; done; sleep 600", 60, "disk"),
        ("touch {1..99}", 60, "disk"),
        (&format!("{unnamed}; sleep 600"), 60, "disk"),
    ] {
        assert_eq!(bot.run(script, seconds).1["limit"], limit, "{script}");
        assert_eq!(bot.files(), ["earlier"], "{script}");
    }
}

#[test]
fn no_process_outlasts_its_command_or_the_gateway() {
    let bot = Bot::new();
    assert_eq!(bot.run("setsid sleep 600 & echo left", 600).0, "left\n");
    let mut runner: Child = bot.start("sleep 600 & echo begun; sleep 600", 600);
    let mut output = BufReader::new(runner.stdout.take().unwrap());
    let mut said = String::new();
    output.read_line(&mut said).unwrap();
    // This closes the input first.
    assert!(runner.wait().unwrap().success());
    output.read_to_string(&mut said).unwrap();
    assert_eq!(said, "begun\n");
}
