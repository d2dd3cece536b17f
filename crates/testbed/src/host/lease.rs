//! Registers the node, renews its lease, and ends all agents with the lease, as the guard does.

use std::time::Duration;

use fleet_client::{Identity, connect_node};
use fleet_proto::{
    error::reason,
    host::{RegisterRequest, registration_service_client::RegistrationServiceClient},
    lease::{RenewRequest, ReportFaultRequest, lease_service_client::LeaseServiceClient},
    v1::{InstalledRuntime, Member, PortRange, Resources},
};
use fleet_types::{LeaseTiming, NodeId};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use super::{ScriptedHost, State};

/// Pause after a registration that has failed.
const RETRY: Duration = Duration::from_millis(100);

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
        // The first voter leads, because no voter of the testbed fails.
        let leader: &Member = &self.me.members[0];
        let connect = |address: &str| {
            connect_node(&identity, NodeId(leader.node_id), address).expect("an address")
        };
        let mut registration: RegistrationServiceClient<Channel> =
            RegistrationServiceClient::new(connect(&leader.peer_address));
        loop {
            self.connected().await;
            self.report_disk(LeaseServiceClient::new(connect(&leader.lease_address))).await;
            let Ok(registered) = registration.register(self.about()).await else {
                sleep(RETRY).await;
                continue;
            };
            let epoch: u64 = registered.into_inner().epoch;
            self.state().epoch = epoch;
            self.renew(LeaseServiceClient::new(connect(&leader.lease_address)), epoch).await;
            self.end_epoch();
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
            rules: fleet_core::RULES,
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
    async fn renew(&self, mut leader: LeaseServiceClient<Channel>, epoch: u64) {
        let timing: LeaseTiming = LeaseTiming::of(self.me.profile);
        let mut deadline: Instant = Instant::now() + Duration::from_millis(timing.holder_ms());
        let mut holds_answers = 0;
        for nonce in 1.. {
            let request: RenewRequest = RenewRequest {
                node_id: self.me.node.0,
                epoch,
                nonce,
                relayed: false,
                holds_answers,
                uncopied_agents: self.sickness().has_uncopied_answers.into(),
            };
            let asking = async {
                if nonce > 1 {
                    sleep(Duration::from_millis(timing.renew_ms)).await;
                }
                self.connected().await;
                self.report_disk(leader.clone()).await;
                (Instant::now(), leader.renew(request).await)
            };
            match timeout_at(deadline, asking).await {
                Ok((asked, Ok(granted))) => {
                    let holder_ms: u64 = LeaseTiming::holder_ms_of(granted.get_ref().lease_ms);
                    holds_answers = granted.get_ref().hold_answers;
                    self.state().holds_answers = holds_answers != 0 || granted.get_ref().is_doubted;
                    deadline = asked + Duration::from_millis(holder_ms);
                }
                Ok((_, Err(status))) if reason(&status).as_deref() != Some("LEASE_REFUSED") => {}
                _ => return,
            }
        }
    }

    fn end_epoch(&self) {
        let state: &mut State = &mut self.state();
        std::mem::replace(&mut state.lease, CancellationToken::new()).cancel();
        self.observed.forget(&std::mem::take(&mut state.orders).into_keys().collect());
        state.epoch = 0;
        state.last_pid = 0;
        state.ready.clear();
        state.assignments.agents.clear();
        state.assignments.leaving.clear();
    }
}
