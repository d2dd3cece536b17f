//! Converts and checks the tools and the tests of bots.

use std::collections::BTreeSet;

use fleet_core::model::{BotTest, BotTools};
use fleet_types::limits::BOT_ENTRIES_MAX;
use tonic::Status;

use super::bots::{check_count, invalid, parse_text, parse_word, parse_words};
use crate::v1;

/// The tool of a bot with `knowledge`.
pub const SEARCH_KNOWLEDGE: &str = "search_knowledge";
/// The tool of a bot with `call_person`.
pub const CALL_PERSON: &str = "call_person";
/// Most tools of all servers. Providers refuse more than 128, with those of the gateway.
const TOOLS_MAX: usize = 64;
/// Providers take 64 characters, and gateways add a prefix.
const NAME_BYTES_MAX: usize = 56;
const TEST_TEXT_BYTES_MAX: usize = 1_000;
const TESTS_BYTES_MAX: usize = 16 << 10;

/// Returns the name under which a model knows a tool. Providers take fewer signs than MCP does.
pub fn name_for_model(tool: &str) -> String {
    tool.replace(|it: char| !it.is_ascii_alphanumeric() && it != '-', "_")
}

/// Returns the path of the MCP server below a route's address.
pub fn server_path(is_agent: bool) -> &'static str {
    if is_agent { "/mcp" } else { "" }
}

impl v1::Bot {
    /// Returns the names of the tools that the bot's node carries out.
    pub fn node_tools(&self) -> impl Iterator<Item = &str> {
        let of_servers = self.tools.values().flat_map(|it| &it.tools).map(String::as_str);
        of_servers
            .chain(self.knowledge.then_some(SEARCH_KNOWLEDGE))
            .chain(self.call_person.then_some(CALL_PERSON))
    }
}

pub(super) fn server((name, it): &(String, BotTools)) -> (String, v1::BotTools) {
    (
        name.clone(),
        v1::BotTools {
            route: it.route.to_string(),
            tools: it.tools.clone(),
            confirm: it.confirm.clone(),
        },
    )
}

pub(super) fn test(
    BotTest { message, contains, lacks, calls, never_calls }: BotTest,
) -> v1::BotTest {
    v1::BotTest { message, contains, lacks, calls, never_calls }
}

pub(super) fn parse_servers(bot: &v1::Bot) -> Result<Vec<(String, BotTools)>, Status> {
    check_count("tools", bot.tools.len(), BOT_ENTRIES_MAX, "servers")?;
    check_count("tools", bot.tools.values().map(|it| it.tools.len()).sum(), TOOLS_MAX, "tools")?;
    if !bot.tools.is_empty() && bot.has_guests() && bot.allow.iter().any(|it| it.trim() == "shell")
    {
        let why = "cannot tell guests apart if they have a shell: remove shell from `allow`";
        return Err(invalid("tools", why));
    }
    let mut taken = BTreeSet::from([SEARCH_KNOWLEDGE, CALL_PERSON].map(String::from));
    let mut servers = Vec::new();
    for (name, server) in &bot.tools {
        let key = format!("tools.{}", parse_word("tools", name)?);
        let no_route = |why| invalid(&format!("{key}.route"), why);
        let route = server.route.trim().parse().map_err(no_route)?;
        let tools = parse_words(&key, &server.tools, TOOLS_MAX)?;
        if tools.is_empty() {
            return Err(invalid(&key, "names no tool: list those that the bot may call in `use`"));
        }
        for tool in &tools {
            check_count(&key, tool.len(), NAME_BYTES_MAX, &format!("bytes in the name {tool}"))?;
            if !taken.insert(name_for_model(tool).to_lowercase()) {
                return Err(invalid(&key, format!("the name {tool} is taken: use each name once")));
            }
        }
        let confirm = parse_words(&format!("{key}.confirm"), &server.confirm, TOOLS_MAX)?;
        // A misspelt name would otherwise let the real tool run without an approval.
        if let Some(unknown) = confirm.iter().find(|it| !tools.contains(it)) {
            let why = format!("{unknown} is not in `use`: write one of [{}]", tools.join(", "));
            return Err(invalid(&format!("{key}.confirm"), why));
        }
        servers.push((name.clone(), BotTools { route, tools, confirm }));
    }
    Ok(servers)
}

fn parse_test(bot: &v1::Bot, test: &v1::BotTest, index: usize) -> Result<BotTest, Status> {
    let key = |last: &str| format!("tests[{index}].{last}");
    let text = |last: &str, text: &String| match text.is_empty() {
        true => Err(invalid(&key(last), "is empty: write a text")),
        false => parse_text(&key(last), text.clone(), TEST_TEXT_BYTES_MAX),
    };
    let texts = |last: &str, all: &[String]| {
        check_count(&key(last), all.len(), BOT_ENTRIES_MAX, "entries")?;
        all.iter().map(|it| text(last, it)).collect::<Result<Vec<String>, Status>>()
    };
    let tools = |last: &str, all: &[String]| {
        let names = parse_words(&key(last), all, BOT_ENTRIES_MAX)?;
        let Some(unknown) = names.iter().find(|name| bot.node_tools().all(|it| it != *name)) else {
            return Ok(names);
        };
        let known = Vec::from_iter(bot.node_tools()).join(", ");
        Err(invalid(&key(last), format!("{unknown} is no tool of the bot: use one of [{known}]")))
    };
    Ok(BotTest {
        message: text("message", &test.message)?,
        contains: texts("contains", &test.contains)?,
        lacks: texts("lacks", &test.lacks)?,
        calls: tools("calls", &test.calls)?,
        never_calls: tools("never_calls", &test.never_calls)?,
    })
}

pub(super) fn parse_tests(bot: &v1::Bot) -> Result<Vec<BotTest>, Status> {
    check_count("tests", bot.tests.len(), BOT_ENTRIES_MAX, "entries")?;
    let bytes = bot.tests.iter().map(prost::Message::encoded_len).sum();
    check_count("tests", bytes, TESTS_BYTES_MAX, "bytes")?;
    bot.tests.iter().enumerate().map(|(index, it)| parse_test(bot, it, index)).collect()
}
