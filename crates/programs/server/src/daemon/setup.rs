//! Sets up a node, which is either the first of a new cluster or joins an existing one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use fleet_client::{Context, Identity, JoinError, Token, join};
use fleet_control::{
    auth::{
        pki::{self, Authority, PkiError},
        recovery_code::RecoveryCode,
    },
    data_dir::{DataDir, DataDirError, NodeFile, VoterSecrets, lock},
    network::{ports::address_at, reachability},
};
use fleet_core::NodeAddress;
use fleet_proto::{
    convert::api::voter,
    v1::{JoinClusterRequest, Role},
};
use fleet_raft::OpenError;
use fleet_types::{ClusterId, Host, HostPort, InvalidAddress, LeaseProfile, NodeId, NodeName};
use rand::Rng;

/// The number of the first node of a cluster. Later numbers are log indexes, which are larger.
pub const FIRST_NODE: NodeId = NodeId(1);

/// The reason why a node could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A certificate could not be made.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The cluster did not admit the node.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The cluster's answer is not valid.
    #[error("the cluster's answer has no valid {0}")]
    Answer(&'static str),
    /// A part of a backup is not valid.
    #[error("the backup has no valid {0}")]
    Backup(&'static str),
    /// The storage of the new voter cannot be written.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// Another node has the name.
    #[error("the cluster has a node called {0}: choose another name with --name")]
    NameTaken(NodeName),
    /// Only voters hold the key of the cluster's certificates.
    #[error(
        "this machine is a worker, which has no keys of the cluster: run the command on a voter as \
         root ({0})"
    )]
    Worker(String),
    /// The node's name is a number.
    #[error(
        "{0} is a number, and numbers identify nodes already: pass a name with a letter with --name"
    )]
    Name(NodeName),
    /// An address is not usable.
    #[error("{what}")]
    Address {
        /// The purpose of the address.
        what: &'static str,
        /// The reason why the address is not usable.
        source: InvalidAddress,
    },
    /// The address of the node to join by belongs to this machine.
    #[error(
        "{0} is the address that this machine itself advertises: pass the address of a node that is \
         in the cluster already, or create a new cluster with `fleet-cluster init`"
    )]
    Itself(HostPort),
}

/// The name of a node, with the addresses at which others reach it and that it binds.
#[derive(Clone, Debug)]
pub struct Place {
    /// The node's name.
    pub name: NodeName,
    /// The addresses at which others reach the node.
    pub address: NodeAddress,
    /// The address that the node's listeners bind, without a port.
    pub listen: IpAddr,
    /// The address that `address` was made from.
    pub(crate) api: HostPort,
}

/// Reads the address of a node to join the cluster by.
///
/// # Errors
/// When the text is no address.
pub fn target(text: &str) -> Result<HostPort, SetupError> {
    let invalid = |source| SetupError::Address { what: "the node to join by", source };
    HostPort::parse_api(text).map_err(invalid)
}

impl Place {
    /// Describes a node called `name` that others reach at `advertise`, which is a host with or
    /// without a port.
    ///
    /// The node's listeners take that port and the two after it. They bind `listen`, or else all
    /// addresses of the machine. These include IPv6 addresses only if others reach the node by
    /// IPv6.
    ///
    /// # Errors
    /// When the name is a number, or `advertise` is no address that others could call.
    pub fn new(
        name: NodeName,
        advertise: &str,
        listen: Option<IpAddr>,
    ) -> Result<Self, SetupError> {
        if name.is_number() {
            return Err(SetupError::Name(name));
        }
        let invalid = |source| SetupError::Address { what: "--advertise", source };
        let api = HostPort::parse_api(advertise).map_err(invalid)?;
        let address = address_at(&api);
        let listen = listen.unwrap_or_else(|| listen_for(api.host()));
        Ok(Self { name, address, listen, api })
    }

