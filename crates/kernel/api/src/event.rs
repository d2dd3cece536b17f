//! `fleet.v1.EventService`.

use std::ops::Bound;

use fleet_control::auth::caller::Caller;
use fleet_core::{Event, Rejection, State};
use fleet_proto::{
    convert::placement,
    error::{from_rejection, invalid_field, status},
    resource,
    v1::{self, ListEventsRequest, ListEventsResponse, event_service_server::EventService},
};
use fleet_types::{AgentId, FleetName, NodeId};
use tonic::{Code, Status};

use super::{Api, node::find, paging::Page, store::Store};

/// The events that a caller asks for. A field that is none matches all events.
struct Filter {
    agent: Option<AgentId>,
    node: Option<NodeId>,
    fleet: Option<FleetName>,
    caller: Caller,
}

impl Filter {
    fn matches(&self, event: &Event) -> bool {
        let fleet =
            |name: &FleetName| event.agent.as_ref().is_some_and(|agent| agent.fleet == *name);
        self.agent.as_ref().is_none_or(|agent| event.agent.as_ref() == Some(agent))
            && self.node.is_none_or(|node| event.node == Some(node))
            && self.fleet.as_ref().is_none_or(fleet)
            && event
                .agent
                .as_ref()
                .map_or(!self.caller.is_limited(), |it| self.caller.sees(&it.fleet))
    }

    /// Returns the matching events before `end`, the latest first.
    fn events(&self, state: &State, end: Bound<u64>) -> impl Iterator<Item = v1::Event> {
        let events = state.events().range((Bound::Unbounded, end)).rev().map(|(_, event)| event);
        let matching = events.filter(|event| self.matches(event));
        matching.map(|event| placement::event(state, event))
    }

    /// Returns why no event is found, if the call names an agent or a fleet that does not exist.
    /// Events outlive both.
    fn unknown(&self, state: &State) -> Option<Rejection> {
        let agent = self.agent.as_ref().filter(|agent| state.agent(agent).is_none());
        let fleet = self.fleet.as_ref().filter(|fleet| !state.fleets().contains_key(*fleet));
        let unknown = agent.map(|agent| Rejection::AgentUnknown(agent.clone()));
        unknown.or_else(|| fleet.map(|fleet| Rejection::FleetUnknown(fleet.clone())))
    }
}

fn serial(name: &str) -> Result<u64, Status> {
    let text = resource::parse_simple("page_token", "events", name)?;
    text.parse().map_err(|e| invalid_field("INVALID_RESOURCE_NAME", "page_token", name, e))
}

/// Finds a node by its name or number. A removed node can still be named by its number, because its
/// events remain.
fn known(state: &State, text: &str) -> Option<NodeId> {
    find(state, text).or_else(|| text.parse().ok().map(NodeId))
}

/// Parses a text; none if the text is empty.
fn given<'a, T>(
    text: &'a str,
    parse: impl FnOnce(&'a str) -> Result<T, Status>,
) -> Result<Option<T>, Status> {
    if text.is_empty() { Ok(None) } else { parse(text).map(Some) }
}

/// Serves `EventService`.
pub(crate) struct Service {
    store: Store,
}

impl Service {
    pub(crate) fn new(api: &Api) -> Self {
        Self { store: api.store.clone() }
    }
}

#[fleet_proto::service]
impl EventService for Service {
    async fn list_events(
        &self,
        caller: Caller,
        request: ListEventsRequest,
    ) -> Result<ListEventsResponse, Status> {
        let list = ListEventsRequest { page_size: 0, page_token: String::new(), ..request.clone() };
        let mut page = Page::new(request.page_size, &request.page_token)?.tied_to(&list)?;
        let end = page.start(serial)?;
        let agent = given(&request.agent, |text| resource::parse_agent("agent", text))?;
        let fleet = given(&request.fleet, |text| resource::parse_fleet("fleet", text))?;
        let node = given(&request.node, |text| resource::parse_simple("node", "nodes", text))?;
        let no_node = |text: &str| {
            let message = format!("no node {text}; `fleet-cluster node list` shows them");
            let field = [("field", "node"), ("value", text)];
            status(Code::NotFound, "NODE_NOT_FOUND", message, &field)
        };
        let is_first_page = request.page_token.is_empty();
        let found = self.store.read(|state| {
            let node = node.map(|text| known(state, text).ok_or_else(|| no_node(text)));
            let filter = Filter { agent, node: node.transpose()?, fleet, caller };
            let mut events = filter.events(state, end).peekable();
            // With a filter by node, an empty list does not show that the agent is unknown, because
            // its events may concern other nodes.
            let may_be_unknown = events.peek().is_none() && is_first_page && filter.node.is_none();
            page.fill(events);
            match filter.unknown(state).filter(|_| may_be_unknown) {
                Some(unknown) => Err(from_rejection(&unknown)),
                None => Ok(()),
            }
        });
        found.await??;
        let (events, next_page_token) = page.finish(|event| &event.name);
        Ok(ListEventsResponse { events, next_page_token })
    }
}
