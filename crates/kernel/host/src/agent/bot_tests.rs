//! Asks a bot the questions of its tests, each in a conversation of its own.
//!
//! The name of such a conversation shows that it is a test. So no tool writes for it, even if the
//! turn goes on after a restart of the daemon or on another node.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use fleet_definition::{
    conversation::Conversation, definition::Definition, masking::quote_answer, template::Variables,
};
use fleet_proto::{
    host::Assignment,
    v1::{BotTest, BotTestResult},
};
use fleet_types::limits::BOT_TESTS_SECONDS_MAX;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    exchange::{LoggedIn, Unanswered, as_text},
    http::Connection,
};

/// Beginning of the names of conversations that guests and owners do not see.
pub(super) const TEST_SESSION: &str = "fleet-cluster-test";
/// The same for runtimes that need a UUID: the beginning of that of [`TEST_SESSION`].
const TEST_UUID: &str = "6be83ac6-2044-4b68-87ae";
/// Pause before a message is sent again to an agent that has not taken it.
const PAUSE: Duration = Duration::from_secs(2);
/// Longest work of an agent on a message, in seconds.
const TURN_SECONDS_MAX: u64 = 3_600;
const REPLY_BYTES_MAX: usize = 64 << 10;

/// The tools that a test has called, each with whether one of its calls has succeeded.
type Called = BTreeMap<String, bool>;
type Calls = BTreeMap<String, Called>;

/// Returns the tools that the running tests have called, by the last part of their conversations.
fn calls() -> MutexGuard<'static, Calls> {
    static CALLS: Mutex<Calls> = Mutex::new(BTreeMap::new());
    CALLS.lock().expect("no holder panics")
}

/// Records the calls of one test until it is dropped.
struct Recording(String);

impl Drop for Recording {
    fn drop(&mut self) {
        calls().remove(&self.0);
    }
}

fn record(conversation: &str, tool: &str, has_succeeded: bool) {
    if let Some(recorded) = calls().get_mut(conversation.rsplit('-').next().unwrap_or_default()) {
        *recorded.entry(tool.into()).or_default() |= has_succeeded;
    }
}

/// Records that a tool has given a test a result that is no error.
pub fn note_success(conversation: &str, tool: &str) {
    record(conversation, tool, true);
}

/// Returns whether a gateway's conversation is that of a test or a trial.
pub(crate) fn is_test(conversation: &str) -> bool {
    let name = conversation.rsplit(':').next().unwrap_or_default();
    name.starts_with(TEST_SESSION) || name.starts_with(TEST_UUID)
}

/// Returns whether a conversation is a test, and then records the call of a tool.
pub fn note_call(conversation: &str, tool: &str) -> bool {
    record(conversation, tool, false);
    is_test(conversation)
}

/// The words for the latest test of each bot, which live as long as that test.
static RUNNING: Mutex<BTreeMap<String, Weak<String>>> = Mutex::new(BTreeMap::new());

/// Returns the test that each bot is answering, like "test 1 of 2", by `fleet/agent`.
pub fn running() -> BTreeMap<String, String> {
    let mut all = RUNNING.lock().expect("no holder panics");
    all.retain(|_, words| words.strong_count() > 0);
    all.iter()
        .filter_map(|(bot, words)| Some((bot.clone(), words.upgrade()?.to_string())))
        .collect()
}

/// Sends a message until the agent takes it, and returns the reply.
pub(super) async fn ask(
    conversation: &Conversation,
    variables: Variables,
) -> Result<String, String> {
    let exchange = conversation.message.as_ref().ok_or("its runtime takes no messages")?;
    let variables =
        variables.with_json("log", false.into()).with_number("seconds_max", TURN_SECONDS_MAX);
    loop {
        let variables = variables.clone().with("request", format!("{:x}", rand::random::<u128>()));
        if let Ok(logged_in) = LoggedIn::new(conversation, exchange, &variables).await {
            match logged_in.run(|_| async {}).await {
                Ok(texts) => return Ok(Vec::from_iter(texts.iter().map(as_text)).join(" ")),
                Err(Unanswered::NotNow(_)) => {}
                Err(Unanswered::Lost(why) | Unanswered::Refused(why)) => return Err(why),
            }
        }
        sleep(PAUSE).await;
    }
}

/// Returns the unmet demands of a test.
fn judge(test: &BotTest, reply: &str, called: &Called) -> Vec<String> {
    // Models write no-break spaces before a currency, and stars around a price.
    let plain = |text: &str| {
        Vec::from_iter(text.replace('*', "").split_whitespace()).join(" ").to_lowercase()
    };
    let reply = plain(reply);
    let has = |words: &&String| reply.contains(&plain(words));
    let was_called = |tool: &&String| called.contains_key(*tool);
    let mut unmet = Vec::new();
    unmet.extend(
        test.contains.iter().filter(|it| !has(it)).map(|it| format!("the answer lacks {it:?}")),
    );
    unmet.extend(test.lacks.iter().filter(has).map(|it| format!("the answer has {it:?}")));
    unmet.extend(test.calls.iter().filter_map(|it| match called.get(it) {
        None => Some(format!("the bot does not call {it}")),
        Some(false) => Some(format!("each call of {it} fails")),
        Some(true) => None,
    }));
    unmet
        .extend(test.never_calls.iter().filter(was_called).map(|it| format!("the bot calls {it}")));
    unmet
}

