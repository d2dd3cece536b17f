//! Learns the size of the context of each bot's model.
//!
//! Problem: a gateway assumes a large context, a local server often has a few thousand tokens, and
//! a manifest states neither. Ollama even cuts a long request without a word.
//!
//! Choice: the node asks the server while the bot is in use, and also believes a refusal that
//! states a size. `history.rs` and the search then fit their texts to that size.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_types::AgentId;
use http::{Method, Request};
use http_body_util::{BodyExt, Limited};
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::{
    Entry,
    answer::whole,
    failures::Subject,
    formats::Call,
    overflow::{CONTEXT_TOKENS_MIN, Overflow},
    target::Target,
};

/// Time between two questions to a server, which may restart with another size.
const PAUSE: Duration = Duration::from_secs(60);
/// Time after which a size is forgotten that the server has not stated again.
const KEPT: Duration = Duration::from_secs(24 * 3_600);
/// Longest wait for a server's list, because a guest waits meanwhile.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const LIST_BYTES_MAX: usize = 1 << 20;
/// Most bots that the node remembers. It does not learn which bots have left.
const BOTS_MAX: usize = 10_000;
/// The places of the size in the lists of llama.cpp, vLLM, LM Studio and Ollama.
const PLACES: [&str; 4] =
    ["/meta/n_ctx", "/max_model_len", "/loaded_context_length", "/context_length"];

/// The knowledge about the model that a bot has called last.
#[derive(Default)]
struct Known {
    /// The fingerprint of the route, and the model.
    of: (u64, String),
    /// The size, and the time at which the server has stated it.
    tokens: Option<(u64, Instant)>,
    asked_at: Option<Instant>,
    /// True if the server was not ready for the last question, or had not loaded the model.
    is_open: bool,
}

impl Known {
    fn is_of(&self, subject: &Subject) -> bool {
        self.of.0 == subject.fingerprint && self.of.1 == subject.model
    }

    fn tokens(&self) -> Option<u64> {
        self.tokens.filter(|(_, stated_at)| stated_at.elapsed() < KEPT).map(|it| it.0)
    }
}

/// The contexts of the bots on this node.
#[derive(Default)]
pub struct Contexts(Mutex<BTreeMap<AgentId, Known>>);

/// Returns the kind of the local server behind a target; none for other providers.
fn local_server<'a>(target: &Target<'a>) -> Option<&'a str> {
    let server = target.provider().or(target.route.url.contains(":11434").then_some("ollama"));
    server.filter(|it| matches!(*it, "ollama" | "llama.cpp" | "lmstudio" | "vllm"))
}

fn size_in(list: &Value, model: &str) -> Option<u64> {
    let entries: &[Value] = list["data"].as_array().or(list["models"].as_array())?;
    let is_model = |it: &&Value| {
        let name: Option<&str> = it["id"].as_str().or(it["name"].as_str());
        // With a single model, llama.cpp ignores the name in a request.
        name.is_some_and(|it| it == model || it.strip_suffix(":latest") == Some(model))
            || entries.len() == 1 && it["owned_by"] == "llamacpp"
    };
    let entry: &Value = entries.iter().find(is_model)?;
    PLACES.iter().find_map(|it| entry.pointer(it)?.as_u64()).filter(|it| *it >= CONTEXT_TOKENS_MIN)
}

impl Contexts {
    fn all(&self) -> MutexGuard<'_, BTreeMap<AgentId, Known>> {
        self.0.lock().expect("no holder panics")
    }

    /// Runs `change` if a call goes to the model that its bot has called last.
    fn with<T>(&self, subject: &Subject, change: impl FnOnce(&mut Known) -> T) -> Option<T> {
        self.all().get_mut(&subject.agent).filter(|it| it.is_of(subject)).map(change)
    }

    /// Returns the tokens of the context of a bot's model; none while the node does not know them.
    pub fn tokens_of(&self, bot: &AgentId) -> Option<u64> {
        self.all().get(bot)?.tokens()
    }

    /// Notes a refusal, and adds the sizes that its server has left out.
    pub(super) fn note(&self, subject: &Subject, stated: Overflow, estimate: u64) -> Overflow {
        let known: Option<Option<u64>> = self.with(subject, |known| {
            known.tokens = stated.context.map(|it| (it, Instant::now())).or(known.tokens);
            known.tokens()
        });
        Overflow {
            needed: stated.needed.or(Some(estimate)),
            context: stated.context.or(known.flatten()),
        }
    }

    /// Returns the refusal for a request of about `tokens` that the server would cut silently.
    pub(super) fn would_cut(&self, target: &Target<'_>, tokens: u64) -> Option<Overflow> {
        local_server(target).filter(|it| matches!(*it, "ollama" | "lmstudio"))?;
        // A server that has not loaded the model may load it with a larger context than before.
        let context = self.with(&target.subject, |it| it.tokens().filter(|_| !it.is_open))??;
        // The estimate lacks the marks between the messages, and the answer needs room, too.
        let needed: u64 = tokens + tokens / 8;
        (needed > context).then_some(Overflow { needed: Some(needed), context: Some(context) })
    }
}

