//! Judges all agents of a wait.
//!
//! A look visits only the agents that are still awaited. One look at all agents precedes success,
//! because an agent may have ended since its trial.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_proto::{
    error::{invalid_field, status},
    resource,
    v1::{Agent, WaitForAgentsRequest, WatchWaitResponse, agent::State, home_replacement::Stage},
};
use fleet_types::limits::MANIFEST_AGENTS_MAX;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{
    FIRST_TRIAL, Goal, Source, Verdict,
    goal::{Standing, has_exited, stage_of, standing},
    parse_time,
    trial::{Proof, Trial},
};
use crate::lookup::display_agent;

/// Longest wait without a further ready agent, for `end_when_stalled`.
const STALL_MAX: Duration = Duration::from_secs(300);
/// The same while all remaining agents have no node, which seldom changes by itself.
const UNPLACED_MAX: Duration = Duration::from_secs(5);
/// Most channels in a request.
const CHANNELS_MAX: usize = 32;
/// Most awaited agents that a response names.
const NAMES_MAX: usize = 20;

/// The facts that a wait remembers about one agent.
#[derive(Default)]
struct Member {
    trial: Trial,
    is_earlier: bool,
    /// Number of the start whose end the caller has heard of.
    reported_exit: Option<u32>,
}

/// The result of one look at some agents.
#[derive(Default)]
struct Look {
    response: WatchWaitResponse,
    awaited: Vec<String>,
    /// True if an awaited agent has a node.
    has_placed: bool,
    /// Longest time that an awaited agent states for its setup and its start.
    extra_start: Duration,
    /// Importance of the agent that the response describes.
    rank: Rank,
}

#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
enum Rank {
    #[default]
    None,
    OnTrial,
    Waits,
    Exited,
    Failed,
}

impl Look {
    fn add(&mut self, name: &str, agent: &Agent, member: &mut Member, standing: Standing) {
        let is_new_exit = has_exited(agent) && member.reported_exit != Some(agent.starts);
        let (rank, message) = match standing {
            Standing::Skipped => return,
            Standing::Reached => {
                self.response.agent_count += 1;
                return;
            }
            Standing::OnTrial => {
                let usual = || "its process is ready, and must stay so".into();
                (Rank::OnTrial, super::bot::open_trial(agent).unwrap_or_else(usual))
            }
            Standing::Waits(why) => (if is_new_exit { Rank::Exited } else { Rank::Waits }, why),
            Standing::Failed(why) => (Rank::Failed, why),
        };
        self.awaited.push(name.into());
        self.has_placed |= agent.placement.is_some();
        self.extra_start = self.extra_start.max(Duration::from_secs(agent.extra_start_seconds));
        if rank <= self.rank {
            return;
        }
        self.rank = rank;
        self.response.agent = name.into();
        self.response.message = message;
        self.response.node_display_name =
            agent.placement.as_ref().map(|it| it.node_display_name.clone()).unwrap_or_default();
        self.response.exit.clear();
        if rank == Rank::Exited {
            member.reported_exit = Some(agent.starts);
            self.response.exit.clone_from(&agent.state_message);
        }
    }
}

/// A wait for agents.
pub(super) struct Agents {
    request: WaitForAgentsRequest,
    proof: Proof,
    members: BTreeMap<String, Member>,
    awaited: Vec<String>,
    reached: u32,
    began: Instant,
    /// Time at which the wait last made progress.
    advanced: Instant,
}

fn check(request: &WaitForAgentsRequest) -> Result<Proof, Status> {
    let invalid =
        |field, value: String, why: &str| invalid_field("WAIT_INVALID", field, &value, why);
    for (field, list, max) in [
        ("names", &request.names, MANIFEST_AGENTS_MAX),
        ("earlier_names", &request.earlier_names, MANIFEST_AGENTS_MAX),
        ("channels", &request.channels, CHANNELS_MAX),
    ] {
        if list.len() > max {
            return Err(invalid(field, list.len().to_string(), &format!("name at most {max}")));
        }
    }
    if request.names.is_empty() == request.parent.is_empty() {
        return Err(invalid("parent", request.parent.clone(), "state either parent or names"));
    }
    if Goal::try_from(request.goal).is_err() {
        return Err(invalid("goal", request.goal.to_string(), "use a goal such as GOAL_READY"));
    }
    request.names.iter().try_for_each(|name| resource::parse_agent("names", name).map(drop))?;
    let usual = parse_time("trial_without_probe", request.trial_without_probe)?;
    Ok(match parse_time("trial", request.trial)? {
        None if request.goal() == Goal::Serving => Proof::Wary(usual.unwrap_or(FIRST_TRIAL)),
        None => Proof::Usual(usual.unwrap_or(FIRST_TRIAL)),
        Some(Duration::ZERO) => Proof::Ready,
        Some(time) => Proof::Strict(time),
    })
}

