//! Addresses a chat's message, and waits for an agent that is away.

use std::time::Duration;

use fleet_client::{
    Client,
    chat::{AWAY_MAX, Chat, Options, PAUSE, SendError},
};
use fleet_proto::{error::is_parked, v1::SendMessageRequest};
use fleet_types::SessionName;
use tokio::time::{Instant, sleep};

use super::{
    members::addressee,
    prompt::{Prompt, Session},
    refusal::Refusal,
};

/// Longest time for which an answer holds its status back, in case the agent refuses the message.
const FIRST_PART_WAIT: Duration = Duration::from_secs(10);

/// Moves the text and the files of a prompt into a chat with the request id `id`.
pub(super) async fn prepare(
    client: &Client,
    prompt: &mut Prompt,
    id: &str,
) -> Result<Chat, Refusal> {
    let session: SessionName = match &prompt.session {
        // A request with its own history must not see the conversation of another request.
        Session::Once => SessionName::of_single_chat(id),
        Session::NewChain => SessionName::of_responses(id),
        Session::Named(name) => name.clone(),
    };
    let mut request = SendMessageRequest {
        name: addressee(client, prompt, id).await?,
        text: std::mem::take(&mut prompt.text),
        session: session.into(),
        // The users of a client must give the agent no commands, whichever role the grant has.
        no_commands: true,
        request_id: id.into(),
        repeats: prompt.repeats.into(),
        accepts_events: prompt.wants_events,
        ..Default::default()
    };
    request.attach(std::mem::take(&mut prompt.attachments));
    let options = Options {
        is_http: true,
        shows_deltas: prompt.shows_deltas(),
        delivery_timeout: None,
        first_part_timeout: Some(FIRST_PART_WAIT),
    };
    Ok(Chat::new(client.without_patience(), request, options))
}

/// Sends the message until an agent takes the message or has been away for too long.
pub(super) async fn send(client: &Client, prompt: &Prompt, chat: &mut Chat) -> Result<(), Refusal> {
    let end = Instant::now() + AWAY_MAX;
    let mut has_met_parked = false;
    loop {
        match chat.send().await {
            Ok(()) => return Ok(()),
            Err(SendError::Away(error)) if Instant::now() < end && !is_parked(&error) => {
                sleep(PAUSE).await
            }
            // The next choice may be another member of the group.
            Err(SendError::Away(error)) if is_parked(&error) && !has_met_parked => {
                has_met_parked = true;
                sleep(PAUSE).await
            }
            Err(SendError::Away(error)) if !chat.may_have_arrived() => return Err(error.into()),
            Err(SendError::Away(error) | SendError::Final(error)) => {
                return Err(Refusal::from(error).without_repetition());
            }
        }
        let id = chat.request().request_id.clone();
        if !matches!(prompt.session, Session::Named(_))
            && !chat.may_have_arrived()
            && let Ok(name) = addressee(client, prompt, &id).await
        {
            chat.redirect(name);
        }
    }
}
