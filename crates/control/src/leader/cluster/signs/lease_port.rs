//! Hands the lead over if no other voter reaches the leader's lease port.
//!
//! Such a leader keeps its majority, because its own calls get out. All sound nodes would lose
//! their leases long before the leader's node counts as sick.

use std::time::Duration;

use fleet_proto::host::TryPortsRequest;
use fleet_types::NodeId;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Client, Leader};
use crate::leader::driver::{Duty, Next, Rhythm};

/// Longest wait for another voter to take over.
const HANDOVER_MAX: Duration = Duration::from_secs(2);
/// Pause after a handover has failed.
const RETRY: Duration = Duration::from_secs(5);

/// Returns the other voters, if all of them have missed a renewal while the leader's node renews.
fn silent_voters(leader: &Leader) -> Option<Vec<Client>> {
    let own = leader.raft.id();
    let is_late = |node: NodeId| {
        let age_ms = leader.leases.age_ms(node).or_else(|| leader.leases.term_age_ms());
        age_ms.is_some_and(|age_ms| age_ms > leader.timing.renew_ms * 3 / 2)
    };
    let all = leader.links.probes.all();
    let voters = all.iter().filter(|(id, it)| it.is_voter && **id != own);
    (voters.clone().all(|(id, _)| is_late(*id)) && !is_late(own))
        .then(|| voters.map(|(_, it)| it.client.clone()).collect())
}

/// Returns whether a voter reaches `address` within `limit`; none if the voter is slow itself.
async fn reaches(voter: Client, address: String, limit: Duration) -> Option<bool> {
    let ask = |addresses: Vec<String>| {
        let mut voter = voter.clone();
        let request = TryPortsRequest { addresses };
        async move { timeout(limit, voter.try_ports(request)).await.ok()?.ok() }
    };
    // The voter's own timeout is too long, so an empty try shows that the voter is quick.
    let (tried, control) = tokio::join!(ask(vec![address]), ask(Vec::new()));
    control.map(|_| tried.is_some_and(|it| it.get_ref().blocked.is_empty()))
}

async fn is_shut(leader: &Leader, limit: Duration) -> Option<bool> {
    let voters = silent_voters(leader)?;
    let address = leader.links.probes.all().get(&leader.raft.id())?.address.lease.clone();
    let results = join_all(voters.into_iter().map(|it| reaches(it, address.clone(), limit))).await;
    silent_voters(leader)?;
    Some(results.contains(&Some(false)) && !results.contains(&Some(true)))
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("check of the lease port", &[]);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let pause = Duration::from_millis(leader.timing.renew_ms / 2);
    loop {
        duty.rest(Next::Deadline(pause)).await;
        if duty.wait(Box::pin(is_shut(&leader, pause))).await == Some(true) {
            tracing::warn!(
                "no voter reaches this leader's lease port, so another voter takes over"
            );
            duty.wait(leader.raft.transfer_leadership(HANDOVER_MAX)).await;
            duty.wait(sleep(RETRY)).await;
        }
    }
}