/// Returns whether an agent has served with one process for longer than a trial.
fn is_proven(agent: &Agent, proof: Proof, now_seconds: u64) -> bool {
    let since = match &agent.condition {
        Some(condition) => condition.since.filter(|_| condition.serving),
        None => agent.placement.as_ref().and_then(|it| it.place_time).filter(|_| agent.starts <= 1),
    };
    let age = since.map_or(0, |at| now_seconds.saturating_sub(at.seconds.unsigned_abs()));
    agent.state() == State::Ready && age > proof.time_for(agent).as_secs().max(1)
}

impl Agents {
    pub(super) async fn new(
        source: &impl Source,
        mut request: WaitForAgentsRequest,
    ) -> Result<Self, Status> {
        let proof = check(&request)?;
        let mut names = std::mem::take(&mut request.names);
        if names.is_empty() {
            names = source.names(&request.parent).await?;
            request.skip_stopped = true;
        }
        let earlier: BTreeSet<String> = request.earlier_names.drain(..).collect();
        let member = |name: String| {
            let is_earlier = earlier.contains(&name);
            (name, Member { is_earlier, ..Member::default() })
        };
        let members: BTreeMap<String, Member> = names.into_iter().map(member).collect();
        let awaited = members.keys().cloned().collect();
        let began = Instant::now();
        Ok(Self { request, proof, members, awaited, reached: 0, began, advanced: began })
    }

    async fn look_at_awaited(&mut self, source: &impl Source) -> Result<Look, Status> {
        let Self { request, proof, members, began, .. } = self;
        let now_seconds = source.now_seconds();
        let counts_copies = matches!(request.goal(), Goal::HomeCopied | Goal::HomeReplaced);
        let mut look = Look::default();
        let mut visit = |name: &str, agent: Option<&Agent>, lack: Option<Standing>| {
            let Some(member) = members.get_mut(name) else { return Ok(()) };
            let Some(agent) = agent else {
                if request.goal() == Goal::Deleted {
                    look.response.agent_count += 1;
                } else if !request.skip_stopped {
                    let id = display_agent(name);
                    let why = format!("no agent {id}");
                    return Err(status(
                        Code::NotFound,
                        "AGENT_NOT_FOUND",
                        why,
                        &[("subject", &id)],
                    ));
                }
                return Ok(());
            };
            let is_exempt = member.is_earlier && is_proven(agent, *proof, now_seconds);

            let now = began.elapsed();
            let trial = || match member.trial.judge(agent, *proof, now) {
                Verdict::Waiting if is_exempt => (Verdict::Done, member.trial.ready_for(now)),
                verdict => (verdict, member.trial.ready_for(now)),
            };
            let standing = match standing(agent, request, trial)? {
                Standing::Reached if super::proves_access(request) => {
                    lack.unwrap_or(Standing::Reached)
                }
                other => other,
            };
            look.add(name, agent, member, standing);
            let is_uncopied = counts_copies && stage_of(agent) == Stage::Uncopied;
            look.response.uncopied_count += u32::from(is_uncopied);
            Ok(())
        };
        source.agents(&self.awaited, &mut visit).await?;
        Ok(look)
    }

    pub(super) async fn look(&mut self, source: &impl Source) -> Result<WatchWaitResponse, Status> {
        let mut look = self.look_at_awaited(source).await?;
        if look.awaited.is_empty() && self.awaited.len() < self.members.len() {
            self.awaited = self.members.keys().cloned().collect();
            self.reached = 0;
            look = self.look_at_awaited(source).await?;
        }
        let on_trial = look.rank == Rank::OnTrial;
        if on_trial || look.awaited.len() < self.awaited.len() {
            self.advanced = Instant::now();
        }
        let stall_max = if look.has_placed { STALL_MAX + look.extra_start } else { UNPLACED_MAX };
        let is_stalled = self.request.end_when_stalled && self.advanced.elapsed() >= stall_max;
        let verdict = match look.rank {
            Rank::None => Verdict::Done,
            Rank::Failed => Verdict::Failed,
            _ if is_stalled => Verdict::TimedOut,
            _ => Verdict::Waiting,
        };
        self.awaited = look.awaited;
        self.reached += look.response.agent_count;
        Ok(WatchWaitResponse {
            verdict: verdict.into(),
            waiting_names: self.awaited.iter().take(NAMES_MAX).cloned().collect(),
            waiting_count: u32::try_from(self.awaited.len()).unwrap_or(u32::MAX),
            agent_count: self.reached,
            on_trial,
            ..look.response
        })
    }
}
