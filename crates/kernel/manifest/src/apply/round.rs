//! Takes the steps of one comparison. The fleets wait side by side, so that none holds up another.

use std::collections::BTreeMap;

use fleet_proto::v1::{fleet_result::Verdict, manifest_step::Kind};
use fleet_runtime::clock::raw_ms;
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};

use super::{
    Applied, Begun,
    results::{is_conflict, is_unfinished},
    steps::{Steps, Work, has_unproved_agents},
};
use crate::{
    plan::{Line, Rehearsal, diff::Compared, lines::placed, prune},
    session::Session,
};

/// Most fleets that wait at the same time: a quarter of the waits that one caller may have.
const WAITING_MAX: usize = 64;

/// Longest wait after which the comparison and the verdicts need no second look, in milliseconds.
const FRESH_MS: u64 = 5_000;

/// Says which agents and schedules the manifests do not name, or that `--prune` finds none.
fn report_unstated(session: &Session<'_>, compared: &[Compared], is_pruned: bool) {
    match (prune::count(compared), is_pruned) {
        (0, true) => session.progress(
            "--prune finds no agent to delete. It looks only at the fleets that the file names; \
             `fleet-cluster fleet delete` deletes another fleet"
                .into(),
        ),
        (count @ 1.., false) => {
            let shown = prune::shown(compared);
            session.progress(format!(
                "not stated: {shown}; they stay, and --prune {count} deletes them"
            ));
        }
        _ => {}
    }
}

/// Says that `--prune` has left something, if it has.
fn unpruned(works: &[Work<'_>], compared: &[Compared]) -> String {
    if !works.iter().any(Work::awaits_prune) {
        return String::new();
    }
    if works.iter().any(|it| it.taken.contains(&Kind::DeleteAgent)) {
        return "\n--prune has deleted nothing in the fleets that have failed".into();
    }
    let counted = prune::counted(compared);
    format!("\n--prune has deleted nothing; still there: {counted} that the file does not name")
}

async fn side_by_side(jobs: Vec<BoxFuture<'_, ()>>) {
    let mut running = FuturesUnordered::new();
    for job in jobs {
        if running.len() == WAITING_MAX {
            running.next().await;
        }
        running.push(job);
    }
    while running.next().await.is_some() {}
}

fn has_conflict(works: &[Work<'_>]) -> bool {
    works.iter().filter_map(|it| it.failure.as_ref()).any(is_conflict)
}

impl Steps<'_> {
    /// Takes the steps that wait for nothing.
    async fn write(&self, works: &mut [Work<'_>]) {
        // The settings of a fleet come before its new agents, because these take them over.
        for work in works.iter_mut() {
            work.failure = self.update(work).await.err();
            // Each further fleet would wait for the cluster as long again.
            if let Some(silence) = work.failure.clone().filter(is_unfinished) {
                works
                    .iter_mut()
                    .for_each(|it| it.failure = it.failure.take().or(Some(silence.clone())));
                return;
            }
        }
        let is_due = |it: &Work<'_>| {
            it.failure.is_none()
                && !has_unproved_agents(it.fleet)
                && (!it.fleet.exists || !it.fleet.missing.is_empty())
        };
        let mut due: Vec<&mut Work<'_>> = works.iter_mut().filter(|it| is_due(it)).collect();
        let failure = self.create(&mut due).await.err();
        due.into_iter().for_each(|it| it.failure.clone_from(&failure));
    }

    /// Waits for all fleets, and prunes them unless a fleet has failed or `is_overtaken`.
    async fn finish(&self, works: &mut [Work<'_>], prunes: bool, is_overtaken: bool) {
        let unawaited = works.iter().filter(|it| it.fleet.final_bounds.is_none());
        let changes: Vec<Begun> = unawaited.flat_map(Work::begun).collect();
        if self.rollout.no_wait && !prunes && !changes.is_empty() {
            self.waits.leave(&changes);
        }
        let mut sound: Vec<&mut Work<'_>> =
            works.iter_mut().filter(|it| it.failure.is_none()).collect();
        // A change may take hours.
        sound.sort_by_key(|it| !it.changes.is_empty());
        let mut waits: Vec<BoxFuture<'_, ()>> = Vec::new();
        for work in sound {
            waits.push(Box::pin(
                async move { work.failure = self.settle(work, prunes).await.err() },
            ));
        }
        let began_ms = raw_ms();
        side_by_side(waits).await;
        if prunes || !self.rollout.no_wait && raw_ms() - began_ms >= FRESH_MS {
            let mut checks: Vec<BoxFuture<'_, ()>> = Vec::new();
            for work in works.iter_mut().filter(|it| it.failure.is_none()) {
                checks.push(Box::pin(async move { work.failure = self.confirm(work).await.err() }));
            }
            side_by_side(checks).await;
        }
        if is_overtaken || works.iter().any(|it| it.failure.is_some()) {
            return;
        }
        let mut deletions: Vec<BoxFuture<'_, ()>> = Vec::new();
        for work in works {
            deletions.push(Box::pin(async move { work.failure = self.prune(work).await.err() }));
        }
        side_by_side(deletions).await;
    }

    /// Takes the steps, and adds them and the verdicts to `applied`. Returns false if a step has
    /// shown that the comparison is outdated.
    pub(super) async fn round(&self, mut rehearsal: Rehearsal, applied: &mut Applied) -> bool {
        // Free the planned agents, because the waits may take hours.
        rehearsal.agents = Vec::new();
        let compared = &rehearsal.compared;
        // The run may have pruned already, to make room.
        if applied.lines.iter().all(|it| it.kind != Kind::DeleteAgent) {
            report_unstated(self.session, compared, rehearsal.options.prune.is_some());
        }
        applied.fleets.retain(|name, _| compared.binary_search_by(|it| it.name.cmp(name)).is_err());
        let mut works: Vec<Work<'_>> = compared.iter().map(Work::new).collect();
        let prunes = works.iter().any(Work::awaits_prune);
        if !prunes
            && rehearsal.is_empty()
            && compared.iter().all(|it| it.update.unfinished.is_empty())
        {
            self.session.progress("nothing would change".into());
        }
        self.write(&mut works).await;
        if !has_conflict(&works) {
            self.finish(&mut works, prunes, !applied.is_empty()).await;
        }
        let is_final = !has_conflict(&works);
        applied.unpruned = unpruned(&works, compared);
        let success = if self.rollout.no_wait { Verdict::Accepted } else { Verdict::Done };
        let mut taken: BTreeMap<String, Vec<Kind>> = BTreeMap::new();
        for work in works {
            let verdict = if work.awaits_prune() { Verdict::NotPruned } else { success };
            applied.fleets.insert(work.fleet.name.clone(), work.failure.map_or(Ok(verdict), Err));
            rehearsal.agents.extend(work.created.into_iter().map(placed));
            taken.insert(work.fleet.name.clone(), work.taken);
        }
        let is_told = |line: &Line| match line.kind {
            Kind::CreateAgent => true,
            kind if line.is_write() => {
                taken[line.name.split('/').next().unwrap_or_default()].contains(&kind)
            }
            _ => is_final,
        };
        applied.lines.extend(rehearsal.into_lines().into_iter().filter(is_told));
        is_final
    }
}
