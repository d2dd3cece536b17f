//! Makes a consistent copy of a HOME on the voter that stores the HOME.
//!
//! The steps are those of a keeper's update. A mirror stays between backups, so that the next
//! update and restic read only the changes.

use std::{error::Error, io, num::NonZeroUsize};

use fleet_home::{Freezer, HomeStore, Index, Receiver, Source, StoreError};
use fleet_proto::{
    error::status,
    home::{SyncEnd, SyncResponse, sync_request::Part},
    host::{FetchedHome, HomeSource, Point},
};
use fleet_runtime::clock;
use fleet_types::AgentId;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::{
    homes::{
        backup_files::{Indexes, mirrors},
        copying::{CopyError, HOME_NOT_READ, Remote, unpack},
        pacing::Pacing,
    },
    host::{Host, standstill::Standstill},
};

/// Line of descent of all mirrors. With one line, a mirror never gets earlier states.
const LINE: u64 = 1;

/// Returns the text of an error, followed by the causes that the text lacks.
pub(super) fn with_causes(error: &dyn Error) -> String {
    std::iter::successors(error.source(), |it| (*it).source()).map(ToString::to_string).fold(
        error.to_string(),
        |text, cause| {
            if text.contains(&cause) { text } else { format!("{text}: {cause}") }
        },
    )
}

/// Returns whether an update has failed because the mirror does not fit on the disk.
pub(super) fn lacks_room(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |it| (*it).source()).any(|cause| {
        let wrapped: Option<&StoreError> =
            cause.downcast_ref::<io::Error>().and_then(|it| it.get_ref()?.downcast_ref());
        wrapped.or(cause.downcast_ref()).is_some_and(StoreError::lacks_room)
    })
}

/// Makes the mirror of an agent equal to its HOME. This blocks.
pub(super) fn update(
    host: &Host,
    runtime: &Handle,
    indexes: &mut Indexes,
    agent: &AgentId,
    agent_runtime: &str,
) -> Result<(), Box<dyn Error>> {
    let _alone = runtime.block_on(host.homes().serving.alone(agent, host.homes().node));
    let updated = update_alone(host, indexes.remove(agent), agent, agent_runtime);
    indexes.insert(agent.clone(), updated?);
    Ok(())
}

/// Returns the new `base` of the mirror and its files. `known` has those of the last update.
fn update_alone(
    host: &Host,
    known: Option<(u64, Index)>,
    agent: &AgentId,
    agent_runtime: &str,
) -> Result<(u64, Index), Box<dyn Error>> {
    let homes = host.homes();
    let resting = host.resting(agent);
    let home = homes.of(agent).open("home")?;
    let mirror = mirrors().of(agent);
    if mirror.copy_label().is_some_and(|label| label.uid != home.owner()) {
        mirror.erase(u32::MAX)?;
    }
    let mut receiver = mirror.receive(home.owner())?;
    let known = known.filter(|(base, _)| *base == receiver.base());
    let is_known = known.is_some();
    let (mut base, mut index) = known.unwrap_or_default();
    if !is_known {
        receiver.known(&mut |files| {
            index.add_known(files);
            Ok(())
        })?;
    }
    let skip = host.skipped(agent_runtime);
    let watcher = homes.serving.watcher(agent);
    let mut source = Source::new(home.path(), &skip, home.owner());
    source.limits = host.pacing(agent).limits(None);
    // Updates are rare, so each one also looks for changes that caused no event.
    source.limits.sweep_rounds = Some(NonZeroUsize::MIN);
    source.watcher = watcher.as_ref();
    source.reader = receiver.abilities();
    let standstill = Standstill::new(host, agent, Pacing::stopping(&source.limits));
    let freezer = resting.is_none().then_some(&standstill as &dyn Freezer);
    let round = source.sync(&mut index, freezer, &mut |changes| {
        receiver.add(SyncResponse { changes, ..SyncResponse::default() }).map_err(io::Error::other)
    })?;
    if resting.is_some() && host.resting(agent).is_none() && round.changed {
        return Err("the agent has started while its HOME was read".into());
    }
    if round.changed || base == 0 {
        base = rand::random_range(1..=u64::MAX);
    }
    let end = SyncEnd {
        base,
        generation: home.point().generation,
        line: LINE,
        entries: round.entries,
        bytes: round.bytes,
        ..SyncEnd::default()
    };
    receiver.add(SyncResponse { end: Some(end), ..SyncResponse::default() })?;
    receiver.finish()?;
    Ok((base, index))
}

