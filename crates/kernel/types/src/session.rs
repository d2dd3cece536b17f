//! Names of the conversations of an agent.
//!
//! Agents store their conversations under these names, so no release may change a spelling.
//!
//! | name | conversation |
//! |---|---|
//! | `main` | messages that name no session |
//! | `chat.USER`, `chat.hash.HEX` | a user of a chat client |
//! | `task-ID.once` | all attempts of a task without a session |
//! | `chat-ID.once`, from earlier releases `once.ID` | a chat request without a session |
//! | `responses-ID` | a chain of requests to `/v1/responses` |
//! | `test-guest.NAME` | messages of an operator who tries a bot as a guest |
//! | `grant.GRANT:ID.NAME` | messages of a caller who must not reach the sessions of others |
//! | `by-HEX.NAME` | tasks of such a caller |

use alloc::{format, string::String};
use core::fmt;

use crate::TaskId;

/// Ending of the names of sessions that no later message or task continues.
const ONCE: &str = ".once";
/// Beginning of the names of chains of responses.
const RESPONSES: &str = "responses-";
/// Beginning of the names of sessions in which an operator speaks as a guest.
const TEST_GUEST: &str = "test-guest.";
/// Longest name of a chat's user that reaches the agent unchanged, in bytes.
const PLAIN_USER_BYTES_MAX: usize = 48;

/// The name under which an agent knows a conversation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionName(String);

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl SessionName {
    /// Returns the session that a message names, or `main` for an empty name.
    pub fn of_message(stated: &str) -> Self {
        Self(if stated.is_empty() { "main" } else { stated }.into())
    }

    /// Returns the session that a task names, or the task's own session for an empty name.
    pub fn of_task(stated: &str, task: TaskId) -> Self {
        Self(if stated.is_empty() { format!("task-{task}{ONCE}") } else { stated.into() })
    }

    /// Returns the session for any text with which a chat client names its user.
    ///
    /// `sha256` is the hash of that text. The prefix keeps a user called `main` out of the main
    /// conversation. Capital letters lead to the hash, because a runtime may ignore case.
    pub fn of_chat_user(user: &str, sha256: [u8; 32]) -> Self {
        let is_plain =
            |byte: u8| -> bool { matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_') };
        if user.len() <= PLAIN_USER_BYTES_MAX && user.bytes().all(is_plain) {
            return Self(format!("chat.{user}"));
        }
        let half: u128 = sha256[..16].iter().fold(0, |sum, byte| (sum << 8) | u128::from(*byte));
        Self(format!("chat.hash.{half:032x}"))
    }

    /// Returns the session of a chat request that nobody continues.
    pub fn of_single_chat(request_id: &str) -> Self {
        Self(format!("chat-{request_id}{ONCE}"))
    }

    /// Returns the session of a chain of responses, which `previous_response_id` may continue.
    pub fn of_responses(thread: &str) -> Self {
        Self(format!("{RESPONSES}{thread}"))
    }

    /// Returns the session in which an operator speaks as the guest `name`.
    pub fn of_test_guest(name: &str) -> Self {
        Self(format!("{TEST_GUEST}{name}"))
    }

    /// Returns the name of the guest as whom an operator speaks; none for other sessions.
    pub fn test_guest(&self) -> Option<&str> {
        self.0.strip_prefix(TEST_GUEST)
    }

    /// Returns whether the session is a chain of responses. Many clients begin one for each call.
    pub fn is_of_responses(&self) -> bool {
        self.as_stated().starts_with(RESPONSES)
    }

    /// Separates the session of a message from the sessions of all other grants.
    #[must_use]
    pub fn within_grant(self, grant: &str) -> Self {
        Self(format!("grant.{grant}.{self}"))
    }

    /// Separates the session of a task from the sessions of all other submitters.
    #[must_use]
    pub fn within_submitter(self, keyed_hash: u64) -> Self {
        Self(format!("by-{keyed_hash:016x}.{self}"))
    }

    /// Returns the name without the prefix of a grant or of a submitter.
    fn as_stated(&self) -> &str {
        match self.0.split_once('.') {
            Some(("grant", rest)) => rest.split_once('.').map_or(&self.0, |(_, name)| name),
            Some((by, name)) if by.strip_prefix("by-").is_some_and(|it| is_hex(it, 16)) => name,
            _ => &self.0,
        }
    }

    /// Returns whether no later message or task continues the session.
    pub fn is_once(&self) -> bool {
        let name: &str = self.as_stated();
        // `chat.once` belongs to a user who is called `once`.
        name.strip_suffix(ONCE).is_some_and(|stem| stem != "chat")
            || name.strip_prefix("once.").is_some_and(|id| is_hex(id, 32))
    }

    /// Returns the name as the agent gets it.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SessionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<SessionName> for String {
    fn from(name: SessionName) -> Self {
        name.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_spelling_and_their_meaning() {
        let (named, id) = (SessionName::of_message, "0a".repeat(16));
        let user = |name| SessionName::of_chat_user(name, [10; 32]);
        for (name, text, is_once) in [
            (named(""), "main", false),
            (named("once"), "once", false),
            (named("once.more"), "once.more", false),
            (named("mine.once"), "mine.once", true),
            (named(&format!("once.{id}")), &format!("once.{id}"), true),
            (user("once"), "chat.once", false),
            (user("Ada"), &format!("chat.hash.{id}"), false),
            (SessionName::of_single_chat("7"), "chat-7.once", true),
            (SessionName::of_task("", TaskId(7)), &format!("task-{}.once", TaskId(7)), true),
        ] {
            for (name, prefix) in [
                (name.clone().within_grant("ann"), "grant.ann."),
                (name.clone().within_submitter(1), "by-0000000000000001."),
                (name, ""),
            ] {
                assert_eq!((name.is_once(), name.into()), (is_once, format!("{prefix}{text}")));
            }
        }
    }
}