    /// Returns possible problems with the addresses, in sentences for people.
    ///
    /// They are not errors, because an address can lead here by NAT, or be given to this machine
    /// later.
    pub fn doubts(&self) -> Vec<String> {
        let mut doubts = Vec::new();
        let host = self.api.host();
        let found = reachability::resolve(host);
        if found.is_empty() {
            doubts.push(format!("{host} cannot be resolved here; every node must resolve it"));
        } else if !found.iter().any(|ip| reachability::is_own(*ip)) {
            doubts.push(format!(
                "{host} is not an address of this machine now, but the cluster will call this node \
                 there (`ip address` lists the machine's addresses)"
            ));
        }
        if !reachability::is_own(self.listen) {
            let listen = self.listen;
            doubts.push(format!(
                "{listen} is not an address of this machine now; the daemon cannot start until it is"
            ));
        }
        if found.iter().all(IpAddr::is_ipv6) && !found.is_empty() && self.listen.is_ipv4() {
            let listen = self.listen;
            doubts.push(format!("others reach this node by IPv6, but {listen} accepts only IPv4"));
        }
        doubts
    }
}

/// Returns the address that listeners bind on a node that others reach at `host`.
fn listen_for(host: &Host) -> IpAddr {
    let is_by_ipv6 = reachability::resolve(host).iter().any(IpAddr::is_ipv6);
    let all: IpAddr = Ipv6Addr::UNSPECIFIED.into();
    // A name can have an IPv6 address although this machine has none.
    let is_possible = matches!(host, Host::Ip(_)) || reachability::is_own(all);
    if is_by_ipv6 && is_possible { all } else { Ipv4Addr::UNSPECIFIED.into() }
}

pub(super) fn random_hex<const N: usize>() -> String {
    let mut bytes = [0; N];
    rand::rng().fill_bytes(&mut bytes);
    const_hex::encode(bytes)
}

/// Sets up the first node of a new cluster, and returns the operator's context. The cluster exists
/// once the node's daemon has run.
///
/// # Errors
/// When the directory holds a node already or cannot be written.
pub fn init(data: &DataDir, place: &Place, profile: LeaseProfile) -> Result<Context, SetupError> {
    data.claim()?;
    let cluster: ClusterId = random_hex::<8>().parse().expect("16 hexadecimal digits");
    let authority = Authority::create(&cluster)?;
    let (key_pem, request) = pki::request()?;
    let certificate_pem = authority.issue_node(FIRST_NODE, &request.parse()?)?;
    let ca_pem = authority.ca_pem().to_owned();
    let identity =
        Identity { cluster: cluster.clone(), ca_pem, certificate_pem, key_pem, own: None };
    let mut agent_token_key = [0; 32];
    rand::rng().fill_bytes(&mut agent_token_key);
    let secrets = VoterSecrets::new(authority.key_pem().to_owned(), agent_token_key);
    data.save_keys(&identity, Some(&secrets))?;
    data.save(&NodeFile {
        cluster: cluster.clone(),
        node: FIRST_NODE,
        name: place.name.clone(),
        storage: random_hex::<16>(),
        address: place.address.clone(),
        listen: place.listen.to_string(),
        voter: true,
        first: true,
        profile,
        members: vec![voter(FIRST_NODE, &place.address)],
        recovery: 0,
    })?;
    context(data)
}

/// Gives this node another address. The cluster learns it when the daemon starts.
///
/// # Errors
/// When the daemon runs, or the directory holds no node or cannot be written.
pub fn set_address(
    data: &DataDir,
    place: &Place,
    voters: &[(u64, HostPort)],
) -> Result<(), SetupError> {
    let _daemon_is_off = lock(data.path())?;
    let mut node = data.load()?;
    node.address = place.address.clone();
    node.listen = place.listen.to_string();
    let others =
        voters.iter().map(|(id, api)| (*id, fleet_control::network::ports::address_at(api)));
    for (id, address) in others.chain([(node.node.0, node.address.clone())]) {
        if let Some(member) = node.members.iter_mut().find(|member| member.node_id == id) {
            member.api_address = address.api;
            member.peer_address = address.peer;
            member.lease_address = address.lease;
        }
    }
    Ok(data.save(&node)?)
}

