//! Waits until the agents of changed fleets have their new definitions.

use std::{fmt, io, time::Duration};

use anyhow::Result;
use clap::Parser;
use fleet_client::{
    Client,
    wait::{self, Verdict, Wait, duration},
};
use fleet_proto::v1::{
    Change, GetChangeRequest, GetChangeResponse, WaitForChangeRequest, WatchWaitResponse,
    change::State, change_service_client::ChangeServiceClient,
};
use fleet_types::limits::TRIAL_SECONDS_MAX;
use futures::{StreamExt, stream};
use tokio::time::Instant;

use super::words::{name, progress, still_failing, stopped, what};
use crate::{
    args::seconds,
    client::call,
    commands::agent::awaited::wait_put_back,
    exit::{INTERRUPTED, Refused, TimedOut, code_of, describe},
    lookup::list_agents,
    output::{last, some_of},
};

/// Options of commands that wait until a fleet is changed.
#[derive(Parser, Clone, Copy)]
pub struct Follow {
    /// Return as soon as the cluster has accepted the change
    #[arg(long)]
    pub no_wait: bool,
    /// Longest time to wait until the agents have their new definitions, like 10m or 2h
    ///
    /// The change goes on after this time.
    #[arg(long, default_value = "1h", value_parser = seconds, value_name = "TIME")]
    pub timeout: u64,
}

/// The option that sets the time of trial.
#[derive(Parser, Clone, Copy, Default)]
pub struct Trial {
    /// Time for which a changed agent must stay ready, like 30s or 5m [default: the cluster's, 10s]
    ///
    /// An agent that ends within this time gets its previous definition back, and the change stops.
    #[arg(long, value_parser = trial_seconds, value_name = "TIME")]
    pub trial: Option<u32>,
}

impl Trial {
    /// Returns the time as a request states it.
    pub fn seconds(self) -> u32 {
        self.trial.unwrap_or_default()
    }
}

fn trial_seconds(text: &str) -> Result<u32, String> {
    let stated = u32::try_from(seconds(text).map_err(|error| error.to_string())?).ok();
    let allowed = stated.filter(|it| (1..=TRIAL_SECONDS_MAX).contains(it));
    allowed.ok_or_else(|| "a trial lasts from 1s to 24h".into())
}

/// A change that a command follows.
#[derive(Clone)]
pub struct Followed {
    /// Name of the fleet.
    pub fleet: String,
    /// Number of the change. 0 stands for the latest change.
    pub number: u64,
}

impl Followed {
    /// Returns a change of a fleet.
    pub fn new(fleet: &str, number: u64) -> Self {
        Self { fleet: fleet.into(), number }
    }
}

impl From<&Change> for Followed {
    fn from(change: &Change) -> Self {
        Self::new(last(&change.fleet), change.number)
    }
}

impl fmt::Display for Followed {
    /// Writes the arguments that name the change in a `change` command.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            0 => f.write_str(&self.fleet),
            number => write!(f, "{} {number}", self.fleet),
        }
    }
}

/// Shortest pause between two messages about the progress of a change.
const PAUSE: Duration = Duration::from_secs(2);
/// Time after which a command repeats the progress, because a silent command looks as if it hung.
const SILENCE: Duration = Duration::from_secs(30);
/// Longest wait for an agent that was put back.
const RECOVERY_SECONDS_MAX: u64 = 60;
/// Most fleets that a command follows at the same time.
const AT_ONCE: usize = 16;

/// Returns a change of a fleet.
pub async fn get(client: &Client, followed: &Followed) -> Result<GetChangeResponse> {
    let fleet = format!("fleets/{}", followed.fleet);
    let request = GetChangeRequest { fleet, number: followed.number };
    Ok(call!(client, ChangeServiceClient::get_change, request).await?)
}

/// Says that changes do not need the command any more.
pub fn goes_on(changes: &[Followed]) -> String {
    let mut fleets: Vec<String> = changes.iter().map(|change| change.fleet.clone()).collect();
    fleets.dedup();
    let one = changes.first().map_or("FLEET".into(), ToString::to_string);
    format!(
        "the change of {} goes on by itself. `fleet-cluster change status {one} --follow` follows it, \
         and `fleet-cluster change stop {one}` stops it",
        some_of(&fleets)
    )
}

/// Returns further lines for the message about a stopped change, if an agent that was put back does
/// not work.
async fn not_recovered(client: &Client, change: &Change) -> String {
    // Without an answer, the reason for the stop is still worth printing.
    let Ok(listed) = list_agents(client, Some(last(&change.fleet))).await else {
        return String::new();
    };
    match wait_put_back(client, &listed.agents, change.number, RECOVERY_SECONDS_MAX).await {
        Ok(()) => String::new(),
        Err(error) => format!("\n{}", still_failing(change, &error)),
    }
}

