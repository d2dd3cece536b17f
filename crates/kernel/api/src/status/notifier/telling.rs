//! Runs one loop for each notifier while this node leads, so that a slow target delays no other.
//!
//! The leader records a message after the target has accepted it. A change of the leader between
//! the two repeats the message, and never loses it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fleet_control::auth::sealing::open_target;
use fleet_control::leader::driver::{Next, Rhythm, Topic, whenever_leading};
use fleet_core::{
    Operation,
    commands::RecordTold,
    model::{Notifier, ToldProblem},
};
use fleet_proto::{
    problems::reasons,
    v1::{Problem, notifier::Kind},
};
use fleet_runtime::{Timers, clock};
use fleet_types::NodeId;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{
    endings::{Endings, Present},
    held::Asked,
    message::Message,
    news::{Editor, News, Patience},
    outages::Reports,
    waiting::{Heard, Names},
};
use crate::Api;

/// Pause between two looks at the problems, and at the notifiers.
pub(super) const POLL: Duration = Duration::from_secs(1);

/// Shortest pause between two messages. Telegram takes 20 messages a minute for a group.
const PAUSE_MIN: Duration = Duration::from_secs(3);

/// Longest pause after a failure.
const RETRY_MAX: Duration = Duration::from_secs(120);

/// Longest pause that a target can ask for.
const ASKED_MAX: Duration = Duration::from_secs(3_600);

/// Most told problems in the replicated state. A new leader tells further problems again.
const STORED_MAX: usize = 1_000;

/// A pause is at least this many times as long as a look at the problems, which limits the share of
/// a core that very many problems take.
const PAUSE_PER_LOOK: u32 = 30;

/// The notifier of a fleet pauses this many times as long, because a cluster may have hundreds.
const FLEET_SLOWDOWN: u32 = 15;

/// The growing pause after failed messages to one target.
#[derive(Default)]
pub(super) struct Backoff(Duration);

impl Backoff {
    /// Sends a message once, and returns whether the target has it. Pauses after a failure.
    pub(super) async fn send(&mut self, api: &Api, notifier: &Notifier, message: &Message) -> bool {
        let Err(failure) = api.deliveries.send(&api.secrets.sealing, notifier, message).await
        else {
            self.0 = Duration::ZERO;
            return true;
        };
        tracing::warn!(notifier = %notifier.name, why = failure.why, "a notification failed");
        self.0 = (self.0 * 2).clamp(PAUSE_MIN, RETRY_MAX);
        sleep(failure.pause.map_or(self.0, |asked| asked.clamp(PAUSE_MIN, ASKED_MAX))).await;
        false
    }
}

/// Adds to the problem of a lost node how its agents are.
fn add_takeover(api: &Api, problem: &mut Problem) {
    let node = problem.subject.strip_prefix("nodes/").and_then(|id| id.parse().ok());
    let Some(node) = node.filter(|_| problem.reason == reasons::NODE_FENCED) else { return };
    let loss = api.raft.read(|state| api.last_loss(state, NodeId(node)));
    if let Some(loss) = loss.filter(|it| it.is_current) {
        problem.message += &format!(". {}", loss.summary);
    }
}

/// Returns whether a target is to hear of a problem.
fn concerns(notifier: &Notifier, problem: &Problem) -> bool {
    match &notifier.fleet {
        Some(fleet) => fleet_proto::problems::fleet_of(&problem.subject) == fleet.as_str(),
        // Word of its own failure would reach a target only when the failure is over.
        None => problem.subject.strip_prefix("notifiers/") != Some(notifier.name.as_str()),
    }
}

async fn beat(api: &Api, notifier: &Notifier, pause: Duration) -> ! {
    loop {
        let message = Message::test(String::new());
        let is_sent = api.board.status().is_some()
            && api.deliveries.send(&api.secrets.sealing, notifier, &message).await.is_ok();
        sleep(if is_sent { pause.max(POLL) } else { PAUSE_MIN }).await;
    }
}

/// Stores what a target has heard, and pauses before its next message.
async fn record(api: &Api, notifier: &Notifier, reports: &Reports, heard: &Heard, asked: &Asked) {
    let told = reports
        .latest
        .iter()
        .chain(&notifier.told)
        .chain(&heard.0)
        .chain(&asked.0)
        .take(STORED_MAX)
        .cloned()
        .collect();
    let (name, salt) = (notifier.name.clone(), notifier.salt.clone());
    let record = RecordTold { name, salt, told, delivered: Vec::new() };
    if let Err(status) = api.proposer.submit(Operation::RecordTold(record)).await {
        tracing::debug!(%status, "the next leader may repeat a notification");
    }
    sleep(PAUSE_MIN).await;
}