/// Returns the address at which commands on this machine reach the node if the machine has lost the
/// address that the cluster knows; none while the machine has that address.
fn way_inside(node: &NodeFile) -> Option<String> {
    let api = HostPort::parse_stored(&node.address.api).ok()?;
    let is_lost = !reachability::resolve(api.host()).iter().any(|ip| reachability::is_own(*ip));
    let listen: IpAddr = node.listen.parse().ok()?;
    is_lost.then(|| {
        HostPort::new(Host::Ip(reachability::local_address(listen)), api.port()).to_string()
    })
}

/// Refuses a worker, with the addresses of the voters.
fn check_voter(node: &NodeFile) -> Result<(), SetupError> {
    let hosts = node.members.iter().filter_map(|it| HostPort::parse_stored(&it.api_address).ok());
    let hosts: Vec<String> = hosts.map(|address| address.host().to_string()).collect();
    if node.voter { Ok(()) } else { Err(SetupError::Worker(hosts.join(", "))) }
}

/// Creates a new context for an operator, with the keys that a voter holds.
///
/// # Errors
/// When the directory holds no voter or cannot be read.
pub fn context(data: &DataDir) -> Result<Context, SetupError> {
    context_with(data, |authority, _| authority.issue_admin())
}

/// Returns a context for one command of root on a voter. The context works even after the
/// certificates of operators were ended, so it must never be stored.
///
/// # Errors
/// When the directory holds no voter or cannot be read.
pub fn root_context(data: &DataDir) -> Result<Context, SetupError> {
    context_with(data, |authority, node| authority.issue_root(&node.name))
}

fn context_with(
    data: &DataDir,
    issue: fn(&Authority, &NodeFile) -> Result<Identity, pki::PkiError>,
) -> Result<Context, SetupError> {
    let node = data.load()?;
    check_voter(&node)?;
    let admin = issue(&data.authority(&node.cluster)?, &node)?;
    let inside = way_inside(&node);
    // The stored voters may lack this node, which is the one that most likely answers here.
    let others = node.members.into_iter().map(|member| member.api_address);
    let others = others.filter(|address| *address != node.address.api);
    let members = [node.address.api.clone()].into_iter().chain(others);
    Ok(Context {
        members: Vec::new(),
        cluster: node.cluster.to_string(),
        endpoints: members.chain(inside).collect(),
        ca_pem: admin.ca_pem,
        certificate_pem: admin.certificate_pem,
        key_pem: admin.key_pem,
        token: String::new(),
    })
}

/// Returns the code that opens the keys in backups, with the keys that a voter holds.
///
/// # Errors
/// When the directory holds no voter or cannot be read.
pub fn recovery_code(data: &DataDir) -> Result<RecoveryCode, SetupError> {
    check_voter(&data.load()?)?;
    Ok(data.voter_secrets()?.sealing.code())
}

