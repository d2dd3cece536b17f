//! Gives the control plane the leader's last report to the agent host.

use std::sync::Arc;

use fleet_control::auth::membership::Membership;
use fleet_host::Host;
use fleet_proto::v1::Member;
use fleet_types::NodeId;

struct Reported(Host);

/// Returns the membership as the leader reports it to `host`.
pub(crate) fn reported_to(host: &Host) -> Arc<dyn Membership> {
    Arc::new(Reported(host.clone()))
}

impl Membership for Reported {
    fn is_removed(&self, node: NodeId) -> bool {
        self.0.is_removed(node)
    }

    fn are_certificates_ended(&self) -> bool {
        *self.0.certificates_ended().borrow()
    }

    fn meet(&self, members: Vec<Member>) {
        self.0.meet(members);
    }
}
