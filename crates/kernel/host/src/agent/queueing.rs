//! Puts the agent into the start queue, and measures the processor time of its start.
//!
//! An agent whose HOME is on another node passes the queue twice. Its first turn only begins the
//! fetch, so that the fetches have the order of the queue, and no slot waits for the other node.

use std::future::ready;

use fleet_definition::idle::IdleMode;
use fleet_process::Group;
use fleet_runtime::clock;
use fleet_supervision::{
    State,
    starts::{Need, ProcessorUsage},
};
use fleet_types::NodeId;

use crate::{
    agent::{
        Pending, Task,
        start::{Fetched, within_lease},
    },
    node::start_queue::{Starter, Ticket},
};

/// The result of a fetch, with the revision of the assignment for which the node has made it.
pub(super) type FetchResult = Box<(u64, Fetched)>;

/// The fetch of a HOME that precedes a start.
#[derive(Default)]
pub(super) struct Fetch {
    pub(super) work: Pending<FetchResult>,
    result: Option<FetchResult>,
}

/// Reads the counters of a control group. A missing group has used nothing.
pub(super) fn processor_usage(group: &Group) -> ProcessorUsage {
    ProcessorUsage {
        used_ms: group.cpu_time_us().unwrap_or(0) / 1_000,
        waited_ms: group.cpu_wait_us().unwrap_or(0) / 1_000,
    }
}

impl Task {
    fn join_queue(&self) -> Ticket {
        let assignment = &self.assignment;
        let spec = assignment.spec.as_ref();
        let definition = self.node.context.definition(assignment);
        let called_for_ms: Option<u64> = self.idling.rest.view().called_for_ms;
        let need = Need {
            work_since_ms: called_for_ms.map(|ms| clock::now().0.saturating_sub(ms)),
            priority: spec.map_or(0, |spec| spec.priority),
            used_at_ms: self.node.homes.last_uses.of(assignment.uid),
            may_sleep: definition.is_ok_and(|it| it.idle_mode(assignment) == IdleMode::Sleep),
        };
        self.node.start_queue.join(Starter {
            need,
            fleet: &assignment.fleet,
            uid: assignment.uid,
            runtime: spec.map_or("", |spec| &spec.runtime),
            memory_bytes: spec.and_then(|spec| spec.requests).map_or(0, |it| it.memory_bytes),
            has_moved: self.starts == 0 && assignment.generation > 1,
            has_crashed: self.life.past().tries > 0,
        })
    }

    /// Joins the queue before the task runs, so that the order in which tasks run decides nothing.
    pub(crate) fn join_queue_early(&mut self) {
        let will_start =
            self.assignment.run && self.child.is_none() && self.life.state() == State::Stopped;
        // Old processes may take long to end, and must not block a slot meanwhile.
        if will_start && self.stopper().is_none() && self.group.is_empty().unwrap_or(true) {
            self.early_ticket = Some(Box::new(self.join_queue()));
        }
    }

    /// Begins to fetch the HOME from `source` once the ticket has had its turn.
    fn begin_fetch(&mut self, ticket: Ticket, source: NodeId) {
        let (node, class) = (self.node.clone(), self.class.clone());
        let (id, assignment) = (self.id.clone(), self.assignment.clone());
        self.fetch.work = Some(Box::pin(async move {
            drop(ticket.measured_turn(ProcessorUsage::default).await);
            let _starting = node.homes.starting.mark(&id);
            let _place = node.homes.first_copies.take((id.fleet.clone(), source), ready(())).await;
            let fetched = within_lease(&class, node.homes.fetch_ahead(&id, &assignment)).await;
            Box::new((assignment.revision, fetched))
        }));
    }

    /// Queues the agent for its start, which also reports a failed fetch.
    pub(super) fn fetched(&mut self, result: FetchResult) {
        self.fetch.result = Some(result);
        self.ask_permit();
    }

    /// Returns the result of the fetch, unless the agent has got a new assignment since.
    pub(super) fn take_fetched(&mut self) -> Fetched {
        let result = self.fetch.result.take().filter(|it| it.0 == self.assignment.revision);
        result.map_or(Ok(None), |it| it.1)
    }

    /// Returns the node with the HOME, if the present assignment needs a fetch and has had none.
    pub(super) fn source_to_fetch(&self) -> Option<NodeId> {
        if self.fetch.result.as_ref().is_some_and(|it| it.0 == self.assignment.revision) {
            return None;
        }
        self.node.homes.awaited_source(&self.id, &self.assignment)
    }

    /// Begins to wait for the permit to start, or first for a place, the HOME and the build.
    pub(super) fn ask_permit(&mut self) {
        if self.fetch.work.is_some() || self.building.end.is_some() || !self.claim_place() {
            return;
        }
        let ticket = self.early_ticket.take().map_or_else(|| self.join_queue(), |ticket| *ticket);
        self.ticket_id = Some(ticket.id());
        if let Some(source) = self.source_to_fetch() {
            return self.begin_fetch(ticket, source);
        }
        if self.awaits_build() {
            return;
        }
        let group = self.group.clone();
        let class = self.class.clone();
        let id = self.id.clone();
        let give_way = move |gives_way| class.limiter.give_way(&class.group_name(&id), gives_way);
        let turn = ticket.measured_turn(move || processor_usage(&group));
        self.permit_request = Some(Box::pin(async { turn.await.giving_way(give_way) }));
    }
}
