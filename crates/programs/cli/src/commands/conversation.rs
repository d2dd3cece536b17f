//! The command `conversation`.

use std::{process::ExitCode, time::Duration};

use anyhow::Result;
use clap::{Args, Subcommand};
use fleet_client::Client;
use fleet_proto::v1::{
    self, access_service_client::AccessServiceClient, conversation_message::Kind,
    conversation_service_client::ConversationServiceClient as Service,
};
use prost_types::Timestamp;

use crate::{
    args::{Format, Global},
    client::{call, client, request_id},
    commands::idle::WAKE_WAIT,
    exit::Refused,
    lookup::parse_agent,
    output::{age, columns, number_of, print},
};

/// Longest wait for a page. The agent's node gives up after 20 s.
const READ_WAIT: Duration = Duration::from_secs(30);

/// Commands for the conversations of a bot.
#[derive(Subcommand)]
pub enum Conversation {
    /// List the conversations of a bot, waiting guests first and then the latest
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        filter: Filter,
        /// Most conversations to show
        #[arg(long, default_value_t = 100, value_name = "COUNT")]
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
    },
    /// Show a conversation, with the tools that the bot called
    #[command(alias = "get")]
    Read(Chat),
    /// Print all conversations: as text, or with `-o json` or `-o csv`
    Export(Filter),
    /// Count guests and messages, and show the time to an answer
    Activity {
        /// The bot, as FLEET/AGENT
        agent: String,
    },
    /// Silence the bot in a conversation, so that you can answer
    TakeOver(Chat),
    /// Send a text to the guest of a conversation that is taken over
    Answer {
        #[command(flatten)]
        chat: Chat,
        /// The answer
        text: String,
    },
    /// Send a text to the guest of a conversation, without a takeover
    Say {
        #[command(flatten)]
        chat: Chat,
        /// The text; with a template, only the bot and the owner read it
        text: String,
        /// Template that WhatsApp's Cloud API sends instead, which also works after 24 hours
        #[arg(long, value_name = "NAME/LANGUAGE")]
        template: Option<String>,
        /// Value for the next placeholder of the template; may be repeated
        #[arg(long = "value", value_name = "TEXT", requires = "template")]
        values: Vec<String>,
    },
    /// Let the bot answer in a conversation again, and end its guest's wait for a person
    HandBack(Chat),
    /// Make the bot drop all messages of a guest
    Block(Guest),
    /// End the block of a guest
    Unblock(Guest),
    /// Make one guest of two ids, so that the bot knows both chats; needs `link_guests`
    Link {
        #[command(flatten)]
        guest: Guest,
        /// Another id of the same guest, like mail:ada@example.com
        other: String,
    },
    /// Separate an id from the other ids of its guest
    Unlink(Guest),
    /// Delete the conversations and files of a guest, and say where the text remains
    Erase {
        #[command(flatten)]
        guest: Guest,
        /// Confirm the erasure
        #[arg(long)]
        yes: bool,
    },
}

/// Names a bot, and perhaps one of its guests.
#[derive(Args)]
pub struct Filter {
    /// The bot, as FLEET/AGENT
    agent: String,
    /// Only the conversations of this guest, like telegram:4711
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    guest: Option<String>,
}

/// Names a conversation.
#[derive(Args)]
pub struct Chat {
    /// The bot, as FLEET/AGENT
    agent: String,
    /// Id of the conversation, from `conversation list`
    conversation: String,
}

/// Names a guest.
#[derive(Args)]
pub struct Guest {
    /// The bot, as FLEET/AGENT
    agent: String,
    /// The guest, like telegram:4711
    guest: String,
}

fn row(chat: &v1::Conversation, is_wide: bool) -> Vec<String> {
    let state = match (chat.blocked, chat.taken_over) {
        (true, _) => "blocked",
        (false, true) if chat.wait_time.is_some() => "taken over, WAITS",
        (false, false) if chat.wait_time.is_some() => "WAITS",
        (false, true) => "taken over",
        (false, false) => "-",
    };
    let width = if is_wide { 200 } else { 40 };
    let label =
        fleet_proto::guests::visitor_label(&chat.guest).filter(|_| chat.guest_name.is_empty());
    vec![
        chat.id.clone(),
        if chat.is_group { "(group)".into() } else { chat.guest.clone() },
        format!("{:.width$}", label.as_ref().unwrap_or(&chat.guest_name)),
        chat.message_count.to_string(),
        age(chat.update_time.as_ref()),
        state.into(),
        format!("{:.width$}", chat.preview),
    ]
}

