//! Stores the calls that need an approval, and sends them when the leader says so.
//!
//! The node keeps no decision of its own. It only remembers the calls that it has sent, so that a
//! new leader gets their results without a repeat.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_proto::{
    guests,
    host::{HoldCallResponse, MakeCallRequest, MakeCallResponse, make_call_response::End},
    storage::StoredCall,
    v1::Bot,
};
use fleet_types::{AgentId, limits::HELD_ARGUMENTS_BYTES_MAX};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use http::{HeaderMap, HeaderName, StatusCode};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::{CALL_TIMEOUT, Call, client::Server, mirror, outcome::Failure, text_result};
use crate::models::{Entry, actions::Recorder, answer::Refusal, failures::Subject, target::Target};

/// Longest time in which a server must show that it answers.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest wait until the bot has the message for its owner.
const TELLING_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for which the node remembers a result. An election takes seconds.
const REMEMBERED: Duration = Duration::from_secs(600);

type Sending = Shared<BoxFuture<'static, MakeCallResponse>>;

/// The calls that this node sends or has just sent, by their tasks.
#[derive(Clone, Default)]
pub(in crate::models) struct ApprovedCalls(Arc<Mutex<BTreeMap<u64, Sending>>>);

impl ApprovedCalls {
    fn known(&self, task: u64) -> Option<Sending> {
        self.0.lock().expect("no holder panics").get(&task).cloned()
    }

    /// Runs `send` to its end even if the leader hangs up, unless the task has a call already.
    fn begin(&self, task: u64, send: BoxFuture<'static, MakeCallResponse>) -> Sending {
        let mut all = self.0.lock().expect("no holder panics");
        let begin = || {
            let sending: Sending = send.shared();
            let own: Sending = sending.clone();
            let calls: Self = self.clone();
            fleet_runtime::spawn(async move {
                if !matches!(own.await.end(), End::Unspecified | End::Repeatable) {
                    sleep(REMEMBERED).await;
                }
                calls.0.lock().expect("no holder panics").remove(&task);
            });
            sending
        };
        all.entry(task).or_insert_with(begin).clone()
    }
}

fn ended(end: End, text: impl Into<String>) -> MakeCallResponse {
    MakeCallResponse { end: end.into(), text: text.into() }
}

/// Returns the word for the log of actions; none if no call has left.
fn logged_outcome(end: End) -> Option<&'static str> {
    match end {
        End::Unspecified => None,
        End::Done => Some("ok"),
        End::Failed => Some("failed"),
        End::Repeatable | End::Unknown => Some("unknown"),
    }
}

/// Judges one round of attempts. An error or a refusal says nothing about an earlier round.
fn judge(result: Result<Value, Failure>, is_repeatable: bool, is_first: bool) -> MakeCallResponse {
    match result {
        Ok(result) => {
            let failed: End = if is_first { End::Failed } else { End::Unknown };
            let end: End = if result["isError"] == true { failed } else { End::Done };
            ended(end, result["content"][0]["text"].as_str().unwrap_or_default())
        }
        Err(Failure::Doubted(words)) => ended(End::Unknown, words),
        Err(Failure::NotCalled) => ended(End::Unspecified, ""),
        Err(refusal @ Failure::Refused(_)) if is_first => ended(End::Failed, refusal.for_model()),
        Err(_) => ended(if is_repeatable { End::Repeatable } else { End::Unknown }, ""),
    }
}

impl Entry {
    /// Refuses a bot's own request to a server with tools in `confirm`, because a model with a
    /// shell could otherwise call them without an approval. That holds for every route to it.
    pub(in crate::models) fn check_direct_call(&self, called: &Target<'_>) -> Result<(), Refusal> {
        let Subject { agent, route, .. } = &called.subject;
        let bot: Bot = self.backend.bot_of(agent).unwrap_or_default();
        if bot.tools.values().all(|it| it.confirm.is_empty() || !called.shares_server(&it.route)) {
            return Ok(());
        }
        let why = format!(
            "the server of route {route} has tools that need an approval: call them as tools"
        );
        Err(Refusal::new(StatusCode::FORBIDDEN, "not_allowed", why))
    }

