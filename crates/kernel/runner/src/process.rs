//! Runs the program once, and ends every process that it leaves.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::PathBuf,
    process::{Command, Stdio},
    time::Instant,
};

use fleet_runner::{FOLDER_VARIABLE, TURN_VARIABLE, TaskOptions, Turn};
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, OFlag, fcntl},
    poll::{PollFd, PollFlags, poll},
    sys::wait::{WaitPidFlag, WaitStatus, waitpid},
    unistd::Pid,
};

use crate::{
    board::{CANCELLED, Job},
    ending::{end_descendants, is_stopping},
    output::Output,
};

/// Longest pause between two looks at the program's end and at a cancel, in milliseconds.
const PAUSE_MS_MAX: u8 = 50;
/// Size of one read, in bytes.
const READ_BYTES: usize = 64 << 10;
/// Number of reads that empty the largest pipe.
const READS_OF_PIPE: usize = (1 << 20) / READ_BYTES;
/// Pause between two looks at processes that have got SIGTERM, in milliseconds.
const ENDING_PAUSE_MS: u8 = 5;
/// Time before its limit at which a turn that has a reply stops waiting, in seconds. The limit of
/// a turn lies 30 s after that of its attempt, and the reply needs time to reach the leader.
const RESERVE_SECONDS: u64 = 45;
/// Clean workspace inside the folder of a task.
const WORKSPACE: &str = "work";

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

/// Empties a pipe, and returns the number of bytes that were in it.
fn bytes_left(reader: io::PipeReader) -> usize {
    let mut left = Vec::new();
    if let Some(mut pipe) = without_blocking(Some(reader)) {
        // The read ends with an error while the writing end is open.
        let _ = pipe.read_to_end(&mut left);
    }
    left.len()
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
            Some(Ok(bytes)) => {
                self.unwritten = &self.unwritten[bytes..];
                if self.unwritten.is_empty() {
                    self.input = None;
                }
            }
            Some(Err(error)) if is_passing(&error) => {}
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

    /// Reads the bytes that are in the pipes, and returns even if a process keeps writing.
    fn drain(&mut self, output: &mut Output) {
        for _ in 0..READS_OF_PIPE {
            if !self.read(output) {
                return;
            }
        }
    }
}

impl Program {
    /// Returns the folder of a task, or of a message's attachments.
    pub fn folder(&self, job: &Job) -> Option<PathBuf> {
        let folder: &str = &job.message.task.folder;
        (!folder.is_empty()).then(|| self.home.join(folder))
    }

    /// Creates the working directory, and returns its path.
    fn directory(&self, job: &Job) -> Result<PathBuf, String> {
        let is_clean: bool = job.message.task.clean_workspace;
        let directory: PathBuf = if is_clean {
            self.folder(job).ok_or("a clean workspace needs the folder of a task")?.join(WORKSPACE)
        } else {
            self.home.join(&self.turn.directory)
        };
        let failed = |error: io::Error| -> String { format!("{}: {error}", directory.display()) };
        if is_clean && directory.exists() {
            fs::remove_dir_all(&directory).map_err(failed)?;
        }
        fs::create_dir_all(&directory).map_err(failed)?;
        Ok(directory)
    }

    /// Returns the standard input. A plain command gets the message unchanged.
    fn input(&self, job: &Job) -> String {
        let text: &str = &job.message.text;
        let TaskOptions { attempt, clean_workspace, .. } = job.message.task;
        if attempt < 2 || self.turn.session.is_none() {
            return text.into();
        }
        let place: &str = if clean_workspace { "outside" } else { "in or outside" };
        format!(
            "{text}\n\n[This is attempt {attempt} at this task. An earlier attempt failed or was \
             interrupted, and may have done part of the work {place} your workspace. Check what \
             is done before you repeat a step.]"
        )
    }

    fn command(&self, job: &Job, further: &[String]) -> Result<Command, String> {
        let mut command: Command = Command::new(&self.path);
        command.args(&self.arguments).current_dir(self.directory(job)?).process_group(0);
        command.env_remove(crate::TOKEN).env_remove(TURN_VARIABLE);
        command.env("FLEET_REQUEST", &job.message.request);
        command.env("FLEET_SESSION", &job.message.session);
        if job.message.task.attempt > 0 {
            command.env("FLEET_ATTEMPT", job.message.task.attempt.to_string());
        }
        if let Some(folder) = self.folder(job) {
            command.env(FOLDER_VARIABLE, &folder);
            if !self.turn.allow_folder.is_empty() && folder.is_dir() {
                command.args(&self.turn.allow_folder).arg(folder);
            }
        }
        command.args(further).args(&job.message.arguments);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command)
    }

    /// Runs the program with further arguments, and returns when it has no process left.
    pub fn run(&self, job: &Job, further: &[String], output: &mut Output) -> Result<(), String> {
        let mut command: Command = self.command(job, further)?;
        let input: String = self.input(job);
        let cannot_run = |error: io::Error| format!("cannot run {}: {error}", self.path);
        // The runner keeps a reading end, to see afterwards whether the program has read anything.
        let (reader, writer) = io::pipe().map_err(cannot_run)?;
        command.stdin(reader.try_clone().map_err(cannot_run)?);
        let mut child =
            command.spawn().inspect_err(|_| output.is_unread = true).map_err(cannot_run)?;
        let mut pipes = Pipes {
            input: without_blocking(Some(writer)),
            unwritten: input.as_bytes(),
            outputs: [without_blocking(child.stdout.take()), without_blocking(child.stderr.take())],
            buffer: vec![0; READ_BYTES],
        };
        let status = attend(Pid::from_raw(child.id().cast_signed()), &mut pipes, job, output);
        pipes.drain(output);
        output.close();
        end_descendants(|| {
            pipes.write();
            pipes.wait(ENDING_PAUSE_MS);
            pipes.read(output);
        });
        pipes.drain(output);
        let lacks_reply: bool = self.turn.reply.is_some() && output.events.reply().is_none();
        let end = match status? {
            WaitStatus::Exited(_, 0) if output.events.failure.is_some() => "failed".into(),
            WaitStatus::Exited(_, 0) if lacks_reply => "printed no reply".into(),
            WaitStatus::Exited(_, 0) => return output.check_size(),
            WaitStatus::Exited(_, code) => format!("ended with exit code {code}"),
            WaitStatus::Signaled(_, signal, _) => format!("was ended by {signal}"),
            other => format!("ended with {other:?}"),
        };
        let written = input.len() - pipes.unwritten.len();
        output.is_unread = written > 0 && bytes_left(reader) == written;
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
        if is_stopping() {
            return Err("the agent is stopping".into());
        }
        let seconds: u64 = job.arrived.unwrap_or(started).elapsed().as_secs();
        let is_late: bool = seconds_max > 0 && seconds + RESERVE_SECONDS >= seconds_max;
        if is_late && output.events.awaited().is_some() {
            // The reply is complete, so the turn succeeds without the work in the background.
            return Ok(WaitStatus::Exited(program, 0));
        }
        if seconds_max > 0 && started.elapsed().as_secs() >= seconds_max {
            return Err(format!("its program did not end within {seconds_max} s"));
        }
        pipes.wait(pause_ms);
    }
}
