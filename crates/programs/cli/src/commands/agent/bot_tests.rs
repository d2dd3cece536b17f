//! The command `agent test`.

use std::time::Duration;

use anyhow::{Result, ensure};
use fleet_client::Client;
use fleet_proto::v1::{BotTestResult, TestBotRequest, bot_service_client::BotServiceClient};
use fleet_types::limits::BOT_TESTS_SECONDS_MAX;

use crate::{
    args::Global,
    client::call,
    commands::{conversation::quoted, idle::WAKE_WAIT},
    lookup::parse_agent,
    output::print,
};

fn describe(BotTestResult { message, reply, calls, failure }: &BotTestResult) -> String {
    let verdict = match failure.as_str() {
        "" => format!("passed {message:?}"),
        why => format!("FAILED {message:?}: {why}"),
    };
    let calls = String::from_iter(calls.iter().flat_map(|it| ["\n  calls ", it]));
    format!("{verdict}{calls}{}", quoted(reply))
}

pub async fn run(global: &Global, client: &Client, agent: &str) -> Result<()> {
    let request = TestBotRequest { name: parse_agent(agent)?.1 };
    let client = client.with_attempt(WAKE_WAIT + Duration::from_secs(BOT_TESTS_SECONDS_MAX));
    eprintln!("asking {agent} the questions of its tests");
    let all = call!(client, BotServiceClient::test_bot, request).await?;
    print(global.output, "TestBotResponse", &all, |_| {
        Vec::from_iter(all.results.iter().map(describe)).join("\n")
    })?;
    let failed = all.results.iter().filter(|it| !it.failure.is_empty()).count();
    ensure!(failed == 0, "{failed} of {} tests have failed", all.results.len());
    Ok(())
}
