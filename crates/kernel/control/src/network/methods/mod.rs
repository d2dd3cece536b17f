//! Says for each gRPC method who may call it, which node answers, and what the audit records.
//!
//! `list.rs` has a row for each method, and a test compares the rows with the descriptors of all
//! services. The gate of the API listener follows the rows. The peer and lease listeners admit only
//! nodes and forward nothing. `manual.rs` prints the rows for the manual.

mod list;
pub mod manual;

use fleet_core::model::{GrantRole, Right};

pub(crate) use self::list::METHODS;
use self::{
    Answerer::{CalledNode, Leader, LeaderNotViaWorker},
    Callers::{Anyone, Operators},
    list::{ADMIN, ANY, READ},
};

/// The callers that may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Callers {
    /// Like [`Operators`], and callers without a certificate: machines that join, and load
    /// balancers.
    Anyone,
    /// People and programs, as far as their rights allow, and nodes that forward their calls.
    Operators,
    /// Nodes of the cluster.
    Nodes,
    /// Voters, and all nodes until the certificates of operators are ended.
    Voters,
    /// Like [`Voters`], but a worker also admits nodes that it takes for removed. After a recovery,
    /// the worker's list of nodes may be outdated and lack the new leader.
    VotersEvenIfRemoved,
}

/// The node that answers a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answerer {
    /// The called node, whether it leads or not.
    CalledNode,
    /// The leader. A worker forwards the call to a voter, and a voter forwards it to the leader.
    Leader,
    /// The leader, but a worker refuses the call, because the request has the value of a secret.
    LeaderNotViaWorker,
    /// The leader, over a separate connection. The answer lasts for as long as the caller listens,
    /// and occupies one of the limited number of streams of a connection meanwhile.
    LeaderOnOwnConnection,
}

/// The roles that may call a method. Admins may call every method.
pub(crate) type Roles = &'static [GrantRole];

/// The part of the cluster that a method concerns, which matters for a grant that names fleets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The fleets that the request names. The grant must cover all of them.
    Named,
    /// Like [`Scope::Named`], but the request may name no fleet. The service then leaves out what
    /// belongs to other fleets.
    Listed,
    /// The whole cluster, so the grant must name no fleet.
    Cluster,
}

/// The time at which the audit gets the entry of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audited {
    /// Never, as for a method that changes nothing of the cluster.
    Never,
    /// Before the call begins. Such a method opens an agent, a HOME or the whole state, and commits
    /// no command that could carry the entry.
    Before,
    /// While the call runs, so that a person can chat or read an agent's output without a leader.
    Meanwhile,
    /// With the first command of the call that takes effect.
    WithItsCommand,
}

/// The rights and the route of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Method<'a> {
    /// The full gRPC path, `/package.Service/Method`.
    pub(crate) path: &'a str,
    pub(crate) callers: Callers,
    pub(crate) answerer: Answerer,
    pub(crate) roles: Roles,
    pub(crate) scope: Scope,
    pub(crate) audited: Audited,
    /// The right that a grant needs beside its role.
    pub(crate) right: Option<Right>,
    /// True if agents may call the method.
    pub(crate) is_for_agents: bool,
}

/// Returns the row of a method for people and programs.
const fn public(
    path: &str,
    answerer: Answerer,
    roles: Roles,
    scope: Scope,
    audited: Audited,
) -> Method<'_> {
    let (callers, right, is_for_agents) = (Operators, None, false);
    Method { path, callers, answerer, roles, scope, audited, right, is_for_agents }
}

/// Returns the row of a method that nodes call on each other.
const fn internal(path: &str, callers: Callers) -> Method<'_> {
    Method { callers, ..public(path, CalledNode, ADMIN, Scope::Listed, Audited::Never) }
}

/// Path of the metrics, the only path of the API listener that is no method of gRPC.
pub const METRICS: &str = "/metrics";

impl<'a> Method<'a> {
    const fn needs(self, right: Right) -> Self {
        Self { right: Some(right), ..self }
    }

    const fn for_agents(self) -> Self {
        Self { is_for_agents: true, ..self }
    }

    const fn for_anyone(self) -> Self {
        Self { callers: Anyone, ..self }
    }

    /// Returns the row of a path, or the rules for a path that the list lacks.
    pub(crate) fn of(path: &'a str) -> Self {
        let known = METHODS.iter().find(|method| method.path == path);
        known.copied().unwrap_or_else(|| Self::unknown(path))
    }

