//! Follows the replacement of a HOME, which the cluster carries through.

use anyhow::{Result, ensure};
use fleet_client::{
    Client,
    wait::{Goal, state_in_words},
};
use fleet_proto::{
    error::status,
    v1::{
        Agent, HomeReplacement, HomeState, ReplaceHomeRequest,
        agent::{DesiredState, State},
        home_replacement::Stage,
        home_service_client::HomeServiceClient,
    },
};
use futures::future::OptionFuture;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::{
    args::Wait,
    client::call,
    commands::agent::ready::{self, wait_ready},
    exit::{INTERRUPTED, Refused, TimedOut, code_of, describe},
    lookup::{display_agent, get_agent},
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

async fn read(client: &Client, name: &str) -> Result<Agent> {
    Ok(get_agent(client, name).await?.agent.unwrap_or_default())
}

/// Refuses an agent that has no HOME to replace.
pub async fn check_placed(client: &Client, name: &str) -> Result<()> {
    let now = read(client, name).await?;
    let agent = display_agent(name);
    ensure!(
        now.placement.is_some(),
        "agent {agent} has no node, and so no HOME to replace: {}\nIf it waits for its HOME, give \
         it a node without running it: `fleet-cluster agent stop {agent}`, then `fleet-cluster \
         agent home accept {agent}`. Repeat this command, and start the agent",
        state_in_words(&now)
    );
    Ok(())
}

/// Waits until the agent has its new HOME, and returns the replaced HOME.
pub async fn await_installed(client: &Client, name: &str, mut wait: Wait) -> Result<HomeState> {
    loop {
        let request = ready::request(name, Goal::HomeInstalled, wait)?;
        let waited = ready::follow(client, request, "lacks its new HOME").await;
        let now = read(client, name).await.unwrap_or_default();
        let record = now.home_replacement.clone().unwrap_or_default();
        let Err(error) = waited else {
            let HomeReplacement { node_display_name, replaced_state: state, .. } = record;
            return Ok(HomeState { node_display_name, state, ..HomeState::default() });
        };
        if record.stage() == Stage::Failed {
            let error: anyhow::Error =
                status(record.code.into(), &record.reason, record.message, &[]).into();
            if now.desired_state() != DesiredState::Running {
                return Err(error);
            }
            let text =
                format!("{}\nagent {} was started again", describe(&error), display_agent(name));
            return Err(Refused { text, exit: code_of(&error) }.into());
        }
        // The timeout limits the stop, and not the transfer of a large HOME.
        if !error.is::<TimedOut>() || now.state() != State::Stopped {
            let text = format!("{}\nthe cluster goes on replacing the HOME", describe(&error));
            return Err(Refused { text, exit: code_of(&error) }.into());
        }
        wait.timeout = u64::MAX;
    }
}

/// Returns when a second node has the new HOME, or warns.
///
/// A missing copy is no failure, because a repeated command would discard the agent's newer work.
pub async fn await_copy(client: &Client, name: &str, wait: Wait) -> Result<()> {
    if wait.no_wait {
        return Ok(());
    }
    if read(client, name).await?.home_replacement.is_some_and(|it| it.stage() == Stage::Copying) {
        eprintln!("waiting until a second node has the new HOME");
    }
    let request = ready::request(name, Goal::HomeCopied, wait)?;
    let waited = ready::follow(client, request, "is at risk").await;
    let now = read(client, name).await?;
    let record = now.home_replacement.unwrap_or_default();
    ensure!(record.stage() != Stage::Failed, record.message);
    if record.stage() == Stage::Done || waited.as_ref().is_err_and(|it| !it.is::<TimedOut>()) {
        return waited;
    }
    let node = now.placement.map_or("one node".into(), |it| it.node_display_name);
    eprintln!(
        "warning: only {node} has the new HOME so far, so the loss of {node} would undo this \
         command; `fleet-cluster agent get {}` shows the copies",
        display_agent(name)
    );
    Ok(())
}

/// Replaces the HOME of the agent with this resource name.
///
/// `begin` hands the new HOME to the cluster, and returns a description of that HOME.
pub async fn replace(
    client: &Client,
    name: &str,
    wait: Wait,
    begin: impl Future<Output = Result<String>>,
) -> Result<()> {
    let agent = display_agent(name);
    let before = read(client, name).await?;
    let should_run = before.desired_state() == DesiredState::Running;
    if before.channels.iter().filter_map(|it| it.delivery.as_ref()).any(|it| it.unanswered > 0) {
        eprintln!("warning: the unanswered messages of agent {agent} stay in the replaced HOME");
    }
    // The check comes first, so that nobody uploads a large archive in vain.
    let check = ReplaceHomeRequest { name: name.into(), validate_only: true, ..Default::default() };
    call!(client, HomeServiceClient::replace_home, check).await?;
    let new = interruptible(Box::pin(begin)).await?;
    if should_run {
        eprintln!("agent {agent} is stopped meanwhile");
    }
    eprintln!("the cluster goes on if you interrupt this command");
    let old = interruptible(Box::pin(await_installed(client, name, wait))).await?;
    eprintln!("agent {agent} has {new}");
    if let Some(bot) = before.spec.and_then(|it| it.bot) {
        eprintln!(
            "the bot keeps its blocks, opt-outs and erasures; its takeovers and admissions are those \
             of this HOME's time"
        );
        if bot.link_guests {
            eprintln!("warning: the bot ends all links of its guests, who may link again");
        }
    }
    if !old.state.is_empty() {
        eprintln!(
            "the replaced HOME is kept for some days; to bring it back: `fleet-cluster agent home \
             restore {agent} {}/{}`",
            old.node_display_name, old.state
        );
    }
    if !should_run {
        eprintln!("agent {agent} stays stopped until `fleet-cluster agent start {agent}`");
    }
    interruptible(Box::pin(await_copy(client, name, wait))).await?;
    if should_run && !wait.no_wait {
        let now = interruptible(wait_ready(client, name, wait)).await?;
        eprintln!("agent {agent} runs on {}", now.placement.unwrap_or_default().node_display_name);
    }
    Ok(())
}