/// Indents every line of a text, so that no guest can forge the heading of a message.
pub fn quoted(text: &str) -> String {
    text.lines().map(|line| format!("\n  | {line}")).collect()
}

fn transcript(chat: Option<&v1::Conversation>, messages: &[v1::ConversationMessage]) -> String {
    let chat = chat.cloned().unwrap_or_default();
    let guest: &str = if chat.is_group { "the group" } else { &chat.guest };
    let mut text = format!("conversation {} with {guest} {:?}", chat.id, chat.guest_name);
    if !chat.guest_address.is_empty() {
        text += &format!("\nhas left the address {:?}", chat.guest_address);
    }
    if !chat.linked_guests.is_empty() {
        text += &format!("\nis linked with {}", chat.linked_guests.join(", "));
    }
    if chat.wait_time.is_some() {
        text += &format!("\nwaits for a person{}", quoted(&chat.wait_reason));
    }
    for message in messages {
        let time = message.create_time.map(|it| Timestamp { nanos: 0, ..it }.to_string());
        let time = time.unwrap_or_else(|| "-".into());
        text += &format!("\n{time} {}", message.author_name());
        if !message.guest.is_empty() {
            let to: &str = if message.author_name() == "guest" { "" } else { " to" };
            text += &format!("{to} {} {:?}", message.guest, message.guest_name);
        }
        text += match message.kind() {
            Kind::Step if !message.text.is_empty() => " (inner step, not sent)",
            Kind::Apology => " (after a failure)",
            Kind::Limit => " (at the daily limit)",
            _ => "",
        };
        if let Some(state) = message.undelivered_name() {
            text += &format!(" (NOT DELIVERED: {state})");
        }
        text += &quoted(&message.text);
        for v1::ConversationToolCall { tool, arguments, result } in &message.tool_calls {
            text += &format!("\n  calls {tool}{}\n  gets{}", quoted(arguments), quoted(result));
        }
    }
    text
}

async fn list(client: &Client, format: Format, filter: Filter, limit: u32) -> Result<()> {
    let mut request = v1::ListConversationsRequest {
        name: parse_agent(&filter.agent)?.1,
        guest: filter.guest.unwrap_or_default(),
        page_token: String::new(),
        page_size: limit,
    };
    let mut all = call!(client, Service::list_conversations, request).await?;
    while !all.next_page_token.is_empty() && all.conversations.len() < limit as usize {
        request.page_token = all.next_page_token;
        request.page_size = limit - u32::try_from(all.conversations.len())?;
        let page = call!(client, Service::list_conversations, request).await?;
        all.conversations.extend(page.conversations);
        all.next_page_token = page.next_page_token;
    }
    print(format, "ListConversationsResponse", &all, |is_wide| {
        let header = ["ID", "GUEST", "NAME", "MESSAGES", "AGE", "STATE", "LAST TEXT"];
        let table = columns(&header, all.conversations.iter().map(|it| row(it, is_wide)));
        match all.blocked_guests.as_slice() {
            [] => table,
            blocked => format!("{table}\n\nblocked: {}", blocked.join(", ")),
        }
    })?;
    if !all.next_page_token.is_empty() {
        eprintln!("these are the latest {limit} of {}; raise --limit for more", all.total_size);
    }
    Ok(())
}

async fn read(client: &Client, format: Format, chat: Chat) -> Result<()> {
    let mut request = v1::GetConversationRequest {
        name: parse_agent(&chat.agent)?.1,
        conversation: chat.conversation,
        page_token: String::new(),
        page_size: u32::MAX,
    };
    let mut all = call!(client, Service::get_conversation, request).await?;
    while !all.next_page_token.is_empty() {
        request.page_token = all.next_page_token;
        let earlier = call!(client, Service::get_conversation, request).await?;
        all.messages.splice(..0, earlier.messages);
        all.next_page_token = earlier.next_page_token;
    }
    let text = |_| transcript(all.conversation.as_ref(), &all.messages);
    print(format, "GetConversationResponse", &all, text)
}

