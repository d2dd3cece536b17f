//! Decides whose fault a provider's error is.
//!
//! The status is not enough. For an empty account, OpenAI answers 429 and Anthropic 400, and Gemini
//! answers a wrong key with 400.

use http::StatusCode;
use serde_json::Value;

use super::overflow::Overflow;

/// Codes and types of errors about the key or the account, in lower case.
const ACCOUNT_CODES: [&str; 16] = [
    "access_terminated",
    "account_deactivated",
    "api_key_expired",
    "api_key_invalid",
    "arrearage",
    "authentication_error",
    "billing_error",
    "billing_hard_limit_reached",
    "billing_not_active",
    "budget_exceeded",
    "exceeded_current_quota_error",
    "insufficient_balance",
    "insufficient_quota",
    "invalid_api_key",
    "organization_restricted",
    "permission_error",
];

/// Beginnings of messages about the key or the account. Only a beginning counts, because the rest
/// of a message may quote the agent's request.
const ACCOUNT_MESSAGES: [&str; 12] = [
    "api key expired",
    "api key not valid",
    "gemini api free tier is not available",
    "incorrect api key",
    "insufficient balance",
    "insufficient credit",
    "this organization has been disabled",
    "user location is not supported",
    "you have reached your specified",
    "your credit balance",
    "your prepayment credits",
    "your team ",
];

/// Parts of messages about stored or signed data that the provider does not know.
const REFERENCE_MESSAGES: [&str; 7] = [
    "`signature`",
    "access the file",
    "cachedcontent",
    "encrypted content",
    "item with id",
    "previous response",
    "thought signature",
];

/// Parts of the codes that mark an error without a status as the fault of the request.
const REQUEST_CODES: [&str; 5] = ["invalid", "context", "content", "image", "too_large"];

/// Words about the operator's money, which customers must not read.
const MONEY_WORDS: [&str; 7] =
    ["balance", "billing", "budget", "credit", "payment", "quota", "spend"];

/// Longest code or name of a model in a report, in bytes.
const WORD_BYTES_MAX: usize = 80;

/// The cause of a failed call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The provider refuses the key or the account.
    Account,
    /// The provider is unreachable, overloaded or broken.
    Provider,
    /// The agent gave up before any output, perhaps because the provider hangs.
    Abandoned,
    /// The provider lacks the model, which another provider may have.
    Model,
    /// The request seems invalid. An answer of a fallback disproves that.
    Request,
    /// The request refers to data that this provider lacks, such as another provider's answer.
    Reference,
}

impl Cause {
    /// Returns whether the agent must change its request.
    pub(super) fn is_in_request(self) -> bool {
        matches!(self, Self::Request | Self::Reference)
    }
}

/// A failed call.
pub(super) struct Fault {
    pub(super) cause: Cause,
    /// The reason for operators. It has no message of the provider, which may quote a prompt.
    pub(super) why: String,
}

/// Returns whether a text from a provider or an agent is safe to show in a report.
pub(super) fn is_word(text: &str) -> bool {
    (1..=WORD_BYTES_MAX).contains(&text.len())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "._-:/@".contains(it))
}

/// Returns whether an error speaks of the operator's money.
pub(super) fn mentions_money(text: &[u8]) -> bool {
    let text: String = String::from_utf8_lossy(text).to_lowercase();
    MONEY_WORDS.iter().any(|word| text.contains(word))
}

/// Returns the error in the body of a failed call; null if the body is no JSON.
pub(super) fn error_in(body: &[u8]) -> Value {
    let whole: Value = serde_json::from_slice(body).unwrap_or_default();
    let first: &Value = whole.get(0).unwrap_or(&whole);
    first.get("error").unwrap_or(first).clone()
}

impl Fault {
    pub(super) fn new(cause: Cause, why: impl Into<String>) -> Self {
        Self { cause, why: why.into() }
    }

    /// Judges a provider's error, which may have come inside an answer with status 200.
    pub(super) fn of(status: StatusCode, error: &Value) -> Self {
        let reasons = error["details"].as_array().into_iter().flatten().map(|it| &it["reason"]);
        let codes = reasons.chain([&error["code"], &error["type"], &error["status"]]);
        let codes: Vec<String> = codes.filter_map(Value::as_str).map(str::to_lowercase).collect();
        let has_code = |parts: &[&str]| codes.iter().any(|it| parts.iter().any(|p| it.contains(p)));
        let message: String =
            error["message"].as_str().or(error.as_str()).unwrap_or_default().to_lowercase();
        let inner: Option<u64> = error["code"].as_u64().filter(|_| status.is_success());
        let cause: Cause = match inner.unwrap_or(status.as_u16().into()) {
            _ if has_code(&["model_not_found", "model_decommissioned", "model_access"]) => {
                Cause::Model
            }
            _ if has_code(&ACCOUNT_CODES) => Cause::Account,
            _ if ACCOUNT_MESSAGES.iter().any(|it| message.starts_with(it)) => Cause::Account,
            200 | 400 | 413 | 422 | 500 if let Some(overflow) = Overflow::of(error) => {
                let why: String = format!("status {}, because {overflow}", status.as_u16());
                return Self::new(Cause::Request, why);
            }
            200 | 400 | 403 | 404 if REFERENCE_MESSAGES.iter().any(|it| message.contains(it)) => {
                Cause::Reference
            }
            // OpenRouter answers 403 to input that its moderation has flagged.
            403 if error["metadata"].get("flagged_input").is_some() => Cause::Request,
            401..=403 => Cause::Account,
            404 | 410 if !error.is_null() => Cause::Model,
            404 | 405 | 407..=410 | 421 | 424 | 429 | 498.. => Cause::Provider,
            400.. => Cause::Request,
            _ if has_code(&REQUEST_CODES) => Cause::Request,
            _ => Cause::Provider,
        };
        let inside: &str = if status.is_success() { "an error inside " } else { "" };
        let code: Option<&String> = codes.iter().find(|it| is_word(it) && *it != status.as_str());
        let code: String = code.map(|it| format!(" {it}")).unwrap_or_default();
        let is_unpaid: bool = cause == Cause::Account && mentions_money(message.as_bytes());
        let hint: &str = if is_unpaid { ", no credit" } else { "" };
        Self::new(cause, format!("{inside}status {}{code}{hint}", status.as_u16()))
    }
}