    /// Returns the rules for a path that the list lacks. Only operators may call such a path.
    ///
    /// During an upgrade the leader may know a public method that this node does not know, so such
    /// a call is forwarded, unless the called node answers other methods of the same service. This
    /// node answers all other paths with `UNIMPLEMENTED`. It must not forward them, because a
    /// forwarded call has the certificate of a node and could reach a method for nodes.
    fn unknown(path: &'a str) -> Self {
        if path == METRICS {
            return public(path, Leader, READ, Scope::Cluster, Audited::Never);
        }
        if !path.starts_with("/fleet.v1.") {
            let roles: Roles = if path.starts_with("/grpc.") { ANY } else { ADMIN };
            return public(path, CalledNode, roles, Scope::Listed, Audited::Never);
        }
        let is_local = |method: &Method<'_>| {
            method.answerer == CalledNode && service(method.path) == service(path)
        };
        let answerer: Answerer = if METHODS.iter().any(is_local) { CalledNode } else { Leader };
        public(path, answerer, ADMIN, Scope::Cluster, Audited::WithItsCommand)
    }

    /// Returns the name of the method, without its service.
    pub(crate) fn name(&self) -> &'a str {
        self.path.rsplit('/').next().unwrap_or(self.path)
    }

    /// Returns whether the method belongs to `fleet.v1` and needs a grant or a certificate.
    pub(crate) fn is_for_grants(&self) -> bool {
        self.callers == Operators && self.path.starts_with("/fleet.v1.")
    }
}

/// Returns whether the request of the method at a path has the value of a secret.
pub fn takes_secret(path: &str) -> bool {
    Method::of(path).answerer == LeaderNotViaWorker
}

/// Returns a path without the name of its method.
fn service(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(service, _)| service)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::{
        Callers::{Nodes, Voters, VotersEvenIfRemoved},
        *,
    };

    /// Returns the paths of all methods of the services that a node serves.
    fn described_paths() -> BTreeSet<String> {
        let descriptors = [
            fleet_proto::DESCRIPTORS,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        let files = descriptors.map(|bytes| FileDescriptorSet::decode(bytes).unwrap().file);
        let mut paths = BTreeSet::new();
        for file in files.iter().flatten() {
            for service in &file.service {
                let prefix = format!("/{}.{}", file.package(), service.name());
                paths.extend(service.method.iter().map(|it| format!("{prefix}/{}", it.name())));
            }
        }
        paths
    }

    #[test]
    fn every_method_has_one_row_and_every_row_a_method() {
        let described = described_paths();
        let listed: BTreeSet<String> = METHODS.iter().map(|it| it.path.to_owned()).collect();
        let missing: Vec<&String> = described.difference(&listed).collect();
        assert!(missing.is_empty(), "add rows to METHODS for {missing:?}");
        let stale: Vec<&String> = listed.difference(&described).collect();
        assert!(stale.is_empty(), "no service has these methods of METHODS: {stale:?}");
        assert_eq!(listed.len(), METHODS.len(), "a method has two rows");
    }

    #[test]
    fn internal_methods_are_for_nodes_and_never_forwarded() {
        for method in METHODS {
            let is_internal = method.path.starts_with("/fleet.internal.");
            let is_for_nodes = matches!(method.callers, Nodes | Voters | VotersEvenIfRemoved);
            assert_eq!(is_for_nodes, is_internal, "{method:?}");
            assert!(!is_internal || method.answerer == CalledNode, "{method:?}");
        }
    }

    #[test]
    fn only_joining_and_the_health_check_need_no_certificate() {
        let open = METHODS.iter().filter(|it| it.callers == Anyone).map(|it| it.path);
        let expected = [
            "/fleet.v1.JoinService/JoinCluster",
            "/fleet.v1.JoinService/CheckJoin",
            "/grpc.health.v1.Health/Check",
        ];
        assert_eq!(open.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn an_unknown_path_is_for_operators_and_forwarded_only_if_a_leader_may_know_it() {
        for (path, answerer) in [
            ("/fleet.v1.AgentService/Later", Leader),
            ("/fleet.v1.LaterService/Later", Leader),
            ("/fleet.v1.JoinService/Later", Leader),
            ("/fleet.v1.AccessService/Later", CalledNode),
            ("/fleet.internal.later.v1.LaterService/Later", CalledNode),
            ("/grpc.health.v1.Health/Later", CalledNode),
            ("/", CalledNode),
        ] {
            let method = Method::of(path);
            assert_eq!((method.callers, method.answerer), (Operators, answerer), "{path}");
        }
    }

    #[test]
    fn a_method_of_a_later_release_needs_an_admin_and_is_audited() {
        let method = Method::of("/fleet.v1.AgentService/CloneAgent");
        assert_eq!((method.roles, method.audited), (ADMIN, Audited::WithItsCommand));
    }

    #[test]
    fn a_provisioner_has_the_methods_of_the_roles_that_it_can_grant() {
        for method in METHODS {
            let has = |role: GrantRole| method.roles.contains(&role);
            let is_grantable: bool = has(GrantRole::Owner) || has(GrantRole::Caller);
            assert!(!is_grantable || has(GrantRole::Provisioner), "{method:?}");
        }
    }
}
