//! `fleet.v1.ClusterService`.

use fleet_control::{
    auth::caller::Caller,
    leader::{Observed, count_moving},
};
use fleet_core::{
    Cause, EventKind, MovePolicy, MoveRule, Operation, Outcome, SetMovePolicy, SetPlacementPolicy,
    State, headroom, is_failover_allowed, scheduler::rebalance,
};
use fleet_proto::{
    convert::{api as convert, placement},
    error::{invalid_field, status},
    v1::{
        self, AgentMove, ClusterStatus, GetClusterStatusRequest, GetClusterStatusResponse,
        PlanRebalanceRequest, PlanRebalanceResponse, SetMovePolicyRequest, SetMovePolicyResponse,
        SetPlacementPolicyRequest, SetPlacementPolicyResponse, StartRebalanceRequest,
        StartRebalanceResponse, cluster_service_server::ClusterService, move_policy::Rule,
    },
};
use fleet_runtime::clock;
use fleet_types::{NodeId, Revision, limits};
use prost::Message;
use tonic::{Code, Status};

use super::{
    Api, backup,
    status::{
        absent_nodes::{self, Contact},
        agent_counts::AgentCounts,
        causes, clock_problems, listing, maintenance, problems, sick_nodes, voter_problems,
    },
    store::idempotency,
};

/// Most waiting moves in a status.
const WAITING_MOVES_MAX: usize = 20;

/// Parses a policy. Healing stays as in `present` unless the caller names it.
fn parse(policy: &v1::MovePolicy, present: MovePolicy) -> Result<MovePolicy, Status> {
    let rule = match policy.rule() {
        Rule::Automatic => MoveRule::Automatic,
        Rule::Always => MoveRule::Always,
        Rule::Never => MoveRule::Never,
        Rule::Unspecified => {
            let (field, value) = ("move_policy.rule", policy.rule.to_string());
            let why = "use RULE_AUTOMATIC, RULE_ALWAYS or RULE_NEVER";
            return Err(invalid_field("MOVE_RULE_INVALID", field, &value, why));
        }
    };
    let lost_percent_max = u8::try_from(policy.lost_percent_max).ok().filter(|p| *p <= 100);
    let lost_percent_max = lost_percent_max.ok_or_else(|| {
        let (field, value) = ("move_policy.lost_percent_max", policy.lost_percent_max.to_string());
        invalid_field("LOST_PERCENT_INVALID", field, &value, "use 1 to 100, or 0 for 50")
    })?;
    let heals = policy.heal.unwrap_or(present.heals);
    let retries_parked = policy.retry_parked.unwrap_or(present.retries_parked);
    // A caller that names no share sends 0. Store the share that applies from now on.
    let lost_percent_max =
        MovePolicy { rule, lost_percent_max, heals, retries_parked }.lost_percent();
    Ok(MovePolicy { rule, lost_percent_max, heals, retries_parked })
}

impl Api {
    /// Returns the nodes that may be lost and are not fenced yet.
    pub(super) fn suspected_lost(&self, state: &State) -> Vec<NodeId> {
        let timing = state.cluster().map(|cluster| fleet_control::lease::timing(cluster.profile));
        timing.map(|timing| self.leases.suspected_lost(state, &timing)).unwrap_or_default()
    }

    /// Refuses a rebalance while as many agents are moving as the policy allows. Accepts a retry,
    /// because it starts no further moves.
    async fn check_free_moves(&self, request: &StartRebalanceRequest) -> Result<(), Status> {
        let free = self.store.read(|state| free_moves(state, &self.observed)).await?;
        if free > 0 || self.store.is_done(&request.request_id, request).await? {
            return Ok(());
        }
        let message = "as many agents are moving as the policy allows (`fleet-cluster placement \
                       set --moves-at-once`): wait for them, or pass the number of further moves";
        Err(status(Code::FailedPrecondition, "ENOUGH_MOVES", message, &[]))
    }

    /// Returns the first moves that wait, and the number of all.
    fn waiting_moves(&self, state: &State, caller: &Caller) -> (Vec<v1::WaitingMove>, u32) {
        let mut all = self.observed.moves.waits(state);
        all.retain(|(agent, ..)| caller.sees(&agent.fleet));
        let count: u32 = convert::count(all.len());
        let first = all.into_iter().take(WAITING_MOVES_MAX).map(|(agent, cause, message)| {
            let agent: String = fleet_proto::resource::agent(&agent);
            v1::WaitingMove { agent, cause: placement::cause(cause).into(), message }
        });
        (first.collect(), count)
    }

