//! Remembers runs of failed calls, to pause failing providers and so that `status` can name them.

mod stored;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_proto::host::{FleetRoutes, SetRoutesRequest};
use fleet_runtime::clock;
use fleet_types::{AgentId, FleetName};
use tokio::{sync::watch, time::Instant};

use super::{
    faults::{Cause, Fault, is_word},
    target::{fingerprint, transcription_of},
};

/// Failed calls in a row from which on a run is a problem.
const FAILURES_MIN: u32 = 3;

/// Time after which a run without further calls is forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3_600);

/// The same time for one model, which agents may have given up while the route works.
const MODEL_FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// The same time for a refused key or account, which rarely recovers without the operator, and for
/// transcriptions, because hours may pass between a bot's voice notes.
const REFUSAL_FORGOTTEN_AFTER: Duration = Duration::from_secs(24 * 3_600);

/// Shortest pause of a failing provider.
const PAUSE_MIN: Duration = Duration::from_secs(10);

/// Longest pause of a failing provider.
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// Time for which the node reports a good call. The leader asks more often.
const GOOD_CALL_KEPT: Duration = Duration::from_secs(10);

/// Most good calls that the node reports, because agents choose the names of models.
const GOOD_CALLS_MAX: usize = 1_024;

/// Most failing models that the node remembers for a route, because agents choose the names.
const MODELS_MAX: usize = 64;

/// A route with the fingerprint of its settings, so that a new key begins without failures.
type RouteKey = (FleetName, String, u64);

/// The calls that one run covers.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Route,
    Model(String),
    /// An agent's conversations (true) or its other calls, so that good embeddings hide no failure.
    Agent(AgentId, bool),
    /// A bot's transcriptions under one value of its key `transcription`.
    Transcription(AgentId, String),
}

/// The caller and the target of an attempt.
#[derive(Clone)]
pub(super) struct Subject {
    pub(super) agent: AgentId,
    pub(super) route: String,
    pub(super) fingerprint: u64,
    pub(super) model: String,
    pub(super) is_conversation: bool,
    /// The key `transcription` of a bot that transcribes; none for all other calls.
    pub(super) transcriber: Option<String>,
    /// True for the vectors of a bot's search. Such calls join no run, because the bot serves on
    /// without them, and a run would take its changes back.
    pub(super) is_for_search: bool,
    /// True for a fallback.
    pub(super) is_fallback: bool,
    /// True for a fallback on the called route, whose success says nothing about the agent's model.
    pub(super) replaces_model: bool,
}

impl Subject {
    fn key(&self) -> RouteKey {
        (self.agent.fleet.clone(), self.route.clone(), self.fingerprint)
    }

    fn model_scope(&self) -> Scope {
        Scope::Model(if is_word(&self.model) { self.model.clone() } else { "(other)".into() })
    }

    fn agent_scope(&self) -> Scope {
        match &self.transcriber {
            Some(stated) => Scope::Transcription(self.agent.clone(), stated.clone()),
            None => Scope::Agent(self.agent.clone(), self.is_conversation),
        }
    }
}

/// Failed calls without a success between them.
struct Run {
    calls: u32,
    /// Number of the calls that failed by no fault of their agents.
    of_provider: u32,
    /// The agent of all calls; none if there are several agents.
    only_agent: Option<AgentId>,
    /// The latest refusal of the key or the account. For an agent, the refusal of a trial call or
    /// of its transcriber.
    refusal: Option<String>,
    last_why: String,
    first_at: Instant,
    last_at: Instant,
    /// The same time on the calendar, for the next daemon.
    last_at_ms: u64,
    paused_until: Option<Instant>,
}

impl Run {
    fn new(agent: &AgentId) -> Self {
        Self {
            calls: 0,
            of_provider: 0,
            only_agent: Some(agent.clone()),
            refusal: None,
            last_why: String::new(),
            first_at: Instant::now(),
            last_at: Instant::now(),
            last_at_ms: clock::now().0,
            paused_until: None,
        }
    }

