//! Makes a consistent copy of a HOME on the HOME's own node.
//!
//! The steps are those of a keeper's update, without the network. A mirror stays between backups,
//! so that the next update and restic read only the changes.

use std::{error::Error, io, num::NonZeroUsize};

use fleet_home::{Freezer, Index, Source};
use fleet_proto::home::{SyncEnd, SyncResponse};
use fleet_types::AgentId;
use tokio::runtime::Handle;

use crate::{
    home_service::Standstill,
    homes::{
        backup_files::{Indexes, mirrors},
        pacing::Pacing,
    },
    host::Host,
};

/// Line of descent of all mirrors. With one line, a mirror never gets earlier states.
const LINE: u64 = 1;

/// Makes the mirror of an agent equal to its HOME. This blocks.
pub(super) fn update(
    host: &Host,
    runtime: &Handle,
    indexes: &mut Indexes,
    agent: &AgentId,
    agent_runtime: &str,
) -> Result<(), String> {
    let _alone = runtime.block_on(host.homes().serving.alone(agent, host.homes().node));
    let updated = update_alone(host, indexes.remove(agent), agent, agent_runtime);
    indexes.insert(agent.clone(), updated.map_err(|error| error.to_string())?);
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
    if mirror.copy_label().is_none() && *homes.low_disk.borrow() {
        return Err("the disk with the HOMEs has no room for a consistent copy".into());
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
    let mut source = Source::new(home.path(), &skip, home.owner());
    source.limits = host.pacing(agent).limits(None);
    // Updates are rare, so each one also looks for changes that caused no event.
    source.limits.sweep_rounds = Some(NonZeroUsize::MIN);
    source.watcher = homes.serving.watcher.as_ref();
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
