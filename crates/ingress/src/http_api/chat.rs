//! Offers agents as models, and sends a chat's message to the right agent.
//!
//! A session stays with one member of a group, even while that member is away, because no other
//! member has its memory. The choice depends only on names, so all nodes make the same choice.

use std::time::Duration;

use fleet_client::{Client, request_id, sessions::claim_to_session};
use fleet_mcp::tasks::{self, parse_group};
use fleet_proto::{
    error::reason,
    resource::{lengthened, shortened},
    v1::{Recipient, SendMessageRequest, access_service_client::AccessServiceClient},
};
use fleet_types::{Group, limits};
use http::{StatusCode, request::Parts};
use hyper::body::Bytes;
use rand::seq::IteratorRandom;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::{Answer, completion::Turn, header, json_response, prompt::Prompt, refusal::Refusal};

/// Longest time for which a request waits for an agent that is away.
const AWAY_MAX: Duration = Duration::from_secs(60);
/// Longest time for one attempt to reach an agent, which may have to wake first.
const ATTEMPT: Duration = Duration::from_secs(limits::WAKE_SECONDS_MAX + 10);
/// Pause between two attempts to reach an agent.
const PAUSE: Duration = Duration::from_millis(500);
/// Longest time for which an answer holds its status back, in case the agent refuses the message.
const FIRST_PART_WAIT: Duration = Duration::from_secs(10);

fn as_model(name: &str, description: &str) -> Value {
    let fleet = name.split('/').next();
    json!({
        "id": name,
        "object": "model",
        "created": 0,
        "owned_by": fleet,
        "description": description,
    })
}

pub(super) async fn models(client: &Client) -> Answer {
    let agents = tasks::recipients(client, None, usize::MAX).await?;
    let data: Vec<Value> =
        agents.iter().map(|it| as_model(&shortened(&it.name), &it.description)).collect();
    Ok(json_response(StatusCode::OK, &json!({"object": "list", "data": data})))
}

pub(super) async fn model(client: &Client, path: &[&str]) -> Answer {
    // Names have no capital letters, and no other characters that a client would encode.
    let name = path.join("/").to_lowercase().replace("%2f", "/").replace("%2a", "*");
    let group = parse_group("model", &name)?;
    let members = members(client, &group).await?;
    let description = members.first().map_or("", |it| &it.description);
    Ok(json_response(StatusCode::OK, &as_model(&name, description)))
}

/// Returns the members of a group, of which there is at least one.
async fn members(client: &Client, group: &Group) -> Result<Vec<Recipient>, Refusal> {
    let members = tasks::recipients(client, Some(group), usize::MAX).await?;
    if members.is_empty() {
        let why =
            format!("model: no agent {group} takes messages; GET /v1/models lists the agents");
        return Err(Refusal::new(StatusCode::NOT_FOUND, "AGENT_NOT_FOUND", why));
    }
    Ok(members)
}

/// Returns the member that has a session, or without a session any ready member.
fn choose<'a>(members: &'a [Recipient], session: Option<&str>) -> Option<&'a Recipient> {
    match session {
        Some(session) => {
            let own_name = |member: &'a Recipient| member.name.rsplit('/').next().unwrap_or("");
            members.iter().max_by_key(|it| claim_to_session(own_name(it), session))
        }
        None => {
            let is_any_ready = members.iter().any(|it| it.ready);
            members.iter().filter(|it| it.ready || !is_any_ready).choose(&mut rand::rng())
        }
    }
}

/// Returns the resource name of the agent that gets a message.
async fn addressee(client: &Client, prompt: &Prompt) -> Result<String, Refusal> {
    if prompt.to.single().is_some() {
        return Ok(lengthened("agents", &prompt.to.to_string()));
    }
    let members = members(client, &prompt.to).await?;
    Ok(choose(&members, prompt.session.as_deref()).map(|it| it.name.clone()).unwrap_or_default())
}