    /// Returns the problems that belong to no fleet.
    fn cluster_problems(
        &self,
        state: &State,
        counts: &AgentCounts,
        moves: bool,
    ) -> Vec<v1::Problem> {
        let mut unreachable = self.observed.unreachable();
        let unstable = self.leases.machines.unstable();
        let links = self.links.findings();
        let now = clock::cluster_now();
        // Nodes that do not renew their lease soon count as lost, or are held, so do not report
        // them as unreachable.
        let not_renewing = self.not_renewing(state);
        not_renewing.iter().for_each(|node| drop(unreachable.remove(node)));
        let is_explained = |node: &fleet_core::Node| {
            node.health.is_sick()
                || not_renewing.contains(&node.id)
                || unreachable.contains_key(&node.id)
        };
        let contact = Contact { links: &links, leases: &self.leases };
        let refused = self.leases.refused();
        let stuck = self.observed.moves.stuck_in_drains();
        let own: NodeId = self.raft.id();
        let unreached: Option<String> = self.unreached.borrow().clone();
        let led_ms: u64 = self.leases.term_age_ms().unwrap_or(0);
        sick_nodes::find(state, &self.observed, contact)
            .into_iter()
            .chain(voter_problems::find(state, own, &self.raft.stalls(), is_explained))
            .chain(problems::find(state, moves, &refused, &unreachable, &unstable, &stuck))
            .chain(self.drained_problems(state))
            .chain(crate::status::differing_voters::find(state, self.raft.differences()))
            .chain(absent_nodes::find(state, contact, own, unreached.as_deref()))
            .chain(unreached.and_then(|why| problems::of_own_address(state, own, &why)))
            .chain(self.observed.balance.is_uneven().then(problems::of_balance))
            .chain(problems::of_loops(state, self.raft.id(), &self.driver.troubles()))
            .chain(problems::of_ports(state, &links))
            .chain(clock_problems::find(state, &links))
            .chain(super::status::runtime_problems::find(state, &self.observed))
            .chain(super::status::memory_problems::of_nodes(
                state,
                &self.observed,
                &counts.rest_wishes,
            ))
            .chain(self.authority.ends().and_then(|ends| problems::of_certificates(ends, now)))
            .chain(super::status::disk_problems::of_nodes(state, &self.copies))
            .chain(super::status::disk_problems::of_damaged_disks(state, &self.copies))
            .chain(problems::of_grants(state, now))
            .chain(crate::status::domain_problems::find(
                &self.show_domain(state, &links.certified),
                now,
            ))
            .chain(
                self.deliveries
                    .failures(state)
                    .iter()
                    .map(|(name, why)| problems::of_notifier(name, why)),
            )
            .chain(problems::of_entries(state, &self.meters.problems()))
            .chain(clock_problems::of_missing_backup(state, &links, own, led_ms, now))
            .chain(state.backups().into_iter().flat_map(|it| problems::of_target(it, now)))
            .collect()
    }

    /// Returns the problems of the fleets that a caller sees.
    fn fleet_problems(
        &self,
        state: &State,
        counts: &AgentCounts,
        caller: &Caller,
    ) -> Vec<v1::Problem> {
        let mut lagging = self.copies.lagging(state);
        lagging.behind.retain(|id| caller.sees(&id.fleet));
        lagging.without.retain(|id| caller.sees(&id.fleet));
        problems::of_changes(state, caller)
            .into_iter()
            .chain(problems::of_stalled_changes(&self.observed, caller))
            .chain(super::status::disk_problems::of_homes(&self.copies, caller))
            .chain(super::status::disk_problems::of_damaged_homes(state, &self.copies, caller))
            .chain(problems::of_copies(&lagging))
            .chain(super::status::disk_problems::of_large_homes(&lagging, caller))
            .chain(crate::status::route_problems::find(state, &self.meters, &self.links, caller))
            .chain(self.platform.budget_problems(state, caller, &counts.with_agent_budgets))
            .chain(crate::status::held_fleets::find(state, &self.observed, caller))
            .chain(self.uncopied_problems(state, caller))
            .chain(self.platform.problems(state, caller))
            .collect()
    }

