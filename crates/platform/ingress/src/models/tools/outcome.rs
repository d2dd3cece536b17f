//! Decides whether a failed call of a tool is made again, and what the model reads about a call.
//!
//! The model reads "not done" only if no attempt can have acted: the call has never left, or the
//! server has refused it with a status below 500. Such a call is always safe to make again.

use std::time::Duration;

use http::{StatusCode, header, response::Parts};
use serde_json::Value;

use super::text_result;
use crate::models::plain::{REPEAT_PAUSES_MS, is_cut};

/// nanobot would move a longer result into a file that a guest's model cannot read.
const RESULT_CHARS_MAX: usize = 12_000;
/// Most characters of a refusal that the model reads.
const REFUSAL_CHARS_MAX: usize = 500;
/// Most attempts of a call that has certainly not acted, because a guest waits meanwhile.
const ATTEMPTS_MAX: usize = 3;
/// Longest `Retry-After` that the node obeys.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);

/// An answer whose status is no success.
pub(super) struct Rejected {
    status: StatusCode,
    /// The server's message; empty if there is none for the model.
    words: String,
    retry_after: Option<Duration>,
    /// True if the server does not know the session, as after its restart.
    has_lost_session: bool,
}

/// Returns the server's message in the body of a refusal.
pub(super) fn words_of(body: &[u8]) -> String {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let body = String::from_utf8_lossy(body);
    json["error"]["message"].as_str().unwrap_or(body.trim()).into()
}

impl Rejected {
    pub(super) fn read(head: &Parts, body: &[u8], has_session: bool) -> Self {
        let text = |name| head.headers.get(name).and_then(|it| it.to_str().ok());
        let words: String = words_of(body);
        // A page of a proxy and a failed login are for the operator, and may name addresses.
        let is_for_model: bool = head.status.is_client_error()
            && !matches!(head.status.as_u16(), 401 | 407)
            && !words.starts_with('<');
        // The specification asks for 404, but widespread servers answer 400.
        let names_session: bool = head.status == 400 && words.to_lowercase().contains("session");
        Self {
            status: head.status,
            words: if is_for_model {
                format!("{words:.REFUSAL_CHARS_MAX$}")
            } else {
                String::new()
            },
            retry_after: text(header::RETRY_AFTER)
                .and_then(|it| it.parse().ok())
                .map(Duration::from_secs),
            has_lost_session: has_session && (head.status == 404 || names_session),
        }
    }
}

/// How far one attempt has come.
#[derive(Default)]
pub(super) struct Progress {
    /// True once the call itself has left, after the handshake.
    pub(super) is_sent: bool,
    /// True if the server has given the session an id, as it must to keep a state.
    pub(super) has_session: bool,
    pub(super) rejected: Option<Rejected>,
    /// The last fault in words, because the library's errors are written for programmers.
    pub(super) fault: Option<String>,
}

impl Progress {
    fn status(&self) -> Option<StatusCode> {
        self.rejected.as_ref().map(|it| it.status)
    }

    /// Returns whether a server that works has objected to the arguments of the call.
    pub(super) fn is_refused_by_tool(&self) -> bool {
        self.is_sent && self.status().is_some_and(|it| matches!(it.as_u16(), 400 | 409 | 422))
    }
}

/// The end of a call without a result.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// No server has got the call.
    NotCalled,
    /// The server has refused the call, with these words.
    Refused(String),
    /// The server may have acted.
    Unknown,
    /// The server may have acted before it has answered with this error.
    Doubted(String),
}

impl Failure {
    pub(super) fn for_model(&self) -> String {
        match self {
            // The cause may name an address, so only the operator reads it, in `status`.
            Self::NotCalled => {
                "The tool was not called, because its server cannot be reached.".into()
            }
            Self::Refused(words) => {
                format!("Not done: the server has refused the call with {words}")
            }
            Self::Unknown => "The server has not answered, so the outcome is unknown. If you try \
                              again, use exactly the same arguments."
                .into(),
            Self::Doubted(words) => format!(
                "The outcome is unknown, because the server may have acted before its error. If you \
                 try again, use exactly the same arguments. The error: {words}"
            ),
        }
    }
}

/// The failed attempts of one call.
pub(super) struct Attempts {
    /// True if a second arrival of the call does no harm.
    is_repeatable: bool,
    may_have_acted: bool,
    count: usize,
}

impl Attempts {
    pub(super) fn new(is_repeatable: bool) -> Self {
        Self { is_repeatable, may_have_acted: false, count: 0 }
    }

    /// Counts a failed attempt, and returns the pause before the next one; none to give up.
    pub(super) fn pause_after(&mut self, last: &Progress) -> Option<Duration> {
        let pause = REPEAT_PAUSES_MS.get(self.count).copied().map(Duration::from_millis);
        self.count += 1;
        self.may_have_acted |= last.is_sent && last.status().is_none_or(|it| it.is_server_error());
        let goes_on =
            if self.may_have_acted { self.is_repeatable } else { self.count < ATTEMPTS_MAX };
        let pause: Duration = pause.filter(|_| goes_on)?;
        let Some(rejected) = &last.rejected else { return Some(pause) };
        if let Some(asked) = rejected.retry_after {
            return (asked <= RETRY_AFTER_MAX).then_some(asked.max(pause));
        }
        // A server answers 409 while it still works on the first call with a key.
        let is_at_work: bool = self.may_have_acted && rejected.status == StatusCode::CONFLICT;
        (rejected.has_lost_session || is_cut(rejected.status) || is_at_work).then_some(pause)
    }

