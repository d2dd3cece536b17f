//! Changes the role of a running node.
//!
//! A node that becomes a voter fetches the secrets of voters, and a node that becomes a worker
//! drops them. The daemon then starts again. The agents go on, as at any restart.

use std::time::Duration;

use fleet_client::{Identity, connect_node};
use fleet_control::data_dir::{NodeFile, VoterSecrets};
use fleet_host::Host;
use fleet_proto::{
    host::{TakeOfficeRequest, registration_service_client::RegistrationServiceClient},
    v1::Role,
};
use fleet_types::NodeId;

/// Pause before a failed step is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// Longest time to wait for the answer of one member.
const PATIENCE: Duration = Duration::from_secs(5);

/// Returns once the node has another role than the one in which it runs. The result holds the
/// secrets of voters if the node is to become a voter.
pub(crate) async fn changed(
    me: &NodeFile,
    identity: &Identity,
    host: &Host,
) -> Option<VoterSecrets> {
    let mut role = host.role();
    let new = if me.voter { Role::Worker } else { Role::Voter };
    loop {
        // The wait fails only when the sender is gone, and the host holds the sender.
        let _ = role.wait_for(|role| *role == new).await;
        if me.voter {
            return None;
        }
        if let Some(secrets) = fetch_voter_secrets(me, identity, host).await {
            return Some(secrets);
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Fetches the secrets of voters from the leader, by asking one member after the other.
async fn fetch_voter_secrets(
    me: &NodeFile,
    identity: &Identity,
    host: &Host,
) -> Option<VoterSecrets> {
    let members = host.members().borrow().clone();
    for member in members.iter().filter(|member| member.node_id != me.node.0) {
        let asked = async {
            let channel = connect_node(identity, NodeId(member.node_id), &member.peer_address)?;
            let request = TakeOfficeRequest { node_id: me.node.0 };
            RegistrationServiceClient::new(channel).take_office(request).await
        };
        match tokio::time::timeout(PATIENCE, asked).await {
            Ok(Ok(answer)) => {
                return answer.into_inner().voter_secrets.and_then(VoterSecrets::from_wire);
            }
            Ok(Err(status)) => {
                tracing::debug!(member = member.node_id, %status, "a member did not send the secrets of voters")
            }
            Err(_) => tracing::debug!(member = member.node_id, "a member did not answer"),
        }
    }
    None
}