    /// Returns the status with all problems, which [`listing::shorten`] must limit for an answer.
    ///
    /// A caller with some fleets gets only their agents and problems.
    pub(super) fn status(
        &self,
        state: &State,
        counts: AgentCounts,
        caller: &Caller,
    ) -> ClusterStatus {
        let cluster = state.cluster();
        let moves = is_failover_allowed(state, self.suspected_lost(state).len());
        let nodes = state.nodes().values();
        let raft = self.raft.status();
        let is_whole = !caller.is_limited();
        let mut problems =
            if is_whole { self.cluster_problems(state, &counts, moves) } else { Vec::new() };
        problems.extend(self.fleet_problems(state, &counts, caller));
        problems.iter_mut().for_each(|problem| problems::complete(state, problem));
        problems.extend(counts.problems);
        problems.iter_mut().for_each(|problem| causes::date(state, problem));
        causes::link(state, &self.observed, &self.copies, &self.raft.stalls(), &mut problems);
        if is_whole {
            maintenance::advise(state, &mut problems);
        }
        problems.iter_mut().for_each(|problem| self.advise_way_back(state, problem));
        let (waiting_moves, waiting_move_count) = self.waiting_moves(state, caller);
        let mut status = ClusterStatus {
            cluster_id: cluster.map(|c| c.id.to_string()).unwrap_or_default(),
            profile: cluster.map(|c| c.profile.to_string()).unwrap_or_default(),
            leader: raft.leader.map(|id| format!("nodes/{id}")).unwrap_or_default(),
            term: raft.term,
            applied_index: *self.raft.applied_index().borrow(),
            nodes: nodes.filter_map(|node| self.show(state, node.id)).collect(),
            agents: if is_whole {
                convert::count(state.agents().len())
            } else {
                counts.by_state.values().sum()
            },
            agents_by_state: counts.by_state,
            problems,
            unlisted_problems: std::collections::BTreeMap::new(),
            create_time: cluster.map(|c| convert::timestamp(c.created)),
            move_policy: cluster.map(|c| convert::move_policy(c.moves)),
            moves_paused: !moves,
            placement_policy: Some(placement::policy(state.placement_policy())),
            headroom: headroom(state).map(placement::headroom).collect(),
            imbalance_percent: placement::percent(rebalance::imbalance(state)),
            backups: is_whole.then(|| backup::show(state)),
            waiting_moves,
            waiting_move_count,
            ..ClusterStatus::default()
        };
        self.platform.add_tasks(state, caller, &mut status);
        status
    }
}

#[fleet_proto::service]
impl ClusterService for Api {
    async fn list_runtimes(
        &self,
        _: v1::ListRuntimesRequest,
    ) -> Result<v1::ListRuntimesResponse, Status> {
        let all = self.runtimes.names().filter_map(|name| self.runtimes.get(name));
        let runtimes: Vec<v1::Runtime> = all.map(|definition| definition.outline()).collect();
        Ok(v1::ListRuntimesResponse { runtimes })
    }

    async fn list_voters(
        &self,
        _: v1::ListVotersRequest,
    ) -> Result<v1::ListVotersResponse, Status> {
        let voters = self.raft.status().voters;
        let api_addresses = self.raft.read(|state| {
            let nodes = voters.iter().filter_map(|id| state.nodes().get(id));
            nodes.map(|node| (node.name.to_string(), node.address.api.clone())).collect()
        });
        Ok(v1::ListVotersResponse { api_addresses })
    }

    async fn get_cluster_status(
        &self,
        caller: Caller,
        _: GetClusterStatusRequest,
    ) -> Result<GetClusterStatusResponse, Status> {
        self.store.linearize().await?;
        let counts = self.count_agents(caller.clone()).await;
        let mut status = self.raft.read(|state| self.status(state, counts, &caller));
        listing::shorten(&mut status);
        self.board.date(&mut status.problems);
        if caller.role() == fleet_core::model::GrantRole::Owner || caller.provisioning().is_some() {
            status.nodes.clear();
            status.leader.clear();
            status.headroom.clear();
        }
        Ok(GetClusterStatusResponse { status: Some(status) })
    }

    async fn set_move_policy(
        &self,
        request: SetMovePolicyRequest,
    ) -> Result<SetMovePolicyResponse, Status> {
        let present = self.store.read(|state| state.cluster().map(|cluster| cluster.moves)).await?;
        let policy = parse(&request.move_policy.unwrap_or_default(), present.unwrap_or_default())?;
        let operation = Operation::SetMovePolicy(SetMovePolicy { policy });
        self.store.change(&request.request_id, &request, operation).await?;
        let now = self.raft.read(|state| state.cluster().map(|c| convert::move_policy(c.moves)));
        Ok(SetMovePolicyResponse { move_policy: now })
    }

