//! Runs one loop for each notifier while this node leads, so that a slow target delays no other.
//!
//! The leader records a message after the target has accepted it. A change of the leader between
//! the two repeats the message, and never loses it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fleet_control::auth::sealing::open_target;
use fleet_core::{Operation, commands::RecordTold, model::Notifier};
use fleet_proto::v1::{Problem, notifier::Kind};
use fleet_runtime::{Timers, clock};
use fleet_types::{NodeId, Timestamp};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::{
    message::Message,
    news::{Editor, Patience, start_of},
};
use crate::Api;

/// Pause between two looks at the problems, and at the notifiers.
const POLL: Duration = Duration::from_secs(1);

/// Shortest pause between two messages. Telegram takes 20 messages a minute for a group.
const PAUSE_MIN: Duration = Duration::from_secs(3);

/// Longest pause after a failure.
const RETRY_MAX: Duration = Duration::from_secs(120);

/// Longest pause that a target can ask for.
const ASKED_MAX: Duration = Duration::from_secs(3_600);

/// Time by which a takeover may precede the survey that finds the lost node, in milliseconds.
const SURVEY_LAG_MS: u64 = 10_000;

/// Adds to the problem of a lost node how its agents are.
fn add_takeover(api: &Api, problem: &mut Problem) {
    let node = problem.subject.strip_prefix("nodes/").and_then(|id| id.parse().ok());
    let Some(node) = node.filter(|_| problem.reason == "NODE_FENCED") else { return };
    let since = Timestamp(start_of(problem).0.saturating_sub(SURVEY_LAG_MS));
    if let (ready, all @ 1..) = api.board.taken_over(NodeId(node), since) {
        problem.message += &format!(". {ready} of its {all} agents run elsewhere again.");
    }
}

async fn beat(api: &Api, notifier: &Notifier, pause: Duration) -> ! {
    loop {
        let message = Message::test(String::new());
        let is_sent = api.board.status().is_some()
            && api.deliveries.send(&api.secrets.agent_token_key, notifier, &message).await.is_ok();
        sleep(if is_sent { pause.max(POLL) } else { PAUSE_MIN }).await;
    }
}

async fn tell(api: &Api, mut notifier: Notifier, patience: Patience) -> ! {
    let mut editor = Editor::default();
    let mut retry = PAUSE_MIN;
    loop {
        sleep(POLL).await;
        let Some(status) = api.board.status() else { continue };
        let mut problems = status.problems.clone();
        // Word of its own failure would reach a target only when the failure is over.
        problems.retain(|problem| problem.subject != format!("notifiers/{}", notifier.name));
        let Some(mut news) = editor.news(&problems, &notifier.told, patience, clock::now()) else {
            continue;
        };
        news.open.iter_mut().for_each(|problem| add_takeover(api, problem));
        let message =
            Message { cluster: status.cluster_id.clone(), open: news.open, over: news.over };
        if let Err(failure) =
            api.deliveries.send(&api.secrets.agent_token_key, &notifier, &message).await
        {
            tracing::warn!(notifier = %notifier.name, why = failure.why, "a notification failed");
            sleep(failure.pause.map_or(retry, |asked| asked.clamp(PAUSE_MIN, ASKED_MAX))).await;
            retry = RETRY_MAX.min(retry * 2);
            continue;
        }
        retry = PAUSE_MIN;
        notifier.told = news.told;
        let Notifier { name, salt, told, .. } = notifier.clone();
        let record = Operation::RecordTold(RecordTold { name, salt, told });
        if let Err(status) = api.proposer.submit(record).await {
            tracing::debug!(%status, "the next leader may repeat a notification");
        }
        sleep(PAUSE_MIN).await;
    }
}

async fn serve(api: Arc<Api>, notifier: Notifier, timers: Timers) {
    let kind = open_target(&api.secrets.agent_token_key, &notifier).map(|target| target.kind());
    let patience = Patience { after_ms: timers.notify_after_ms, calm_ms: timers.notify_calm_ms };
    match kind {
        Some(Kind::Heartbeat) => {
            beat(&api, &notifier, Duration::from_millis(patience.after_ms)).await
        }
        _ => tell(&api, notifier, patience).await,
    }
}

/// Keeps one loop running for each notifier while this node leads. Never returns.
pub(crate) async fn keep_telling(api: Arc<Api>, timers: Timers) {
    // The loops by term and by the salt of their notifier.
    let mut loops: BTreeMap<(u64, Vec<u8>), AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        let raft = api.raft.status();
        loops.retain(|(term, _), _| raft.is_leader && *term == raft.term);
        // A current board shows that this leader has applied what earlier leaders have told.
        if api.board.status().is_some_and(|status| status.term == raft.term) {
            let notifiers: Vec<Notifier> =
                api.raft.read(|state| state.notifiers().values().cloned().collect());
            loops.retain(|(_, salt), _| notifiers.iter().any(|it| it.salt == *salt));
            for notifier in notifiers {
                let key = (raft.term, notifier.salt.clone());
                let start = || tokio::spawn(serve(api.clone(), notifier, timers));
                loops.entry(key).or_insert_with(|| AbortOnDropHandle::new(start()));
            }
        }
        sleep(POLL).await;
    }
}
