//! Runs a command on a pseudo-terminal, and types answers.

use std::{
    io::{Read, Write},
    process::{Command, Stdio},
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    thread,
    time::{Duration, Instant},
};

use regex::Regex;

use super::Process;

/// Longest time for a command, which may wait for a real model on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(240);

pub struct Terminal {
    process: Process,
    output: Receiver<Vec<u8>>,
    screen: Vec<u8>,
    /// Bytes of the screen that earlier expectations have passed.
    passed: usize,
    deadline: Instant,
}

impl Terminal {
    /// Starts a command that may set a host name of its own.
    pub fn open(mut shell: Command, command: &str) -> Self {
        // A test that runs in the background would pass on that it ignores Ctrl-C.
        let script = "exec env --default-signal=INT unshare --uts \
                      script --quiet --return --echo always -c \"$0\" /dev/null";
        shell.args(["-c", script, command]).env("SHELL", "/bin/sh");
        let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut stdout = child.stdout.take().unwrap();
        let (sender, output) = channel();
        thread::spawn(move || {
            let mut bytes = [0; 4_096];
            while let Ok(count @ 1..) = stdout.read(&mut bytes) {
                let _ = sender.send(bytes[..count].to_vec());
            }
        });
        let deadline = Instant::now() + TIMEOUT;
        Self { process: Process(child), output, screen: Vec::new(), passed: 0, deadline }
    }

    /// Waits for output. Returns false at its end.
    fn read(&mut self) -> bool {
        let read = self.output.recv_timeout(self.deadline - Instant::now());
        assert_ne!(read, Err(RecvTimeoutError::Timeout), "the command has not ended");
        let Ok(mut bytes) = read else { return false };
        bytes.retain(|byte| *byte != b'\r');
        print!("{}", String::from_utf8_lossy(&bytes));
        self.screen.extend(bytes);
        true
    }

    /// Waits for a regular expression, and returns its match.
    pub fn expect(&mut self, pattern: &str) -> String {
        let regex = Regex::new(pattern).unwrap();
        loop {
            if let Some(found) = regex.find(&String::from_utf8_lossy(&self.screen[self.passed..])) {
                self.passed += found.end();
                return found.as_str().into();
            }
            assert!(!self.screen[self.passed..].ends_with(b"): "), "a question before {pattern:?}");
            assert!(self.read(), "the command has ended without {pattern:?}");
        }
    }

    /// Waits for the next question, which must begin with `question`, and types a line.
    pub fn answer(&mut self, question: &str, line: &str) {
        let asked = self.expect(r"\n[A-Z][^\n]*\): $|^[A-Z][^\n]*\): $");
        assert!(asked.trim_start().starts_with(question), "{asked:?} instead of {question:?}");
        self.press(&format!("{line}\r"));
    }

    /// Presses keys, unless the command has ended.
    pub fn press(&mut self, keys: &str) {
        let _ = self.process.0.stdin.as_mut().unwrap().write_all(keys.as_bytes());
    }

    /// Waits for the end, and returns the exit code and the screen.
    pub fn finish(mut self) -> (i32, String) {
        while self.read() {}
        (self.process.0.wait().unwrap().code().unwrap(), String::from_utf8(self.screen).unwrap())
    }

    /// Requires an exit code and a text, and returns the screen.
    #[track_caller]
    pub fn ends(self, code: i32, text: &str) -> String {
        let (ended, screen) = self.finish();
        assert!(ended == code && screen.contains(text), "exit code {ended}: {screen}");
        screen
    }
}