/// Waits for one change, and prints the progress.
pub async fn one(client: &Client, followed: &Followed, timeout: Duration) -> Result<()> {
    let mut said = String::new();
    let mut told = Instant::now();
    let note = |response: &WatchWaitResponse| {
        let Some(change) = &response.change else { return };
        let now = progress(change);
        let is_news = said != now && (said.is_empty() || told.elapsed() >= PAUSE);
        if is_news || told.elapsed() >= SILENCE {
            let why = if is_news { String::new() } else { waits_for(change) };
            eprintln!("{}: {now}{why}", name(change));
            said = now;
            told = Instant::now();
        }
    };
    let request = WaitForChangeRequest {
        fleet: format!("fleets/{}", followed.fleet),
        number: followed.number,
        timeout: duration(timeout.as_secs()),
    };
    let goes_on = goes_on(std::slice::from_ref(followed));
    let last = wait::follow(client, Wait::Change(request), note).await.map_err(|status| {
        let error = status.into();
        let text = format!("{}\nthe cluster had accepted the change; {goes_on}", describe(&error));
        Refused { text, exit: code_of(&error) }
    })?;
    // A fleet without agents may have no change.
    let Some(change) = &last.change else { return Ok(()) };
    let now = progress(change);
    let text = match last.verdict() {
        Verdict::Done => {
            if said != now {
                eprintln!("{}: {now}", name(change));
            }
            return Ok(());
        }
        Verdict::Failed if change.state() == State::Stopped => {
            stopped(change) + &not_recovered(client, change).await
        }
        Verdict::Failed => format!("{} did not reach its end: {}", name(change), change.message),
        _ => {
            let text = format!("{now} after {} s{}", timeout.as_secs(), waits_for(change));
            return Err(TimedOut(format!("{text}; {goes_on}")).into());
        }
    };
    Err(Refused { text, exit: 1 }.into())
}

fn waits_for(change: &Change) -> String {
    if change.waits_for.is_empty() { String::new() } else { format!(" ({})", change.waits_for) }
}

/// Deals with the earlier changes that an edit has left unfinished.
///
/// Returns the changes that have one of the `stated` fields if the edit itself `is_empty`, because
/// the user has then asked for the values that these changes bring. Names the other changes that
/// have stopped.
pub fn awaited(unfinished: &[Change], stated: &[String], is_empty: bool) -> Vec<Followed> {
    let is_stated = |part: &String| stated.iter().any(|field| part.starts_with(field.as_str()));
    let (awaited, others): (Vec<&Change>, _) =
        unfinished.iter().partition(|change| is_empty && change.fields.iter().any(is_stated));
    for change in others.into_iter().filter(|change| change.state() == State::Stopped) {
        eprintln!("{} stays stopped: {}", name(change), what(change));
    }
    awaited.into_iter().map(Followed::from).collect()
}

/// Waits until some changes have ended.
///
/// # Errors
/// When a change has stopped, the time is over or the user presses Ctrl+C. The changes go on in the
/// last two cases.
pub async fn until_done(client: &Client, changes: &[Followed], follow: Follow) -> Result<()> {
    if changes.is_empty() {
        return Ok(());
    }
    if follow.no_wait {
        eprintln!("{}", goes_on(changes));
        return Ok(());
    }
    let timeout = Duration::from_secs(follow.timeout);
    until_ended(client, changes, timeout, tokio::signal::ctrl_c()).await
}

/// Follows the changes until they have ended, or until the user interrupts the command.
async fn until_ended(
    client: &Client,
    changes: &[Followed],
    timeout: Duration,
    interrupted: impl Future<Output = io::Result<()>>,
) -> Result<()> {
    let all = stream::iter(changes).map(|change| one(client, change, timeout));
    let all = all.buffer_unordered(AT_ONCE).filter_map(async |ended| ended.err());
    let mut errors: Vec<anyhow::Error> = tokio::select! {
        errors = all.collect() => errors,
        pressed = interrupted => {
            pressed?;
            let text = format!("interrupted; {}", goes_on(changes));
            return Err(Refused { text, exit: INTERRUPTED }.into());
        }
    };
    if errors.len() < 2 {
        return errors.pop().map_or(Ok(()), Err);
    }
    let exit = code_of(&errors[0]);
    let text = errors.iter().map(describe).collect::<Vec<_>>().join("\n");
    Err(Refused { text, exit }.into())
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;
    use crate::mock::Cluster;

    #[tokio::test]
    async fn an_interrupted_command_leaves_the_change_running() {
        let (fleets, timeout) =
            ([Followed::new("shop", 3), Followed::new("f", 0)], Duration::from_secs(60));
        let client = Cluster::default().serve();
        let left = until_ended(&client, &fleets, timeout, ready(Ok(()))).await.unwrap_err();
        assert_eq!(code_of(&left), INTERRUPTED);
        let said = left.to_string();
        for expected in ["shop, f goes on", "change status shop 3 --follow`", "change stop shop 3`"]
        {
            assert!(said.contains(expected), "{expected}: {said}");
        }
    }
}
