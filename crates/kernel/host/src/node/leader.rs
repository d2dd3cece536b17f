//! Calls the leader's `InboxService` through any voter.

use std::time::Duration;

use fleet_proto::{host::inbox_service_client::InboxServiceClient, v1::Member};
use fleet_types::NodeId;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status, transport::Channel};

/// Time after which the next voter is asked, because the first may have lost its power.
const VOTER_MAX: Duration = Duration::from_secs(4);
/// Outlasts an election, and leaves a gateway the time for the rest of its call.
const LEADER_MAX: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(100);

/// Repeats a call at one voter after the other, first at the node `own`, until the leader has
/// answered. Returns none if no leader answers in time.
///
/// # Errors
/// The leader's refusal, or the error of `link`.
pub async fn ask_leader<T, F: Future<Output = Result<Response<T>, Status>>>(
    mut voters: Vec<Member>,
    own: NodeId,
    link: impl Fn(NodeId, &str) -> Result<Channel, Status>,
    call: impl Fn(InboxServiceClient<Channel>) -> F,
) -> Result<Option<T>, Status> {
    voters.sort_by_key(|it| it.node_id != own.0);
    let began: Instant = Instant::now();
    for voter in voters.iter().cycle() {
        let link: Channel = link(NodeId(voter.node_id), &voter.api_address)?;
        match timeout(VOTER_MAX, call(InboxServiceClient::new(link))).await {
            Ok(Err(it)) if matches!(it.code(), Code::Unavailable | Code::Unknown) => {}
            Ok(Err(it)) if std::error::Error::source(&it).is_some() => {}
            Ok(answer) => return answer.map(|it| Some(it.into_inner())),
            Err(_) => {}
        }
        if began.elapsed() > LEADER_MAX {
            break;
        }
        sleep(PAUSE).await;
    }
    Ok(None)
}
