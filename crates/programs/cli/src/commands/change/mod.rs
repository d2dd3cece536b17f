//! The `change` commands, and what commands that change definitions share.
//!
//! The leader gives agents their new definitions one after the other. Commands only state the
//! definitions, and then watch.

#[cfg(test)]
mod flow_tests;
pub mod follow;
mod mask;
pub mod words;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use fleet_client::Client;
pub use fleet_manifest::words::effect;
use fleet_proto::v1::{
    GetChangeResponse, ListChangesRequest, ResumeChangeRequest, StopChangeRequest,
    UndoChangeRequest, change::State, change_service_client::ChangeServiceClient,
};

pub use mask::{Mask, forget_ignored_environment};

use crate::{
    args::{Format, Global},
    client::{call, client, request_id},
    commands::agent::awaited::wait_put_back,
    exit::{Refused, code_of},
    lookup::list_agents,
    output::{print, short},
};
use follow::{Follow, Followed, get, until_done};

/// Arguments that name a change.
#[derive(Parser)]
pub struct Named {
    /// Name of the fleet
    fleet: String,
    /// Number of the change, as `change history` lists it
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    number: Option<u64>,
}

impl Named {
    fn resource(&self) -> String {
        format!("fleets/{}", self.fleet)
    }

    fn number(&self) -> u64 {
        self.number.unwrap_or_default()
    }
}

/// The `change` commands.
#[derive(Subcommand)]
pub enum Change {
    /// Show how far the changes of a fleet are, or why they have stopped
    ///
    /// Without a number, the command shows the latest change and all that run or have stopped.
    ///
    /// Example: `fleet-cluster change status shop --follow`
    #[command(aliases = ["get", "show", "describe"])]
    Status {
        /// The change.
        #[command(flatten)]
        named: Named,
        /// Keep running until the changes have ended; exits with 1 if one has stopped
        #[arg(short, long, alias = "watch")]
        follow: bool,
    },
    /// List the last changes of a fleet, with their numbers
    #[command(aliases = ["list", "ls", "log"])]
    History {
        /// Name of the fleet
        fleet: String,
    },
    /// Stop a change; agents that have their new definition keep it
    ///
    /// Without a number, the command stops all changes of the fleet that run.
    #[command(alias = "pause")]
    Stop(Named),
    /// Go on with a change that has stopped
    ///
    /// Without a number, the command resumes the newest change that has stopped.
    Resume {
        /// Do not wait until agents are idle; without a number, for the newest change that runs
        #[arg(long)]
        now: bool,
        /// The change.
        #[command(flatten)]
        named: Named,
        /// Waiting for the result.
        #[command(flatten)]
        follow: Follow,
    },
    /// Take one change back; everything that other changes have stated stays
    ///
    /// Without a number, the command takes back the newest change that runs or has stopped, or else
    /// the latest change. The agents get their previous definitions one after the other, as in every
    /// change. An undo of the undo brings the newer definitions back.
    #[command(alias = "rollback")]
    Undo {
        /// The change.
        #[command(flatten)]
        named: Named,
        /// Change nothing; only show which change would be taken back, and at what cost
        #[arg(long)]
        dry_run: bool,
        /// Waiting for the result.
        #[command(flatten)]
        follow: Follow,
    },
}

async fn status(global: &Global, client: &Client, named: Named, follows: bool) -> Result<()> {
    let answer = get(client, &Followed::new(&named.fleet, named.number())).await?;
    let changes = answer.change.iter().chain(answer.unfinished.iter().rev());
    if follows {
        let changes: Vec<Followed> = changes.map(Followed::from).collect();
        return until_done(client, &changes, Follow { no_wait: false, timeout: u64::MAX }).await;
    }
    print(global.output, "GetChangeResponse", &answer, |_| match answer.change {
        None => format!("fleet {} was never changed", named.fleet),
        Some(_) => changes.map(words::facts).collect::<Vec<_>>().join("\n\n"),
    })
}

