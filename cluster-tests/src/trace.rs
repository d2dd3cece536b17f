//! Records the system calls of a daemon with `strace`, so that a test can count them.

use std::{
    fs,
    process::{Child, Command},
};

use tempfile::NamedTempFile;

use crate::until;

/// Traces all threads of a process until this value is dropped.
pub struct Trace {
    strace: Child,
    output: NamedTempFile,
}

impl Trace {
    /// Starts `strace` with further `options`, and waits until it has attached to all threads.
    pub fn start(pid: u32, options: &[&str]) -> Self {
        // `strace` can miss a thread that starts while it attaches, and never looks again.
        until(30, "a trace of all threads", || {
            let trace: Self = Self::attach(pid, options);
            are_all_threads_traced(pid).then_some(trace)
        })
    }

    fn attach(pid: u32, options: &[&str]) -> Self {
        let output = NamedTempFile::new().unwrap();
        let messages = NamedTempFile::new().unwrap();
        let mut command = Command::new("strace");
        // A filter by status also keeps each call on one line.
        command.args(["-f", "-y", "--status=successful,failed", "-p", &pid.to_string()]);
        command.args(options).arg("-o").arg(output.path()).stderr(messages.reopen().unwrap());
        let trace =
            Self { strace: command.spawn().expect("scripts/setup installs strace"), output };
        until(30, "an attached strace", || fs::read_to_string(&messages).unwrap().find("attached"));
        trace
    }

    /// Returns the finished calls that contain `text`. Each begins with the id of its thread.
    pub fn calls_with(&self, text: &str) -> Vec<String> {
        let calls = fs::read_to_string(&self.output).unwrap();
        calls.lines().filter(|call| call.contains(text)).map(String::from).collect()
    }
}

fn are_all_threads_traced(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    // A thread that has ended meanwhile has no status.
    let mut statuses = threads.filter_map(|it| fs::read_to_string(it.path().join("status")).ok());
    statuses.all(|status| !status.contains("\nTracerPid:\t0\n"))
}

impl Drop for Trace {
    fn drop(&mut self) {
        // The process may have ended together with its daemon.
        let _ = self.strace.kill().and_then(|()| self.strace.wait());
    }
}
