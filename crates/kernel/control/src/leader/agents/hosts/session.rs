//! A session between the leader and one host.
//!
//! 1. The leader sends the complete assignment, and the host replaces its earlier orders.
//! 2. The host reports on all its agents.
//! 3. From then on, each side sends only changes.
//! 4. The leader records in the state what the reports say, such as confirmed stops and taken
//!    ports.
//!
//! When a call fails, the session starts again with step 1.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fleet_client::{connect_node, connect_with_rare_pings};
use fleet_core::{Agent, Desired, Fleet, InstalledRuntimes, Key, Lifecycle, Record, Role, State};
use fleet_definition::config_merge;
use fleet_home::permission;
use fleet_proto::{
    convert::{
        api::{self as convert, port_block},
        host::{agent_key, assignment, parse_agent},
        models::api as models_api,
    },
    host::{
        Addressee, AgentSecrets, AssignRequest, Assignment, Keepers, Nodes, Observation,
        Quarantined, SyncHomesRequest, SyncHomesResponse, WatchObservedRequest,
        WatchObservedResponse, agent_host_service_client::AgentHostServiceClient,
    },
    v1::{self, Member},
};
use fleet_runtime::Backoff;
use fleet_types::{AgentId, Epoch, NodeId, SecretName, limits};
use futures::StreamExt;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, Interval, sleep_until},
};
use tonic::{Status, transport::Channel};

use super::{
    backlog::joined,
    builds,
    changes::{ChangeQueue, members},
    files::{SentFiles, add_environment},
    first_agent::skips_test,
    loads, models,
    needs::track_starts,
    observations::is_about,
};
use crate::{
    auth::{sealing::open, secrets::agent_token},
    leader::{
        Leader,
        driver::{FULL_PASS, Topic},
        homes::copies::home_source,
    },
};

/// Time after a change at which the session looks for reports that the state lacks, and for other
/// open work. The look is repeated until nothing is open.
const RETRY_RECORDS: Duration = Duration::from_secs(1);
/// Pause between two reports on HOMEs and copies.
const HOMES_PAUSE: Duration = Duration::from_secs(5);
/// Pauses before a host that did not answer is called again. The pause starts at `RETRY_MIN` and
/// doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// A session with one host, for one epoch of its node.
pub(super) struct Session {
    pub(super) leader: Leader,
    pub(super) term: u64,
    pub(super) node: NodeId,
    pub(super) epoch: Epoch,
    /// Changed records that concern the host.
    pub(super) changes: Arc<ChangeQueue>,
    /// The voters, as they change.
    pub(super) members: watch::Receiver<Vec<Member>>,
    /// Changes when nodes may have been removed.
    pub(super) removals: watch::Receiver<()>,
    /// Changes with the settings that all hosts get.
    pub(super) settings: watch::Receiver<(bool, bool)>,
}

/// Number of messages that this process has made for hosts. Each message carries its number, so
/// that a host refuses a message that arrives late. A count per process is enough, because a term
/// has a single leader.
static MESSAGES: AtomicU64 = AtomicU64::new(0);

fn host_client(channel: Channel) -> AgentHostServiceClient<Channel> {
    AgentHostServiceClient::new(channel)
        .max_decoding_message_size(4 * limits::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::ASSIGNMENT_BYTES_MAX)
}

/// Returns when the leader has to exchange orders and reports on HOMEs with a host.
async fn homes_turn(leader: &Leader, node: NodeId, ticks: &mut Interval, called: &Notify) {
    if let Some(earliest) = leader.copies.earliest_call(node) {
        sleep_until(earliest).await;
    }
    let is_needless = |state: &State| {
        loads::is_vacant(leader, state, node)
            && state.purges().is_empty()
            && state.fleet_purges().next().is_none()
            && leader.copies.has_reported(state, node, loads::VACANT_PAUSE)
    };
    loop {
        tokio::select! {
            () = called.notified() => return,
            _ = ticks.tick() => if !leader.raft.read(is_needless) { return },
        }
    }
}

