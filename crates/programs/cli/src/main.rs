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
#![cfg_attr(
    not(feature = "server"),
    allow(dead_code, unused_macros, reason = "some helpers serve only nodes")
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
mod lookup;
#[cfg(test)]
mod mock;
mod output;
#[cfg_attr(not(feature = "server"), path = "own_node/without_server.rs")]
mod own_node;

use std::{process::ExitCode, time::Duration};

use clap::CommandFactory;
use command_line::{Args, Command};
use commands::events::KillWatch;
use fleet_manifest::keys;

/// Version of this program with its commit, like `0.3.0+1a2b3c4`.
const VERSION: &str = env!("FLEET_VERSION");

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
    #[cfg(feature = "server")]
    if let Command::Machine(commands::machine::Machine::Run(run)) = &args.command {
        fleet_runtime::priority::raise();
        if !run.check_config && !run.print_config {
            fleet_runtime::stop_signal::hold();
        }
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

fn may_stop_agents(command: &Command) -> bool {
    use commands::{agent::Agent, change::Change, fleet::Fleet, node::Node, secret::Secret};
    match command {
        Command::Agent(it) => matches!(
            it,
            Agent::Stop(_)
                | Agent::Restart(_)
                | Agent::Move(_)
                | Agent::Delete(_)
                | Agent::Update(_)
                | Agent::EditBot(_)
                | Agent::Home(_)
        ),
        Command::Fleet(it) => !matches!(it, Fleet::Create { .. } | Fleet::List | Fleet::Get { .. }),
        Command::Change(it) => !matches!(it, Change::Status { .. } | Change::History { .. }),
        Command::Secret(it) => !matches!(it, Secret::List { .. }),
        Command::Node(it) => matches!(it, Node::Drain { .. }),
        Command::Rebalance(_) | Command::Apply(_) | Command::Delete(_) => true,
        _ => false,
    }
}

async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let global = args.global.clone();
    let talks = matches!(
        args.command,
        Command::Status(_)
            | Command::Token(_)
            | Command::Audit(_)
            | Command::Usage(_)
            | Command::Notify(_)
            | Command::Domain(_)
            | Command::Node(_)
            | Command::Port(_)
            | Command::Fleet(_)
            | Command::Secret(_)
            | Command::Agent(_)
            | Command::Conversation(_)
            | Command::Knowledge(_)
            | Command::Task(_)
            | Command::Schedule(_)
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
    let kills = may_stop_agents(&args.command).then(|| KillWatch::begin(&global)).flatten();
    let ids: Vec<String> = global.if_id.clone();
    if !ids.is_empty() {
        fleet_manifest::older_leader::require_for(&client::client(&global)?, "--if-id").await?;
    }
    let result = fleet_client::IF_IDS.scope(ids, Box::pin(carry_out(args))).await;
    if let Some(kills) = kills {
        Box::pin(kills.warn()).await;
    }
    if talks && result.is_ok() {
        client::learn_members(&global).await;
    }
    result
}

async fn carry_out(args: Args) -> anyhow::Result<ExitCode> {
    match args.command {
        #[cfg(feature = "server")]
        Command::Machine(command) => commands::machine::run(&args.global, command).await,
        Command::Backup(command) => Box::pin(commands::backup::run(&args.global, command)).await,
        Command::Status(status) => commands::status::run(&args.global, &status).await,
        Command::Top => commands::top::run(&args.global).await,
        Command::Web(web) => commands::web::run(&args.global, web).await,
        Command::Mcp => commands::mcp::run(&args.global).await,
        Command::Domain(command) => commands::domain::run(&args.global, command).await,
        Command::Notify(command) => commands::notify::run(&args.global, command).await,
        Command::Token(command) => commands::token::run(&args.global, command).await,
        Command::Access(command) => commands::access::run(&args.global, command).await,
        Command::Audit(command) => commands::audit::run(&args.global, command).await,
        Command::Usage(command) => commands::usage::run(&args.global, command).await,
        Command::Node(command) => commands::node::run(&args.global, command).await,
        Command::Port(command) => commands::port::run(&args.global, command).await,
        Command::Fleet(command) => commands::fleet::run(&args.global, command).await,
        Command::Secret(command) => commands::secret::run(&args.global, command).await,
        Command::Agent(command) => Box::pin(commands::agent::run(&args.global, command)).await,
        Command::Knowledge(it) => Box::pin(commands::knowledge::run(&args.global, it)).await,
        Command::Skill(it) => Box::pin(commands::skill::run(&args.global, it)).await,
        Command::Conversation(it) => Box::pin(commands::conversation::run(&args.global, it)).await,
        Command::Task(command) => Box::pin(commands::task::run(&args.global, command)).await,
        Command::Schedule(command) => {
            Box::pin(commands::schedule::run(&args.global, command)).await
        }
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
        Command::Manual(command) => commands::manual::run(command, Args::documented()),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    /// Returns the crates that a build with these options compiles, one in each line.
    fn dependencies(options: &[&str]) -> String {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["tree", "--offline", "--locked", "--edges=no-dev", "--prefix=none"]);
        let package = std::env::var("CARGO_MANIFEST_DIR").unwrap();
        let tree = cargo.args(options).current_dir(package).output().unwrap();
        assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
        String::from_utf8(tree.stdout).unwrap()
    }

    #[test]
    fn a_build_without_the_server_needs_no_rocksdb() {
        let (with, without) = (dependencies(&[]), dependencies(&["--no-default-features"]));
        for heavy in ["fleet-server ", "librocksdb-sys ", "tikv-jemalloc-sys ", "bindgen "] {
            assert!(with.contains(heavy) && !without.contains(heavy), "{heavy}");
        }
    }
}