/// Returns whether an error proves that the agent has not acted on the message.
fn is_undelivered(error: &Status) -> bool {
    error.code() == Code::Unavailable && reason(error).is_some()
}

/// Sends a message through the first voter that answers.
async fn send(client: &Client, request: &SendMessageRequest) -> Result<Turn, Status> {
    let call = |link| async move {
        let client = AccessServiceClient::new(link);
        let mut client = client.max_decoding_message_size(4 * limits::MESSAGE_BYTES_MAX);
        client.send_message(request.clone()).await
    };
    let mut rest = client.with_attempt(ATTEMPT).without_patience().call(call).await?;
    let first = match timeout(FIRST_PART_WAIT, rest.message()).await {
        Ok(Err(error)) if reason(&error).as_deref() == Some("AGENT_NOT_NOW") => return Err(error),
        Ok(first) => Some(first),
        Err(_) => None,
    };
    Ok(Turn::new(shortened(&request.name), first, rest))
}

/// Delivers a message, and waits for an agent that is away.
async fn deliver(client: &Client, prompt: &Prompt) -> Result<Turn, Refusal> {
    let end = Instant::now() + AWAY_MAX;
    let mut request = SendMessageRequest {
        name: addressee(client, prompt).await?,
        text: prompt.text.clone(),
        // A request with its own history must not see the conversation of another request.
        session: prompt.session.clone().unwrap_or_else(|| format!("once.{}", request_id())),
        to: String::new(),
        request_id: request_id(),
    };
    let mut may_have_arrived = false;
    loop {
        let error = match send(client, &request).await {
            Ok(turn) => return Ok(turn),
            Err(error) => error,
        };
        may_have_arrived |= !is_undelivered(&error);
        if error.code() != Code::Unavailable || Instant::now() >= end {
            let refusal = Refusal::from(error);
            return Err(if may_have_arrived { refusal.without_repetition() } else { refusal });
        }
        if reason(&error).as_deref() == Some("AGENT_NOT_NOW") {
            // The agent has not acted, but may answer the same id with the same refusal.
            request.request_id = request_id();
        }
        sleep(PAUSE).await;
        if prompt.session.is_none()
            && !may_have_arrived
            && let Ok(name) = addressee(client, prompt).await
        {
            request.name = name;
        }
    }
}

pub(super) async fn complete(client: &Client, head: &Parts, body: Bytes) -> Answer {
    let began = Instant::now();
    let prompt = Prompt::read(&body, header(head, "fleet-session")?)?;
    drop(body);
    let turn = deliver(client, &prompt).await?;
    if prompt.is_streamed { turn.into_stream() } else { turn.into_whole(began).await }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chat_and_a_task_of_one_session_reach_the_same_member() {
        let names = (1..=9).map(|number| format!("web-{number}"));
        let recipient =
            |name| Recipient { name: format!("fleets/f/agents/{name}"), ..Recipient::default() };
        let members: Vec<Recipient> = names.clone().map(recipient).collect();
        for session in ["chat.ada", "chat.order-17", "chat.main"] {
            let mut of_task = names.clone().map(|name| name.parse().unwrap()).collect();
            fleet_client::sessions::keep_session(session, &mut of_task);
            assert_eq!(choose(&members, Some(session)), Some(&recipient(of_task[0].to_string())));
        }
    }

    #[test]
    fn a_new_member_takes_only_its_share_of_the_sessions() {
        let member = |number| Recipient { name: format!("web-{number}"), ..Recipient::default() };
        let members: Vec<Recipient> = (1..=21).map(member).collect();
        let mut moved = 0;
        for session in (0..420).map(|number| format!("chat.{number}")) {
            let after = choose(&members, Some(&session));
            if choose(&members[..20], Some(&session)) != after {
                assert_eq!(after, members.last());
                moved += 1;
            }
        }
        assert!((8..=35).contains(&moved), "{moved}");
    }
}
