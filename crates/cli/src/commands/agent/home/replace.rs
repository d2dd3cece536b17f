//! Stops an agent while its HOME is replaced, and starts the agent again afterwards.

use anyhow::{Result, bail};
use fleet_client::Client;
use fleet_proto::v1::{HomeState, agent::DesiredState};
use futures::future::OptionFuture;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tonic::Status;

use super::await_copy;
use crate::{
    args::Wait,
    commands::agent::{
        change::{Change, ask, wait_ended},
        ready::{self, wait_ready},
    },
    exit::{INTERRUPTED, Refused, code_of, describe},
    lookup::{get_agent, parse_agent},
};

/// Carries out `act` unless the user presses Ctrl+C, the terminal hangs up, or somebody ends the
/// command.
pub async fn interruptible<T>(act: impl Future<Output = Result<T>>) -> Result<T> {
    // Under `nohup` the command must go on, and a handler would end that protection.
    let mut hangup = (!ignores_hangups()).then(|| signal(SignalKind::hangup())).transpose()?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        done = act => return done,
        pressed = tokio::signal::ctrl_c() => pressed?,
        Some(_) = OptionFuture::from(hangup.as_mut().map(Signal::recv)) => {}
        _ = terminate.recv() => {}
    }
    Err(Refused { text: "interrupted".into(), exit: INTERRUPTED }.into())
}

/// Returns whether this process ignores SIGHUP, which is the lowest bit of the kernel's mask.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|it| it & 1 == 1)
}

/// Adds to an error whether the agent was started again.
fn after_failure(error: &anyhow::Error, agent: &str, started: Result<(), Status>) -> Refused {
    let now = match started {
        Ok(()) => format!("agent {agent} was started again"),
        Err(status) => format!(
            "agent {agent} is still stopped, because starting it failed: {}. Start it with \
             `fleet-cluster agent start {agent}`",
            status.message()
        ),
    };
    Refused { text: format!("{}\n{now}", describe(error)), exit: code_of(error) }
}

/// Returns how to bring back the HOME that was replaced.
fn way_back(agent: &str, replaced: &HomeState) -> String {
    format!(
        "the replaced HOME is kept for some days; to bring it back: `fleet-cluster agent home restore \
         {agent} {}/{}`",
        replaced.node_display_name, replaced.state
    )
}

/// Replaces the HOME of an agent by calling `act`, which returns what the agent has now and the
/// replaced HOME.
///
/// An agent that should run is stopped before and started again afterwards, even if `act` fails.
pub async fn replace(
    client: &Client,
    agent: &str,
    wait: Wait,
    act: impl Future<Output = Result<(String, Option<HomeState>)>>,
) -> Result<()> {
    let (_, name) = parse_agent(agent)?;
    let now = get_agent(client, &name).await?.agent.unwrap_or_default();
    let Some(place) = &now.placement else {
        bail!(
            "agent {agent} has no node, and so no HOME to replace: {}\nIf it waits for its HOME, give \
             it a node without running it: `fleet-cluster agent stop {agent}`, then `fleet-cluster \
             agent home accept {agent}`. Repeat this command, and start the agent",
            ready::now(&now)
        );
    };
    let should_run = now.desired_state() == DesiredState::Running;
    let act = async {
        if should_run {
            ask(client, &name, Change::Stop).await?;
            wait_ended(client, &name, agent, wait, false).await?;
            eprintln!("agent {agent} is stopped meanwhile");
        }
        act.await
    };
    let done = interruptible(act).await;
    let started = match should_run {
        true => ask(client, &name, Change::Start).await,
        false => Ok(()),
    };
    let (new, replaced) = match done {
        Ok(done) => done,
        Err(error) if should_run => return Err(after_failure(&error, agent, started).into()),
        Err(error) => return Err(error),
    };
    eprintln!("agent {agent} has {new}");
    if let Some(replaced) = replaced {
        eprintln!("{}", way_back(agent, &replaced));
    }
    started?;
    if !should_run {
        eprintln!("agent {agent} stays stopped until `fleet-cluster agent start {agent}`");
    }
    interruptible(await_copy(client, &name, place, wait)).await?;
    if !should_run || wait.no_wait {
        return Ok(());
    }
    let now = interruptible(wait_ready(client, &name, wait)).await?;
    eprintln!("agent {agent} runs on {}", now.placement.unwrap_or_default().node_display_name);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_says_whether_the_agent_runs_again() {
        let error = anyhow::Error::from(Status::failed_precondition("the disk is full"));
        let started = after_failure(&error, "f/a", Ok(()));
        assert_eq!(started.exit, 5);
        assert_eq!(
            started.text,
            "the disk is full [FailedPrecondition]\nagent f/a was started again"
        );
        let stopped = after_failure(&error, "f/a", Err(Status::unavailable("no leader")));
        for expected in ["still stopped", "no leader", "`fleet-cluster agent start f/a`"] {
            assert!(stopped.text.contains(expected), "{stopped}");
        }
    }

    #[test]
    fn the_way_back_can_be_typed() {
        let replaced = HomeState {
            node_display_name: "n1".into(),
            state: "left-5".into(),
            ..HomeState::default()
        };
        let way = way_back("f/a", &replaced);
        assert!(way.ends_with("`fleet-cluster agent home restore f/a n1/left-5`"), "{way}");
    }
}
