//! Decides from the certificate and the headers of a call whether the gate goes on with it.

use fleet_client::GrantToken;
use fleet_proto::error::status;
use fleet_types::{AgentId, ClusterId, NodeId};
use http::{HeaderMap, header::AUTHORIZATION};
use tonic::{Code, Status};

use super::{
    caller::Caller,
    gate::{ROUTE_HEADER, hops},
    grants::{self, WAY_BACK},
    pki::Holder,
};
use crate::network::methods::{Answerer, Callers, Method};

/// Header with the name of the holder of a certificate whose call a node forwards.
pub(super) const CALLER_HEADER: &str = "fleet-caller";

/// Header with the name of the agent for which a node calls.
const AGENT_HEADER: &str = "fleet-agent";
/// The only public method that a worker may call for itself.
const OPEN_CONNECTION: &str = "/fleet.v1.AccessService/OpenConnection";

/// The sender of a call, as far as the certificate and the headers tell.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admitted {
    /// A caller without a credential, for a method that needs none.
    Anonymous,
    /// A node that calls for itself, or that has checked its own caller and written the audit.
    Node(NodeId),
    /// A node that connects to an agent for a webhook. The first message must confirm that.
    Webhook,
    /// A node that connects to the agent behind a model route. The state must confirm that.
    ModelRoute(NodeId),
    /// A worker that calls for an agent. The state must confirm that the agent is on that node.
    AgentOn(NodeId, AgentId),
    /// The holder of a certificate.
    Known(Caller),
    /// The holder of a token that a voter has yet to check.
    Token(GrantToken),
}

pub(super) fn not_allowed(why: &str) -> Status {
    status(Code::PermissionDenied, "NOT_ALLOWED", why, &[])
}

/// Returns the refusal for the holder of an operator's certificate.
pub(super) fn certificates_ended() -> Status {
    let why = format!("this cluster no longer accepts the certificates of operators: {WAY_BACK}");
    status(Code::Unauthenticated, "CERTIFICATES_ENDED", why, &[])
}

/// Returns the refusal for a call with a certificate that a worker would have to vouch for.
///
/// The reason lets each client go on to its next node.
pub(super) fn not_via_worker() -> Status {
    let why = "a worker takes no call with a certificate: call a voter";
    status(Code::Unavailable, "NOT_LEADER", why, &[("role", "worker")])
}

/// Returns the refusal for a call that the holder of a certificate, or of none, may not make.
pub(super) fn refusal(holder: Option<&Holder>) -> Status {
    if holder.is_some() {
        return not_allowed("the certificate does not allow this call; use an operator's context");
    }
    let why = "the call has no client certificate of this cluster, and no token of a grant; use the \
               context that `init` or `access grant` wrote";
    status(Code::Unauthenticated, "NOT_ALLOWED", why, &[])
}

/// Everything that the decision depends on.
pub(super) struct Call<'a> {
    pub(super) cluster: &'a ClusterId,
    pub(super) method: Method<'a>,
    pub(super) holder: Option<&'a Holder>,
    pub(super) headers: &'a HeaderMap,
    /// True once the cluster refuses the certificates of operators.
    pub(super) has_ended: bool,
}

