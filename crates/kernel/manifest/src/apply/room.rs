//! Makes room in a fleet whose bounds do not hold all steps at once.
//!
//! Each call takes the least harmful step that frees something, and the run then compares again.
//! So an apply that was interrupted here continues like any other.

use fleet_client::lookup::get_fleet;
use fleet_proto::v1::{Agent, AgentSpec, Fleet, change::State, manifest_step::Kind};
use tonic::Code;

use super::{Begun, steps::Steps, wait_gone};
use crate::{
    plan::{Line, diff::Compared, forget_ignored_environment, prune, update},
    refusal::Refusal,
};

/// Lowers an amount to the first of `targets` that is stated. Returns whether that was lower.
fn lower<T: Copy + Default + Ord>(amount: &mut T, targets: [T; 2]) -> bool {
    let target = targets.into_iter().find(|it| *it != T::default()).unwrap_or(*amount);
    let is_lower: bool = target < *amount;
    *amount = target.min(*amount);
    is_lower
}

/// Gives an agent those stated limits that are lower than its own. Returns whether there were any.
fn shrink(present: &mut AgentSpec, stated: &AgentSpec, fleet: &Fleet) -> bool {
    let (own, of_fleet) = (stated.limits.unwrap_or_default(), fleet.limits.unwrap_or_default());
    let Some(limits) = &mut present.limits else { return false };
    let memory = lower(&mut limits.memory_bytes, [own.memory_bytes, of_fleet.memory_bytes]);
    let cpu = lower(&mut limits.cpu_millis, [own.cpu_millis, of_fleet.cpu_millis]);
    let disk = lower(&mut limits.home_bytes, [own.home_bytes, of_fleet.home_bytes]);
    // A request above its limit would count instead of the limit.
    if let Some(requests) = &mut present.requests {
        if memory {
            requests.memory_bytes = requests.memory_bytes.min(limits.memory_bytes);
            requests.resting_memory_bytes = requests.resting_memory_bytes.min(limits.memory_bytes);
        }
        if cpu {
            requests.cpu_millis = requests.cpu_millis.min(limits.cpu_millis.into());
        }
    }
    memory || cpu || disk
}

impl Steps<'_> {
    /// Returns the present fleet with those of its `agents` that shrink, each with its new limits.
    async fn shrinking(&self, stated: &Compared, agents: Vec<Agent>) -> anyhow::Result<Compared> {
        let shrunk = |mut agent: Agent| {
            forget_ignored_environment(&mut agent);
            let Agent { name, etag, mut spec, .. } = agent;
            let target = stated.existing.iter().find(|it| it.name == name)?.spec.as_ref()?;
            let shrinks: bool = shrink(spec.as_mut()?, target, &stated.fleet);
            shrinks.then(|| Agent { name, etag, spec, ..Agent::default() })
        };
        Ok(Compared {
            name: stated.name.clone(),
            fleet: get_fleet(self.session.client, &stated.name).await?.fleet.unwrap_or_default(),
            existing: agents.into_iter().filter_map(shrunk).collect(),
            ..Compared::default()
        })
    }

    /// Frees some room, and adds the steps for that to `lines`.
    pub(super) async fn make_room(
        &self,
        fleet: &Compared,
        lines: &mut Vec<Line>,
    ) -> anyhow::Result<()> {
        let Self { session, waits, rollout, .. } = *self;
        let (leaving, agents): (Vec<Agent>, Vec<Agent>) = session
            .anew(&drop)
            .list_agents(&fleet.name)
            .await?
            .into_iter()
            .partition(|it| it.deleting);
        let mut leaving: Vec<String> = leaving.into_iter().map(|it| it.name).collect();
        let running = fleet.update.unfinished.iter().filter(|it| it.state() == State::Running);
        let mut changes: Vec<u64> = running.map(|it| it.number).collect();
        let mut first: Compared = self.shrinking(fleet, agents).await?;
        if !first.existing.is_empty() {
            first.update = update::rehearse(session, &first).await?;
            let trial: u32 = rollout.trial_seconds.unwrap_or_default();
            changes.extend(update::carry_out(session, &first, rollout.at_once, trial).await?);
            lines.extend(first.updates().into_iter().filter(|it| it.kind == Kind::UpdateAgent));
        } else if changes.is_empty() && leaving.is_empty() {
            // A change that has stopped keeps both limits of its agents, which no prune should pay.
            if fleet.pruned_agents().next().is_none() || !fleet.update.unfinished.is_empty() {
                let text = format!(
                    "nothing frees room within the bounds of fleet {}: resume or undo its stopped \
                     changes, or lower the requests of its agents first [BOUND_EXCEEDED]",
                    fleet.name
                );
                return Err(Refusal::new(Code::ResourceExhausted, "BOUND_EXCEEDED", text).into());
            }
            leaving = prune::ask(session, fleet).await?;
            lines.extend(fleet.unstated(true, 0));
        }
        for number in changes {
            waits.change(Begun { fleet: fleet.name.clone(), number }).await?;
        }
        wait_gone(waits, &leaving).await
    }
}