async fn export(client: &Client, format: Format, filter: Filter) -> Result<()> {
    let mut request = v1::ExportConversationsRequest {
        name: parse_agent(&filter.agent)?.1,
        guest: filter.guest.unwrap_or_default(),
        page_token: String::new(),
        as_csv: format == Format::Csv,
    };
    let id = |it: &v1::Transcript| it.conversation.as_ref().map(|it| it.id.clone());
    let mut all = v1::ExportConversationsResponse::default();
    let mut has_rows: bool = false;
    loop {
        let page = call!(client, Service::export_conversations, request).await?;
        print!("{}", page.csv);
        has_rows |= !page.csv.trim_start_matches(fleet_proto::csv::TRANSCRIPTS_HEADER).is_empty();
        for part in page.transcripts {
            match all.transcripts.last_mut() {
                Some(last) if id(last) == id(&part) => last.messages.extend(part.messages),
                _ => all.transcripts.push(part),
            }
        }
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    if !has_rows && all.transcripts.is_empty() {
        let whose: &str = if request.guest.is_empty() { &filter.agent } else { &request.guest };
        eprintln!("warning: {whose} has no conversation; `conversation list` shows the guests");
    }
    if request.as_csv {
        return Ok(());
    }
    print(format, "ExportConversationsResponse", &all, |_| {
        let text = |it: &v1::Transcript| transcript(it.conversation.as_ref(), &it.messages);
        all.transcripts.iter().map(text).collect::<Vec<_>>().join("\n\n")
    })
}

async fn activity(client: &Client, format: Format, agent: &str) -> Result<()> {
    let request = v1::GetActivityRequest { name: parse_agent(agent)?.1 };
    let all = call!(client, AccessServiceClient::get_activity, request).await?;
    let row = |(period, activity): (&str, Option<v1::Activity>)| {
        let it = activity.unwrap_or_default();
        let time = it.median_answer_time.map_or_else(|| "-".into(), |it| it.to_string());
        vec![period.into(), it.guest_count.to_string(), it.message_count.to_string(), time]
    };
    let periods =
        [("today", all.today), ("this month", all.this_month), ("last month", all.last_month)];
    let header = ["PERIOD", "GUESTS", "MESSAGES", "MEDIAN TIME TO ANSWER"];
    print(format, "GetActivityResponse", &all, |_| columns(&header, periods.map(row)))
}

/// Names all ids that a call has covered.
fn with_linked(guest: &str, linked: &[String]) -> String {
    linked.iter().fold(guest.into(), |all: String, it| format!("{all} and {it}"))
}

async fn link(client: &Client, format: Format, args: Guest, other_guest: String) -> Result<()> {
    let Guest { agent, guest } = args;
    let name: String = parse_agent(&agent)?.1;
    let request = v1::LinkGuestsRequest { name, guest: guest.clone(), other_guest };
    let done = call!(client, Service::link_guests, request).await?;
    let all: String = with_linked(&guest, &done.linked_guests);
    print(format, "LinkGuestsResponse", &done, |_| format!("{all} are one guest of {agent}"))
}

async fn unlink(client: &Client, format: Format, Guest { agent, guest }: Guest) -> Result<()> {
    let request = v1::UnlinkGuestRequest { name: parse_agent(&agent)?.1, guest: guest.clone() };
    let done = call!(client, Service::unlink_guest, request).await?;
    if done.linked_guests.is_empty() {
        eprintln!("warning: {guest} had no link; `conversation read` shows a guest's links");
    }
    print(format, "UnlinkGuestResponse", &done, |_| format!("{guest} has no link at {agent}"))
}

async fn block(client: &Client, format: Format, Guest { agent, guest }: Guest) -> Result<()> {
    let name: String = parse_agent(&agent)?.1;
    let request = v1::BlockGuestRequest { name: name.clone(), guest: guest.clone() };
    let done = call!(client, Service::block_guest, request).await?;
    let request = v1::ListConversationsRequest {
        name,
        guest: guest.clone(),
        page_token: String::new(),
        page_size: 1,
    };
    // The block holds even if this look fails.
    let known = call!(client, Service::list_conversations, request).await;
    if known.is_ok_and(|it| it.conversations.is_empty()) {
        eprintln!("warning: {guest} has no conversation; `conversation list` shows the guests");
    }
    let all: String = with_linked(&guest, &done.linked_guests);
    print(format, "BlockGuestResponse", &done, |_| format!("{agent} drops the messages of {all}"))
}

async fn erase(client: &Client, format: Format, args: Guest, yes: bool) -> Result<()> {
    let Guest { agent, guest } = args;
    if !yes {
        let text = format!(
            "this would erase all conversations of {guest} with {agent}, and those of linked ids. \
             Say --yes to do it"
        );
        return Err(Refused { text, exit: 2 }.into());
    }
    let request = v1::EraseGuestRequest { name: parse_agent(&agent)?.1, guest: guest.clone() };
    let erased = call!(client, Service::erase_guest, request).await?;
    if erased.conversation_count == 0 {
        eprintln!("warning: {guest} had no conversation; `conversation list` shows the guests");
    }
    print(format, "EraseGuestResponse", &erased, |_| {
        let count = number_of(erased.conversation_count as usize, "conversation");
        let all: String = with_linked(&guest, &erased.linked_guests);
        format!("{count} of {all} erased\n{}", erased.remains.join("\n"))
    })
}

/// Carries out `conversation`.
pub async fn run(global: &Global, command: Conversation) -> Result<ExitCode> {
    let reader = &client(global)?.with_attempt(READ_WAIT);
    let writer = &reader.with_attempt(WAKE_WAIT);
    let format = global.output;
    match command {
        Conversation::List { filter, limit } => list(reader, format, filter, limit).await,
        Conversation::Read(chat) => read(reader, format, chat).await,
        Conversation::Export(filter) => export(reader, format, filter).await,
        Conversation::Activity { agent } => activity(reader, format, &agent).await,
        Conversation::Erase { guest, yes } => erase(writer, format, guest, yes).await,
        Conversation::TakeOver(Chat { agent, conversation }) => {
            let said = format!("{agent} is silent in {conversation} until `hand-back`");
            let name = parse_agent(&agent)?.1;
            let request = v1::TakeOverConversationRequest { name, conversation };
            let done = call!(writer, Service::take_over_conversation, request).await?;
            print(format, "TakeOverConversationResponse", &done, |_| said)
        }
        Conversation::Answer { chat: Chat { agent, conversation }, text } => {
            let name = parse_agent(&agent)?.1;
            let request_id = request_id();
            let request = v1::AnswerConversationRequest { name, conversation, text, request_id };
            let done = call!(writer, Service::answer_conversation, request).await?;
            let said = "answer queued; `conversation read` marks it unless it is delivered";
            print(format, "AnswerConversationResponse", &done, |_| said.into())
        }
        Conversation::Say { chat: Chat { agent, conversation }, text, template, values } => {
            let template = template.map(|it| {
                let (id, language) = it.split_once('/').unwrap_or((&it, ""));
                v1::MessageTemplate { template_id: id.into(), language: language.into(), values }
            });
            let name = parse_agent(&agent)?.1;
            let request = v1::SayInConversationRequest {
                name,
                conversation,
                text,
                template,
                request_id: request_id(),
            };
            let done = call!(writer, Service::say_in_conversation, request).await?;
            let said = "text queued; `conversation read` marks it unless it is delivered";
            print(format, "SayInConversationResponse", &done, |_| said.into())
        }
        Conversation::HandBack(Chat { agent, conversation }) => {
            let said = format!("{agent} answers in {conversation} again");
            let name = parse_agent(&agent)?.1;
            let request = v1::HandBackConversationRequest { name, conversation };
            let done = call!(writer, Service::hand_back_conversation, request).await?;
            print(format, "HandBackConversationResponse", &done, |_| said)
        }
        Conversation::Block(guest) => block(writer, format, guest).await,
        Conversation::Link { guest, other } => link(writer, format, guest, other).await,
        Conversation::Unlink(guest) => unlink(writer, format, guest).await,
        Conversation::Unblock(Guest { agent, guest }) => {
            let said = format!("{guest} is not blocked at {agent}");
            let request = v1::UnblockGuestRequest { name: parse_agent(&agent)?.1, guest };
            let done = call!(writer, Service::unblock_guest, request).await?;
            print(format, "UnblockGuestResponse", &done, |_| said)
        }
    }?;
    Ok(ExitCode::SUCCESS)
}
