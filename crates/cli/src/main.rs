//! `fleet-cluster`: the daemon and the command line.
//!
//! Read `command_line` first, which lists all commands. `commands` carries them out, with one file
//! or folder for each noun. The other files are shared: `client` calls the cluster, `output`
//! prints, and `exit` chooses messages and exit codes for errors.
#![forbid(unsafe_code)]
#![allow(
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "printing is what a command line is for"
)]

// These macros replace the standard ones in all modules below, so that no command can forget the
// filter for escape codes. Code that steers the terminal on purpose calls `std::print!`.
macro_rules! print {
    ($($text:tt)+) => { std::print!("{}", $crate::output::escape::visible(&format!($($text)+))) };
}
macro_rules! println {
    () => { std::println!() };
    ($($text:tt)+) => { std::println!("{}", $crate::output::escape::visible(&format!($($text)+))) };
}
macro_rules! eprint {
    ($($text:tt)+) => { std::eprint!("{}", $crate::output::escape::visible(&format!($($text)+))) };
}
macro_rules! eprintln {
    () => { std::eprintln!() };
    ($($text:tt)+) => { std::eprintln!("{}", $crate::output::escape::visible(&format!($($text)+))) };
}

mod args;
mod client;
mod command_line;
mod commands;
mod exit;
mod keys;
mod lookup;
#[cfg(test)]
mod mock;
mod output;

use std::{process::ExitCode, time::Duration};

use clap::CommandFactory;
use command_line::{Args, Command};

/// Version of this program with its commit, like `0.3.0+1a2b3c4`.
const VERSION: &str = env!("FLEET_VERSION");

/// Replaces the C library's allocator, which took a tenth of the processor time of creating an
/// agent. RocksDB uses jemalloc, too. `.cargo/config.toml` has its settings.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Ends the process quietly when the reader of its output is gone, as with `| head`. Without this
/// hook,
/// `println!` would panic and print a message.
#[allow(clippy::disallowed_methods, reason = "a panic hook has nobody to return to")]
fn end_quietly_without_reader() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or_default();
        if message.starts_with("failed printing to stdout") {
            std::process::exit(exit::READER_GONE.into());
        }
        usual(panic);
    }));
}

/// Most threads for blocking work, such as scanning disks and preparing HOME directories.
const BLOCKING_THREADS_MAX: usize = 32;

fn main() -> ExitCode {
    end_quietly_without_reader();
    let args = Args::read();
    if matches!(args.command, Command::Run(_)) {
        fleet_runtime::priority::raise();
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        // Idle threads stay for an hour, so that the restart of an agent does not wait for a new
        // thread. The limit below keeps a restarted daemon, which adopts all agents at once, from
        // creating hundreds of threads.
        .thread_keep_alive(Duration::from_secs(3_600))
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .build();
    let result = match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(run(args));
            runtime.shutdown_timeout(Duration::from_secs(1));
            result
        }
        Err(error) => Err(error.into()),
    };
    exit::code(result)
}

async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let global = args.global.clone();
    let talks = matches!(
        args.command,
        Command::Status(_)
            | Command::Token(_)
            | Command::Node(_)
            | Command::Port(_)
            | Command::Fleet(_)
            | Command::Secret(_)
            | Command::Agent(_)
            | Command::Change(_)
            | Command::Failover(_)
            | Command::Placement(_)
            | Command::Rebalance(_)
            | Command::Events(_)
            | Command::Plan(_)
            | Command::Apply(_)
            | Command::Delete(_)
            | Command::Export(_)
    );
    let result = Box::pin(carry_out(args)).await;
    if talks && result.is_ok() {
        client::learn_members(&global).await;
    }
    result
}

async fn carry_out(args: Args) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::Init(init) => commands::setup::init(&args.global, init).await,
        Command::Join(join) => commands::setup::join(&args.global, join).await,
        Command::Doctor(doctor) => commands::doctor::run(&args.global, doctor).await,
        Command::Context { config } => commands::setup::context(&args.global, &config),
        Command::Backup(command) => Box::pin(commands::backup::run(&args.global, command)).await,
        Command::SetAddress(address) => commands::set_address::run(address).await,
        Command::Recover(recover) => commands::recover::run(recover).await,
        Command::Restore(restore) => commands::restore::run(&args.global, restore).await,
        Command::Run(run) => commands::daemon::run(run).await,
        Command::Status(status) => commands::status::run(&args.global, &status).await,
        Command::Token(command) => commands::token::run(&args.global, command).await,
        Command::Node(command) => commands::node::run(&args.global, command).await,
        Command::Port(command) => commands::port::run(&args.global, command).await,
        Command::Fleet(command) => commands::fleet::run(&args.global, command).await,
        Command::Secret(command) => commands::secret::run(&args.global, command).await,
        Command::Agent(command) => Box::pin(commands::agent::run(&args.global, command)).await,
        Command::Change(command) => commands::change::run(&args.global, command).await,
        Command::Failover(command) => commands::failover::run(&args.global, command).await,
        Command::Placement(command) => commands::placement::run(&args.global, command).await,
        Command::Rebalance(command) => commands::rebalance::run(&args.global, command).await,
        Command::Events(command) => commands::events::run(&args.global, command).await,
        Command::Plan(manifest) => commands::manifest::plan::plan(&args.global, manifest).await,
        Command::Apply(apply) => commands::manifest::apply::apply(&args.global, *apply).await,
        Command::Delete(delete) => commands::manifest::delete::run(&args.global, delete).await,
        Command::Export(export) => commands::manifest::export::run(&args.global, export).await,
        Command::Version => commands::version(),
        Command::Completion { shell } => commands::completion(shell, Args::command()),
        Command::Manual(command) => commands::manual::run(command, Args::command()),
    }
}
