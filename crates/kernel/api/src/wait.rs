//! `fleet.v1.WaitService`: runs the waits of `fleet_client::wait` on the leader's state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_client::wait::{
    Source, Standing, Verdict, Visit, Wait, Waiting, into_result, proves_access, proves_bots,
    shorten,
};
use fleet_control::{
    auth::caller::Caller,
    network::waits::WAITED_HEADER,
    proposer::{not_leader, stated_ids},
};
use fleet_core::{
    Rejection, State,
    model::{Ending, GrantRole},
    scheduler::condition::Reason,
};
use fleet_proto::{
    convert,
    error::{from_rejection, invalid_field, status},
    resource,
    v1::{
        self, PurgeFleetResponse, WatchWaitResponse, change_service_server::ChangeService,
        wait_service_server::WaitService,
    },
};
use fleet_runtime::clock;
use fleet_types::FleetName;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::time::Instant;
use tonic::{Code, Request, Status};

use crate::{Api, agent::for_role, domain::Certified};

/// Most agents that are read at once, because commands wait while the state is read.
const READ_MAX: usize = 250;
/// Time for which a bot counts as new, so that a wait tries it even while it rests.
const NEW_BOT_MS: u64 = 3_600_000;
/// Most open waits of one caller: a quarter of the streams between two nodes.
const WAITS_PER_CALLER_MAX: usize = 256;

/// The state and the reports of this node, while it leads.
struct Leader {
    api: Arc<Api>,
    /// Beginning of a wait in which the models of bots must answer; none for other waits.
    proves_bots_since: Option<Instant>,
    /// Role of the caller that waits.
    role: GrantRole,
    /// True for the wait of an apply, which fails for any agent that does not serve.
    must_serve: bool,
    /// True if the agents need the certificates of their host names, and their present routes.
    proves_access: bool,
    /// The index of the log at the beginning of the wait.
    index: u64,
    /// The names in the nodes' own certificates at the beginning of such a wait.
    certified: Certified,
    /// The fleets in which this wait has begun the trial of a gateway.
    tried_fleets: Mutex<BTreeSet<FleetName>>,
    /// The awaited purge, if the call has stated the id of its fleet.
    ending: Option<Ending>,
    /// Counts the wait against the limit of its caller.
    slot: Arc<()>,
}

impl Leader {
    /// Begins the trial of a bot's gateway, and returns whether it has begun.
    ///
    /// The trial starts a bot that rests. So of the resting bots that others have tried a change
    /// for, only one of each fleet has a trial.
    fn try_gateway(&self, state: &State, agent: &fleet_core::Agent) -> bool {
        let is_new: bool = match agent.rolled.0 {
            0 => clock::cluster_now().0.abs_diff(agent.created.0) < NEW_BOT_MS,
            _ => agent.edits.as_ref().is_some_and(|edits| edits.tried == agent.rolled),
        };
        let rests: bool = self.api.observed.report_on(agent, |it| it.is_resting) == Some(true);
        let mut tried = self.tried_fleets.lock().expect("no holder panics");
        let is_spared: bool = rests && !is_new && tried.contains(&agent.id.fleet);
        let has_begun: bool = !is_spared && self.api.trials().try_gateway(state, agent);
        if has_begun {
            tried.insert(agent.id.fleet.clone());
        }
        has_begun
    }

    /// Returns the standing of an agent to which the cluster still owes a certificate or a route.
    fn lack(&self, state: &State, agent: &fleet_core::Agent) -> Option<Standing> {
        self.proves_access.then_some(())?;
        self.api.uncertified(state, &agent.spec, &self.certified).or_else(|| {
            state.fleets().get(&agent.id.fleet).filter(|it| !it.models.routes.is_empty())?;
            let node = self.api.meters.node_with_old_routes(state, agent, self.index)?;
            Some(Standing::Waits(format!("node {node} has yet to get its routes and budgets")))
        })
    }

    /// Returns an agent for the wait, and begins the trials that a bot still owes.
    fn show(&self, state: &State, agent: &fleet_core::Agent) -> v1::Agent {
        let trials = self.proves_bots_since.map(|_| self.api.trials());
        if let Some(trials) = &trials {
            trials.try_bot(state, agent, self.proves_bots_since);
        }
        let mut shown = self.api.show_agent(state, agent);
        if self.must_serve
            && state.fleets().get(&agent.id.fleet).is_some_and(|it| state.trials_ignore_chats(it))
            && let Some(told) = &mut shown.condition
            && told.reason() == v1::agent_condition::Reason::MessagesFailing
        {
            // The failures may be the fault of callers. They must not hide another obstacle.
            let mut condition = self.api.condition(state, agent);
            condition.findings.retain(|it| it.reason != Reason::MessagesFailing);
            let model_trial = told.model_trial.take();
            *told = v1::AgentCondition { model_trial, ..convert::condition::condition(&condition) };
        }
        if shown.state() == v1::agent::State::Ready
            && let Some(trial) = shown.condition.as_mut().and_then(|it| it.model_trial.as_mut())
            && trial.state() == v1::model_trial::State::Answered
            && trials.is_some()
            && self.try_gateway(state, agent)
        {
            *trial = fleet_control::leader::hosting::trials::pending();
        }
        for_role(shown, self.role)
    }
}

