//! Asks the daemon of this machine whether it is ready.

use std::{net::SocketAddr, time::Duration};

use fleet_client::{Identity, OwnNode, cause, connect_node};
use fleet_control::{
    data_dir::{DataDir, DataDirError, NodeFile},
    network::{
        ports::try_ports,
        reachability::{is_own, local_address},
    },
};
use fleet_proto::host::{
    GetReadinessRequest, GetReadinessResponse, machine_service_client::MachineServiceClient,
};
use fleet_types::HostPort;
use tonic::Status;

use super::Finding;

/// Longest time to wait for the daemon's answer.
const PATIENCE: Duration = Duration::from_secs(3);

const RESTART: &str = "`systemctl restart fleet-cluster`; the agents go on";

/// Calls the daemon inside the machine, with the node's own certificate.
async fn ask(
    data: &DataDir,
    me: &NodeFile,
) -> Result<Result<GetReadinessResponse, Status>, DataDirError> {
    let own = me.listen.parse().ok().map(|ip| OwnNode { node: me.node, ip: local_address(ip) });
    let identity = Identity { own, ..data.identity(&me.cluster)? };
    let call = async {
        let channel = connect_node(&identity, me.node, &me.address.peer)?;
        Ok(MachineServiceClient::new(channel)
            .get_readiness(GetReadinessRequest {})
            .await?
            .into_inner())
    };
    let late = |_| Err(Status::deadline_exceeded("no answer"));
    Ok(tokio::time::timeout(PATIENCE, call).await.unwrap_or_else(late))
}

/// Reports a firewall that keeps this machine from its own port. Without one, the kernel accepts
/// or refuses the connection at once, whatever the daemon does.
async fn own_firewall(me: &NodeFile) -> Option<Finding> {
    let port: u16 = HostPort::parse_stored(&me.address.peer).ok()?.port();
    let address = SocketAddr::new(local_address(me.listen.parse().ok()?), port);
    let (_, why) = try_ports(vec![address.to_string()]).await.pop_first()?;
    let message = format!("this machine cannot reach its own port at {address}: {why}");
    let action = "allow TCP to the node's three ports in this machine's firewall, also on loopback";
    let is_refused: bool = why == "connection refused";
    let is_here: bool = is_own(address.ip());
    (is_here && !is_refused).then(|| Finding::blocks("ports", message, action))
}

fn silence(status: &Status) -> String {
    format!("the daemon does not answer ({})", cause(status))
}

/// Returns why the daemon does not run the installed program, which has `version`.
fn outdated(answer: &GetReadinessResponse, version: &str) -> Option<String> {
    if answer.version != version {
        return Some(format!("the daemon runs version {}, and not {version}", answer.version));
    }
    answer.is_replaced.then(|| "the daemon runs a program whose file was replaced".to_owned())
}

fn absent(answer: &GetReadinessResponse) -> Option<String> {
    Some(answer.absence.clone()).filter(|why| !why.is_empty())
}

fn awaited(answer: &GetReadinessResponse) -> Option<String> {
    let GetReadinessResponse { agents, agents_awaited, first_awaited, .. } = answer;
    let first = first_awaited.join(", ");
    (*agents_awaited > 0)
        .then(|| format!("{agents_awaited} of {agents} agents are not ready: {first}"))
}

/// Returns the daemon's answer if the daemon runs the installed program, is in its cluster and has
/// its agents back. Otherwise returns the reason in words. `version` is the installed version.
///
/// # Errors
/// When the machine is no node, or its files cannot be read.
pub async fn readiness(
    data: &DataDir,
    version: &str,
) -> Result<Result<GetReadinessResponse, String>, DataDirError> {
    Ok(match ask(data, &data.load()?).await? {
        Ok(answer) => {
            let lack = outdated(&answer, version).or(absent(&answer)).or(awaited(&answer));
            lack.map_or(Ok(answer), Err)
        }
        Err(status) => Err(silence(&status)),
    })
}

/// Checks the daemon of a node. Also returns whether the daemon listens on its ports.
///
/// # Errors
/// When the node's certificate cannot be read.
pub async fn examine_daemon(
    data: &DataDir,
    me: &NodeFile,
    version: &str,
) -> Result<(Vec<Finding>, bool), DataDirError> {
    const CHECK: &str = "daemon";
    let answer = match ask(data, me).await? {
        Ok(answer) => answer,
        Err(status) => {
            if let Some(damage) = fleet_raft::find_damage(&data.raft()).filter(|_| me.voter) {
                let message =
                    format!("the database in {} is damaged: {damage}", data.raft().display());
                return Ok((
                    vec![Finding::blocks(CHECK, message, fleet_raft::AFTER_DAMAGE)],
                    false,
                ));
            }
            if let Some(firewall) = own_firewall(me).await {
                return Ok((vec![firewall], false));
            }
            let action = "`systemctl start fleet-cluster`; `journalctl -u 'fleet-*' -p warning` \
                          says why a daemon ends";
            return Ok((vec![Finding::blocks(CHECK, silence(&status), action)], false));
        }
    };
    let to_join = "start most voters and open the ports to them; `journalctl -u fleet-cluster -p \
                   warning` says what the daemon has tried";
    let faults = [
        outdated(&answer, version).map(|why| Finding::warning(CHECK, why, RESTART)),
        absent(&answer).map(|why| Finding::blocks(CHECK, why, to_join)),
        awaited(&answer).map(|why| Finding::warning(CHECK, why, "see `fleet-cluster agent get`")),
    ];
    let role = if me.voter { "voter" } else { "worker" };
    let ok = format!("runs version {version} as {role} {} of cluster {}", me.name, me.cluster);
    Ok((super::or_ok(faults.into_iter().flatten().collect(), CHECK, ok), true))
}