    async fn set_placement_policy(
        &self,
        request: SetPlacementPolicyRequest,
    ) -> Result<SetPlacementPolicyResponse, Status> {
        let policy = placement::parse_policy(request.placement_policy.clone().unwrap_or_default())?;
        let operation = Operation::SetPlacementPolicy(SetPlacementPolicy { policy });
        self.store.change(&request.request_id, &request, operation).await?;
        let now = self.raft.read(|state| placement::policy(state.placement_policy()));
        Ok(SetPlacementPolicyResponse { placement_policy: Some(now) })
    }

    async fn plan_rebalance(
        &self,
        request: PlanRebalanceRequest,
    ) -> Result<PlanRebalanceResponse, Status> {
        let limit = moves_max(request.moves_max)?;
        let planned = self.store.read(|state| {
            let plan = rebalance::plan(state, limit);
            PlanRebalanceResponse {
                moves: shown(state, &plan.moves),
                imbalance_percent: placement::percent(rebalance::imbalance(state)),
                imbalance_after_percent: placement::percent(plan.imbalance),
                small_agents_difference: rebalance::small_imbalance(state),
                small_agents_difference_after: plan.small_imbalance,
            }
        });
        planned.await
    }

    async fn start_rebalance(
        &self,
        request: StartRebalanceRequest,
    ) -> Result<StartRebalanceResponse, Status> {
        let limit = match request.moves_max {
            0 => {
                self.check_free_moves(&request).await?;
                None
            }
            some => Some(moves_max(some)?),
        };
        let planned = self.raft.read(|state| {
            let limit = limit.unwrap_or_else(|| free_moves(state, &self.observed));
            rebalance::moves(state, limit)
        });
        let is_done: bool = self.store.is_done(&request.request_id, &request).await?;
        let due: &[rebalance::Move] = if is_done { &[] } else { &planned };
        let ready: Vec<rebalance::Move> = self.prepare_moves(due, request.wait_for_idle).await?;
        let planned: usize = due.len();
        let (chosen, moves) = tokio::sync::oneshot::channel();
        let observed = self.observed.clone();
        let build: fleet_control::proposer::Build = Box::new(move |draft| {
            let state = draft.planner.state();
            let limit = limit.unwrap_or_else(|| free_moves(state, &observed));
            let mut moves = rebalance::moves(state, limit);
            moves.retain(|it| ready.contains(it));
            let evict = rebalance::carry_out(state, &moves, Cause::Operator);
            // A caller that hung up does not want the answer.
            let _ = chosen.send(shown(state, &moves));
            Ok(Operation::EvictAgents(evict))
        });
        let key = idempotency(&request.request_id, &request)?;
        let moves = match self.proposer.commit(key, request.encoded_len(), build).await? {
            Outcome::Repeated(begun) => self.raft.read(|state| begun_at(state, begun)),
            _ => moves.await.unwrap_or_default(),
        };
        let moves_waiting: u32 = convert::count(planned.saturating_sub(moves.len()));
        Ok(StartRebalanceResponse { moves, moves_waiting })
    }
}

/// Returns the most moves that a call may start, or refuses a number that is too large.
fn moves_max(asked: u32) -> Result<usize, Status> {
    let most = limits::EVICTIONS_MAX;
    match usize::try_from(asked) {
        Ok(0) => Ok(most),
        Ok(moves) if moves <= most => Ok(moves),
        _ => {
            let why = format!("at most {most} moves a call");
            Err(invalid_field("LIMIT_REACHED", "moves_max", &asked.to_string(), why))
        }
    }
}

/// Returns how many more agents may move at the same time under the policy.
fn free_moves(state: &State, observed: &Observed) -> usize {
    usize::from(state.placement_policy().moves_max).saturating_sub(count_moving(state, observed))
}

/// Returns the moves that an operator's call started at the revision `begun`.
fn begun_at(state: &State, begun: Revision) -> Vec<AgentMove> {
    let events = state.events().values().rev().take_while(|event| event.revision >= begun);
    let evicted = EventKind::AgentEvicted { cause: Cause::Operator };
    let of_call = events.filter(|event| event.revision == begun && event.what == evicted);
    let moves = of_call.filter_map(|event| {
        let agent = event.agent.clone()?;
        let placement = state.agent(&agent)?.placement.as_ref()?;
        let to = if placement.evicting { placement.next? } else { placement.node };
        Some(rebalance::Move { agent, from: event.node?, to }).filter(|it| it.from != it.to)
    });
    shown(state, &moves.collect::<Vec<_>>())
}

fn shown(state: &State, moves: &[rebalance::Move]) -> Vec<AgentMove> {
    moves.iter().map(|it| placement::agent_move(state, it)).collect()
}