impl Source for Leader {
    const PAUSE: Duration = Duration::from_millis(50);

    fn now_seconds(&self) -> u64 {
        clock::cluster_now().0 / 1_000
    }

    fn open_waits(&self) -> u32 {
        // The service holds one further reference.
        convert::api::count(Arc::strong_count(&self.slot) - 1)
    }

    async fn names(&self, parent: &str) -> Result<Vec<String>, Status> {
        let fleet = resource::parse_fleet("parent", parent)?;
        let names = self.api.raft.read(|state| {
            state.fleets().get(&fleet)?;
            Some(state.fleet_agents(&fleet).map(|agent| resource::agent(&agent.id)).collect())
        });
        names.ok_or_else(|| from_rejection(&Rejection::FleetUnknown(fleet)))
    }

    async fn agents(&self, names: &[String], visit: &mut Visit<'_>) -> Result<(), Status> {
        let api = &self.api;
        if !api.raft.status().is_leader {
            return Err(not_leader(None));
        }
        for names in names.chunks(READ_MAX) {
            api.raft.read(|state| {
                names.iter().try_for_each(|name| {
                    let agent = state.agent(&resource::parse_agent("names", name)?);
                    let lack = agent.and_then(|agent| self.lack(state, agent));
                    visit(name, agent.map(|agent| self.show(state, agent)).as_ref(), lack)
                })
            })?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn change(&self, request: v1::GetChangeRequest) -> Result<Option<v1::Change>, Status> {
        let fleet: FleetName = resource::parse_fleet("fleet", &request.fleet)?;
        let found = self.api.get_change(Request::new(request)).await?.into_inner().change;
        Ok(found.map(|change| {
            if change.state() != v1::change::State::Done {
                return change;
            }
            let unconfirmed = self.api.raft.read(|it| self.api.unconfirmed_changes(it, &fleet));
            unconfirmed.into_iter().find(|it| it.number == change.number).unwrap_or(change)
        }))
    }

    async fn purge(&self, name: &str) -> Result<PurgeFleetResponse, Status> {
        let api = &self.api;
        let Ok(agent) = resource::parse_agent("name", name) else {
            let fleet = resource::parse_fleet("name", name)?;
            return api
                .store
                .read(|state| api.purge_result(state, &fleet, self.ending.as_ref()))
                .await;
        };
        let home = api.store.read(|state| api.home_purge_progress(state, &agent)).await?;
        Ok(PurgeFleetResponse {
            done: home.erasing_nodes.is_empty() && home.down_nodes.is_empty(),
            erasing_nodes: home.erasing_nodes,
            down_nodes: home.down_nodes,
            backup_location: home.backup_location,
            ..PurgeFleetResponse::default()
        })
    }
}

/// Refuses a name that nobody has purged, because a wait for it would succeed at once. Returns
/// the purge of the fleet whose id the call has stated, because its name may be taken again.
fn check_purged(state: &State, name: &str) -> Result<Option<Ending>, Status> {
    let ids = stated_ids();
    if let Ok(fleet) = resource::parse_fleet("name", name) {
        let is_stated =
            |it: &&Ending| it.purge > 0 && ids.iter().any(|id| it.id.as_ref() == Some(id));
        if let Some(ending) = state.endings(&fleet).iter().find(is_stated) {
            return Ok(Some(ending.clone()));
        }
    }
    if let Some(id) = ids.iter().find(|id| state.unique_id(&id.name).is_some_and(|it| it != **id)) {
        return Err(from_rejection(&Rejection::IdMismatch(id.to_string())));
    }
    let is_purged = if let Ok(id) = resource::parse_agent("name", name) {
        state.purges().contains_key(&id)
            || state.agent(&id).is_none() && state.home_of(&id).is_none()
    } else {
        let fleet = resource::parse_fleet("name", name)?;
        let was_purged = state.tenancy(&fleet).is_some_and(|it| it.purge > 0);
        state.is_purging(&fleet) || was_purged && !state.fleets().contains_key(&fleet)
    };
    if is_purged {
        return Ok(None);
    }
    let why = format!("nobody has purged {name}: call PurgeFleet or PurgeHome first");
    Err(status(Code::FailedPrecondition, "NOT_PURGED", why, &[]))
}

/// A wait in progress.
struct Open {
    api: Arc<Api>,
    waiting: Waiting<Leader>,
}

impl Open {
    async fn next(&mut self) -> Result<WatchWaitResponse, Status> {
        let response = self.waiting.next().await?;
        if response.verdict() != Verdict::Waiting {
            // A former leader that is cut off has old reports.
            self.api.store.linearize().await?;
        }
        Ok(response)
    }
}

/// The service.
pub(crate) struct Service {
    api: Arc<Api>,
    /// One value for each caller, of which each open wait holds a reference.
    slots: Mutex<BTreeMap<String, Arc<()>>>,
}

impl Service {
    pub(crate) fn new(api: Arc<Api>) -> Self {
        Self { api, slots: Mutex::default() }
    }

    fn take_slot(&self, caller: &Caller) -> Result<Arc<()>, Status> {
        let mut slots = self.slots.lock().expect("no holder panics");
        slots.retain(|_, slot| Arc::strong_count(slot) > 1);
        let slot = slots.entry(caller.name()).or_default();
        if Arc::strong_count(slot) > WAITS_PER_CALLER_MAX {
            let why = format!(
                "{} has {WAITS_PER_CALLER_MAX} open waits: name several agents in one call",
                caller.name()
            );
            return Err(status(Code::ResourceExhausted, "TOO_MANY_WAITS", why, &[]));
        }
        Ok(slot.clone())
    }

    async fn open(&self, caller: &Caller, wait: Wait) -> Result<Box<Open>, Status> {
        let slot = self.take_slot(caller)?;
        self.api.store.linearize().await?;
        let ending: Option<Ending> = match &wait {
            Wait::Purge(purge) => self.api.raft.read(|state| check_purged(state, &purge.name))?,
            _ => None,
        };
        let proves = matches!(&wait, Wait::Agents(request) if proves_bots(request));
        let must_serve = matches!(&wait, Wait::Agents(request) if request.must_serve);
        let proves_access = matches!(&wait, Wait::Agents(request) if proves_access(request));
        let needs_names =
            proves_access && self.api.raft.read(|state| !state.host_names().is_empty());
        let certified: Certified =
            if needs_names { self.api.ask_for_certificates().await } else { Certified::new() };
        let index: u64 = *self.api.raft.applied_index().borrow();
        let leader = Leader {
            api: self.api.clone(),
            proves_bots_since: proves.then(Instant::now),
            tried_fleets: Mutex::default(),
            ending,
            slot,
            role: caller.role(),
            must_serve,
            proves_access,
            index,
            certified,
        };
        let waiting = Waiting::begin(leader, wait).await?;
        Ok(Box::new(Open { api: self.api.clone(), waiting }))
    }

    async fn success(&self, request: Request<Wait>) -> Result<WatchWaitResponse, Status> {
        let caller = Caller::of(&request)?;
        let waited = request.metadata().get(WAITED_HEADER);
        let waited_ms = waited.and_then(|it| it.to_str().ok()?.parse().ok()).unwrap_or(0);
        let mut wait = request.into_inner();
        let deadline = Instant::now() + shorten(&mut wait, Duration::from_millis(waited_ms))?;
        let mut open = self.open(&caller, wait).await?;
        loop {
            let response = open.next().await?;
            // A node that is down may return, and an early answer would make callers spin.
            let awaits_nodes = response.purge.is_some()
                && response.verdict() == Verdict::TimedOut
                && Instant::now() < deadline;
            if response.verdict() != Verdict::Waiting && !awaits_nodes {
                return into_result(response);
            }
        }
    }
}

#[fleet_proto::service]
impl WaitService for Service {
    async fn wait_for_agents(
        &self,
        request: Request<v1::WaitForAgentsRequest>,
    ) -> Result<v1::WaitForAgentsResponse, Status> {
        let WatchWaitResponse { agent_count, uncopied_count, .. } =
            self.success(request.map(Wait::Agents)).await?;
        Ok(v1::WaitForAgentsResponse { agent_count, uncopied_count })
    }

    async fn wait_for_change(
        &self,
        request: Request<v1::WaitForChangeRequest>,
    ) -> Result<v1::WaitForChangeResponse, Status> {
        let change = self.success(request.map(Wait::Change)).await?.change;
        Ok(v1::WaitForChangeResponse { change })
    }

    async fn wait_for_purge(
        &self,
        request: Request<v1::WaitForPurgeRequest>,
    ) -> Result<v1::WaitForPurgeResponse, Status> {
        let purge = self.success(request.map(Wait::Purge)).await?.purge;
        Ok(v1::WaitForPurgeResponse { purge })
    }

    type WatchWaitStream = BoxStream<'static, Result<WatchWaitResponse, Status>>;

    async fn watch_wait(
        &self,
        caller: Caller,
        request: v1::WatchWaitRequest,
    ) -> Result<Self::WatchWaitStream, Status> {
        let missing = || invalid_field("WAIT_INVALID", "wait", "", "state agents, change or purge");
        let wait = request.wait.ok_or_else(missing)?;
        caller.check_role_for(match wait {
            Wait::Agents(_) => "/fleet.v1.WaitService/WaitForAgents",
            Wait::Change(_) => "/fleet.v1.WaitService/WaitForChange",
            Wait::Purge(_) => "/fleet.v1.WaitService/WaitForPurge",
        })?;
        let step = |open: Option<Box<Open>>| async move {
            let mut open = open?;
            let response = open.next().await;
            let goes_on = response.as_ref().is_ok_and(|it| it.verdict() == Verdict::Waiting);
            Some((response, goes_on.then_some(open)))
        };
        Ok(stream::unfold(Some(self.open(&caller, wait).await?), step).boxed())
    }
}
