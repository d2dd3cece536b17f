//! Tells of a time without a majority.
//!
//! Meanwhile a voter sends one alarm. The voter cannot know whether the others are down or work
//! without it, so the alarm says both. Afterwards the leader sends the recorded length. If the
//! leader has recorded nothing, the voter withdraws its alarm itself.

use std::{sync::Arc, time::Duration};

use fleet_control::{lease, network::reachability};
use fleet_core::{
    Node, State,
    model::{Notifier, Outage, ToldProblem},
};
use fleet_proto::{
    convert::{api::timestamp, placement},
    v1::{Problem, problem::Severity},
};
use fleet_raft::RaftStatus;
use fleet_runtime::{Timers, clock};
use fleet_types::{LeaseTiming, Timestamp};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{
    message::Message,
    news::{Patience, start_of},
    telling::{Backoff, POLL},
};
use crate::Api;

/// Reason of the alarm and of its end.
const REASON: &str = "MAJORITY_LOST";

/// Longest time for which a voter tries to withdraw its alarm.
const WITHDRAWAL_MAX: Duration = Duration::from_secs(3_600);

fn ended(title: String, since: Timestamp, told: Timestamp) -> ToldProblem {
    ToldProblem { reason: REASON.into(), subject: String::new(), title, since, told }
}

/// The position of one notifier in the recorded outages.
pub(super) struct Reports {
    /// The latest report, whose `told` is the time of its outage's record. It is stored among the
    /// told problems, so that the next leader neither repeats nor skips an outage.
    pub(super) latest: Option<ToldProblem>,
    created: Timestamp,
    /// True if the target must not learn the number of the cluster's agents.
    is_of_fleet: bool,
}

impl Reports {
    /// Takes the position out of the told problems of a notifier.
    pub(super) fn take_from(notifier: &mut Notifier) -> Self {
        let position: Option<usize> = notifier.told.iter().position(|it| it.reason == REASON);
        Self {
            latest: position.map(|at| notifier.told.remove(at)),
            created: notifier.created,
            is_of_fleet: notifier.fleet.is_some(),
        }
    }

    /// Returns the reports to send, the oldest first. Outages in quick succession share a message.
    pub(super) fn due(&self, state: &State, patience: Patience) -> Vec<ToldProblem> {
        let latest: Option<Timestamp> = self.latest.as_ref().map(|report| report.told);
        if latest.is_some_and(|at| clock::cluster_now() < at.plus_ms(patience.calm_ms)) {
            return Vec::new();
        }
        let report = |Outage { at, length_ms, agents }: Outage| {
            let began: Timestamp = Timestamp(at.0.saturating_sub(length_ms));
            let title = match self.is_of_fleet {
                true => format!("the cluster was down for {} s", length_ms / 1_000),
                false => placement::outage(length_ms, agents),
            };
            ended(title, began, at)
        };
        let new = state.outages_since(latest.unwrap_or(self.created).plus_ms(1));
        let mut reports: Vec<ToldProblem> =
            new.filter(|it| is_reported(it, patience.after_ms)).map(report).collect();
        reports.reverse();
        reports
    }
}

/// Returns whether the leader sends an outage. The restart of a held daemon wakes nobody.
fn is_reported(outage: &Outage, after_ms: u64) -> bool {
    outage.agents > 0 || outage.length_ms >= after_ms
}

/// Returns the alarm of this voter; none if another voter of the same minority sends it.
async fn alarm(api: &Api) -> Option<Problem> {
    let raft: RaftStatus = api.raft.status();
    let voters: Vec<Node> = api
        .raft
        .read(|state| raft.voters.iter().filter_map(|id| state.nodes().get(id).cloned()).collect());
    let own: &Node = voters.iter().find(|node| node.id == api.raft.id())?;
    let others: Vec<&Node> = voters.iter().filter(|node| node.id != own.id).collect();
    let calls = others.iter().map(|it| reachability::call(&api.identity, it.id, &it.address.peer));
    let mut silent: Vec<&str> = Vec::new();
    for (node, answer) in others.iter().zip(join_all(calls).await) {
        match answer {
            Err(_) => silent.push(node.name.as_str()),
            // The followers of a leader without a majority still hear it, and notice nothing.
            Ok(()) if node.id < own.id && !raft.is_leader => return None,
            Ok(()) => {}
        }
    }
    let name: &str = own.name.as_str();
    let finding: String = match silent.as_slice() {
        [] => "Check the disks of the voters, and the ports between them".into(),
        _ => format!("Start the silent voters, or mend the network: {}", silent.join(", ")),
    };
    let silent_ms: u64 = u64::try_from(api.raft.since_leader().as_millis()).unwrap_or(0);
    Some(Problem {
        reason: REASON.into(),
        title: format!("{name} reaches no majority of the voters"),
        message: format!(
            "Either the cluster is down and all strict agents have stopped, or {name} is cut off \
             and the other voters go on. {finding}."
        ),
        severity: Severity::Critical.into(),
        command: "fleet-cluster status".into(),
        start_time: Some(timestamp(Timestamp(clock::cluster_now().0.saturating_sub(silent_ms)))),
        ..Problem::default()
    })
}

