//! `fleet.v1.HomeService`, and what the other services say about HOMEs.

use std::{pin::Pin, time::Duration};

use fleet_client::connect_node;
use fleet_control::leader::homes::copies::{Found, ReadPermit, home_source};
use fleet_core::{
    AcceptHome, Agent, FleetRejection, NodeStatus, Operation, PurgeHome, Rejection, State,
    commands::{NoteWrites, WritesNote},
    model::ReplacementStage,
    scheduler::pending::waits_for_home,
};
use fleet_proto::{
    convert::{api::timestamp, host::agent_key, placement::seconds},
    error::{from_rejection, status},
    host::{self, ListPointsRequest, Point, agent_host_service_client::AgentHostServiceClient},
    resource,
    v1::{
        self, AcceptHomeRequest, AcceptHomeResponse, ExportHomeRequest, ExportHomeResponse,
        HomeCopy, HomeState, ImportHomeRequest, ImportHomeResponse, ListHomesRequest,
        ListHomesResponse, PurgeHomeRequest, PurgeHomeResponse, RestoreHomeRequest,
        RestoreHomeResponse, home_replacement::Stage, home_service_server::HomeService,
    },
};
use fleet_types::{AgentId, NodeId, Timestamp, units::rounded_size};
use futures::{
    Stream, StreamExt, TryStreamExt,
    future::{join_all, pending},
    stream,
};
use tokio::sync::oneshot;
use tonic::{Code, Status, Streaming, transport::Channel};

use super::{Api, home_waits::HomeWait, node_names::node_name};

/// Longest time to wait for a node's list of HOMEs.
pub(crate) const LIST_MAX: Duration = Duration::from_secs(5);

/// A node with its name, and a client for its host.
pub(super) struct HostOf {
    pub(super) node: NodeId,
    pub(super) name: String,
    pub(super) client: AgentHostServiceClient<Channel>,
}

pub(crate) fn refused(reason: &str, message: String, agent: &AgentId) -> Status {
    let name = resource::agent(agent);
    status(Code::FailedPrecondition, reason, message, &[("agent", &name)])
}

fn shown(node: NodeId, name: &str, point: &Point, current: bool) -> HomeState {
    // A node dates its HOME with the present time, which is true only while the agent is there.
    let is_dated = current || point.name != "home";
    HomeState {
        node: format!("nodes/{node}"),
        node_display_name: name.into(),
        state: point.name.clone(),
        time: is_dated.then(|| timestamp(Timestamp(point.at_ms))),
        generation: point.generation,
        bytes: point.bytes,
        current,
    }
}

/// Adds the latest replacement of its HOME to an agent.
fn show_replacement(state: &State, agent: &Agent, shown: &mut v1::Agent) {
    let Some(progress) = agent.replacement.as_ref().map(|it| it.progress.clone()) else { return };
    let stage = match progress.stage {
        ReplacementStage::Installing => Stage::Installing,
        ReplacementStage::Copying => Stage::Copying,
        ReplacementStage::Done => Stage::Done,
        ReplacementStage::Uncopied => Stage::Uncopied,
        ReplacementStage::Failed => Stage::Failed,
    };
    if stage == Stage::Installing && shown.state_message.is_empty() {
        shown.state_message = "its HOME is being replaced".into();
    }
    shown.home_replacement = Some(v1::HomeReplacement {
        stage: stage.into(),
        node_display_name: progress.node.map(|node| node_name(state, node)).unwrap_or_default(),
        replaced_state: progress.replaced,
        code: progress.code,
        reason: progress.reason,
        message: progress.message,
    });
}

/// Names the other nodes whose copies the leader cannot see, so that nobody accepts a loss that a
/// repair would avoid. Returns an empty text if there are none.
fn copies_out_of_reach(state: &State, agent: &Agent) -> String {
    const NAMED_MAX: usize = 5;
    let former: Option<NodeId> = agent.former.map(|(node, _)| node);
    let others = state.nodes().values().filter(|node| Some(node.id) != former);
    let absent = others.filter(|node| node.health.absent_since.is_some());
    let names: Vec<&str> = absent.map(|node| node.name.as_str()).take(NAMED_MAX).collect();
    if names.is_empty() {
        return String::new();
    }
    format!(
        ". A newer copy may be on a node that is out of reach, so first repair {}",
        names.join(", ")
    )
}

