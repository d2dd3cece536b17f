//! Checks the three ports of this machine and of the voters, in both directions.

use std::{
    io::ErrorKind,
    net::{SocketAddr, TcpListener},
};

use fleet_client::{Identity, OTHER_NODE, Token, check_join};
use fleet_control::{
    data_dir::{DataDir, DataDirError, NodeFile},
    network::{
        echo,
        ports::{self, Blocked, CLOCK_TOLERANCE_MS, Reaction, address_at, in_words, try_ports},
        reachability::{self, is_own, resolve},
    },
};
use fleet_core::NodeAddress;
use fleet_proto::{
    host::Echoed,
    v1::{CheckJoinResponse, Member},
};
use fleet_runtime::clock;
use fleet_types::{Host, HostPort, NodeId, Timestamp};
use futures::future::{FutureExt, join_all, select_ok};

use super::{Finding, Verdict, machine::SET_CLOCK, or_ok};
use crate::setup::{Place, SetupError};

const CHECK: &str = "ports";
const OPEN_PORT: &str = "allow TCP to that port in the firewalls of both machines and between them";

/// The three ports of a machine that is no node yet. They accept connections while this value
/// exists, so that the cluster can try them.
pub struct OwnPorts {
    _listeners: Vec<TcpListener>,
}

impl OwnPorts {
    /// Listens on the ports of `place`, and reports the ports that are taken.
    pub fn open(place: &Place) -> (Self, Vec<Finding>) {
        let first = place.api.port();
        let mut listeners = Vec::new();
        let mut faults = Vec::new();
        for port in first..=first + 2 {
            match TcpListener::bind(SocketAddr::new(place.listen, port)) {
                Ok(listener) => listeners.push(listener),
                // The machine may get the address later, and `Place::doubts` warns of that.
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {}
                Err(error) => faults.push(Finding::blocks(
                    CHECK,
                    format!("cannot listen on port {port}: {}", in_words(&error)),
                    "`ss -tlnp` names the program that has the port; or choose other ports with \
                     --advertise HOST:PORT",
                )),
            }
        }
        let free = format!("{first} to {} are free on this machine", first + 2);
        (Self { _listeners: listeners }, or_ok(faults, CHECK, free))
    }
}

/// Returns the first of `nodes` to accept a connection, or the first of all if none does.
pub async fn first_open(nodes: &[HostPort]) -> Option<HostPort> {
    if nodes.len() < 2 {
        return nodes.first().cloned();
    }
    let tries = nodes.iter().map(|node| {
        let blocked = try_ports(vec![node.to_string()]);
        blocked.map(move |blocked| blocked.is_empty().then_some(node).ok_or(())).boxed()
    });
    Some(select_ok(tries).await.map_or(&nodes[0], |(node, _)| node).clone())
}

/// Tries the ports of a node. Tries blocked ports twice, because packets get lost.
async fn try_node(node: &NodeAddress) -> Blocked {
    let blocked = try_ports(ports::addresses(node)).await;
    try_ports(blocked.into_keys().collect()).await
}

/// Describes the ports of `to` that `from` cannot reach. `at` has the addresses of `to`.
fn describe(from: &str, to: &str, at: &NodeAddress, blocked: &Blocked) -> Vec<Finding> {
    let faults = ports::purposes(at).into_iter().filter_map(|(address, purpose)| {
        let why = blocked.get(address)?;
        let message =
            format!("{from} cannot reach {to} at {address}, the port for {purpose}: {why}");
        Some(Finding::blocks(CHECK, message, OPEN_PORT))
    });
    or_ok(faults.collect(), CHECK, format!("{from} reaches all three ports of {to}"))
}

fn loses_packets(member: &Member) -> Finding {
    let message = format!(
        "large packets vanish between this machine and node {} at {}: 64 KiB return only in small packets",
        member.node_id, member.peer_address
    );
    let action = "give both machines an MTU that the network between them carries, with `ip link \
                  set DEVICE mtu BYTES`; `ping -M do -s BYTES ADDRESS` tries a size";
    Finding::blocks(CHECK, message, action)
}

/// Warns if the clock of `other` is ahead of this machine's, or behind.
fn compare_clocks(other: &str, ahead_ms: i64) -> Option<Finding> {
    (ahead_ms.unsigned_abs() > CLOCK_TOLERANCE_MS).then(|| {
        let difference = ports::clock_difference(ahead_ms.saturating_neg());
        Finding::warning("clock", format!("is {difference} the clock of {other}"), SET_CLOCK)
    })
}

fn address_of(member: &Member) -> NodeAddress {
    NodeAddress {
        api: member.api_address.clone(),
        peer: member.peer_address.clone(),
        lease: member.lease_address.clone(),
    }
}

/// Tries the ports of the node whose API is at `node`, from a machine without a token.
pub async fn examine_node(node: &HostPort) -> Vec<Finding> {
    let at = address_at(node);
    describe("this machine", "the node", &at, &try_node(&at).await)
}

/// Tries the ports between a machine that has not joined and the voters, and compares the clocks.
///
/// `cluster` is the address of any node. The ports of `place` must be open meanwhile.
///
/// # Errors
/// When the machine could not join through `cluster` with `token` either.
pub async fn examine_cluster(
    place: &Place,
    _open: &OwnPorts,
    cluster: &HostPort,
    token: &Token,
) -> Result<Vec<Finding>, SetupError> {
    if *cluster == place.api {
        return Err(SetupError::Itself(cluster.clone()));
    }
    // An address of another machine may lead here later, so its ports prove nothing yet.
    let is_here = resolve(place.api.host()).into_iter().any(is_own);
    let sent = clock::now();
    let mut answer = check_join(cluster, token, &place.address.api).await?;
    let mut found = Vec::from_iter(compare_with_leader(&answer, sent));
    if is_here && answer.voters.iter().any(|voter| !voter.blocked.is_empty()) {
        // Try again, because packets get lost.
        answer = check_join(cluster, token, &place.address.api).await?;
    }
    let checks = answer.voters.into_iter().map(|check| async move {
        let name = format!("node {}", check.display_name);
        let at = address_of(&check.voter.unwrap_or_default());
        let mut inwards = describe(&name, "this machine", &place.address, &check.blocked);
        if !is_here {
            inwards.iter_mut().for_each(|it| it.verdict = it.verdict.min(Verdict::Warning));
        }
        [describe("this machine", &name, &at, &try_node(&at).await), inwards].concat()
    });
    found.extend(join_all(checks).await.concat());
    Ok(found)
}