/// Returns once a leader has been heard without a break for `calm`.
async fn wait_calm(api: &Api, lease: Duration, calm: Duration) {
    let mut since: Instant = Instant::now();
    while since.elapsed() < calm {
        sleep(POLL).await;
        if api.raft.since_leader() >= lease {
            since = Instant::now();
        }
    }
}

/// Sends the alarm to one target while the alarm is true. Returns whether the target has it.
async fn raise(api: &Api, notifier: &Notifier, message: &Message, lease: Duration) -> bool {
    let mut backoff: Backoff = Backoff::default();
    while api.raft.since_leader() >= lease {
        if backoff.send(api, notifier, message).await {
            return true;
        }
    }
    false
}

async fn withdraw(api: Arc<Api>, notifier: Notifier, message: Message) {
    let mut backoff: Backoff = Backoff::default();
    let exists = |state: &State| state.notifiers().values().any(|it| it.salt == notifier.salt);
    let sending =
        async { while api.raft.read(exists) && !backoff.send(&api, &notifier, &message).await {} };
    // Each failure is in the log already.
    let _ = timeout(WITHDRAWAL_MAX, sending).await;
}

/// Raises an alarm, and returns when the alarm has ended. Returns the withdrawals under way.
async fn tell_until_over(
    api: &Arc<Api>,
    alarm: Problem,
    lease: Duration,
    timers: Timers,
) -> Vec<AbortOnDropHandle<()>> {
    let since: Timestamp = start_of(&alarm);
    let over: ToldProblem = ended(alarm.title.clone(), since, since);
    // Owners get no alarm, because it names nodes, and their bots may be running.
    let mut notifiers: Vec<Notifier> = api.raft.read(|it| it.notifiers_of(None).cloned().collect());
    // A call of a heartbeat's address would say that all is well.
    notifiers.retain(|notifier| super::takes_texts(&api.secrets.sealing, notifier));
    let newest = |state: &State| {
        state.outages_since(Timestamp(0)).find(|it| is_reported(it, timers.notify_after_ms))
    };
    let before: Option<Outage> = api.raft.read(newest);
    let message: Message = api.message(vec![alarm], Vec::new());
    let raised: Vec<bool> =
        join_all(notifiers.iter().map(|it| raise(api, it, &message, lease))).await;
    let recorded = async {
        while api.raft.read(newest) == before {
            sleep(POLL).await;
        }
    };
    tokio::select! {
        biased;
        () = recorded => return Vec::new(),
        () = wait_calm(api, lease, lease.max(Duration::from_millis(timers.notify_calm_ms))) => {}
    }
    let alarmed = notifiers.into_iter().zip(raised).filter(|(_, has_alarm)| *has_alarm);
    let start = |(notifier, _): (Notifier, bool)| {
        let message: Message = api.message(Vec::new(), vec![over.clone()]);
        AbortOnDropHandle::new(fleet_runtime::spawn(withdraw(api.clone(), notifier, message)))
    };
    alarmed.map(start).collect()
}

/// Sends an alarm whenever this voter has heard no leader with a majority for long. Never returns.
pub(crate) async fn watch_majority(api: Arc<Api>, timers: Timers) {
    let started: Instant = Instant::now();
    let mut withdrawals: Vec<AbortOnDropHandle<()>> = Vec::new();
    loop {
        sleep(POLL).await;
        let timing: Option<LeaseTiming> = api.raft.read(|state| {
            let cluster = state.cluster().filter(|_| !state.notifiers().is_empty());
            cluster.map(|cluster| lease::timing(cluster.profile))
        });
        let Some(timing) = timing else { continue };
        let lease: Duration = Duration::from_millis(timing.fence_after_ms());
        // A daemon that starts gives the other voters the same time.
        let is_due = || {
            let silence: Duration = api.raft.since_leader().min(started.elapsed());
            silence >= lease.max(Duration::from_millis(timers.notify_after_ms / 2))
        };
        if is_due()
            && let Some(alarm) = alarm(&api).await.filter(|_| is_due())
        {
            withdrawals.clear();
            withdrawals = tell_until_over(&api, alarm, lease, timers).await;
        }
    }
}
