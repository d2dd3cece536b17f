//! Recognises a refusal for a full context in the words of each server, and puts it into ours.

use std::fmt;

use http::StatusCode;
use serde_json::Value;

use super::answer::Refusal;

/// The words behind which servers state the size of a context, in lower case.
const BEFORE_SIZE: [&str; 9] = [
    "available context size (",   // llama.cpp
    "configured limit of ",       // OpenAI
    "context length is ",         // OpenAI, vLLM, DeepSeek, OpenRouter
    "context length of only ",    // LM Studio
    "large for model with ",      // Mistral
    "model's context length (",   // SGLang
    "n_ctx: ",                    // LM Studio
    "number of tokens allowed (", // Gemini
    " tokens > ",                 // Anthropic
];
/// Parts of codes and messages that name a full context without a size.
const SIGNS: [&str; 4] = [
    "context_length_exceeded",
    "exceed_context_size",
    "exceeds the context length",
    "exceeds the context window",
];
/// A smaller number is no size of a context.
pub(super) const CONTEXT_TOKENS_MIN: u64 = 256;

/// A request that is too large for the context of its model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Overflow {
    /// Tokens of the request; none if the server does not say.
    pub(super) needed: Option<u64>,
    /// Tokens of the context; none if the server does not say.
    pub(super) context: Option<u64>,
}

fn numbers_in(text: &str) -> impl Iterator<Item = u64> {
    text.split(|it: char| !it.is_ascii_digit()).filter_map(|it| it.parse().ok())
}

impl Overflow {
    /// Reads the error of a server; none for another error.
    pub(super) fn of(error: &Value) -> Option<Self> {
        let message: &str = error["message"].as_str().or(error.as_str()).unwrap_or_default();
        // Behind these signs, a server may quote the words of a guest.
        let message: String =
            message.split(['"', '{', '[']).next()?.split(": '").next()?.to_lowercase();
        let stated = BEFORE_SIZE.iter().find_map(|it| numbers_in(message.split_once(it)?.1).next());
        let context: Option<u64> =
            error["n_ctx"].as_u64().or(stated).filter(|it| *it >= CONTEXT_TOKENS_MIN);
        let needed: Option<u64> = error["n_prompt_tokens"]
            .as_u64()
            .or_else(|| numbers_in(&message).max().filter(|it| context.is_some_and(|c| *it > c)));
        let texts = [error["code"].as_str(), error["type"].as_str(), Some(message.as_str())];
        let has_sign = texts.iter().flatten().any(|text| SIGNS.iter().any(|it| text.contains(it)));
        (context.is_some() || has_sign).then_some(Self { needed, context })
    }

    /// Returns the error for a bot whose turn does not fit even without its history.
    ///
    /// After OpenAI's code, a gateway shortens its own results of tools and tries again. That
    /// suits an owner's long work, but would only keep a guest waiting.
    pub(super) fn refusal(self, is_for_guest: bool) -> Refusal {
        let code: &str =
            if is_for_guest { "invalid_request_error" } else { "context_length_exceeded" };
        Refusal::new(StatusCode::BAD_REQUEST, code, self.to_string())
    }
}

/// `fleet_outcome.py` knows the first words.
impl fmt::Display for Overflow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the context of the model is too small: ")?;
        match self.context {
            Some(tokens) => write!(f, "it has {tokens} tokens")?,
            None => f.write_str("the server does not state its size")?,
        }
        if let Some(tokens) = self.needed {
            write!(f, ", and the request needs about {tokens} tokens")?;
        }
        f.write_str("; enlarge it at the server, or shorten the instructions and tools")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_server_tells_both_sizes() {
        for message in [
            "request (3375 tokens) exceeds the available context size (2048 tokens), try it",
            "This model's maximum context length is 2048 tokens. However, you requested 3375 \
             tokens (3119 in the messages, 256 in the completion).",
            "Input tokens exceed the configured limit of 2048 tokens. Your messages resulted in \
             3375 tokens.",
            "prompt is too long: 3375 tokens > 2048 maximum",
            "The input token count (3375) exceeds the maximum number of tokens allowed (2048).",
            "Prompt contains 3375 tokens and 0 draft tokens, too large for model with 2048 \
             maximum context length",
            "The number of tokens to keep from the initial prompt is greater than the context \
             length (n_keep: 3375>= n_ctx: 2048).",
            "The input (3375 tokens) is longer than the model's context length (2048 tokens).",
        ] {
            let both = Some(Overflow { needed: Some(3375), context: Some(2048) });
            assert_eq!(Overflow::of(&json!({"message": message})), both, "{message}");
            assert_eq!(Overflow::of(&json!(message)), both, "{message}");
        }
    }

    #[test]
    fn a_code_suffices_and_a_quoted_guest_sets_no_size() {
        let bare = Overflow::of(&json!({"code": "context_length_exceeded", "message": "Reduce."}));
        assert_eq!(bare, Some(Overflow { needed: None, context: None }));
        for message in [
            "Invalid: [{'input': 'context length is 300'}]",
            "Bad: 'context length is 300'",
            "Rate limit of 6000",
        ] {
            assert_eq!(Overflow::of(&json!({"message": message})), None, "{message}");
        }
    }
}