/// Deletes the mirror of an agent. This blocks.
pub(super) fn erase(agent: &AgentId) {
    if let Err(error) = mirrors().of(agent).erase(u32::MAX) {
        tracing::warn!(%agent, %error, "a mirror for backups is not deleted");
    }
}

/// The facts about a mirror that only its source knows.
pub(super) struct Fetched {
    /// Time at which the state was current, in milliseconds since 1970.
    pub(super) at_ms: u64,
    /// Paths that the mirror lacks, each with the reason.
    pub(super) left_out: Vec<String>,
}

/// Makes the mirror of an agent equal to a state on a worker. This blocks.
pub(super) fn fetch(
    host: &Host,
    runtime: &Handle,
    cancelled: &CancellationToken,
    agent: &AgentId,
    home: &FetchedHome,
) -> Result<Fetched, CopyError> {
    let state: Point = home.state.clone().unwrap_or_default();
    let source: &HomeSource = &home.source.clone().unwrap_or_default();
    let mirror: HomeStore = mirrors().of(agent);
    if mirror.copy_label().is_some_and(|label| label.uid != state.uid) {
        mirror.erase(u32::MAX)?;
    }
    // The worker remembers nothing of a call that names its state. So the call does not disturb
    // the updates of a copy that this node keeps of the same HOME.
    let from = |point: &str| -> Result<Fetched, CopyError> {
        let at_ms: u64 = if point == "home" { clock::now().0 } else { state.at_ms };
        let remote: Remote = Remote {
            agent: agent.clone(),
            uid: state.uid,
            runtime: home.home.as_ref().map(|it| it.runtime.clone()).unwrap_or_default(),
            source: source.clone(),
            point: point.into(),
            replaces_newer: true,
        };
        let mut receiver: Receiver = mirror.receive(state.uid)?;
        let mut requests: Vec<Part> = vec![Part::Start(remote.start(0, receiver.abilities()))];
        receiver.known(&mut |known| {
            requests.push(Part::Known(known));
            Ok(())
        })?;
        let mut left_out: Vec<String> = Vec::new();
        let mut responses = runtime.block_on(host.homes().sync(cancelled, &remote, requests))?;
        while let Some(response) = runtime.block_on(responses.receive())? {
            let mut response: SyncResponse = unpack(response)?;
            left_out.append(&mut response.left_out);
            if let Some(end) = &mut response.end {
                // The worker names no generation for a state of an earlier cluster, whose uid is 0.
                if end.generation < state.generation && state.uid != 0 {
                    let why: &str = "the worker has only an older state now";
                    return Err(status(Code::Unavailable, HOME_NOT_READ, why, &[]).into());
                }
                *end = SyncEnd { generation: state.generation, line: LINE, continues: 0, ..*end };
            }
            receiver.add(response)?;
        }
        receiver.finish()?;
        Ok(Fetched { at_ms, left_out })
    };
    match from(&state.name) {
        // A move since the worker's report turns a HOME into a copy, and a copy into a HOME.
        Err(CopyError::Call(status)) if is_gone(&status, &state.name) => {
            from(if state.name == "home" { "copy" } else { "home" })
        }
        fetched => fetched,
    }
}

/// Returns whether a worker has answered that it lacks a state.
fn is_gone(status: &tonic::Status, state: &str) -> bool {
    status.message() == StoreError::NoState { state: state.into() }.to_string()
}
