//! Tells the leader of the events that only this node can notice: the start of its daemon, and
//! the steps of its calendar.

use std::time::Duration;

use fleet_client::{Identity, connect_node};
use fleet_control::network::ports::CLOCK_TOLERANCE_MS;
use fleet_proto::{
    host::{
        TellNewsRequest, registration_service_client::RegistrationServiceClient,
        tell_news_request::News,
    },
    v1::Member,
};
use fleet_runtime::{Backoff, clock};
use fleet_types::NodeId;
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tonic::Code;

/// Pause between two looks at the calendar.
const PAUSE: Duration = Duration::from_secs(2);
/// Most events that wait for a leader. Further steps are only in this node's log.
const WAITING_MAX: usize = 8;
/// First pause after no voter has taken an event.
const RETRY_MIN: Duration = Duration::from_millis(250);
/// Longest such pause.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Longest wait for the answer of one voter.
const PATIENCE: Duration = Duration::from_secs(3);

/// Returns the calendar time of the boot, which only a step changes quickly.
fn booted_ms() -> i64 {
    clock::now().0.cast_signed().saturating_sub(clock::boot_ms().cast_signed())
}

async fn watch_calendar(news: mpsc::Sender<News>) {
    let mut known_ms: i64 = booted_ms();
    loop {
        sleep(PAUSE).await;
        let before_ms: i64 = std::mem::replace(&mut known_ms, booted_ms());
        let by_ms: i64 = known_ms.saturating_sub(before_ms);
        if by_ms.unsigned_abs() > CLOCK_TOLERANCE_MS {
            tracing::warn!(by_ms, "the clock of this machine has jumped");
            let _ = news.try_send(News::ClockStepMs(by_ms));
        }
    }
}

/// Returns whether the voter has taken the event, or has refused it for good.
async fn is_settled(identity: &Identity, voter: &Member, request: TellNewsRequest) -> bool {
    let call = async {
        let channel = connect_node(identity, NodeId(voter.node_id), &voter.peer_address)?;
        RegistrationServiceClient::new(channel).tell_news(request).await
    };
    let is_lasting = |code| matches!(code, Code::PermissionDenied | Code::NotFound);
    let answer = timeout(PATIENCE, call).await;
    answer.is_ok_and(|it| it.err().is_none_or(|status| is_lasting(status.code())))
}

/// Tells the events in their order. Never returns.
pub(crate) async fn run(identity: Identity, node: NodeId, members: watch::Receiver<Vec<Member>>) {
    let (sender, mut waiting) = mpsc::channel(WAITING_MAX);
    let _ = sender.try_send(News::DaemonStarted(true));
    let telling = async {
        while let Some(news) = waiting.recv().await {
            let request_id: String = fleet_client::request_id();
            let request = TellNewsRequest { node_id: node.0, request_id, news: Some(news) };
            let mut backoff: Backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
            'asking: loop {
                let voters: Vec<Member> = members.borrow().clone();
                for voter in &voters {
                    if is_settled(&identity, voter, request.clone()).await {
                        break 'asking;
                    }
                }
                sleep(backoff.next_pause()).await;
            }
        }
    };
    tokio::join!(watch_calendar(sender), telling);
}
