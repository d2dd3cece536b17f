//! An owner gets the copy of a fleet with a real nanobot, and edits the bot with the command line.

use anyhow::Result;
use cluster_tests::{Said, nanobots::Nanobots, until};
use serde_json::json;

const TEMPLATE: &str = r#"
fleets:
  template:
    models: {main: {api: openai, url: "http://10.87.0.254:8088/v1"}}
    prices: {main/*: {call: 0.5}}
    currency: EUR
    bounds: {agents: 1}
    agents:
      bot:
        runtime: nanobot
        model: main/judge
        network: all
        stopped: true
        bot:
          persona: We open at 9.
          audience: everyone
          channels: {telegram: {token: chat, server: "http://10.87.0.254:8087"}}
"#;
const NEW_TOKEN: &str = "agent edit-bot cafe/bot --channel=telegram --credential=token";

#[expect(clippy::print_stdout, reason = "a failed test shows the dialogue")]
fn as_owner(bots: &Nanobots, line: &str, input: &str) -> Said {
    let line = format!("--context {}/maria.json {line}", bots.cluster.shared().display());
    let said = bots.cluster.cli_with(&Vec::from_iter(line.split(' ')), input);
    println!("$ {line}\n{}{}", said.err, said.out);
    said
}

fn assert_persona(bots: &Nanobots, expected: &str) {
    let read = ["agent", "exec", "-n", "cafe/bot", "--", "cat", ".nanobot/workspace/SOUL.md"];
    until(60, expected, || (bots.cluster.cli(&read).out == expected).then_some(()));
}

#[test]
fn an_owner_brings_a_token_and_a_wrong_edit_does_no_harm() -> Result<()> {
    let mut bots = Nanobots::start()?;
    let applied = bots.cluster.cli_with(&["apply", "-"], TEMPLATE);
    assert_eq!(applied.code, 0, "{applied:?}");
    let copied = bots.cluster.cli(&["fleet", "copy", "template", "cafe"]);
    assert!(copied.code == 0 && copied.err.contains("missing secret cafe/chat"), "{copied:?}");
    let save = format!("--save={}/maria.json", bots.cluster.shared().display());
    bots.cluster.ok(&[
        "access",
        "grant",
        "maria",
        "--role=owner",
        "--fleet=cafe",
        "--may=edit",
        &save,
    ]);

    // The bot cannot try this edit before it has a token, and the first token is wrong.
    let early = as_owner(&bots, "agent edit-bot cafe/bot --persona=Eight --no-wait", "");
    assert!(early.out.contains("token missing"));
    bots.order(&json!({"revoke": "polling1"}))?;
    assert_eq!(as_owner(&bots, NEW_TOKEN, "1000:polling1").code, 1);
    assert_eq!(as_owner(&bots, NEW_TOKEN, "1000:polling0\n").code, 0);
    bots.ask(&[0])?;
    assert_persona(&bots, "Eight");

    let failed = as_owner(&bots, &format!("{NEW_TOKEN} --persona=Seven"), "1000:polling1");
    assert!(failed.code == 1 && !failed.err.contains("polling1"));
    assert!(failed.err.contains("repeat the command"));
    bots.ask(&[0])?;
    assert_persona(&bots, "Eight");
    assert_eq!(as_owner(&bots, "agent edit-bot cafe/bot --persona=Seven", "").code, 0);
    assert_persona(&bots, "Seven");
    assert_eq!(as_owner(&bots, "agent edit-bot cafe/bot --undo", "").code, 0);
    assert_persona(&bots, "Eight");
    bots.ask(&[0])?;
    assert!(as_owner(&bots, "fleet summary", "").out.contains(" EUR"));
    Ok(())
}
