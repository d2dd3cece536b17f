//! Fetches the HOMEs of workers into mirrors, in batches that fit on this node's disk.
//!
//! The mirrors of the first batch stay, so that the next backup transfers only changes. They take a
//! quarter of the room at most. Each further batch takes up to half of the room, or is one HOME,
//! and is deleted once restic has stored it.

use std::collections::{BTreeMap, VecDeque};

use fleet_home::room;
use fleet_proto::{
    convert::host::{agent_key, parse_agent},
    error::reason,
    host::{AgentKey, BackedUpHome, FetchedHome, Point},
};
use fleet_types::AgentId;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::{link, mirror};
use crate::{
    homes::{
        backup_files::{mirrors, stage},
        copying::{CopyError, HOME_NOT_READ},
    },
    host::Host,
};

/// Divisors of the room for the first batch, and for each further batch.
const RETAINED_DIVISOR: u64 = 4;
const FURTHER_DIVISOR: u64 = 2;
/// Calls in a row that a worker may leave unanswered. Its other HOMEs then fail without a call.
const UNANSWERED_MAX: u32 = 3;

/// The HOMEs of workers that one backup needs from this node.
pub(super) struct Batches<'a> {
    host: &'a Host,
    runtime: &'a Handle,
    cancelled: &'a CancellationToken,
    waiting: VecDeque<(AgentId, &'a FetchedHome)>,
    /// Mirrors that stay for the next backup.
    retained: Vec<AgentId>,
    /// Mirrors that only the present batch needs.
    temporary: Vec<AgentId>,
    /// Unanswered calls in a row, by the number of the worker.
    unanswered: BTreeMap<u64, u32>,
}

/// Returns the room that the mirror of an agent takes, in bytes; 0 without a mirror.
fn mirror_bytes(agent: &AgentId) -> u64 {
    mirrors().of(agent).copy_label().map_or(0, |it| room::on_disk(it.bytes, it.entries))
}

fn estimate(home: &FetchedHome) -> u64 {
    home.state.as_ref().map_or(0, |state| state.bytes)
}

impl<'a> Batches<'a> {
    pub(super) fn new(
        host: &'a Host,
        runtime: &'a Handle,
        cancelled: &'a CancellationToken,
        homes: &'a [FetchedHome],
    ) -> Self {
        let named = |home: &'a FetchedHome| {
            let key: &AgentKey = home.home.as_ref()?.agent.as_ref()?;
            Some((parse_agent(&key.fleet, &key.agent).ok()?, home))
        };
        Self {
            host,
            runtime,
            cancelled,
            waiting: homes.iter().filter_map(named).collect(),
            retained: Vec::new(),
            temporary: Vec::new(),
            unanswered: BTreeMap::new(),
        }
    }

    /// Returns the agents whose HOMEs no batch has had yet.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &AgentId> {
        self.waiting.iter().map(|(agent, _)| agent)
    }

    /// Fetches and links one HOME.
    fn add(&mut self, agent: &AgentId, home: &FetchedHome) -> BackedUpHome {
        let mut result: BackedUpHome =
            BackedUpHome { agent: Some(agent_key(agent)), ..Default::default() };
        let worker: u64 = home.source.as_ref().map_or(0, |source| source.node_id);
        let unanswered: &mut u32 = self.unanswered.entry(worker).or_default();
        if *unanswered >= UNANSWERED_MAX || self.cancelled.is_cancelled() {
            return BackedUpHome {
                problem: "the worker with the HOME does not answer".into(),
                ..result
            };
        }
        let linked: Result<Point, CopyError> =
            mirror::fetch(self.host, self.runtime, self.cancelled, agent, home).and_then(
                |fetched| {
                    result.left_out = fetched.left_out;
                    Ok(Point { at_ms: fetched.at_ms, ..link(&mirrors().of(agent), agent)? })
                },
            );
        *unanswered = match &linked {
            Err(CopyError::Call(it)) if reason(it).as_deref() != Some(HOME_NOT_READ) => {
                *unanswered + 1
            }
            _ => 0,
        };
        match linked {
            Ok(state) => result.state = Some(state),
            Err(error) => {
                result.lacks_room = matches!(&error, CopyError::Store(it) if it.lacks_room());
                result.problem = format!("the HOME is not fetched from its node: {error}");
                if result.lacks_room || mirror_bytes(agent) == 0 {
                    mirror::erase(agent);
                }
            }
        }
        result
    }

    /// Links the HOMEs whose mirrors can stay.
    pub(super) fn first(&mut self) -> Vec<BackedUpHome> {
        let taken: u64 = self.waiting().map(mirror_bytes).sum();
        let mut left: u64 = room::available(&stage()).saturating_add(taken) / RETAINED_DIVISOR;
        let mut batch: Vec<BackedUpHome> = Vec::new();
        for (agent, home) in std::mem::take(&mut self.waiting) {
            let added: Option<BackedUpHome> =
                (estimate(home) < left).then(|| self.add(&agent, home));
            let Some(added) = added.filter(|it| !it.lacks_room) else {
                mirror::erase(&agent);
                self.waiting.push_back((agent, home));
                continue;
            };
            batch.push(added);
            let bytes: u64 = mirror_bytes(&agent);
            if bytes <= left { &mut self.retained } else { &mut self.temporary }.push(agent);
            left = left.saturating_sub(bytes);
        }
        batch
    }

    /// Deletes the previous batch, and links the next one.
    pub(super) fn further(&mut self) -> Vec<BackedUpHome> {
        self.temporary.drain(..).for_each(|agent| mirror::erase(&agent));
        let mut left: u64 = room::available(&stage()) / FURTHER_DIVISOR;
        let mut batch: Vec<BackedUpHome> = Vec::new();
        while let Some((agent, home)) = self.waiting.front().cloned() {
            let is_alone: bool = self.temporary.is_empty();
            if !is_alone && estimate(home) >= left {
                break;
            }
            let added: BackedUpHome = self.add(&agent, home);
            if added.lacks_room && !is_alone {
                break;
            }
            if added.lacks_room && !self.retained.is_empty() {
                self.retained.drain(..).for_each(|agent| mirror::erase(&agent));
                continue;
            }
            self.waiting.pop_front();
            left = left.saturating_sub(mirror_bytes(&agent));
            self.temporary.extend((!added.lacks_room).then_some(agent));
            batch.push(added);
        }
        batch
    }
}

impl Drop for Batches<'_> {
    fn drop(&mut self) {
        self.temporary.iter().for_each(mirror::erase);
    }
}