impl Session {
    /// Talks to the host for as long as the task runs. Returns only if the node's address is
    /// malformed.
    pub(super) async fn run(mut self, address: String) {
        let channel = if self.leader.raft.read(Leader::is_large) {
            connect_with_rare_pings(&self.leader.identity, self.node, &address, false)
        } else {
            connect_node(&self.leader.identity, self.node, &address)
        };
        let Ok(channel) = channel else {
            tracing::error!(node.id = self.node.0, address, "the node's address is malformed");
            return;
        };
        let mut backoff: Backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let began = Instant::now();
            let leader = self.leader.clone();
            let node = self.node;
            let changes = self.changes.clone();
            let addressee =
                Addressee { term: self.term, node_id: self.node.0, epoch: self.epoch.0 };
            let ended = tokio::select! {
                ended = self.exchange(channel.clone()) => ended,
                never = models::run(&leader, channel.clone(), addressee, &changes) => never,
                never = loads::run(&leader, node, channel.clone()) => never,
                never = builds::run(&leader, host_client(channel.clone()), addressee) => never,
            };
            if let Err(status) = ended {
                tracing::debug!(node.id = self.node.0, %status, "session with a host ended");
                self.leader.observed.note_answer(self.node, Err(status.message().to_owned()));
            }
            // Double the pause for a host that does not answer, and start over after a session that
            // lasted.
            if began.elapsed() > RETRY_MAX {
                backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }

    async fn exchange(&mut self, channel: Channel) -> Result<(), Status> {
        let mut client = host_client(channel);
        // Step 1. The complete assignment contains all changes that were posted before this line.
        // Later changes may be sent twice, which does no harm.
        self.forget_changes();
        let mut files = SentFiles::default();
        let read = |it: &State| (self.complete_assignment(it, &mut files), it.retries_parked());
        let ((mut sent, complete), retries_parked) = self.leader.raft.read(read);
        let mut standing = (complete.role, complete.certificates_ended);
        client.assign(complete).await?;
        self.leader.observed.note_answer(self.node, Ok(()));
        // Learn of lost HOMEs before any stop is confirmed. Otherwise an agent that is leaving
        // would fetch its HOME from a node that no longer has the HOME.
        self.sync_homes(&mut client).await?;
        let mut reports = joined(client.watch_observed(self.watch_request()).await?.into_inner());
        let mut check = Instant::now();
        let mut homes_due = tokio::time::interval(HOMES_PAUSE);
        let homes_called = self.leader.copies.calls(self.node);
        let (mut unused, mut heard) = (Vec::new(), Some(BTreeSet::new()));
        let mut installed = InstalledRuntimes::new();
        let mut starting = BTreeSet::new();
        // This setting is part of every assignment, so a change leads back to step 1.
        while self.leader.raft.read(State::retries_parked) == retries_parked {
            tokio::select! {
                () = self.changes.changed() => {
                    let keys = self.changes.take();
                    let read = |it: &_| self.changed_assignment(it, &keys, &mut sent, &mut files);
                    if let Some(changed) = self.leader.raft.read(read) {
                        client.assign(changed).await?;
                    }
                }
                Ok(()) = self.members.changed() => {
                    let members = self.members.borrow_and_update().clone();
                    client.assign(AssignRequest { members, ..self.request() }).await?;
                }
                Ok(()) = self.removals.changed() => {
                    let nodes = Some(self.leader.raft.read(|state| self.nodes(state)));
                    client.assign(AssignRequest { nodes, ..self.request() }).await?;
                }
                report = reports.next() => {
                    let Some(mut report) = report.transpose()? else { return Ok(()) };
                    // A command that sees the end of a stop must find the event of its kill.
                    self.report_ends(&report.observations, true).await;
                    self.store(&report.observations, &sent, &mut heard);
                    track_starts(&mut starting, &report.observations);
                    self.leader.observed.note_paces(self.node, take(&mut report.paces));
                    self.record_reports(&report.observations).await;
                    if report.observations.is_empty() {
                        self.note_installation(&mut report);
                        // The first empty report follows the reports on all agents of
                        // the host, so step 2 is complete.
                        if let Some(heard) = heard.take() {
                            let is_known = |id: &AgentId| sent.contains(id) || heard.contains(id);
                            self.leader.observed.end_first_report(self.node, is_known);
                        }
                        unused = report.unused;
                        self.release_ports(&unused).await;
                        installed = convert::parse_installed(report.installed)?;
                        self.record_installed(&installed).await;
                    }
                }
                Ok(()) = self.settings.changed() => {}
                () = homes_turn(&self.leader, self.node, &mut homes_due, &homes_called) => {
                    self.sync_homes(&mut client).await?;
                    continue;
                }
                () = sleep_until(check) => {
                    let mut is_open = self.send_standing(&mut client, &mut standing).await?;
                    is_open |= self.send_needs(&mut client, &starting).await?;
                    is_open |= self.retry_records(&sent, &unused, &installed).await;
                    check = Instant::now() + if is_open { RETRY_RECORDS } else { FULL_PASS };
                    continue;
                }
            }
            check = check.min(Instant::now() + RETRY_RECORDS);
        }
        Ok(())
    }

    /// Takes the facts about the node's runtimes out of a report.
    fn note_installation(&self, report: &mut WatchObservedResponse) {
        self.leader.observed.note_channels(self.node, take(&mut report.channels));
        self.leader.observed.note_tuning(self.node, take(&mut report.tuning));
        self.leader.observed.note_definitions(self.node, take(&mut report.definitions));
    }

    fn forget_changes(&mut self) {
        self.changes.take();
        self.members.mark_unchanged();
        self.removals.mark_unchanged();
    }

    /// Tells the host of the work that waits for its `starting` agents. Returns whether any start.
    async fn send_needs(
        &self,
        client: &mut AgentHostServiceClient<Channel>,
        starting: &BTreeSet<AgentId>,
    ) -> Result<bool, Status> {
        let needs = self.leader.raft.read(|state| self.needs(state, starting));
        if needs.iter().any(|need| need.waited_ms.is_some()) {
            client.assign(AssignRequest { needs, ..self.request() }).await?;
        }
        Ok(!starting.is_empty())
    }

    /// Tells the host its role, and whether certificates are ended, if they differ from `sent`.
    /// Returns whether a further role follows once Raft has removed the node.
    async fn send_standing(
        &self,
        client: &mut AgentHostServiceClient<Channel>,
        sent: &mut (i32, Option<bool>),
    ) -> Result<bool, Status> {
        let now = self
            .leader
            .raft
            .read(|state| (self.role(state).into(), Some(state.certificates_ended().is_some())));
        if now != *sent {
            let (role, certificates_ended) = now;
            client.assign(AssignRequest { role, certificates_ended, ..self.request() }).await?;
            *sent = now;
        }
        let wanted = self.leader.raft.read(|state| state.nodes().get(&self.node).map(|it| it.role));
        Ok(wanted.is_some_and(|role| i32::from(convert::role(role)) != sent.0))
    }

    /// Tells the host which copies of HOMEs to keep, and stores its report on HOMEs and copies.
    async fn sync_homes(&self, client: &mut AgentHostServiceClient<Channel>) -> Result<(), Status> {
        let copies = &self.leader.copies;
        let keepers: Option<Keepers> = copies.keepers_for(self.node);
        let (orders, superseded, purges) = self.leader.raft.read(|state| {
            let purges = self.purges(state);
            (copies.orders(state, self.node), copies.superseded(state, self.node), purges)
        });
        let fleet_purges: BTreeMap<String, u32> = self.leader.raft.read(|it| self.fleet_purges(it));
        let request = SyncHomesRequest {
            term: self.term,
            node_id: self.node.0,
            epoch: self.epoch.0,
            permission_key: permission::key(&self.leader.agent_token_key, self.node),
            readers: Some(self.leader.raft.read(|state| copies.readers(state, self.node))),
            copies: orders,
            // An order of the previous leader could bring purged files back.
            is_undecided: keepers.is_none() && purges.is_empty() && fleet_purges.is_empty(),
            keepers: keepers.or(Some(Keepers { nodes: Vec::new(), are_available: true })),
            superseded,
            abandoned: self.leader.raft.read(|state| copies.abandoned_on(state, self.node)),
            with_losses: copies.with_losses(self.node),
            room: Some(self.leader.raft.read(|state| copies.room_orders(state, self.node))),
            purges,
            fleet_purges,
            histories_version: copies.histories_version(self.node),
            homes_version: copies.homes_version(self.node),
        };
        let response: SyncHomesResponse = client.sync_homes(request).await?.into_inner();
        if let Some(histories) = response.histories {
            copies.report_histories(self.node, histories);
        }
        copies.report_room(self.node, response.room);
        let changes = response.changes.as_ref();
        let is_news: bool =
            copies.report(self.node, response.homes, response.homes_version, changes);
        if is_news {
            self.leader.driver.wake(&[Topic::Homes]);
        }
        let compares: bool = is_news || copies.has_refusal(self.node);
        self.report_newer_states(compares, &response.with_further_writes).await;
        self.report_homes_lost(&response.missing).await;
        self.confirm_purged(&response.purged).await;
        if let Err(status) = self.confirm_fleets(&response.purged_fleets).await {
            tracing::warn!(%status, "could not record an erased fleet; trying again");
        }
        Ok(())
    }

    /// Returns the nodes of the cluster.
    fn nodes(&self, state: &State) -> Nodes {
        // A node's number is the index of the log entry that admitted the node. Raft announces an
        // index after it has changed the state, so the list has every node up to that number.
        let last = *self.leader.raft.applied_index().borrow();
        Nodes { node_ids: state.nodes().keys().map(|node| node.0).collect(), last }
    }

    fn watch_request(&self) -> WatchObservedRequest {
        WatchObservedRequest { term: self.term, node_id: self.node.0, epoch: self.epoch.0 }
    }

    fn request(&self) -> AssignRequest {
        AssignRequest {
            term: self.term,
            node_id: self.node.0,
            epoch: self.epoch.0,
            number: MESSAGES.fetch_add(1, Ordering::Relaxed) + 1,
            ..AssignRequest::default()
        }
    }

    fn assignment(&self, state: &State, agent: &Agent) -> Option<Assignment> {
        let fleet = state.fleets().get(&agent.id.fleet)?;
        let settings = state.settings(fleet, agent.base);
        let overlays = [settings.config.as_str(), agent.spec.config.as_str()];
        let config = config_merge::combine(overlays).ok()?.to_string();
        let token = agent_token(&self.leader.agent_token_key, &agent.id, agent.uid);
        let home = agent.placement.as_ref().and_then(|placement| placement.home);
        let secret = &self.leader.agent_token_key;
        self.leader.copies.permit_arrival(agent);
        self.leader.copies.expect_files(agent);
        let home = home.and_then(|source| home_source(state, secret, agent, source, self.node));
        let mut assignment = assignment(agent, config, token, home)?;
        add_environment(state, agent, &mut assignment);
        self.leader.runtimes.map_bot(&agent.id, &mut assignment);
        let secrets = self.secrets(state, fleet, settings.secrets_of(&agent.spec), assignment.run);
        let purged_below_uid = state.purges().get(&agent.id).map_or(0, |purge| purge.below_uid);
        // A purged agent is being deleted, and keeps its files until it has stopped.
        let purged_below_uid = if agent.uid < purged_below_uid { 0 } else { purged_below_uid };
        let skips_test = skips_test(state, fleet, &settings.config, agent);
        let model_api =
            fleet.models.route_of(&agent.spec).map_or(0, |it| models_api(it.api).into());
        let model = agent.spec.model.split_once('/').unwrap_or_default().1;
        let provider: Option<&str> = fleet
            .models
            .route_of(&agent.spec)
            .and_then(|it| super::changes::provider(fleet, it, model));
        let may_delegate = state.may_delegate(&fleet.name);
        let build = builds::name(secret, state, agent, &agent.spec);
        Some(Assignment {
            build: build.inspect(|_| self.leader.copies.builds.note_use()).unwrap_or_default(),
            secrets,
            purged_below_uid,
            skips_test,
            model_api,
            model_provider_url: provider.unwrap_or_default().to_owned(),
            may_delegate,
            last_erasure: state.last_erasure(&agent.id),
            last_protection: state.last_protection(&agent.id),
            is_bounded: fleet.bounds().is_some(),
            tcp_routes: fleet_proto::convert::models::tcp_routes(&fleet.models),
            is_separated: true,
            parked_retry_ms: state.retries_parked().then_some(self.leader.timers.parked_retry_ms),
            swap_beside_limit: Some(false),
            ..assignment
        })
    }

    /// Returns the secrets with these numbers of values; none if there are none. Only an agent that
    /// is to run gets the values.
    fn secrets(
        &self,
        state: &State,
        fleet: &Fleet,
        versions: BTreeMap<SecretName, u64>,
        runs: bool,
    ) -> Option<AgentSecrets> {
        if versions.is_empty() {
            return None;
        }
        let value = |(name, version): (&SecretName, &u64)| {
            let secret = state.secret(&fleet.name, name)?.with_version(*version)?;
            let value = open(&self.leader.secrets.sealing, &secret);
            if value.is_none() {
                tracing::error!(fleet = %fleet.name, secret = %name, "cannot decrypt a secret; set it again");
            }
            Some((name.to_string(), value?))
        };
        Some(AgentSecrets {
            values: versions.iter().filter(|_| runs).filter_map(value).collect(),
            versions: versions.iter().map(|(name, version)| (name.to_string(), *version)).collect(),
        })
    }

    /// Returns whether the host must know of an agent, because the agent is to run there, its
    /// stop has to be confirmed, or its HOME is to be fetched.
    fn concerns(&self, agent: &Agent) -> bool {
        agent.placement.as_ref().is_some_and(|placement| {
            let stopping = placement.evicting || agent.lifecycle == Lifecycle::Deleting;
            // The host of a stopped agent fetches its HOME after a move.
            let has_moved = placement.home.is_some() || placement.expects_home;
            let is_needed = agent.desired == Desired::Running || has_moved;
            placement.node == self.node && (is_needed || stopping)
        })
    }

    /// Returns the complete assignment for the host, and the agents in it.
    fn complete_assignment(
        &self,
        state: &State,
        files: &mut SentFiles,
    ) -> (BTreeSet<AgentId>, AssignRequest) {
        let agents = state.placed_on(self.node).filter_map(|id| state.agent(id));
        let agents: Vec<&Agent> = agents.filter(|agent| self.concerns(agent)).collect();
        let put = agents.iter().filter_map(|agent| self.assignment(state, agent)).collect();
        let sent = agents.iter().map(|agent| agent.id.clone()).collect();
        let kept = state.quarantined(self.node).map(|kept| port_block(kept.block));
        let quarantined = Some(Quarantined { blocks: kept.collect() });
        let mut request = AssignRequest {
            complete: true,
            put,
            members: members(state),
            quarantined,
            role: self.role(state).into(),
            certificates_ended: Some(state.certificates_ended().is_some()),
            nodes: Some(self.nodes(state)),
            ..self.request()
        };
        files.add_contents(state, &mut request);
        self.add_needs(state, &mut request);
        (sent, request)
    }

    /// Returns the role in which the host is to run.
    ///
    /// A voter that was made a worker goes on as a voter until Raft has removed it, because its
    /// vote may be needed for the removal. The same holds for a learner, which may be about to get
    /// a vote.
    fn role(&self, state: &State) -> v1::Role {
        let is_member = || {
            let status = self.leader.raft.status();
            status.voters.contains(&self.node) || status.learners.contains(&self.node)
        };
        let role = state.nodes().get(&self.node).map(|node| node.role);
        match role {
            Some(Role::Worker) if is_member() => v1::Role::Voter,
            role => role.map_or(v1::Role::Unspecified, convert::role),
        }
    }

    /// Returns the orders that follow from the changed records; none if the host need not know of
    /// any.
    fn changed_assignment(
        &self,
        state: &State,
        keys: &BTreeSet<Key>,
        sent: &mut BTreeSet<AgentId>,
        files: &mut SentFiles,
    ) -> Option<AssignRequest> {
        let mut request = self.request();
        for key in keys {
            match key {
                Key::Quarantine(node, base) if *node == self.node => match state.record(key) {
                    Some(Record::Quarantine(kept)) => request.kept.push(port_block(kept.block)),
                    _ => request.freed.push(u32::from(*base)),
                },
                Key::Agent(id) => {
                    let agent = state.agent(id);
                    let here = agent.filter(|agent| {
                        let placed = agent.placement.as_ref().is_some_and(|p| p.node == self.node);
                        placed && (self.concerns(agent) || sent.contains(id))
                    });
                    match here.and_then(|agent| self.assignment(state, agent)) {
                        Some(assignment) => {
                            sent.insert(id.clone());
                            request.put.push(assignment);
                        }
                        None if sent.remove(id) => request.remove.push(agent_key(id)),
                        None => {}
                    }
                }
                _ => {}
            }
        }
        files.add_contents(state, &mut request);
        self.add_needs(state, &mut request);
        let empty = request.put.is_empty()
            && request.remove.is_empty()
            && request.kept.is_empty()
            && request.freed.is_empty();
        (!empty).then_some(request)
    }

    /// Stores the reports on current placements.
    ///
    /// Reports on earlier placements are dropped, because they must not hide the reports of the
    /// node on which the agent is now.
    fn store(
        &self,
        observations: &[Observation],
        sent: &BTreeSet<AgentId>,
        heard: &mut Option<BTreeSet<AgentId>>,
    ) {
        let current = |state: &State, observation: &Observation| {
            let id = parse_agent(&observation.fleet, &observation.agent).ok()?;
            let agent = state.agent(&id)?;
            let here = agent.placement.as_ref()?.node == self.node;
            (here && is_about(observation, agent)).then(|| (id, observation.clone()))
        };
        let current: Vec<_> = self
            .leader
            .raft
            .read(|state| observations.iter().filter_map(|o| current(state, o)).collect());
        if current.iter().any(|it| it.1.message == fleet_proto::convert::build::AWAITED) {
            self.leader.copies.builds.calls(self.node).notify_one();
        }
        heard.iter_mut().for_each(|heard| heard.extend(current.iter().map(|it| it.0.clone())));
        self.leader.observed.store(self.node, current, |id| !sent.contains(id));
        self.leader.driver.wake(&[Topic::Reports]);
    }
}
