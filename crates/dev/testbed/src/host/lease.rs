//! Registers the node, renews its lease, and ends all agents with the lease, as the guard does.

use std::time::Duration;

use fleet_client::{Identity, connect_node};
use fleet_core::rules::OLDEST_PEER;
use fleet_host::rules::{Grant, LeaseListener};
use fleet_proto::{
    error::reason,
    host::{RegisterRequest, registration_service_client::RegistrationServiceClient},
    lease::{
        RenewRequest, RenewResponse, ReportFaultRequest, lease_service_client::LeaseServiceClient,
    },
    v1::{InstalledRuntime, Member, PortRange, Resources},
};
use fleet_runtime::clock;
use fleet_types::{ConfirmedRevision, Epoch, LeaseTiming, NodeId};
use futures::{FutureExt, future::select_all};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use super::{ScriptedHost, State};

/// Pause after a registration that has failed.
const RETRY: Duration = Duration::from_millis(100);

/// Longest wait for the answer to a registration, as on a real node.
const PATIENCE: Duration = Duration::from_secs(5);

/// The voters, each with its number and the address of its lease port.
type Voters = [((NodeId, String), LeaseServiceClient<Channel>)];

/// Asks the first voter, and the others if it is late. The voter that answers becomes the first.
/// Returns none if the leader has ended the epoch.
async fn ask(voters: &mut Voters, request: &RenewRequest) -> Option<RenewResponse> {
    let calls = voters.iter_mut().enumerate().map(|(position, (_, voter))| {
        let call = async move {
            if position > 0 {
                sleep(Duration::from_millis(500)).await;
            }
            loop {
                match timeout(Duration::from_secs(2), voter.renew(*request)).await {
                    Ok(Ok(granted)) => return Some(granted.into_inner()),
                    Ok(Err(status)) if reason(&status).as_deref() == Some("LEASE_REFUSED") => {
                        return None;
                    }
                    _ => sleep(Duration::from_millis(250)).await,
                }
            }
        };
        call.boxed()
    });
    let (answer, position, _) = select_all(calls).await;
    voters.swap(0, position);
    answer
}

/// Returns the runtimes that every scripted host offers.
pub(super) fn installed() -> Vec<InstalledRuntime> {
    let runtime = |name: &str| InstalledRuntime {
        name: name.into(),
        versions: vec![fleet_definition::versions::NONE.into()],
    };
    vec![runtime("command"), runtime("exec"), runtime("nanobot")]
}

impl ScriptedHost {
    /// Keeps the node registered. Never returns.
    pub(crate) async fn hold_lease(self, identity: Identity) {
        tokio::spawn(self.demands.clone().write_lists(identity.clone(), self.me.node));
        let connect = |voter: &Member, address: &str| {
            connect_node(&identity, NodeId(voter.node_id), address).expect("an address")
        };
        let members = self.me.members.iter();
        let mut voters: Vec<_> = members
            .clone()
            .map(|it| {
                let client = LeaseServiceClient::new(connect(it, &it.lease_address));
                ((NodeId(it.node_id), it.lease_address.clone()), client)
            })
            .collect();
        let registrars: Vec<_> = members
            .map(|it| RegistrationServiceClient::new(connect(it, &it.peer_address)))
            .collect();
        let held: u64 = self.state().epoch;
        if held > 0 {
            tokio::select! {
                () = self.renew(&mut voters, held) => {}
                () = self.retain(registrars.clone(), held) => {}
            }
            self.end_epoch();
        }
        for mut registrar in registrars.into_iter().cycle() {
            self.connected().await;
            self.report_disk(voters[0].1.clone()).await;
            let Ok(Ok(registered)) = timeout(PATIENCE, registrar.register(self.about())).await
            else {
                sleep(RETRY).await;
                continue;
            };
            let epoch: u64 = registered.into_inner().epoch;
            self.state().epoch = epoch;
            self.state().deadline_ms =
                clock::raw_ms() + LeaseTiming::of(self.me.profile).holder_ms();
            self.renew(&mut voters, epoch).await;
            self.end_epoch();
        }
    }

