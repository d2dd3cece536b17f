//! The mishaps of a bad day that stop no machine: a broken link, slow keepers, a damaged copy.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};

use crate::customers::{
    nodes::{API_PAUSE, NODES},
    record::Channel,
    run::Run,
};

/// The day stands for weeks, so nodes read their copies back each minute instead of each day.
pub const TIMERS: &str = "home_check_pause_ms = 60000";
const ROT: &[u8] = b"rotten";
/// Delay of each sync of a slow keeper. Leases need syncs, too, and must outlast the mishap.
const KEEPER_DELAY: Duration = Duration::from_millis(500);
/// Number of messages that each bot answers while the keepers are slow.
const SLOW_ROUNDS: u32 = 3;

/// Parts a node from the next one, until all bots serve and have current copies again.
pub fn break_link(run: &mut Run, node: u32) -> Result<()> {
    let other = node % NODES + 1;
    let directions = [(node, other), (other, node)];
    run.send_round()?;
    directions.iter().for_each(|(from, to)| run.cluster.silence(*from, *to));
    let served = run
        .await_service()
        .and_then(|()| run.await_safety(Instant::now()))
        .and_then(|()| run.await_service());
    directions.iter().for_each(|(from, to)| run.cluster.unsilence(*from, *to));
    served.and(run.await_safety(Instant::now()))
}

/// Slows the disks of all other nodes down, while guests write to all bots.
pub fn slow_keepers(run: &Run, node: u32) -> Result<()> {
    let delay = |delay: Duration| {
        (1..=NODES).filter(|it| *it != node).for_each(|it| run.cluster.delay_syncs(it, delay));
    };
    // A daemon that has just been killed would lose its lease if it started on a slow disk.
    run.await_safety(Instant::now())?;
    delay(KEEPER_DELAY);
    let served = (0..SLOW_ROUNDS).try_for_each(|_| run.await_service());
    delay(Duration::ZERO);
    served.and(run.await_safety(Instant::now()))
}

/// Damages the persona in the newest copy of a bot, and waits for the repair.
pub fn damage_copy(run: &mut Run, bot: Channel) -> Result<()> {
    run.await_safety(Instant::now())?;
    run.await_service()?;
    let store = |node| run.cluster.folder(node, "fleets").join(".homes").join(bot.agent());
    let updated = |it: &PathBuf| it.join("copy.json").metadata().and_then(|it| it.modified()).ok();
    let store = (1..=NODES).map(store).max_by_key(updated).context("no node")?;
    let places = ["copy/workspace/SOUL.md", "copy/.nanobot/workspace/SOUL.md"];
    let persona = places.map(|it| store.join(it)).into_iter().find(|it| it.exists());
    let persona = persona.context("the copy has no persona")?;
    File::options().write(true).open(&persona)?.write_all_at(ROT, 0)?;
    run.wait("the repair of the copy", API_PAUSE, || {
        // Balance may have moved the copy or the bot. The model checks the persona anyway.
        let is_left =
            updated(&store).is_none_or(|at| at.elapsed().is_ok_and(|it| it.as_secs() > 150));
        (is_left || fs::read(&persona).is_ok_and(|it| !it.starts_with(ROT))).then_some(())
    })?;
    run.await_safety(Instant::now())
}
