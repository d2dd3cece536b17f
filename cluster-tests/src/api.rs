//! Calls of the gRPC API, as other programs than the command line make them.

use std::{path::Path, time::Duration};

use fleet_client::Context;
use fleet_proto::v1::{Agent, AgentSpec, CreateAgentRequest};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

/// Command of an agent that does nothing.
pub const SLEEP: [&str; 2] = ["/bin/sleep", "infinity"];

/// Connects to the API of a host as the operator whose context file is at `context`.
///
/// Call this inside [`Cluster::beside`](crate::Cluster::beside), because the hosts have a network
/// of their own.
pub fn connect(context: &Path, number: u32) -> Channel {
    let own = Context::load(context).unwrap().identity(context).unwrap();
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&own.ca_pem))
        .identity(Identity::from_pem(&own.certificate_pem, &own.key_pem))
        .domain_name(format!("member.{}.fleet", own.cluster));
    let endpoint = Endpoint::from_shared(format!("https://10.87.0.{number}:7400")).unwrap();
    // The disk of a busy machine may stand still for seconds, and the daemon with it.
    let endpoint = endpoint
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(20));
    endpoint.tls_config(tls).unwrap().connect_lazy()
}

/// Returns a request to create the agent `f/{name}`, which runs a command.
pub fn create(name: &str, command: &[&str]) -> CreateAgentRequest {
    let command = command.iter().map(ToString::to_string).collect();
    let spec = AgentSpec { runtime: "exec".into(), command, ..AgentSpec::default() };
    CreateAgentRequest {
        parent: "fleets/f".into(),
        agent_id: name.into(),
        agent: Some(Box::new(Agent { spec: Some(spec), ..Agent::default() })),
        ..CreateAgentRequest::default()
    }
}
