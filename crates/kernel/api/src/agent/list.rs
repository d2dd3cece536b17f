//! `AgentService.ListAgents`: agents of a fleet or of all, by label and state.

use std::ops::Bound;

use fleet_control::{auth::caller::Caller, leader::HostView};
use fleet_core::{Agent, Rejection, State, model::GrantRole, scheduler::condition::Condition};
use fleet_definition::masking::without_setup_output;
use fleet_proto::{
    convert::api as convert,
    error::{from_rejection, invalid_field},
    resource,
    v1::{self, ListAgentsRequest, ListAgentsResponse, agent},
};
use fleet_types::{AgentId, FleetName, Labels};
use tonic::Status;

use crate::{
    Api,
    paging::{Page, listed_fleet},
};

/// Most agents that are read at once, because commands wait while the state is read.
const READ_MAX: usize = 1_000;

/// The agents that a caller asks for.
struct Filter {
    /// None for any fleet.
    fleet: Option<FleetName>,
    labels: Labels,
    /// Empty for any state.
    states: Vec<agent::State>,
    caller: Caller,
}

impl Filter {
    fn parse(request: &ListAgentsRequest, caller: Caller) -> Result<Self, Status> {
        let fleet: Option<FleetName> = listed_fleet(&request.parent)?;
        let state = |number: &i32| match agent::State::try_from(*number) {
            Ok(agent::State::Unspecified) | Err(_) => {
                let why = "is not a state of agents; use STATE_READY, for example";
                Err(invalid_field("STATE_INVALID", "states", &number.to_string(), why))
            }
            Ok(state) => Ok(state),
        };
        let states = request.states.iter().map(state).collect::<Result<Vec<_>, _>>()?;
        let labels = convert::parse_labels("labels", request.labels.clone())?;
        Ok(Self { fleet, labels, states, caller })
    }

    /// Returns the position of the first agent that can match.
    fn start(&self) -> Bound<AgentId> {
        let Some(fleet) = &self.fleet else { return Bound::Unbounded };
        let agent = "0".parse().expect("the smallest text that is a name");
        Bound::Included(AgentId { fleet: fleet.clone(), agent })
    }
}

/// Begins the message of an agent that stops for a move with its destination.
fn note_move(shown: &mut v1::Agent) {
    let placement = shown.placement.as_ref().filter(|it| it.evicting && !shown.deleting);
    let Some(placement) = placement else { return };
    let to = match placement.next_node_display_name.as_str() {
        "" => "another node",
        name => name,
    };
    shown.state_message = match shown.state_message.as_str() {
        "" => format!("moves to {to}"),
        more => format!("moves to {to}; {more}"),
    };
}

/// Removes the output of a failed setup for the role caller.
pub(crate) fn for_role(mut shown: v1::Agent, role: GrantRole) -> v1::Agent {
    if role == GrantRole::Caller {
        let of_condition = shown.condition.iter_mut().map(|it| &mut it.message);
        for message in of_condition.chain([&mut shown.state_message]) {
            *message = without_setup_output(message).to_owned();
        }
    }
    shown
}

impl Api {
    /// Returns whether an agent serves, and why not.
    pub(crate) fn condition(&self, state: &State, agent: &Agent) -> Condition {
        self.observed.condition(state, agent, &self.leases, &self.meters)
    }

    /// Returns an agent as the API shows it, with the observations of its host.
    pub(crate) fn show_agent(&self, state: &State, agent: &Agent) -> v1::Agent {
        let mut shown = convert::agent(state, agent);
        self.observed.fill_in(state, agent, &mut shown);
        shown.condition =
            Some(fleet_proto::convert::condition::condition(&self.condition(state, agent)));
        shown.condition.get_or_insert_default().model_trial = self.meters.trials.of(agent);
        self.complete_homes(state, agent, &mut shown);
        shown.webhooks = self.show_webhooks(state, agent);
        self.note_ignored_environment(agent, &mut shown);
        note_move(&mut shown);
        self.note_hosting(state, agent, &mut shown);
        if shown.state() == agent::State::Ready
            && shown.state_message.is_empty()
            && let Some(wait) = self.describe_wait(state, agent)
        {
            shown.state_message = format!("a move or restart is due; the agent {wait}");
        }
        let of_fleet = state.fleets().get(&agent.id.fleet).map_or("", |fleet| &fleet.config);
        let spec = &agent.spec;
        if let Some(why) = super::tuning::why_running(spec) {
            shown.sleep_obstacle = why;
        }
        shown.has_no_probe = self.runtimes.lacks_probe(&spec.runtime, [of_fleet, &spec.config]);
        shown.extra_start_seconds = HostView::extra_start_seconds(state, &self.runtimes, agent);
        shown
    }

    /// Returns a page of agents.
    pub(super) async fn list(
        &self,
        request: ListAgentsRequest,
        caller: Caller,
    ) -> Result<ListAgentsResponse, Status> {
        let list = ListAgentsRequest { page_size: 0, page_token: String::new(), ..request.clone() };
        let page = Page::new(request.page_size, &request.page_token)?;
        let filter = Filter::parse(&request, caller)?;
        let mut page = page.tied_to(&list)?;
        let mut start = match page.start(|name| resource::parse_agent("page_token", name))? {
            Bound::Unbounded => filter.start(),
            after => after,
        };
        self.store.linearize().await?;
        if let Some(fleet) = &filter.fleet
            && !self.raft.read(|state| state.fleets().contains_key(fleet))
        {
            return Err(from_rejection(&Rejection::FleetUnknown(fleet.clone())));
        }
        while let Some(last) =
            self.raft.read(|state| self.read_some(state, &filter, start, &mut page))
        {
            start = Bound::Excluded(last);
            tokio::task::yield_now().await;
        }
        let (agents, next_page_token) = page.finish(|agent| &agent.name);
        Ok(ListAgentsResponse { agents, next_page_token })
    }

    /// Reads up to [`READ_MAX`] agents, and adds the matching ones to the page.
    ///
    /// Returns the agent after which to go on; none if the page is complete.
    fn read_some(
        &self,
        state: &State,
        filter: &Filter,
        start: Bound<AgentId>,
        page: &mut Page<v1::Agent>,
    ) -> Option<AgentId> {
        let agents = state.agents().range((start, Bound::Unbounded)).map(|(_, agent)| agent);
        let is_of_fleet =
            |agent: &Agent| filter.fleet.as_ref().is_none_or(|fleet| agent.id.fleet == *fleet);
        let mut read = 0;
        for agent in agents.take_while(|agent| is_of_fleet(agent)) {
            let is_asked_for = filter.caller.sees(&agent.id.fleet)
                && agent.spec.labels.have(&filter.labels)
                && (filter.states.is_empty()
                    || filter.states.contains(&self.observed.state(state, agent)));
            if is_asked_for {
                page.fill([for_role(self.show_agent(state, agent), filter.caller.role())]);
                if page.has_more() {
                    return None;
                }
            }
            read += 1;
            if read == READ_MAX {
                return Some(agent.id.clone());
            }
        }
        None
    }
}