    fn add(&mut self, agent: &AgentId, fault: &Fault, is_of_agent: bool) {
        self.calls = self.calls.saturating_add(1);
        self.of_provider = self.of_provider.saturating_add((!is_of_agent).into());
        self.only_agent.take_if(|it| it != agent);
        if fault.cause == Cause::Account {
            self.refusal = Some(fault.why.clone());
        }
        self.last_why.clone_from(&fault.why);
        self.last_at = Instant::now();
        self.last_at_ms = clock::now().0;
        // A single customer who stops an answer pauses nothing.
        if fault.cause != Cause::Abandoned || self.calls >= FAILURES_MIN {
            // A pause as long as the outage so far doubles, however many calls fail at once.
            let pause: Duration = self.first_at.elapsed().clamp(PAUSE_MIN, PAUSE_MAX);
            self.paused_until = Some(self.last_at + pause);
        }
    }

    fn is_current(&self, scope: &Scope) -> bool {
        let kept: Duration = match scope {
            Scope::Model(_) => MODEL_FORGOTTEN_AFTER,
            Scope::Transcription(..) => REFUSAL_FORGOTTEN_AFTER,
            _ if self.refusal.is_some() => REFUSAL_FORGOTTEN_AFTER,
            _ => FORGOTTEN_AFTER,
        };
        self.last_at.elapsed() < kept
    }

    /// Describes the run, if the run is a problem.
    fn problem(&self, scope: &Scope) -> Option<String> {
        let is_general: bool = self.of_provider >= FAILURES_MIN || self.only_agent.is_none();
        let which: String = match (scope, &self.refusal) {
            (Scope::Route, Some(why)) => {
                return Some(format!("the provider refuses the key or the account ({why})"));
            }
            (Scope::Agent(..), Some(why)) => {
                return Some(format!("the provider refuses a chat with its model ({why})"));
            }
            (Scope::Transcription(..), Some(why)) => {
                return Some(format!("the provider refuses its model for voice notes ({why})"));
            }
            _ if self.calls < FAILURES_MIN => return None,
            (Scope::Route | Scope::Model(_), _) if !is_general => return None,
            (Scope::Model(model), _) => format!(" to {model}"),
            (Scope::Agent(_, false), _) => " besides chats, such as transcriptions,".into(),
            (Scope::Transcription(..), _) => " for voice notes".into(),
            _ => String::new(),
        };
        Some(format!("the last {} calls{which} failed (latest: {})", self.calls, self.last_why))
    }
}

type Runs = BTreeMap<RouteKey, BTreeMap<Scope, Run>>;

/// The runs of failed calls on this node.
pub(super) struct Failures {
    runs: Mutex<Runs>,
    /// The time of the latest good call, by `fleet/route/model`.
    good_calls: Mutex<BTreeMap<String, Instant>>,
    routes: watch::Receiver<Option<Arc<SetRoutesRequest>>>,
    file: PathBuf,
    /// The content of the file; none until the daemon has read the file.
    saved: Mutex<Option<Vec<stored::StoredRun>>>,
}

impl Failures {
    pub(super) fn new(
        routes: watch::Receiver<Option<Arc<SetRoutesRequest>>>,
        file: PathBuf,
    ) -> Self {
        Self {
            runs: Mutex::default(),
            good_calls: Mutex::default(),
            routes,
            file,
            saved: Mutex::default(),
        }
    }