impl Api {
    /// Adds the copies of its HOME to an agent, and says how old they are if the agent waits for
    /// that reason.
    pub(super) fn complete_homes(&self, state: &State, agent: &Agent, shown: &mut v1::Agent) {
        let found = self.copies.of(agent);
        // A copy of generation 0 is not complete. The agent shows such a copy only with a problem.
        let is_complete = |found: &&Found| found.report.generation > 0;
        let is_shown = |found: &&Found| is_complete(found) || !found.report.problem.is_empty();
        let copies = found.iter().filter(|found| found.report.is_copy);
        let copy = |found: &Found| HomeCopy {
            node: format!("nodes/{}", found.node),
            node_display_name: node_name(state, found.node),
            age_ms: found.age_ms,
            bytes: found.report.bytes,
            problem: found.report.problem.clone(),
            left_out: found.report.left_out.clone(),
            is_listed: fleet_control::leader::homes::copies::is_listed(agent, found.node),
        };
        shown.home_copies = copies.filter(is_shown).map(copy).collect();
        shown.home_copies.sort_by_key(|copy| copy.age_ms);
        shown.uncopied_answers = self.copies.uncopied_of(agent);
        shown.newer_home_node =
            agent.writes().newer_on.map(|it| node_name(state, it)).unwrap_or_default();
        show_replacement(state, agent, shown);
        if let Some(way) = self.way_back(state, agent) {
            shown.state_message += &format!("; {way}");
        }
        if !waits_for_home(agent) {
            return;
        }
        let wait = HomeWait::of(state, &self.copies, agent);
        if let Some(cause) = wait.cause() {
            shown.state_message = cause;
        }
        shown.state_message += &copies_out_of_reach(state, agent);
        shown.state_message += &format!(
            ". Bring its node back, or let it start with {}: `fleet-cluster agent home accept {}`",
            wait.fallback(),
            agent.id
        );
        if let Some(backups) = state.backups().filter(|it| it.complete > agent.created) {
            let behind = seconds(agent.left.0.saturating_sub(backups.complete.0));
            shown.state_message += &format!(
                ". Or use the backup, which lacks at most the last {behind}: `fleet-cluster backup restore {}`",
                agent.id
            );
        }
    }

    pub(super) fn host_of(&self, state: &State, node: NodeId) -> Option<HostOf> {
        let node = state.nodes().get(&node)?;
        let channel = connect_node(&self.identity, node.id, &node.address.peer).ok()?;
        let client = AgentHostServiceClient::new(channel);
        Some(HostOf { node: node.id, name: node.name.to_string(), client })
    }

    /// Returns the host with the newest state of a name that is on no node, and whether that state
    /// is a copy.
    fn left_behind(&self, state: &State, id: &AgentId) -> Option<(HostOf, bool)> {
        if state.agent(id).is_some_and(|agent| agent.placement.is_some()) {
            return None;
        }
        let newest = self.copies.known(state, [id].into_iter()).newest_of(state, id)?;
        Some((self.host_of(state, newest.node)?, newest.is_copy))
    }

    /// Returns an agent and the host of its node.
    pub(super) async fn placed(&self, id: &AgentId) -> Result<(Agent, HostOf), Status> {
        let found = self.store.read(|state| {
            let agent = state.agent(id)?.clone();
            let host = agent.placement.as_ref().and_then(|it| self.host_of(state, it.node));
            Some((agent, host))
        });
        let unknown = || from_rejection(&Rejection::AgentUnknown(id.clone()));
        let (agent, host) = found.await?.ok_or_else(unknown)?;
        let host = host.ok_or_else(|| {
            let why = format!("agent {id} has no node now; `fleet-cluster agent home list {id}` shows whether any node has its HOME");
            refused("AGENT_NOT_PLACED", why, id)
        })?;
        Ok((agent, host))
    }
}