    /// Stores a call as a task, and tells the owner and the model.
    pub(super) async fn hold(&self, bot: &Bot, call: &mut Call<'_>) -> Result<Value, String> {
        if call.is_test {
            return Ok(call.skip());
        }
        let arguments: String = call.arguments.to_string();
        if arguments.len() > HELD_ARGUMENTS_BYTES_MAX {
            return Err(format!("Not done: use at most {HELD_ARGUMENTS_BYTES_MAX} bytes."));
        }
        // A turn that runs again must find its message, and so its key.
        self.await_copy(call).await?;
        let headers: HeaderMap = call.headers();
        let texts = headers.iter().map(|(name, value)| {
            (name.to_string(), value.to_str().expect("the text is printable ASCII").to_owned())
        });
        let stored: StoredCall = StoredCall {
            tool: call.tool.into(),
            arguments,
            guest: call.stamp.guest.clone(),
            conversation: call.stamp.conversation.clone(),
            headers: texts.collect(),
        };
        // Somebody may approve the task at once, and `sent` must not come before this record.
        if let Some(log) = &call.log {
            log.note_call(call.tool, &call.arguments, "held");
        }
        let HoldCallResponse { task, outcome } =
            self.backend.hold_call(call.agent, stored).await.map_err(|error| {
                tracing::warn!(agent = %call.agent, why = error.message(), "a call is not held");
                if error.code() == Code::ResourceExhausted {
                    "Not done: too many requests wait for the owner already. Tell the guest so."
                } else {
                    "Not done yet: the owner may not have got the request. If you try again, use \
                     exactly the same arguments."
                }
            })?;
        call.outcome = "held";
        if !outcome.is_empty() {
            return Ok(text_result(&format!("Your call of the tool {outcome}"), false));
        }
        let id: &str = task.rsplit('/').next().unwrap_or_default();
        let text: String = format!(
            "Not done yet: this call needs the owner's approval. The owner is asked, so do not call \
             the tool again. Say so, and promise no outcome or time. This is request {id}."
        );
        if bot.channels.values().any(|it| !it.me.is_empty()) {
            self.ask_owner(call, task).await;
        }
        Ok(text_result(&text, false))
    }

    /// A turn that runs again repeats this, and the bot then drops the second message.
    async fn ask_owner(&self, call: &Call<'_>, task: String) {
        let host: Option<String> = self.routes.borrow().as_ref().map(|it| it.page_host.clone());
        let host: Option<&str> = host.as_deref().filter(|it| !it.is_empty());
        let text =
            guests::approval_needed(&format!("A call of the tool {}", call.tool), &task, host);
        let told = timeout(TELLING_TIMEOUT, self.backend.tell_owner(call.agent, text, task)).await;
        if !matches!(told, Ok(Ok(()))) {
            tracing::warn!(agent = %call.agent, "the bot may not have told its owner of a request");
        }
    }

    /// Checks or sends an approved call. After an error, which follows "the server", none has left.
    pub(in crate::models) async fn send_approved(
        &self,
        agent: AgentId,
        request: MakeCallRequest,
    ) -> Result<MakeCallResponse, String> {
        let MakeCallRequest { task, call, only_check, may_have_left, .. } = request;
        if let Some(sending) = self.approved_calls.known(task) {
            return Ok(sending.await);
        }
        let StoredCall { tool, arguments, headers, conversation, guest } = call.unwrap_or_default();
        let bot: Bot = self.backend.bot_of(&agent).ok_or("has no bot on this node yet")?;
        let stated = bot.tools.values().find(|it| it.tools.contains(&tool));
        let Some((stated, arguments)) = stated.zip(serde_json::from_str::<Value>(&arguments).ok())
        else {
            let end: End = if may_have_left { End::Unknown } else { End::Failed };
            return Ok(ended(end, "The bot no longer has this tool."));
        };
        let server: Server = self.server(&agent, stated).await?;
        let known = self.catalogs.tools_of(&server).await?;
        let listed: &Value = known.iter().find(|it| it["name"] == tool).unwrap_or(&Value::Null);
        let is_repeatable: bool =
            server.is_idempotent || listed["annotations"]["readOnlyHint"] == true;
        if may_have_left && !is_repeatable {
            return Ok(ended(End::Unknown, ""));
        }
        if only_check {
            server.list(Instant::now() + CHECK_TIMEOUT).await?;
            return Ok(MakeCallResponse::default());
        }
        let pairs = headers.iter().filter_map(|(name, value)| {
            Some((name.parse::<HeaderName>().ok()?, value.as_bytes().try_into().ok()?))
        });
        let mut headers: HeaderMap = pairs.collect();
        mirror(&listed["inputSchema"], &arguments, &mut headers);
        let server: Server = self.in_conversation(server, &conversation, &guest);
        let log: Option<Recorder> = self.recorder(&agent);
        let open_call = self.backend.begin_tool_call(&agent);
        let send = async move {
            // A drain waits for the bot, and so a planned end of this daemon waits for the call.
            let _open_call = open_call;
            let request: Value = json!({"name": tool, "arguments": arguments});
            let end: Instant = Instant::now() + CALL_TIMEOUT;
            // The node may die before the answer, although the server has acted.
            if let Some(log) = &log {
                log.note_call(&tool, &arguments, "sent");
            }
            let result = server.call(&request, &headers, is_repeatable, end).await;
            let answer: MakeCallResponse = judge(result, is_repeatable, !may_have_left);
            tracing::info!(%agent, tool, outcome = ?answer.end(), "approved tool call");
            if let Some((log, outcome)) = log.zip(logged_outcome(answer.end())) {
                log.note_call(&tool, &arguments, outcome);
            }
            answer
        };
        Ok(self.approved_calls.begin(task, send.boxed()).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_later_round_leaves_the_outcome_unknown() {
        let error = || Ok(text_result("Refunded already", true));
        assert_eq!(judge(error(), true, true), ended(End::Failed, "Refunded already"));
        assert_eq!(judge(error(), true, false), ended(End::Unknown, "Refunded already"));
        assert_eq!(judge(Ok(text_result("Paid", false)), true, false), ended(End::Done, "Paid"));
    }
}
