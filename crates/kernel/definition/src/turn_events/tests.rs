use fleet_proto::host::Assignment;
use serde_json::json;

use super::*;
use crate::template::Variables;

const SECRET: &str = "Zq7vKx2mWp9rTb4nYc6";
/// A setting is masked only as a whole, so none of its words gives the secret away by itself.
const PHRASE: &str = "plum jam on rye bread";

fn masks() -> Masks {
    let mut assignment = Assignment { token: SECRET.into(), ..Assignment::default() };
    assignment.spec.get_or_insert_default().environment.insert("PASSWORD".into(), PHRASE.into());
    Masks::for_answers(&assignment)
}

/// Returns the events that the rules of a runtime find in the messages of a whole turn.
fn events_of(runtime: &str, messages: impl IntoIterator<Item = Value>) -> Vec<TurnEvent> {
    let file =
        fleet_text::toml::document(&fleet_text::Text { name: "n".into(), text: runtime.into() });
    let mut keys: Value = file.unwrap().root.into_json()["conversation"]["message"].take();
    keys["send"] = json!({});
    let exchange: Exchange = fleet_text::from_json(&keys).unwrap();
    let exchange: Exchange = exchange.filled(&Variables::default().with("request", "r")).unwrap();
    let mut turn = TurnEvents::new(masks());
    let mut events: Vec<TurnEvent> =
        messages.into_iter().flat_map(|it| turn.take(&exchange, &it)).collect();
    events.extend(turn.end_thinking());
    assert!(events.iter().all(|it| it.text.len() <= 4096 && it.tool.len() <= 128));
    events
}

fn of_nanobot(messages: impl IntoIterator<Item = Value>) -> Vec<TurnEvent> {
    events_of(include_str!("../../runtimes/nanobot.toml"), messages)
}

fn thought(text: &str) -> Value {
    json!({"event": "reasoning_delta", "text": text})
}

fn calls(kind: &str, calls: &Value) -> Value {
    json!({"event": "message", "kind": kind, "text": "", "tool_events": calls})
}

fn result(text: &str) -> Value {
    calls("progress", &json!([{"phase": "end", "name": "read", "result": text, "error": null}]))
}

fn joined(events: &[TurnEvent]) -> String {
    events.iter().map(|it| it.text.as_str()).collect()
}

fn lines(events: &[TurnEvent]) -> Vec<String> {
    let line =
        |it: &TurnEvent| format!("{:?} {} {} {}", it.kind(), it.call_number, it.tool, it.text);
    events.iter().map(line).collect()
}

#[test]
fn ends_find_their_begins_and_unreadable_events_are_skipped() {
    let begin = |id: &str| json!({"call_id": id, "name": id, "arguments": {"n": 1}});
    let events: Vec<TurnEvent> = of_nanobot([
        thought("Hm."),
        json!({"event": "reasoning_delta", "text": 7}),
        calls("tool_hint", &json!([begin("a"), 7, {"name": 7}, {"name": ""}, begin("b")])),
        calls("tool_hint", &json!("none")),
        calls("progress", &json!([{"phase": "error", "call_id": "b", "name": "b", "error": "no"}])),
        calls("progress", &json!([{"phase": "end", "call_id": "a", "name": "a", "result": [1]}])),
        calls("progress", &json!([{"phase": "end", "name": format!("x\n{SECRET}")}])),
    ]);
    let expected: [&str; 6] = [
        "Thinking 0  Hm.",
        r#"ToolBegan 1 a {"n":1}"#,
        r#"ToolBegan 2 b {"n":1}"#,
        "ToolFailed 2 b no",
        "ToolSucceeded 1 a [1]",
        "ToolSucceeded 0 x *** ",
    ];
    assert_eq!(lines(&events), expected);
}

#[test]
fn a_caller_of_openclaw_sees_only_its_own_run() {
    let run = |id: &str| -> [Value; 4] {
        let result: Value = json!({"content": [{"type": "text", "text": "no"}]});
        [
            ("thinking", json!({"text": "Hm.", "delta": "Hm."})),
            ("tool", json!({"phase": "start", "name": "a", "toolCallId": "c", "args": {}})),
            ("tool", json!({"phase": "update", "name": "a", "toolCallId": "c"})),
            ("tool", json!({"phase": "result", "name": "a", "toolCallId": "c", "isError": true, "result": result})),
        ]
        .map(|(stream, data)| {
            json!({"event": "agent", "payload": {"runId": id, "stream": stream, "data": data}})
        })
    };
    let runtime: &str = include_str!("../../runtimes/openclaw.toml");
    let events: Vec<TurnEvent> = events_of(runtime, [run("other"), run("r")].concat());
    assert_eq!(lines(&events), ["Thinking 0  Hm.", "ToolBegan 1 a {}", "ToolFailed 1 a no"]);
}

#[test]
fn thinking_is_masked_alike_wherever_it_is_split() {
    let filler: String = "größer 思考，".repeat(3);
    let text: String = format!("{filler}key={SECRET} {filler}{PHRASE}, {filler}{SECRET}");
    let expected: String = format!("{filler}key=*** {filler}***, {filler}***");
    for (at, _) in text.char_indices() {
        let events: Vec<TurnEvent> = of_nanobot([thought(&text[..at]), thought(&text[at..])]);
        assert_eq!(joined(&events), expected, "split at {at}");
    }
    let events: Vec<TurnEvent> = of_nanobot(text.chars().map(|it| thought(&it.to_string())));
    assert_eq!(joined(&events), expected);
    assert!(events.len() > 2, "thinking does not wait for its end");
}

#[test]
fn a_secret_that_goes_on_after_a_tool_is_not_completed() {
    let events: Vec<TurnEvent> =
        of_nanobot([thought("plum jam"), result(""), thought(&PHRASE[8..])]);
    assert_eq!(joined(&events), "plum jam***");
}

#[test]
fn no_limit_leaves_the_beginning_of_a_secret() {
    for secret in [SECRET, PHRASE] {
        let before = |limit: usize, shown: usize| " ".repeat(limit - shown) + secret + " and more";
        let results = (1..secret.len()).map(|shown| result(&before(TEXT_BYTES_MAX, shown)));
        for event in of_nanobot(results) {
            assert!(event.is_cut && event.text.trim_matches([' ', '*']).is_empty(), "{event:?}");
        }
        for shown in [3, secret.len() - 1] {
            let events: Vec<TurnEvent> = of_nanobot([thought(&before(THINKING_BYTES_MAX, shown))]);
            assert_eq!(joined(&events).trim(), "");
            assert!(events.last().unwrap().is_cut);
        }
    }
}

#[test]
fn floods_end_with_one_notice_and_thinking_crowds_out_no_tool() {
    for piece in ["a ", "aa"] {
        let thoughts = std::iter::repeat_n(thought(piece), THINKING_BYTES_MAX / 2 + 9);
        let events: Vec<TurnEvent> = of_nanobot(thoughts.chain([result("ok")]));
        assert!(events.len() < 9_000 && joined(&events).len() <= THINKING_BYTES_MAX + 2);
        assert_eq!(events.iter().filter(|it| it.is_cut).count(), 1);
        assert_eq!(events.last().unwrap().text, "ok");
    }
    let events: Vec<TurnEvent> = of_nanobot(std::iter::repeat_n(result(&"é".repeat(3_000)), 2_100));
    assert_eq!((events.len(), joined(&events).len()), (2_001, TOOL_TEXTS_BYTES_MAX));
    assert_eq!(lines(&events[1_999..]), ["ToolSucceeded 0 read ", "ToolsOmitted 0  "]);
}