/// Returns the bytes that a fleet's bound allows a new HOME, and the refusal for a larger HOME.
pub(super) fn home_bound(state: &State, agent: &Agent) -> Option<(u64, Status)> {
    let bound: u64 = state.fleets().get(&agent.id.fleet)?.bounds()?.disk_bytes;
    let limit: u64 = agent.wanted().limits.home_bytes;
    let excess: String = format!(
        "the new HOME is larger than the {} of agent {}: leave files out, raise its --home-size",
        rounded_size(limit),
        agent.id.agent
    );
    let refusal: FleetRejection =
        FleetRejection::Exceeded { bound: "disk_bytes", most: rounded_size(bound), excess };
    (bound > 0).then(|| (limit, from_rejection(&Rejection::Fleet(agent.id.fleet.clone(), refusal))))
}

/// The parts of a tar archive.
pub(crate) struct Archive(pub(crate) stream::BoxStream<'static, Result<Vec<u8>, Status>>);

/// An archive that an operator sends, and the signal that the stream broke.
type Incoming = (Archive, oneshot::Sender<Status>);

/// Returns the next part of an archive for the host, and nothing at the archive's end.
///
/// A broken stream gets no end, because a part of an archive can look like a whole one. The caller
/// then cancels the call to the host.
async fn forward((mut parts, broken): Incoming) -> Option<(host::ImportHomeRequest, Incoming)> {
    match parts.0.try_next().await {
        Ok(part) => {
            let data = part?;
            let part = host::ImportHomeRequest { data, ..host::ImportHomeRequest::default() };
            Some((part, (parts, broken)))
        }
        Err(status) => {
            // This fails if the host has refused the archive already.
            let _ = broken.send(status);
            pending().await
        }
    }
}

impl Api {
    /// Returns the progress of a purge, and asks the nodes that must still erase files for news.
    pub(crate) fn home_purge_progress(&self, state: &State, id: &AgentId) -> PurgeHomeResponse {
        let backup_location = state.backups().map(|it| it.target.location.clone());
        let backup_location = backup_location.unwrap_or_default();
        let mut progress = PurgeHomeResponse { backup_location, ..Default::default() };
        let nodes = state.purges().get(id).into_iter().flat_map(|purge| &purge.nodes);
        for node in nodes.filter_map(|node| state.nodes().get(node)) {
            if node.status == NodeStatus::Active {
                self.copies.call(node.id);
                progress.erasing_nodes.push(node.name.to_string());
            } else {
                progress.down_nodes.push(node.name.to_string());
            }
        }
        progress
    }

    /// Lets a host install a state of some node. Returns the name of the replaced state.
    pub(crate) async fn restore_state(
        &self,
        agent: &Agent,
        host: &mut HostOf,
        (from, point): (NodeId, String),
        replacement: u64,
    ) -> Result<String, Status> {
        self.copies.expect_files(agent);
        let source = self.raft.read(|state| {
            let secret = &self.secrets.agent_token_key;
            let removed = || from_rejection(&Rejection::NodeUnknown(from));
            let remote = || home_source(state, secret, agent, from, host.node).ok_or_else(removed);
            (from != host.node).then(remote).transpose()
        })?;
        let permit: ReadPermit = ReadPermit::default();
        self.copies.permit(&permit, &agent.id, from, host.node);
        let restore = host::RestorePointRequest {
            agent: Some(agent_key(&agent.id)),
            point,
            source,
            uid: agent.uid,
            generation: agent.generation.0,
            replacement,
            is_upload: false,
        };
        Ok(host.client.restore_point(restore).await?.into_inner().replaced)
    }

    /// Sends an archive to a host, which installs it at once unless it belongs to a `replacement`.
    pub(crate) async fn send_archive(
        &self,
        agent: &Agent,
        host: &mut HostOf,
        parts: Archive,
        replacement: u64,
    ) -> Result<host::ImportHomeResponse, Status> {
        self.copies.expect_files(agent);
        let (bytes_max, too_large): (Option<u64>, Option<Status>) =
            self.raft.read(|state| home_bound(state, agent)).unzip();
        let explain = |refusal: Status| {
            too_large.filter(|_| refusal.message().contains("larger than HOME")).unwrap_or(refusal)
        };
        let first = host::ImportHomeRequest {
            bytes_max: bytes_max.unwrap_or(0),
            agent: Some(agent_key(&agent.id)),
            uid: agent.uid,
            generation: agent.generation.0,
            data: Vec::new(),
            replacement,
        };
        let (broken, breaks) = oneshot::channel();
        let archive = stream::iter([first]).chain(stream::unfold((parts, broken), forward));
        tokio::select! {
            done = host.client.import_home(archive) => Ok(done.map_err(explain)?.into_inner()),
            Ok(status) = breaks => Err(status),
        }
    }
}

type Parts = Pin<Box<dyn Stream<Item = Result<ExportHomeResponse, Status>> + Send>>;

#[fleet_proto::service]
impl HomeService for Api {
    async fn list_homes(&self, request: ListHomesRequest) -> Result<ListHomesResponse, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        let hosts = self.store.read(|state| {
            let up = state.nodes().values().filter(|node| node.status == NodeStatus::Active);
            let hosts: Vec<HostOf> = up.filter_map(|it| self.host_of(state, it.id)).collect();
            let placed = state.agent(&id).and_then(|agent| agent.placement.as_ref());
            (hosts, placed.map(|placement| placement.node))
        });
        let (hosts, placed) = hosts.await?;
        let ask = |mut host: HostOf| {
            let request = ListPointsRequest { agent: Some(agent_key(&id)) };
            async move {
                let answer = tokio::time::timeout(LIST_MAX, host.client.list_points(request));
                (host.node, host.name, answer.await)
            }
        };
        let mut response = ListHomesResponse::default();
        for (node, name, answer) in join_all(hosts.into_iter().map(ask)).await {
            let Ok(Ok(answer)) = answer else {
                response.silent_nodes.push(name);
                continue;
            };
            let points = answer.into_inner().points;
            response.states.extend(points.iter().map(|point| {
                shown(node, &name, point, placed == Some(node) && point.name == "home")
            }));
        }
        let age = |state: &HomeState| state.time.map_or(0, |time| -time.seconds);
        response.states.sort_by_key(|state| (!state.current, age(state)));
        Ok(response)
    }

    async fn dismiss_loss(
        &self,
        request: v1::DismissLossRequest,
    ) -> Result<v1::DismissLossResponse, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        let has_note = |it: &Agent| it.writes().loss.is_some() || it.writes().newer_on.is_some();
        let look = |state: &State| state.agent(&id).map(|it| (it.generation, has_note(it)));
        let unknown = || from_rejection(&Rejection::AgentUnknown(id.clone()));
        let (generation, had_note) = self.store.read(look).await?.ok_or_else(unknown)?;
        let note =
            NoteWrites { agents: vec![(id.clone(), generation)], note: WritesNote::Dismissed };
        self.store.change(&request.request_id, &request, Operation::NoteWrites(note)).await?;
        let dismissed = had_note && self.raft.read(look).is_some_and(|it| !it.1);
        Ok(v1::DismissLossResponse { dismissed })
    }

    async fn accept_home(&self, request: AcceptHomeRequest) -> Result<AcceptHomeResponse, Status> {
        let agent = resource::parse_agent("name", &request.name)?;
        let consequence = self.store.read(|state| {
            let waiting = state.agent(&agent).filter(|agent| waits_for_home(agent));
            waiting.map(|agent| {
                format!("starts with {}", HomeWait::of(state, &self.copies, agent).fallback())
            })
        });
        let consequence = consequence.await?.unwrap_or_default();
        let operation = Operation::AcceptHome(AcceptHome { agent });
        self.store.change(&request.request_id, &request, operation).await?;
        Ok(AcceptHomeResponse { consequence })
    }

    async fn get_import_rules(
        &self,
        request: v1::GetImportRulesRequest,
    ) -> Result<v1::GetImportRulesResponse, Status> {
        let runtime = request.runtime;
        let definition = runtime.parse().ok().and_then(|name| self.runtimes.get(&name));
        let rules = definition.and_then(|definition| definition.import_rules());
        rules.ok_or_else(|| {
            let why = format!(
                "no runtime {runtime:.60} has rules for an import: create the agent, and use \
                 `agent home import`"
            );
            fleet_proto::error::invalid_field("RUNTIME_UNKNOWN", "runtime", &runtime, why)
        })
    }

    async fn purge_home(&self, request: PurgeHomeRequest) -> Result<PurgeHomeResponse, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        let mut was_unknown = false;
        if !self.store.is_done(&request.request_id, &request).await? {
            was_unknown = self.raft.read(|state| {
                let is_named = state.agent(&id).is_some() || state.purges().contains_key(&id);
                !is_named && state.home_of(&id).is_none()
            });
            let operation = Operation::PurgeHome(PurgeHome { agent: id.clone() });
            self.store.change(&request.request_id, &request, operation).await?;
        }
        let progress = self.store.read(|state| self.home_purge_progress(state, &id)).await?;
        Ok(PurgeHomeResponse { was_unknown, ..progress })
    }

    async fn replace_home(
        &self,
        request: v1::ReplaceHomeRequest,
    ) -> Result<v1::ReplaceHomeResponse, Status> {
        self.begin_replacement(request).await?;
        Ok(v1::ReplaceHomeResponse {})
    }

    async fn upload_home(
        &self,
        request: Streaming<v1::UploadHomeRequest>,
    ) -> Result<v1::UploadHomeResponse, Status> {
        let entries = self.begin_upload(request).await?;
        Ok(v1::UploadHomeResponse { entries })
    }

    async fn list_home_files(
        &self,
        request: v1::ListHomeFilesRequest,
    ) -> Result<v1::ListHomeFilesResponse, Status> {
        self.list_files_of_home(request).await
    }

    async fn remove_home_files(
        &self,
        request: v1::RemoveHomeFilesRequest,
    ) -> Result<v1::RemoveHomeFilesResponse, Status> {
        self.remove_files_of_home(request).await
    }

    async fn restore_home(
        &self,
        request: RestoreHomeRequest,
    ) -> Result<RestoreHomeResponse, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        let from = self.node_id("node", &request.node).await?;
        let (agent, mut host) = self.placed(&id).await?;
        let replaced = self.restore_state(&agent, &mut host, (from, request.state), 0).await?;
        let point = Point { name: replaced, ..Point::default() };
        let replaced =
            (!point.name.is_empty()).then(|| shown(host.node, &host.name, &point, false));
        Ok(RestoreHomeResponse { replaced })
    }

    type ExportHomeStream = Parts;

    async fn export_home(&self, request: ExportHomeRequest) -> Result<Parts, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        let (mut host, is_copy) =
            match self.store.read(|state| self.left_behind(state, &id)).await? {
                Some(found) => found,
                None => (self.placed(&id).await?.1, false),
            };
        let point = if is_copy { "copy".into() } else { String::new() };
        let export = host::ExportHomeRequest { agent: Some(agent_key(&id)), point };
        let parts = host.client.export_home(export).await?.into_inner();
        let parts = parts.map(|part| part.map(|part| ExportHomeResponse { data: part.data }));
        Ok(Box::pin(parts))
    }

    async fn import_home(
        &self,
        mut parts: Streaming<ImportHomeRequest>,
    ) -> Result<ImportHomeResponse, Status> {
        let missing = || Status::invalid_argument("the first message must name the agent");
        let first = parts.message().await?.ok_or_else(missing)?;
        let id = resource::parse_agent("name", &first.name)?;
        let (agent, mut host) = self.placed(&id).await?;
        let archive = stream::iter([Ok(first.data)]).chain(parts.map_ok(|part| part.data));
        let imported = self.send_archive(&agent, &mut host, Archive(archive.boxed()), 0).await?;
        let point = Point { name: imported.replaced, ..Point::default() };
        let replaced =
            (!point.name.is_empty()).then(|| shown(host.node, &host.name, &point, false));
        Ok(ImportHomeResponse { entries: imported.entries, replaced })
    }
}