    /// Registers under the epoch of the adopted agents. Returns only if that epoch has ended.
    async fn retain(&self, registrars: Vec<RegistrationServiceClient<Channel>>, held_epoch: u64) {
        for mut registrar in registrars.into_iter().cycle() {
            let request = RegisterRequest { held_epoch, ..self.about() };
            match timeout(PATIENCE, registrar.register(request)).await {
                Ok(Ok(_)) => std::future::pending().await,
                Ok(Err(status)) if reason(&status).as_deref() == Some("STALE_EPOCH") => return,
                _ => sleep(RETRY).await,
            }
        }
    }

    /// Reports a read-only disk for as long as the fault lasts.
    async fn report_disk(&self, mut leader: LeaseServiceClient<Channel>) {
        while self.sickness().is_disk_read_only {
            let failed_disk = "/var/lib/fleets: Read-only file system (os error 30)".to_owned();
            // The next report follows, whatever the answer is.
            let _ = leader.report_fault(ReportFaultRequest { failed_disk }).await;
            sleep(Duration::from_secs(1)).await;
        }
    }

    fn about(&self) -> RegisterRequest {
        RegisterRequest {
            node_id: self.me.node.0,
            storage_id: self.me.storage.clone(),
            boot_id: self.me.storage.clone(),
            port_range: Some(PortRange { first: 10_240, last: 32_767 }),
            runtimes: self
                .installed()
                .into_iter()
                .map(|it| (it.name, it.versions[0].clone()))
                .collect(),
            installed: self.installed(),
            version: env!("CARGO_PKG_VERSION").into(),
            rules: match self.sickness() {
                it if it.is_outdated => OLDEST_PEER - 1,
                it if it.has_older_rules => OLDEST_PEER,
                _ => fleet_core::RULES,
            },
            capacity: Some(Resources {
                memory_bytes: 64 << 30,
                cpu_millis: 16_000,
                resting_memory_bytes: 0,
            }),
            disk_bytes: 1 << 40,
            ..RegisterRequest::default()
        }
    }

    /// Renews the lease of an epoch. Returns when the lease has lapsed, or the leader has ended it.
    async fn renew(&self, voters: &mut Voters, epoch: u64) {
        let timing: LeaseTiming = LeaseTiming::of(self.me.profile);
        let left_ms: u64 = self.state().deadline_ms.saturating_sub(clock::raw_ms());
        let mut deadline: Instant = Instant::now() + Duration::from_millis(left_ms);
        for nonce in 1.. {
            let asking = async {
                if nonce > 1 {
                    sleep(Duration::from_millis(timing.renew_ms)).await;
                }
                self.connected().await;
                self.report_disk(voters[0].1.clone()).await;
                let request = RenewRequest {
                    node_id: self.me.node.0,
                    epoch,
                    nonce,
                    relayed: false,
                    uncalled_ms: self.demands.uncalled_ms(),
                };
                (Instant::now(), clock::boot_ms(), ask(voters, &request).await)
            };
            let Ok((asked, asked_ms, Some(granted))) = timeout_at(deadline, asking).await else {
                return;
            };
            // A leader of the oldest peer's release names no revision.
            let revision: u64 = if self.sickness().has_older_rules { 0 } else { granted.revision };
            self.confirmed.send_replace(ConfirmedRevision { asked_ms, revision });
            let voter = voters[0].0.clone();
            self.demands.follow(Grant { epoch: Epoch(epoch), voter });
            self.leased.send_replace(true);
            deadline = asked + Duration::from_millis(LeaseTiming::holder_ms_of(granted.lease_ms));
            let left: Duration = deadline.saturating_duration_since(Instant::now());
            self.state().deadline_ms =
                clock::raw_ms() + u64::try_from(left.as_millis()).expect("a short lease");
        }
    }

    pub(super) fn end_epoch(&self) {
        let state: &mut State = &mut self.state();
        std::mem::replace(&mut state.lease, CancellationToken::new()).cancel();
        self.observed.forget(&std::mem::take(&mut state.orders).into_keys().collect());
        self.leased.send_replace(false);
        state.epoch = 0;
        state.last_pid = 0;
        state.ready.clear();
        state.assignments.agents.clear();
        state.assignments.leaving.clear();
    }
}
