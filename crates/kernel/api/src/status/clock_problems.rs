//! Names wrong clocks, and keeps them from raising other alarms.

use fleet_control::{leader::cluster::links::Findings, network::ports};
use fleet_core::{EventKind, State, model::NodeNews};
use fleet_proto::{problems::reasons, v1::Problem};
use fleet_types::{NodeId, Timestamp};

use super::problems::{about_node, called, of_backups, problem};

/// Describes the nodes whose clocks differ from those of most nodes.
pub(crate) fn find(state: &State, found: &Findings) -> Vec<Problem> {
    let action = "compare `timedatectl` on the nodes, and turn on time synchronisation; until \
                  then, the times of events, tokens, backups and copies of HOMEs may be wrong";
    let refusing = found.refusing.iter().filter_map(|id| {
        let node = called(state, *id)?;
        let message =
            format!("the clock of {node} is so wrong that the node refuses all certificates");
        Some(about_node(*id, problem(reasons::CLOCKS_DIFFER, message, action)))
    });
    let differing = found.clocks_ahead_ms.iter().filter_map(|(id, ahead_ms)| {
        let node = state.nodes().get(id)?;
        let usual = state.nodes().get(&found.usual_clock?)?;
        let mut message = format!(
            "the clock of node {id} ({}) is {} the clock of node {} ({})",
            node.name,
            ports::clock_difference(*ahead_ms),
            usual.id,
            usual.name
        );
        let mut title = String::new();
        if found.is_time_disputed {
            message += "; either of them may be wrong, because no majority of the clocks agrees";
            title = format!("the clocks of {} and {} differ", node.name, usual.name);
        }
        Some(about_node(*id, Problem { title, ..problem(reasons::CLOCKS_DIFFER, message, action) }))
    });
    refusing.chain(differing).collect()
}

/// Returns the time since the cluster's creation, without the recorded steps of the leader's clock.
fn cluster_age_ms(state: &State, leader: NodeId, created: Timestamp, now: Timestamp) -> u64 {
    let own = state.node_events().filter(|event| event.node == Some(leader));
    let steps = own.filter_map(|event| match event.what {
        // A clock that was before the creation has only caught up, as after an empty battery.
        EventKind::NodeNews(NodeNews::ClockStepped { by_ms }) => {
            (by_ms < 0 || event.at >= created.plus_ms(by_ms.unsigned_abs())).then_some(by_ms)
        }
        _ => None,
    });
    let stepped_ms: i64 = steps.fold(0, i64::saturating_add);
    now.0.saturating_sub(created.0.saturating_add_signed(stepped_ms))
}

/// Warns of a missing backup, if each clock that may be right agrees. The `leader` has led for
/// `led_ms`, and the cluster's time is `now`.
pub(crate) fn of_missing_backup(
    state: &State,
    found: &Findings,
    leader: NodeId,
    led_ms: u64,
    now: Timestamp,
) -> Option<Problem> {
    let cluster = state.cluster()?;
    // Only without a majority can `now` be the time of the leader's wrong clock.
    let own: Option<&i64> = found.clocks_ahead_ms.get(&leader).filter(|_| found.is_time_disputed);
    let own_ms: i64 = own.copied().unwrap_or(0);
    let by_clock = |ahead_ms: i64| {
        let time = Timestamp(now.0.saturating_add_signed(ahead_ms.saturating_sub(own_ms)));
        // The steps explain only the leader's own clock.
        let by_calendar_ms: u64 = time.0.saturating_sub(cluster.created.0);
        let age_ms = || match ahead_ms == own_ms {
            true => cluster_age_ms(state, leader, cluster.created, time).max(led_ms),
            false => by_calendar_ms.max(led_ms),
        };
        of_backups(state, age_ms)
    };
    let mut disputing = found.clocks_ahead_ms.values().filter(|_| found.is_time_disputed);
    by_clock(0).filter(|_| disputing.all(|ahead_ms| by_clock(*ahead_ms).is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;

    #[test]
    fn a_cluster_from_the_future_misses_its_backup_after_a_week_of_one_leader() {
        let mut records: Vec<_> = fleet_control::test_records::state().records().collect();
        for record in &mut records {
            if let fleet_core::Record::Cluster(cluster) = record {
                cluster.created = Timestamp(900 * DAY_MS);
            }
        }
        let state = State::restore(records);
        let found = Findings::default();
        let after =
            |days| of_missing_backup(&state, &found, NodeId(1), days * DAY_MS, Timestamp(DAY_MS));
        assert!(after(6).is_none() && after(7).is_some());
    }
}
