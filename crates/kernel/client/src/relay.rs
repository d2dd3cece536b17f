//! Lets a node call the public API for somebody else.
//!
//! The connections show the node's certificate. A [`Relay`] hands them out only together with a
//! [`Sender`], so that the voters never take such a call for the node's own.

use std::time::Duration;

use fleet_proto::v1::Member;
use fleet_types::{AgentId, NodeId};
use tonic::{Status, service::interceptor::InterceptedService, transport::Channel};

use crate::{
    api::Client,
    channel::connect_to_agents,
    grant::{Bearer, GrantToken},
    identity::Identity,
    liveness::Liveness,
};

/// The one for whom a node calls.
#[derive(Clone, Copy, Debug)]
pub enum Sender<'a> {
    /// The holder of a token, which the voters check.
    Grant(&'a GrantToken),
    /// The holder of a grant, whose calls all state these unique ids.
    GrantStating(&'a GrantToken, &'a [tonic::metadata::AsciiMetadataValue]),
    /// An agent of the node, whose key the node has checked.
    Agent(&'a AgentId),
    /// The holder of a certificate that this voter has checked, by its name in the audit.
    Certificate(&'a str),
}

/// The connections of a node to the voters.
pub struct Relay {
    channels: Vec<(String, Channel)>,
    /// Shared by the clients of all senders.
    liveness: Liveness,
}

impl Relay {
    /// Returns a relay to the voters. Connections are opened on first use.
    ///
    /// # Errors
    /// When an address is malformed.
    pub fn new(identity: &Identity, voters: &[Member]) -> Result<Self, Status> {
        let open = |voter: &Member| {
            let channel = connect_to_agents(identity, NodeId(voter.node_id), &voter.api_address)?;
            Ok((voter.api_address.clone(), channel))
        };
        let channels = voters.iter().map(open).collect::<Result<_, Status>>()?;
        // A voter begins with itself, and workers spread over the voters.
        let own = identity.own.as_ref().map_or(0, |own| own.node.0);
        let spread = usize::try_from(own).unwrap_or(0) % voters.len().max(1);
        let first = voters.iter().position(|voter| voter.node_id == own).unwrap_or(spread);
        let liveness: Liveness = Liveness::default();
        liveness.prefer(first);
        Ok(Self { channels, liveness })
    }

    /// Returns a client whose calls have the rights of `sender`.
    pub fn client(&self, sender: Sender<'_>, patience: Duration) -> Client {
        let bearer = match sender {
            Sender::Grant(token) => Bearer::of_grant(token),
            Sender::GrantStating(token, ids) => Bearer::of_grant(token).stating(ids),
            Sender::Agent(id) => Bearer::of_agent(id),
            Sender::Certificate(name) => Bearer::of_certificate(name),
        };
        let bearer = bearer.passed_on();
        let link = |(address, channel): &(String, Channel)| {
            (address.clone(), InterceptedService::new(channel.clone(), bearer.clone()))
        };
        Client::over(self.channels.iter().map(link).collect(), self.liveness.clone(), patience)
    }
}