impl Entry {
    /// Returns the size that a server states, if any; none if the server may state one later.
    async fn ask_server(&self, target: &Target<'_>) -> Option<Option<u64>> {
        let (head, ()) = Request::new(()).into_parts();
        let base: String = target.base();
        let root: &str = base.trim_end_matches('/').trim_end_matches("/v1");
        // These two state the size only in a list of their own, and only for a loaded model.
        let own_list: Option<&str> = match local_server(target) {
            Some("ollama") => Some("api/ps"),
            Some("lmstudio") => Some("api/v0/models"),
            _ => None,
        };
        let request = match own_list {
            Some(path) => target.request_to(&head, &format!("{root}/{path}")),
            None => {
                target.request(&head, &Call::of(target.route.api(), &Method::GET, "models")?, None)
            }
        };
        let sending = self.upstream.send(request.ok()?.map(|()| whole("")), target.connection());
        let (head, body) = sending.await.ok()?.into_parts();
        if !head.status.is_success() {
            return (!head.status.is_server_error()).then_some(None);
        }
        let body = Limited::new(body, LIST_BYTES_MAX).collect().await.unwrap_or_default();
        let list: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
        let size: Option<u64> = size_in(&list, &target.subject.model);
        (size.is_some() || own_list.is_none()).then_some(size)
    }

    async fn ask_for_context(&self, target: &Target<'_>) {
        let answer = timeout(ANSWER_TIMEOUT, Box::pin(self.ask_server(target))).await;
        let answer: Option<Option<u64>> = answer.ok().flatten();
        self.contexts.with(&target.subject, |known| {
            known.asked_at = Some(Instant::now());
            known.is_open = answer.is_none();
            known.tokens = answer.flatten().map(|it| (it, Instant::now())).or(known.tokens);
        });
    }

    /// Returns the tokens of the context for a bot's turn, and first asks the server if that is due.
    pub(super) async fn context_for(&self, target: &Target<'_>) -> Option<u64> {
        let subject: &Subject = &target.subject;
        let is_due: bool = {
            let mut all = self.contexts.all();
            if all.len() > BOTS_MAX {
                all.pop_first();
            }
            let known: &mut Known = all.entry(subject.agent.clone()).or_default();
            if !known.is_of(subject) {
                let of = (subject.fingerprint, subject.model.clone());
                *known = Known { of, ..Known::default() };
            }
            known.asked_at.is_none_or(|it| it.elapsed() >= PAUSE)
        };
        // An unknown server refuses a long history, which then gets shorter. But the result of a
        // search must fit at the first attempt.
        let searches = || self.backend.bot_of(&subject.agent).is_some_and(|it| it.knowledge);
        if is_due && (local_server(target).is_some() || target.provider().is_none() && searches()) {
            self.ask_for_context(target).await;
        }
        self.contexts.tokens_of(&subject.agent)
    }

    /// Repeats an unanswered question, because the server has begun an answer, and so is ready.
    pub(super) async fn ask_again(&self, target: &Target<'_>) {
        if self.contexts.with(&target.subject, |it| it.is_open) == Some(true) {
            self.ask_for_context(target).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_list_states_the_size_of_the_loaded_model() {
        let llama = json!({"id": "a.gguf", "owned_by": "llamacpp", "meta": {"n_ctx": 2048}});
        let other = json!({"id": "other", "max_model_len": 512});
        for (list, size) in [
            (json!({"models": [{"name": "a.gguf"}], "data": [llama]}), Some(2048)),
            (json!({"data": [other, {"id": "m", "max_model_len": 2048}]}), Some(2048)),
            (json!({"data": [{"id": "m", "loaded_context_length": 2048}]}), Some(2048)),
            (json!({"data": [{"id": "m", "max_context_length": 32768}]}), None),
            (json!({"models": [{"name": "m:latest", "context_length": 2048}]}), Some(2048)),
            (json!({"models": [{"name": "other", "context_length": 2048}]}), None),
            (json!({"data": [{"id": "m", "max_model_len": 0}]}), None),
        ] {
            assert_eq!(size_in(&list, "m"), size, "{list}");
        }
    }
}