    fn runs(&self) -> MutexGuard<'_, Runs> {
        self.runs.lock().expect("no holder panics")
    }

    /// Ends the runs that a good call disproves.
    pub(super) fn note_success(&self, subject: &Subject) {
        if subject.is_for_search {
            return;
        }
        let mut good_calls = self.good_calls.lock().expect("no holder panics");
        if good_calls.len() < GOOD_CALLS_MAX && is_word(&subject.model) {
            let Subject { agent, route, model, .. } = subject;
            good_calls.insert(format!("{}/{route}/{model}", agent.fleet), Instant::now());
        }
        drop(good_calls);
        if let Some(runs) = self.runs().get_mut(&subject.key()) {
            runs.remove(&Scope::Route);
            runs.remove(&subject.model_scope());
            if !subject.replaces_model {
                runs.remove(&subject.agent_scope());
            }
        }
    }

    /// Notes a failed attempt.
    pub(super) fn note_fault(&self, subject: &Subject, fault: &Fault) {
        if subject.is_for_search {
            return;
        }
        let is_of_agent: bool = match fault.cause {
            Cause::Model => !subject.is_fallback,
            cause => cause.is_in_request(),
        };
        let mut all: MutexGuard<'_, Runs> = self.runs();
        let runs: &mut BTreeMap<Scope, Run> = all.entry(subject.key()).or_default();
        // The provider answers again. If the pause went on, the agent's corrected request would go
        // to the fallback, and a conversation that refers to earlier answers would never return.
        if fault.cause.is_in_request()
            && let Some(run) = runs.get_mut(&subject.model_scope())
        {
            run.paused_until = None;
        }
        let model: Option<Scope> = (!fault.cause.is_in_request()).then(|| subject.model_scope());
        // The called route has counted an invalid request already.
        let is_counted = subject.is_fallback && fault.cause == Cause::Request;
        let agent: Option<Scope> = (is_of_agent && !is_counted).then(|| subject.agent_scope());
        for scope in [Some(Scope::Route), model, agent].into_iter().flatten() {
            // One such refusal is a problem, because no guest's recording can have caused it.
            let is_gone = matches!(scope, Scope::Transcription(..)) && fault.cause == Cause::Model;
            let run: &mut Run = runs.entry(scope).or_insert_with(|| Run::new(&subject.agent));
            run.add(&subject.agent, fault, is_of_agent);
            if is_gone {
                run.refusal = Some(fault.why.clone());
            }
        }
        let models = runs.iter().filter(|(scope, _)| matches!(scope, Scope::Model(_)));
        if models.clone().count() > MODELS_MAX
            && let Some(oldest) = models.min_by_key(|(_, run)| run.last_at).map(|it| it.0.clone())
        {
            runs.remove(&oldest);
        }
    }

    /// Notes the result of a trial call.
    ///
    /// One refusal is a problem, because no customer's request can have caused it. A success does
    /// not end the failures of the agent's own requests, which are larger and offer tools.
    pub(super) fn note_trial(&self, subject: &Subject, fault: Option<&Fault>) {
        let mut all = self.runs();
        let runs = all.entry(subject.key()).or_default();
        let Some(fault) = fault else {
            runs.retain(|scope, run| match scope {
                Scope::Route => false,
                // The agent may have left a failing model for this one.
                Scope::Model(name) => {
                    *name != subject.model && run.only_agent.as_ref() != Some(&subject.agent)
                }
                Scope::Agent(id, _) => *id != subject.agent || run.refusal.is_none(),
                Scope::Transcription(..) => true,
            });
            return;
        };
        // The model gets no run, because that problem would outlast the choice of another model.
        let is_of_agent = fault.cause == Cause::Model || fault.cause.is_in_request();
        let scope = if is_of_agent { subject.agent_scope() } else { Scope::Route };
        let run = runs.entry(scope).or_insert_with(|| Run::new(&subject.agent));
        run.add(&subject.agent, fault, is_of_agent);
        if is_of_agent {
            run.refusal = Some(fault.why.clone());
        }
    }

    /// Moves a refusal from its agent to its route, because another target has taken the request.
    ///
    /// The route gets no pause, so that one overlong prompt sends no other call to the fallback.
    pub(super) fn blame_route(&self, subject: &Subject) {
        if subject.is_for_search {
            return;
        }
        if let Some(runs) = self.runs().get_mut(&subject.key()) {
            runs.remove(&subject.agent_scope());
            if let Some(run) = runs.get_mut(&Scope::Route) {
                run.of_provider = run.of_provider.saturating_add(1);
            }
        }
    }

    /// Notes a request that the node has refused, which says nothing about the provider.
    pub(super) fn note_refusal(&self, subject: &Subject, why: &str) {
        if subject.is_for_search {
            return;
        }
        let mut all: MutexGuard<'_, Runs> = self.runs();
        let runs: &mut BTreeMap<Scope, Run> = all.entry(subject.key()).or_default();
        let run: &mut Run =
            runs.entry(subject.agent_scope()).or_insert_with(|| Run::new(&subject.agent));
        run.add(&subject.agent, &Fault::new(Cause::Request, why), true);
    }

    /// Returns whether a call should try a target now, which is false during the target's pause.
    ///
    /// After a pause, only one call gets its turn, and has the time `trial` to test the target.
    pub(super) fn take_turn(&self, subject: &Subject, trial: Duration) -> bool {
        let mut all: MutexGuard<'_, Runs> = self.runs();
        let run: Option<&mut Run> =
            all.get_mut(&subject.key()).and_then(|runs| runs.get_mut(&subject.model_scope()));
        let Some(until) = run.and_then(|run| run.paused_until.as_mut()) else { return true };
        let is_over: bool = *until <= Instant::now();
        if is_over {
            *until = Instant::now() + trial.min(PAUSE_MAX);
        }
        is_over
    }

    /// Returns the number of calls in a row that each model has failed, by `fleet/route/model`.
    pub(super) fn failed_calls(&self) -> BTreeMap<String, u32> {
        let mut found: BTreeMap<String, u32> = BTreeMap::new();
        for ((fleet, route, _), runs) in self.runs().iter() {
            for (scope, run) in runs {
                if let Scope::Model(model) = scope {
                    found.insert(format!("{fleet}/{route}/{model}"), run.of_provider);
                }
            }
        }
        found
    }

    /// Returns the ages of the recent good calls in milliseconds, by `fleet/route/model`.
    pub(super) fn good_call_ages_ms(&self) -> BTreeMap<String, u64> {
        let mut good_calls = self.good_calls.lock().expect("no holder panics");
        good_calls.retain(|_, at| at.elapsed() < GOOD_CALL_KEPT);
        let age_ms = |at: &Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        good_calls.iter().map(|(model, at)| (model.clone(), age_ms(at))).collect()
    }

    /// Returns the problems in words, by `fleet/route` or by `fleet/route/agent`.
    pub(super) fn failing(&self) -> BTreeMap<String, String> {
        let Some(routes) = self.routes.borrow().clone() else { return BTreeMap::new() };
        let mut found: BTreeMap<String, String> = BTreeMap::new();
        self.runs().retain(|(name, route, known), runs| {
            let fleet: Option<&FleetRoutes> = routes.fleets.get(name.as_str());
            let Some(fleet) = fleet.filter(|it| fingerprint(it, route) == *known) else {
                return false;
            };
            runs.retain(|scope, run| match scope {
                Scope::Agent(id, _) | Scope::Transcription(id, _)
                    if !fleet.agents.contains_key(id.agent.as_str()) =>
                {
                    false
                }
                Scope::Transcription(id, stated) if stated != transcription_of(fleet, id) => false,
                _ => run.is_current(scope),
            });
            for (scope, why) in runs.iter().filter_map(|(it, run)| Some((it, run.problem(it)?))) {
                let key: String = match scope {
                    Scope::Agent(id, _) | Scope::Transcription(id, _) => {
                        format!("{name}/{route}/{}", id.agent)
                    }
                    _ => format!("{name}/{route}"),
                };
                found.entry(key).or_insert(why);
            }
            !runs.is_empty()
        });
        found
    }
}
