//! Runs the program once, and ends every process that it leaves.
//!
//! The runner is a subreaper, so a descendant whose parent has ended becomes the runner's child,
//! also after `setsid`. A runner without children thus has no descendants.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::PathBuf,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use fleet_runner::Turn;
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, OFlag, fcntl},
    poll::{PollFd, PollFlags, poll},
    sys::{
        signal::{Signal::SIGKILL, kill, killpg},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{Pid, getpgid, getpgrp, getpid},
};

use crate::{
    board::{CANCELLED, Job},
    output::Output,
};

/// Longest pause between two looks at the program's end and at a cancel, in milliseconds.
const PAUSE_MS_MAX: u8 = 50;
/// Size of one read, in bytes.
const READ_BYTES: usize = 64 << 10;

/// The program of the agent.
pub struct Program {
    pub turn: Turn,
    pub path: String,
    pub arguments: Vec<String>,
    pub home: PathBuf,
}

/// The runner's ends of the program's standard streams; none for a closed stream.
struct Pipes<'a> {
    input: Option<File>,
    unwritten: &'a [u8],
    /// The standard output and the standard error.
    outputs: [Option<File>; 2],
    buffer: Vec<u8>,
}

fn without_blocking(pipe: Option<impl Into<OwnedFd>>) -> Option<File> {
    let pipe = pipe?.into();
    fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).ok()?;
    Some(pipe.into())
}

fn is_passing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

impl Pipes<'_> {
    fn wait(&self, ms: u8) {
        let input = self.input.iter().map(|it| PollFd::new(it.as_fd(), PollFlags::POLLOUT));
        let outputs = self.outputs.iter().flatten();
        let outputs = outputs.map(|it| PollFd::new(it.as_fd(), PollFlags::POLLIN));
        // The caller looks at every pipe afterwards, whatever has ended the wait.
        let _ = poll(&mut input.chain(outputs).collect::<Vec<_>>(), ms);
    }

    fn write(&mut self) {
        match self.input.as_mut().map(|input| input.write(self.unwritten)) {
            Some(Ok(bytes)) if bytes < self.unwritten.len() => {
                self.unwritten = &self.unwritten[bytes..];
            }
            Some(Err(error)) if is_passing(&error) => {}
            // A program need not read its input.
            _ => self.input = None,
        }
    }

    /// Reads once from each output. Returns whether there was output, or the end of a stream.
    fn read(&mut self, output: &mut Output) -> bool {
        let mut has_news = false;
        for (pipe, add) in self.outputs.iter_mut().zip([Output::add, Output::add_errors]) {
            match pipe.as_mut().map(|pipe| pipe.read(&mut self.buffer)) {
                None => continue,
                Some(Err(error)) if is_passing(&error) => continue,
                Some(Ok(0) | Err(_)) => *pipe = None,
                Some(Ok(bytes)) => add(output, &self.buffer[..bytes]),
            }
            has_news = true;
        }
        has_news
    }
}

impl Program {
    /// Runs the program with further arguments, and returns when it has no process left.
    pub fn run(&self, job: &Job, further: &[String], output: &mut Output) -> Result<(), String> {
        let directory = self.home.join(&self.turn.directory);
        fs::create_dir_all(&directory).map_err(|e| format!("{}: {e}", directory.display()))?;
        let mut command = Command::new(&self.path);
        command.args(&self.arguments).args(further).current_dir(directory).process_group(0);
        command.env_remove(crate::TOKEN).env("FLEET_REQUEST", &job.message.request);
        command.env("FLEET_SESSION", &job.message.session);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|e| format!("cannot run {}: {e}", self.path))?;
        let mut pipes = Pipes {
            input: without_blocking(child.stdin.take()),
            unwritten: job.message.text.as_bytes(),
            outputs: [without_blocking(child.stdout.take()), without_blocking(child.stderr.take())],
            buffer: vec![0; READ_BYTES],
        };
        let status = attend(Pid::from_raw(child.id().cast_signed()), &mut pipes, job, output);
        end_descendants();
        while output.check_size().is_ok() && pipes.read(output) {}
        output.end_line();
        let end = match status? {
            WaitStatus::Exited(_, 0) if output.failure.is_some() => "failed".into(),
            WaitStatus::Exited(_, 0) if output.reply.is_none() => "printed no reply".into(),
            WaitStatus::Exited(_, 0) => return output.check_size(),
            WaitStatus::Exited(_, code) => format!("ended with exit code {code}"),
            WaitStatus::Signaled(_, signal, _) => format!("was ended by {signal}"),
            other => format!("ended with {other:?}"),
        };
        Err(match output.last_words() {
            "" => format!("its program {end}"),
            words => format!("its program {end}: {words}"),
        })
    }
}

/// Serves the pipes until the program ends, or until the turn must end without it.
fn attend(
    program: Pid,
    pipes: &mut Pipes,
    job: &Job,
    output: &mut Output,
) -> Result<WaitStatus, String> {
    let started = Instant::now();
    let seconds_max = job.message.seconds_max;
    let mut pause_ms = 1;
    loop {
        pipes.write();
        // A program ends a moment after its streams, so the pauses begin short.
        pause_ms = if pipes.read(output) { 1 } else { PAUSE_MS_MAX.min(2 * pause_ms) };
        output.check_size()?;
        // This also collects the orphans that have ended.
        loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) => break,
                Ok(status) if status.pid() == Some(program) => return Ok(status),
                Err(Errno::ECHILD) => return Err("its program was ended by a signal".into()),
                _ => {}
            }
        }
        if job.is_cancelled() {
            return Err(CANCELLED.into());
        }
        if seconds_max > 0 && started.elapsed().as_secs() >= seconds_max {
            return Err(format!("its program did not end within {seconds_max} s"));
        }
        pipes.wait(pause_ms);
    }
}

/// Kills children until there is none. Each killed child hands its own children to the runner.
fn end_descendants() {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Err(Errno::ECHILD) => return,
            Ok(WaitStatus::StillAlive) => {}
            _ => continue,
        }
        // The id of a child stays its own until this thread collects the child.
        for child in children() {
            // A signal to the group also reaches processes that are just forking.
            if let Some(group) = getpgid(Some(child)).ok().filter(|group| *group != getpgrp()) {
                let _ = killpg(group, SIGKILL);
            }
            let _ = kill(child, SIGKILL);
        }
        thread::sleep(Duration::from_millis(1));
    }
}

/// Returns the children of the main thread, which starts the programs and gets the orphans.
fn children() -> Vec<Pid> {
    let number = |word: &str| word.parse().ok().map(Pid::from_raw);
    if let Ok(listed) = fs::read_to_string("/proc/thread-self/children") {
        return listed.split_whitespace().filter_map(number).collect();
    }
    // The kernel lacks CONFIG_PROC_CHILDREN.
    let child = |entry: fs::DirEntry| {
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let parent = number(stat.rsplit_once(')')?.1.split_whitespace().nth(1)?)?;
        number(entry.file_name().to_str()?).filter(|_| parent == getpid())
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(child).collect()
}