/// Joins the cluster through the node at `address`.
///
/// If the cluster does not admit this machine, the directory holds only the file by which the
/// cluster recognizes another attempt.
///
/// # Errors
/// When the directory holds a node already, or the cluster refuses.
pub async fn join_cluster(
    data: &DataDir,
    place: &Place,
    address: &HostPort,
    token: &Token,
) -> Result<NodeFile, SetupError> {
    if *address == place.api {
        return Err(SetupError::Itself(address.clone()));
    }
    data.claim()?;
    let (key_pem, request) = pki::request()?;
    let storage = data.storage_id(&place.name, &place.address)?;
    let answer = join(
        address,
        token,
        JoinClusterRequest {
            node_name: place.name.to_string(),
            api_address: place.address.api.clone(),
            peer_address: place.address.peer.clone(),
            lease_address: place.address.lease.clone(),
            storage_id: storage.clone(),
            certificate_request_pem: request,
            rules: fleet_core::RULES,
            ..JoinClusterRequest::default()
        },
    )
    .await?;
    let cluster: ClusterId =
        answer.cluster_id.parse().map_err(|_| SetupError::Answer("cluster id"))?;
    let voter = answer.role() == Role::Voter;
    let profile = answer.profile.parse().map_err(|_| SetupError::Answer("profile"))?;
    let secrets = match answer.voter_secrets {
        Some(secrets) => {
            Some(VoterSecrets::from_wire(secrets).ok_or(SetupError::Answer("agent token key"))?)
        }
        None if voter => return Err(SetupError::Answer("voter secrets")),
        None => None,
    };
    let identity = Identity {
        cluster: cluster.clone(),
        ca_pem: answer.ca_certificate_pem,
        certificate_pem: answer.certificate_pem,
        key_pem,
        own: None,
    };
    data.save_keys(&identity, secrets.as_ref())?;
    let node = NodeFile {
        cluster,
        node: NodeId(answer.node_id),
        name: place.name.clone(),
        storage,
        address: place.address.clone(),
        listen: place.listen.to_string(),
        voter,
        first: false,
        profile,
        members: answer.members,
        recovery: 0,
    };
    data.save(&node)?;
    data.joined()?;
    Ok(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(advertise: &str) -> Result<Place, SetupError> {
        Place::new("n1".parse().unwrap(), advertise, None)
    }

    #[test]
    fn addresses_get_three_ports() {
        assert_eq!(place("10.0.0.1").unwrap().address.lease, "10.0.0.1:7402");
        assert_eq!(place("[fd00::1:2]").unwrap().address.peer, "[fd00::1:2]:7401");
        assert_eq!(place("[::1]:9000").unwrap().address.api, "[::1]:9000");
        assert!(matches!(place("10.0.0.1:65534"), Err(SetupError::Address { .. })));
        let numbered = Place::new("71".parse().unwrap(), "10.0.0.1", None);
        assert!(matches!(numbered, Err(SetupError::Name(_))));
    }

    #[test]
    fn listeners_take_ipv6_where_others_call_by_it() {
        let listen = |advertise| place(advertise).unwrap().listen.to_string();
        assert_eq!(listen("fd00::1"), "::");
        assert_eq!(listen("[fd00::1]:9000"), "::");
        assert_eq!(listen("10.0.0.1"), "0.0.0.0");
        let told = Place::new("n1".parse().unwrap(), "fd00::1", Some(Ipv6Addr::LOCALHOST.into()));
        assert_eq!(told.unwrap().listen, Ipv6Addr::LOCALHOST);
    }

    #[test]
    fn doubtful_places_are_named() {
        // Addresses for documentation, which no machine has.
        let doubts = place("192.0.2.1").unwrap().doubts();
        assert!(doubts[0].contains("192.0.2.1 is not an address of this machine"), "{doubts:?}");
        assert_eq!(place("127.0.0.1").unwrap().doubts(), Vec::<String>::new());
    }

    #[test]
    fn a_join_that_is_tried_again_is_the_same_one() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::new(&dir.path().join("data"));
        let id = |at: &str| {
            data.claim().unwrap();
            let place = place(at).unwrap();
            data.storage_id(&place.name, &place.address).unwrap()
        };
        let first = id("10.0.0.1");
        assert_eq!(first.len(), 32);
        assert_eq!(id("10.0.0.1"), first);
        assert_ne!(id("10.0.0.2"), first);
        data.joined().unwrap();
        assert_ne!(id("10.0.0.1"), first);
    }

    #[test]
    fn a_directory_holds_one_node_only() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::new(&dir.path().join("data"));
        let place = place("10.0.0.1").unwrap();
        init(&data, &place, LeaseProfile::Default).unwrap();
        let again = init(&data, &place, LeaseProfile::Default);
        assert!(matches!(again, Err(SetupError::DataDir(DataDirError::Occupied { .. }))));
    }
}
