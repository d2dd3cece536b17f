//! Records calls, and asks the checker in `cluster-tests/checker` for its verdicts.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    sync::Mutex,
    time::Instant,
};

use cluster_tests::checkout;
use serde_json::{Value, json};

/// The calls of all clients, by one clock.
pub struct History {
    start: Instant,
    calls: Mutex<Vec<Value>>,
}

impl History {
    pub fn new() -> Self {
        Self { start: Instant::now(), calls: Mutex::default() }
    }

    pub fn now_us(&self) -> i64 {
        self.start.elapsed().as_micros().try_into().unwrap()
    }

    /// Notes a call that has just ended. Without an answer, it stays open for ever.
    pub fn note(&self, register: &str, host: u32, began_us: i64, is_answered: bool, action: Value) {
        let ended_us: Option<i64> = is_answered.then(|| self.now_us());
        self.push(register, host, began_us, ended_us, action);
    }

    /// Notes a call that counts as made and answered at one moment.
    pub fn note_at(&self, register: &str, host: u32, at_us: i64, action: Value) {
        self.push(register, host, at_us, Some(at_us + 1), action);
    }

    fn push(&self, register: &str, host: u32, began_us: i64, ended_us: Option<i64>, action: Value) {
        let mut call =
            json!({"register": register, "host": host, "began_us": began_us, "ended_us": ended_us});
        call["action"] = action;
        self.calls.lock().unwrap().push(call);
    }

    pub fn count(&self, is_counted: impl Fn(&Value) -> bool) -> usize {
        self.calls.lock().unwrap().iter().filter(|it| is_counted(it)).count()
    }

    /// Returns a line like `swaps-0 Illegal` for each register that has not passed. The history and
    /// its pictures stay in `folder`.
    pub fn failures(&self, folder: &Path) -> Vec<String> {
        let mut install = Command::new(checkout("cluster-tests/tools/install-checker"));
        let built = install.stderr(Stdio::inherit()).output().unwrap();
        assert!(built.status.success(), "the checker was not built");
        fs::create_dir_all(folder).unwrap();
        let path = folder.join("history.json");
        fs::write(&path, serde_json::to_vec(&*self.calls.lock().unwrap()).unwrap()).unwrap();
        let checker = String::from_utf8(built.stdout).unwrap();
        let checked = Command::new(checker.trim()).arg(path).output().unwrap();
        assert!(checked.status.success() && !checked.stdout.is_empty(), "{checked:?}");
        let verdicts = String::from_utf8(checked.stdout).unwrap();
        verdicts.lines().filter(|line| !line.ends_with(" Ok")).map(String::from).collect()
    }
}