    /// Judges an answer of the tool. The error of a repeat, such as "refunded already", says nothing
    /// about an earlier attempt. `is_internal` marks JSON-RPC's counterpart of the status 500.
    pub(super) fn answered(&self, result: Value, is_internal: bool) -> Result<Value, Failure> {
        if result["isError"] == true && (self.may_have_acted || is_internal) {
            let words: &str = result["content"][0]["text"].as_str().unwrap_or_default();
            return Err(Failure::Doubted(words.into()));
        }
        Ok(result)
    }

    pub(super) fn failure(&self, last: Progress) -> Failure {
        match last.rejected {
            _ if self.may_have_acted => Failure::Unknown,
            Some(Rejected { status, words, .. }) if last.is_sent => {
                Failure::Refused(format!("{status}. {words}").trim_end().into())
            }
            _ => Failure::NotCalled,
        }
    }
}

/// Returns whether the texts of a result say the same as its data.
fn repeats(texts: &[&str], data: &Value) -> bool {
    let is = |text: &str, data: &Value| {
        *data == text || serde_json::from_str::<Value>(text).is_ok_and(|it| it == *data)
    };
    // Python's library wraps each value that is no object, and gives each item of a list a text.
    let wrapped = data.get("result").filter(|_| data.as_object().is_some_and(|it| it.len() == 1));
    let items: &[Value] = wrapped.and_then(Value::as_array).map_or(&[], Vec::as_slice);
    texts.iter().any(|text| is(text, data) || wrapped.is_some_and(|it| is(text, it)))
        || !items.is_empty()
            && items.len() == texts.len()
            && texts.iter().zip(items).all(|(text, item)| is(text, item))
}

/// Reduces a result to a text, which both gateways and all models take. `news` comes first.
pub(super) fn as_text(result: &Value, news: &str) -> Value {
    let blocks = result["content"].as_array().into_iter().flatten();
    let texts = blocks.map(|it| {
        let text =
            [&it["text"], &it["resource"]["text"], &it["uri"]].into_iter().find_map(Value::as_str);
        text.unwrap_or("[You cannot open this part.]")
    });
    let texts: Vec<&str> = texts.filter(|it| !it.is_empty()).collect();
    let data =
        Some(&result["structuredContent"]).filter(|it| !it.is_null() && !repeats(&texts, it));
    let data: Option<String> = data.map(Value::to_string);
    let mut text: String = Vec::from_iter(texts.into_iter().chain(data.as_deref())).join("\n");
    if text.is_empty() {
        text = "No text.".into();
    }
    text.insert_str(0, news);
    if text.chars().count() > RESULT_CHARS_MAX {
        text = format!("{text:.RESULT_CHARS_MAX$}\n[You cannot see the rest.]");
    }
    text_result(&text, result["isError"] == true)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Plays attempts until the node gives up; the last step repeats. Returns their number, too.
    fn play(is_repeatable: bool, steps: &[(bool, u16, &str)]) -> (usize, Failure) {
        let mut attempts = Attempts::new(is_repeatable);
        loop {
            let (is_sent, status, body) = steps[attempts.count.min(steps.len() - 1)];
            let answer = http::Response::builder().status(status).body(()).ok();
            let rejected =
                answer.map(|it| Rejected::read(&it.into_parts().0, body.as_bytes(), true));
            let progress = Progress { is_sent, rejected, ..Progress::default() };
            if attempts.pause_after(&progress).is_none() {
                return (attempts.count, attempts.failure(progress));
            }
        }
    }

    #[test]
    fn a_call_that_may_have_acted_is_repeated_only_with_a_key_and_is_never_called_not_done() {
        let cut = (true, 0, "");
        let unsent = (false, 0, "");
        let full = (true, 422, r#"{"error": {"message": "We are full"}}"#);
        let refused = || Failure::Refused("422 Unprocessable Entity. We are full".into());
        assert_eq!(play(false, &[cut]), (1, Failure::Unknown));
        assert_eq!(play(false, &[(true, 502, "")]), (1, Failure::Unknown));
        assert_eq!(play(true, &[(true, 500, "")]), (1, Failure::Unknown));
        assert_eq!(play(true, &[cut, unsent]), (10, Failure::Unknown));
        assert_eq!(play(true, &[cut, (true, 409, ""), full]), (3, Failure::Unknown));
        assert_eq!(play(true, &[full]), (1, refused()));
        assert_eq!(play(false, &[unsent]), (3, Failure::NotCalled));
        assert_eq!(
            play(false, &[(true, 404, ""), (true, 400, "No session"), full]),
            (3, refused())
        );
        let page = play(false, &[(true, 403, "<html>proxy-7</html>")]);
        assert_eq!(page, (1, Failure::Refused("403 Forbidden.".into())));
    }

    #[test]
    fn data_reach_the_model_once() {
        for (texts, data, expected) in [
            (&["2 slots."][..], json!({"at": [7, 8]}), "2 slots.\n{\"at\":[7,8]}"),
            (&[], json!({"at": 7}), "{\"at\":7}"),
            (&["{ \"at\": 7 }"], json!({"at": 7}), "{ \"at\": 7 }"),
            (&["Booked"], json!({"result": "Booked"}), "Booked"),
            (&["7", "8"], json!({"result": [7, 8]}), "7\n8"),
            (&[], Value::Null, "No text."),
        ] {
            let content = Vec::from_iter(texts.iter().map(|text| json!({"text": text})));
            let read: Value = as_text(&json!({"content": content, "structuredContent": data}), "");
            assert_eq!(read["content"][0]["text"], expected);
        }
    }
}