/// Asks this node's entry whether the servers of a bot have the bot's tools.
pub(super) async fn check_tools(
    assignment: &Assignment,
    variables: &Variables,
) -> Result<(), String> {
    if assignment.spec.iter().flat_map(|it| &it.bot).all(|it| it.tools.is_empty()) {
        return Ok(());
    }
    let fill = |text: &str| variables.fill(text).unwrap_or_default();
    let headers = [("authorization".into(), fill("Bearer {entry_key}"))].into();
    let entry = Connection::open(&fill("{entry_url}/bot/mcp"), &headers).await?;
    let mut answer = entry.send(Some(&json!({"id": 1, "method": "fleet/check"}))).await?;
    let reply = answer.message(REPLY_BYTES_MAX).await?.unwrap_or_default();
    reply["error"]["message"].as_str().map_or(Ok(()), |why| Err(why.into()))
}

/// Returns a result for each test of a bot, and none for other agents.
pub(crate) async fn run(
    assignment: &Assignment,
    definition: &Definition,
    variables: &Variables,
) -> Vec<BotTestResult> {
    let bot = assignment.spec.as_ref().and_then(|it| it.bot.as_ref());
    let Some((bot, conversation)) = bot.zip(definition.conversation.as_ref()) else {
        return Vec::new();
    };
    let end = Instant::now() + Duration::from_secs(BOT_TESTS_SECONDS_MAX);
    let mut results = Vec::new();
    for (test, number) in bot.tests.iter().zip(1..) {
        let name: String = format!("{}/{}", assignment.fleet, assignment.agent);
        let words: Arc<String> = Arc::new(format!("test {number} of {}", bot.tests.len()));
        RUNNING.lock().expect("no holder panics").insert(name, Arc::downgrade(&words));
        let id = format!("{:012x}", rand::random::<u64>() >> 16);
        let _recording = Recording(id.clone());
        calls().insert(id.clone(), Called::new());
        let variables = variables
            .clone()
            .with("text", &test.message)
            .with("to", "")
            .with("session", format!("{TEST_SESSION}-{id}"))
            .with("session_uuid", format!("{TEST_UUID}-{id}"));
        let late = |_| Err(format!("all tests together may take {BOT_TESTS_SECONDS_MAX} s"));
        let reply = timeout_at(end, ask(conversation, variables)).await.unwrap_or_else(late);
        let called = calls().remove(&id).unwrap_or_default();
        let failure = match reply.as_deref().map(str::trim) {
            Err(why) => format!("the bot gives no answer: {}", quote_answer(why, assignment)),
            Ok(text) if text.is_empty() || text == bot.apology_in_force().trim() => {
                "the bot gives no answer".into()
            }
            Ok(text) => judge(test, text, &called).join(", and "),
        };
        let reply = quote_answer(&reply.unwrap_or_default(), assignment);
        results.push(BotTestResult {
            message: test.message.clone(),
            reply,
            calls: called.into_keys().collect(),
            failure,
        });
    }
    results
}

/// Judges all tests of a bot.
///
/// # Errors
/// Describes the first test that has failed.
pub fn verdict(results: &[BotTestResult]) -> Result<(), String> {
    match results.iter().find(|it| !it.failure.is_empty()) {
        Some(it) => Err(format!("its test \"{:.60}\" fails: {:.200}", it.message, it.failure)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_demand_can_fail() {
        let test = BotTest {
            contains: vec!["3 €".into()],
            lacks: vec!["free".into()],
            calls: vec!["find".into()],
            never_calls: vec!["book".into()],
            ..BotTest::default()
        };
        assert!(judge(&test, "**3**\u{a0}€", &[("find".into(), true)].into()).is_empty());
        assert_eq!(judge(&test, "Free!", &[("book".into(), false)].into()).len(), 4);
    }

    #[test]
    fn a_demanded_tool_must_succeed_once() {
        let test = BotTest { calls: vec!["find".into()], ..BotTest::default() };
        let conversation = format!("agent:main:{TEST_SESSION}-1");
        calls().insert("1".into(), Called::new());
        note_call(&conversation, "find");
        assert_eq!(judge(&test, "Sorry", &calls()["1"]), ["each call of find fails"]);
        note_success(&conversation, "find");
        note_call(&conversation, "find");
        assert!(judge(&test, "Found", &calls()["1"]).is_empty());
    }

    #[test]
    fn the_trials_of_both_gateways_count_as_tests() {
        let names = Variables::default().with_session(TEST_SESSION);
        for key in ["websocket:{session_uuid}", "agent:main:{session}"] {
            assert!(note_call(&names.fill(key).unwrap(), "book"));
        }
        assert!(!note_call("telegram:4711", "book"));
    }
}
