//! Opens the connections of agents with `allowed_hosts`.
//!
//! # Problem
//! The kernel filters addresses, but people allow names. An agent that may ask a resolver can also
//! send data away inside the names that it asks for.
//!
//! # Choice
//! The agent's network is local, and the daemon resolves and connects for the agent. The uid of the
//! socket identifies the agent, so programs need no password, and no log can reveal one.
//!
//! # Guarantees
//! - The resolver gets only allowed names, and the daemon connects to the address that it checked.
//! - A connection ends with the agent's lease, and when the list no longer allows the connection.
//!
//! `policy.rs` decides, `connecting.rs` acts, `slots.rs` limits, and `stream.rs` obeys the lease.
//! `backlogs.rs` asks chat services for an agent that has not started yet.
//! `webhooks.rs` moves the webhook of a resting bot away from a lost voter.
//! `tcp_routes.rs` admits the clients of TCP routes, which share the limits.
//! This folder may import `agent` and the folders before it.

mod backlogs;
mod connecting;
mod policy;
mod slots;
mod stream;
mod tcp_routes;
mod webhooks;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

pub use connecting::Outbound;
use fleet_proto::{
    convert::host::parse_agent,
    host::Assignment,
    v1::{RefusedHost, refused_host::Reason},
};
use fleet_types::{
    AgentId, HostPattern, HostPort,
    limits::{BUILD_UIDS, REFUSED_HOSTS_MAX},
};
use tokio::{sync::watch, time::Instant};

use self::{policy::Policy, slots::Slots, tcp_routes::TcpRoutes};
pub(crate) use self::{tcp_routes::Permit, webhooks::needs_watching};
use crate::{agent::context::NodeState, assignments::Assignments};

/// Time in which an agent can cause at most [`REFUSED_HOSTS_MAX`] reports and lines of the log.
const REPORT_WINDOW: Duration = Duration::from_secs(60);

/// An agent with a list.
struct Client {
    id: AgentId,
    assignment: Arc<Assignment>,
    policy: watch::Sender<Policy>,
    window_start: Instant,
    reports_in_window: usize,
}

/// The agents of this node that have a list, and their connections.
pub(crate) struct Proxy {
    node: Arc<NodeState>,
    by_uid: Mutex<BTreeMap<u32, Client>>,
    slots: Slots,
    pub(crate) tcp_routes: TcpRoutes,
}

impl Proxy {
    pub(crate) fn new(node: Arc<NodeState>, assignments: &Assignments) -> Self {
        let tcp_routes: TcpRoutes = TcpRoutes::default();
        let proxy = Self { node, by_uid: Mutex::default(), slots: Slots::new(), tcp_routes };
        proxy.follow(assignments);
        proxy
    }

    /// Puts the lists of all assignments in force. Agents that stop keep their lists, because they
    /// still deliver their last answers.
    pub(crate) fn follow(&self, assignments: &Assignments) {
        self.tcp_routes.follow(assignments);
        let mut clients = self.by_uid.lock().expect("no holder panics");
        let mut before = std::mem::take(&mut *clients);
        clients.extend(before.extract_if(BUILD_UIDS, |_, _| true));
        for assignment in assignments.all_shared() {
            let stated = assignment.spec.as_ref().and_then(|it| it.allowed_hosts.as_ref());
            let Some(stated) = stated else { continue };
            let Ok(id) = parse_agent(&assignment.fleet, &assignment.agent) else { continue };
            let mut client = before.remove(&assignment.uid).unwrap_or_else(|| Client {
                id,
                assignment: Arc::default(),
                policy: watch::Sender::default(),
                window_start: Instant::now(),
                reports_in_window: 0,
            });
            if !Arc::ptr_eq(&client.assignment, assignment) {
                let definition = self.node.context.definition(assignment);
                let channels =
                    definition.map(|it| it.channel_hosts(assignment)).unwrap_or_default();
                let policy = Policy { stated: stated.parsed(), channels };
                self.node.observed.edit_refused_hosts(&client.id, |hosts| {
                    hosts.retain(|it| !policy.has_entry_for(it));
                });
                client.policy.send_replace(policy);
                client.assignment = assignment.clone();
            }
            clients.insert(assignment.uid, client);
        }
        before.values().for_each(|it| self.node.observed.edit_refused_hosts(&it.id, Vec::clear));
    }

    /// Puts the list of a build in force, in place of that of the previous build with its uid.
    pub(crate) fn admit_build(&self, id: &AgentId, assignment: &Assignment) {
        let stated = assignment.spec.as_ref().and_then(|it| it.allowed_hosts.as_ref());
        let client = stated.map(|stated| Client {
            id: id.clone(),
            assignment: Arc::new(assignment.clone()),
            policy: watch::Sender::new(Policy { stated: stated.parsed(), ..Policy::default() }),
            window_start: Instant::now(),
            reports_in_window: 0,
        });
        let mut clients = self.by_uid.lock().expect("no holder panics");
        clients.remove(&assignment.uid);
        clients.extend(client.map(|it| (assignment.uid, it)));
    }

    /// Reports a host for which the list of an agent lacks the entry `missing`.
    fn report(&self, uid: u32, host: &HostPort, reason: Reason, missing: Option<&HostPort>) {
        let text = |it: &HostPort| HostPattern::Exact(it.clone()).to_string();
        let missing_entry = missing.map(text).unwrap_or_default();
        let new = RefusedHost { host: text(host), reason: reason.into(), missing_entry };
        let mut clients = self.by_uid.lock().expect("no holder panics");
        let Some(client) = clients.get_mut(&uid) else { return };
        if matches!(reason, Reason::NotListed | Reason::PrivateAddress) {
            self.node.observed.lacking_hosts().insert(client.id.clone(), new.missing_entry.clone());
        }
        if client.window_start.elapsed() >= REPORT_WINDOW {
            client.window_start = Instant::now();
            client.reports_in_window = 0;
        }
        self.node.observed.edit_refused_hosts(&client.id, |hosts| {
            if hosts.contains(&new) || client.reports_in_window >= REFUSED_HOSTS_MAX {
                return;
            }
            client.reports_in_window += 1;
            tracing::info!(agent = %client.id, %host, ?reason, "allowed_hosts lacks a host");
            hosts.retain(|it| it.host != new.host);
            if hosts.len() >= REFUSED_HOSTS_MAX {
                hosts.remove(0);
            }
            hosts.push(new);
        });
    }
}