/// Returns the number of the running change that `resume --now` is meant for.
async fn running_number(client: &Client, named: &Named) -> Result<u64> {
    let fleet: &str = &named.fleet;
    let answer: GetChangeResponse = get(client, &Followed::new(fleet, named.number())).await?;
    let changes = answer.change.iter().chain(&answer.unfinished);
    changes.filter(|it| it.state() == State::Running).map(|it| it.number).max().ok_or_else(|| {
        let number: String = named.number.map(|it| format!(" {it}")).unwrap_or_default();
        let why: String = format!(
            "fleet {fleet} has no running change{number}, and `--now` resumes no stopped change; \
             see `fleet-cluster change status {fleet}`"
        );
        tonic::Status::failed_precondition(why).into()
    })
}

async fn undo(
    global: &Global,
    client: &Client,
    named: Named,
    dry_run: bool,
    follow: Follow,
) -> Result<()> {
    let waits = !dry_run && !follow.no_wait;
    let before =
        if waits { list_agents(client, Some(&named.fleet)).await?.agents } else { Vec::new() };
    let request = UndoChangeRequest {
        fleet: named.resource(),
        request_id: request_id(),
        number: named.number(),
        validate_only: dry_run,
    };
    let answer = call!(client, ChangeServiceClient::undo_change, request).await?;
    let verb = if dry_run { "would take back" } else { "taking back" };
    let undone = answer.undone.iter();
    let mut lines: Vec<String> =
        undone.map(|it| format!("{verb} {}: {}", words::name(it), words::what(it))).collect();
    lines.extend(effect::lines(&answer.effects));
    lines.extend(effect::replaced_homes(&answer.effects));
    if dry_run || matches!(global.output, Format::Json | Format::Yaml) {
        print(global.output, "UndoChangeResponse", &answer, |_| lines.join("\n"))?;
    } else {
        lines.iter().for_each(|line| eprintln!("{line}"));
    }
    let begun: Vec<Followed> = answer.change.iter().map(Followed::from).collect();
    until_done(client, &begun, follow).await?;
    // The undo has nothing to give an agent that was put back, and so does not try that agent.
    let Some(undone) = &answer.undone else { return Ok(()) };
    wait_put_back(client, &before, undone.number, follow.timeout).await.map_err(|error| {
        let (name, why) = (words::name(undone), words::still_failing(undone, &error));
        Refused { text: format!("{name} is taken back.\n{why}"), exit: code_of(&error) }.into()
    })
}

async fn carry_out(global: &Global, client: &Client, command: Change) -> Result<()> {
    match command {
        Change::Status { named, follow } => status(global, client, named, follow).await,
        Change::History { fleet } => {
            let request = ListChangesRequest { fleet: format!("fleets/{fleet}") };
            let answer = call!(client, ChangeServiceClient::list_changes, request).await?;
            print(global.output, "ListChangesResponse", &answer, |_| match &answer.changes[..] {
                [] => format!("fleet {fleet} was never changed"),
                changes => words::history(changes),
            })
        }
        Change::Stop(named) => {
            let (fleet, number) = (named.resource(), named.number());
            let request = StopChangeRequest { fleet, request_id: request_id(), number };
            let answer = call!(client, ChangeServiceClient::stop_change, request).await?;
            let facts = answer.change.as_ref().map(words::facts).unwrap_or_default();
            print(global.output, "StopChangeResponse", &answer, |_| facts)
        }
        Change::Resume { named, now, follow } => {
            let fleet: String = named.resource();
            let number: u64 =
                if now { running_number(client, &named).await? } else { named.number() };
            let request =
                ResumeChangeRequest { fleet, request_id: request_id(), number, interrupt_now: now };
            let answer = call!(client, ChangeServiceClient::resume_change, request).await?;
            let resumed = answer.change.unwrap_or_default();
            let state = short(resumed.state().as_str_name());
            eprintln!("{} is {state}: {}", words::name(&resumed), words::what(&resumed));
            until_done(client, &[Followed::new(&named.fleet, resumed.number)], follow).await
        }
        Change::Undo { named, dry_run, follow } => {
            undo(global, client, named, dry_run, follow).await
        }
    }
}

/// Carries out a `change` command.
pub async fn run(global: &Global, command: Change) -> Result<ExitCode> {
    carry_out(global, &client(global)?, command).await?;
    Ok(ExitCode::SUCCESS)
}