impl Call<'_> {
    /// Returns whether the calling node may speak for others. A worker may not, because root there
    /// would then be an admin.
    pub(super) fn is_from_trusted_node(&self) -> bool {
        matches!(self.holder, Some(Holder::Voter(_)))
    }

    /// Returns the sender of a call on the listener of the public API, or the refusal.
    pub(super) fn admit(&self) -> Result<Admitted, Status> {
        let node = self.holder.and_then(Holder::node);
        let is_forwarded = hops(self.headers) > 0;
        let token = self.headers.get(AUTHORIZATION);
        match (self.method.callers, node) {
            (Callers::Nodes, Some(node)) => return Ok(Admitted::Node(node)),
            (Callers::Voters | Callers::VotersEvenIfRemoved, Some(node))
                if self.is_from_trusted_node() =>
            {
                return Ok(Admitted::Node(node));
            }
            (Callers::Anyone | Callers::Operators, _) if is_forwarded == node.is_some() => {}
            _ => return Err(refusal(self.holder)),
        }
        match (self.method.callers, token, self.holder) {
            (Callers::Anyone, ..) => Ok(node.map_or(Admitted::Anonymous, Admitted::Node)),
            (_, Some(token), _) => grants::parse(token, self.cluster).map(Admitted::Token),
            (_, None, Some(Holder::Node(node) | Holder::Voter(node))) => {
                self.admit_forwarded(*node)
            }
            (_, None, Some(Holder::Root(node))) => Ok(Admitted::Known(Caller::Root(node.clone()))),
            (_, None, Some(Holder::Admin)) => self.admit_certificate(),
            (_, None, None) => Err(refusal(None)),
        }
    }

    fn admit_certificate(&self) -> Result<Admitted, Status> {
        if self.has_ended {
            Err(certificates_ended())
        } else {
            Ok(Admitted::Known(Caller::Certificate))
        }
    }

    /// Returns the sender of a call that a node forwards without a token.
    fn admit_forwarded(&self, node: NodeId) -> Result<Admitted, Status> {
        if let Some(name) = self.headers.get(AGENT_HEADER) {
            let agent = name.to_str().ok().and_then(|name| name.parse().ok());
            let agent = agent.ok_or_else(|| not_allowed("the call names no agent"))?;
            return Ok(match self.holder {
                Some(Holder::Voter(_)) => Admitted::Known(Caller::Agent(agent)),
                _ => Admitted::AgentOn(node, agent),
            });
        }
        let is_connection = self.method.path == OPEN_CONNECTION;
        if is_connection && self.headers.contains_key(ROUTE_HEADER) {
            return Ok(Admitted::ModelRoute(node));
        }
        if !self.is_from_trusted_node() {
            return if is_connection { Ok(Admitted::Webhook) } else { Err(not_via_worker()) };
        }
        if self.method.answerer == Answerer::CalledNode {
            return Ok(Admitted::Node(node));
        }
        let name = self.headers.get(CALLER_HEADER).and_then(|value| value.to_str().ok());
        let root = name.and_then(|name| name.strip_prefix("root@")?.parse().ok());
        match root {
            Some(name) => Ok(Admitted::Known(Caller::Root(name))),
            None => self.admit_certificate(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{auth::gate::HOPS_HEADER, network::methods::METHODS};

    /// Returns the paths that a holder may call with some headers.
    fn admitted(
        holder: Option<Holder>,
        headers: &[(&'static str, &str)],
        has_ended: bool,
    ) -> Vec<&'static str> {
        let cluster = &"0123456789abcdef".parse().unwrap();
        let headers =
            headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        let headers = &headers.collect();
        let holder = holder.as_ref();
        let is_admitted = |method: &&Method<'_>| {
            Call { cluster, method: **method, holder, headers, has_ended }.admit().is_ok()
        };
        METHODS.iter().filter(is_admitted).map(|it| it.path.rsplit('/').next().unwrap()).collect()
    }

    const OPEN: [&str; 3] = ["JoinCluster", "CheckJoin", "Check"];

    #[test]
    fn callers_without_a_valid_credential_may_only_join_and_ask_for_health() {
        assert_eq!(admitted(None, &[], false), OPEN);
        assert_eq!(admitted(None, &[("authorization", "Bearer x")], false), OPEN);
        assert_eq!(admitted(Some(Holder::Admin), &[], true), OPEN);
        assert!(admitted(Some(Holder::Admin), &[(HOPS_HEADER, "1")], false).is_empty());
        assert!(!admitted(Some(Holder::Admin), &[], false).contains(&"Assign"));
    }

    #[test]
    fn a_worker_speaks_only_for_itself() {
        let forwarded = [(HOPS_HEADER, "1"), (CALLER_HEADER, "root@n1")];
        let own = [
            "OpenConnection",
            "JoinCluster",
            "CheckJoin",
            "Check",
            "Sync",
            "ConfirmCopies",
            "UpdateCopy",
            "FetchBuild",
            "CheckPath",
            "StoreRequest",
            "ReportFailures",
            "HoldCall",
            "DropCalls",
            "RecordErasure",
            "RecordProtection",
            "ListErasures",
            "TryPorts",
            "Echo",
            "GetReadiness",
            "RenewCertificate",
            "Register",
            "TellNews",
            "TakeOffice",
            "FindAgent",
            "ShutDown",
            "GetSite",
            "GetChallenge",
            "BeginLogin",
            "FinishLogin",
            "EndLogin",
            "Renew",
            "ReportFault",
            "StoreLists",
        ];
        assert_eq!(admitted(Some(Holder::Node(NodeId(4))), &forwarded, true), own);
        assert_eq!(admitted(Some(Holder::Node(NodeId(4))), &forwarded, false), own);
        assert_eq!(admitted(Some(Holder::Voter(NodeId(1))), &forwarded, true).len(), METHODS.len());
        assert!(!admitted(Some(Holder::Voter(NodeId(1))), &[], false).contains(&"ListNodes"));
    }
}