fn compare_with_leader(answer: &CheckJoinResponse, sent: Timestamp) -> Option<Finding> {
    let leader = Timestamp(u64::try_from(answer.time?.seconds).ok()?.saturating_mul(1_000));
    compare_clocks("the leader", ports::ahead_ms(leader, sent, clock::now()))
}

/// Tries the ports between this node and the other voters, and compares the clocks.
///
/// The voters try this node's ports only if its daemon `listens`.
///
/// # Errors
/// When the node's certificate cannot be read.
pub async fn examine_voters(
    data: &DataDir,
    me: &NodeFile,
    listens: bool,
) -> Result<Vec<Finding>, DataDirError> {
    let identity = &data.identity(&me.cluster)?;
    let own = &if listens { ports::addresses(&me.address) } else { Vec::new() };
    let others = me.members.iter().filter(|member| member.node_id != me.node.0);
    let checks = others.map(|member| async move {
        let at = address_of(member);
        let ask = || ports::ask(identity, NodeId(member.node_id), &at, own);
        let asking = async {
            match ask().await {
                // Try again, because packets get lost.
                Reaction::Tried { blocked, .. } if !blocked.is_empty() => ask().await,
                reaction => reaction,
            }
        };
        let echoing = echo::examine(identity, NodeId(member.node_id), &at.peer);
        let (outwards, reaction, echoed) = tokio::join!(try_node(&at), asking, echoing);
        (member, outwards, reaction, echoed)
    });
    let results: Vec<(&Member, Blocked, Reaction, Echoed)> = join_all(checks).await;
    let is_missed: bool = results.iter().any(|(_, _, reaction, _)| match reaction {
        Reaction::Tried { blocked, .. } => !blocked.is_empty(),
        _ => false,
    });
    let moved: Option<Finding> = of_own_address(identity, me, is_missed).await;
    // No firewall is to blame for the ports of an address that this machine no longer has.
    let inwards: Option<&NodeAddress> = (listens && moved.is_none()).then_some(&me.address);
    let found = results.into_iter().flat_map(|(member, outwards, reaction, echoed)| match echoed {
        Echoed::OnlyInSmallPackets => vec![loses_packets(member)],
        _ => of_voter(member, &outwards, reaction, inwards),
    });
    Ok(moved.into_iter().chain(found).collect())
}

/// Reports that this machine no longer has the node's address. Behind NAT it never has, so another
/// node must answer there, or a voter must have missed this node.
async fn of_own_address(identity: &Identity, me: &NodeFile, is_missed: bool) -> Option<Finding> {
    let known: HostPort = HostPort::parse_stored(&me.address.api).ok()?;
    if resolve(known.host()).into_iter().any(is_own) {
        return None;
    }
    let outside = Identity { own: None, ..identity.clone() };
    let why: String = reachability::call(&outside, me.node, &me.address.peer).await.err()?;
    let message = format!("this machine does not have the node's address {known}: {why}");
    let new = crate::advertise::own_address(None, Some(&known)).ok();
    let new =
        new.map_or("ADDRESS".into(), |ip| HostPort::new(Host::Ip(ip), known.port()).to_string());
    let action = format!(
        "unless NAT leads that address here, run `fleet-cluster set-address {new}`, with `--peer \
         OLD=NEW` for each other voter that has moved"
    );
    (is_missed || why == OTHER_NODE).then(|| Finding::blocks(CHECK, message, &action))
}

/// Describes the way to a voter and, if this node listens at `own`, the way back.
fn of_voter(
    member: &Member,
    outwards: &Blocked,
    reaction: Reaction,
    own: Option<&NodeAddress>,
) -> Vec<Finding> {
    let at = address_of(member);
    let name = match &reaction {
        Reaction::Tried { name, .. } => format!("node {name}"),
        _ => format!("node {}", member.node_id),
    };
    let mut found = describe("this machine", &name, &at, outwards);
    match reaction {
        Reaction::Tried { blocked, ahead_ms, .. } => {
            found.extend(
                own.into_iter().flat_map(|own| describe(&name, "this machine", own, &blocked)),
            );
            found.extend(compare_clocks(&name, ahead_ms));
        }
        Reaction::WrongClock => {
            let message = format!("{name} refuses certificates, because its clock is wrong");
            found.push(Finding::warning("clock", message, "run `fleet-cluster doctor` there"));
        }
        Reaction::Silent(why) if why == OTHER_NODE => {
            let message = format!("{name} is no longer at {}: {why}", at.api);
            let action = "run `fleet-cluster set-address ADDRESS` on that voter";
            found = vec![Finding::warning(CHECK, message, action)];
        }
        // A voter that is down is no fault of this machine.
        Reaction::Silent(why) => {
            if outwards.len() == ports::purposes(&at).len() {
                found.clear();
            }
            let message = format!("{name} at {} does not answer: {why}", at.api);
            let action = "start its machine and its daemon; if both run, open its three ports";
            found.push(Finding::warning(CHECK, message, action));
        }
    }
    found
}