async fn tell(api: &Api, mut notifier: Notifier, patience: Patience, timers: &Timers) -> ! {
    let mut editor = Editor::default();
    let mut reports: Reports = Reports::take_from(&mut notifier);
    let mut heard = Heard::take_from(&mut notifier);
    let mut asked = Asked::take_from(&mut notifier);
    let mut names = Names::default();
    let mut endings: Endings = Endings::new(&notifier.told, timers);
    let mut backoff: Backoff = Backoff::default();
    let slowdown = if notifier.fleet.is_some() { FLEET_SLOWDOWN } else { 1 };
    let mut pause: Duration = POLL;
    let mut looked = Instant::now();
    loop {
        sleep(POLL).await;
        if let Some((mut notes, after)) = api.raft.read(|state| heard.due(api, state, &notifier)) {
            names.add_to(api, &mut notes).await;
            let message = Message { notes, ..api.message(Vec::new(), Vec::new()) };
            if backoff.send(api, &notifier, &message).await {
                heard = after;
                record(api, &notifier, &reports, &heard, &asked).await;
            }
        }
        if let Some((notes, after)) = api.raft.read(|state| asked.due(api, state, &notifier)) {
            let message = Message { notes, ..api.message(Vec::new(), Vec::new()) };
            if backoff.send(api, &notifier, &message).await {
                asked = after;
                record(api, &notifier, &reports, &heard, &asked).await;
            }
        }
        if looked.elapsed() < pause {
            continue;
        }
        looked = Instant::now();
        let Some(all) = api.board.problems() else {
            // A time in which the leader sees nothing is no time without problems.
            editor = Editor::default();
            continue;
        };
        let began: Instant = Instant::now();
        let present: Present<'_> = endings.note(&all);
        let problems: Vec<&Problem> = all.iter().filter(|it| concerns(&notifier, it)).collect();
        let may_last = |told: &ToldProblem| endings.may_last(api, &present, told);
        let news: Option<News> =
            editor.news(&problems, &notifier.told, may_last, patience, clock::cluster_now());
        let outages: Vec<ToldProblem> = api.raft.read(|state| reports.due(state, patience));
        pause = POLL.max(began.elapsed() * PAUSE_PER_LOOK) * slowdown;
        let mut news: News = match news {
            Some(news) => news,
            None if outages.is_empty() => continue,
            None => News { told: notifier.told.clone(), ..News::default() },
        };
        news.open.iter_mut().for_each(|problem| add_takeover(api, problem));
        if notifier.fleet.is_some() {
            // An owner has no command line.
            news.open.iter_mut().for_each(|problem| problem.command.clear());
        }
        let message: Message = api.message(news.open, [outages.clone(), news.over].concat());
        if !backoff.send(api, &notifier, &message).await {
            continue;
        }
        notifier.told = news.told;
        reports.latest = outages.last().cloned().or(reports.latest.take());
        // The problems of nodes come first, so that many agents do not push them out.
        notifier.told.sort_by_key(|told| told.subject.contains("/agents/"));
        record(api, &notifier, &reports, &heard, &asked).await;
    }
}

async fn serve(api: Arc<Api>, notifier: Notifier, timers: Timers) {
    let kind = open_target(&api.secrets.sealing, &notifier).map(|target| target.kind());
    let patience = Patience { after_ms: timers.notify_after_ms, calm_ms: timers.notify_calm_ms };
    match kind {
        Some(Kind::Heartbeat) => {
            beat(&api, &notifier, Duration::from_millis(patience.after_ms)).await
        }
        _ if notifier.feed.is_some() => super::lifecycle::tell(&api, &notifier).await,
        _ => tell(&api, notifier, patience, &timers).await,
    }
}

/// Keeps one loop running for each notifier while this node leads in `term`.
async fn tell_in_term(api: &Arc<Api>, timers: Timers, term: u64) {
    let mut duty = api.driver.add(Rhythm::new("notifiers", &[Topic::Notifiers]));
    // The loops by the salt of their notifier.
    let mut loops: BTreeMap<Vec<u8>, AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        // A current board shows that this leader has applied what earlier leaders have told.
        let is_current = api.board.status().is_some_and(|status| status.term == term);
        if is_current {
            let notifiers: Vec<Notifier> =
                api.raft.read(|state| state.notifiers().values().cloned().collect());
            loops.retain(|salt, _| notifiers.iter().any(|it| it.salt == *salt));
            for notifier in notifiers {
                let salt = notifier.salt.clone();
                let start = || fleet_runtime::spawn(serve(api.clone(), notifier, timers));
                loops.entry(salt).or_insert_with(|| AbortOnDropHandle::new(start()));
            }
        }
        duty.rest(Next::poll_if(!is_current, POLL)).await;
    }
}

/// Tells the notifiers of problems whenever this node leads. Never returns.
pub(crate) async fn keep_telling(api: Arc<Api>, timers: Timers) {
    whenever_leading(&api.raft, |term| tell_in_term(&api, timers, term)).await;
}
