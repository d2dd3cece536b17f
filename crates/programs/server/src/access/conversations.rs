//! `fleet.v1.ConversationService`: checks each request, and passes it to the agent's runtime.

use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_definition::{
    bots::ChannelKind,
    channels::one_line,
    history::{Reply, Request as Order},
};
use fleet_proto::{
    csv,
    error::{invalid_field, status},
    resource,
    v1::{
        self, conversation_service_client::ConversationServiceClient as Client,
        conversation_service_server::ConversationService,
    },
};
use fleet_types::{AgentId, NodeId};
use futures::FutureExt;
use tonic::{Code, Request, Response, Status, transport::Channel};

use super::{Agents, Answering, forwarded, hops, repeatable, request_id};

const ID_BYTES_MAX: usize = 512;
const TOKEN_BYTES_MAX: usize = 1_024;
/// Longest answer of a person, in characters. Telegram takes 4,096.
const ANSWER_CHARS_MAX: usize = 4_000;
const TEMPLATE_VALUES_MAX: usize = 20;
const PAGE_SIZE: u32 = 100;
const CONVERSATIONS_MAX: u32 = 5_000;
const MESSAGES_MAX: u32 = 1_000;
/// Largest page of CSV. Clients take 4 MiB by default.
const CSV_BYTES_MAX: usize = 4_000_000;
const SENTENCE_CHARS_MAX: usize = 500;
/// A keeper saves one state of a HOME on each day with a change, and retains this many.
const DAILY_STATES: u32 = 7;
/// The channel of the messages that came through the cluster.
const OWN_CHANNEL: &str = "api:";
/// Most digits of a phone number. Signal's UUIDs and WhatsApp's groups have more.
const PHONE_DIGITS_MAX: usize = 15;

pub(super) type Answer<T> = Result<Response<T>, Status>;

fn parse_id(field: &str, id: &str) -> Result<String, Status> {
    if id.is_empty() || id.len() > ID_BYTES_MAX || id.contains(char::is_control) {
        let why = format!("\"{id:.60}\" is no id: copy one from `conversation list`");
        return Err(invalid_field("INVALID_NAME", field, id, why));
    }
    Ok(id.into())
}

/// Returns the id for a phone number as people write it, like `sms:+44 (0)20 7946-0000`.
fn plain_number(guest: &str) -> Option<String> {
    let (channel, id) =
        guest.split_once(':').filter(|it| ChannelKind::of(it.0).has_phone_numbers)?;
    let mut number: String = id.replace("(0)", "");
    number.retain(|it| !it.is_whitespace() && !matches!(it, '(' | ')' | '-' | '‐'..='―'));
    let digits: &str = number.strip_prefix('+').unwrap_or(&number);
    let is_number: bool = (1..=PHONE_DIGITS_MAX).contains(&digits.len())
        && digits.bytes().all(|it| it.is_ascii_digit());
    is_number.then(|| format!("{channel}:{number}"))
}

fn parse_guest_in(field: &str, guest: &str) -> Result<String, Status> {
    let is_channel = |name: &str| {
        !name.is_empty() && name.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '-' | '_'))
    };
    let id: String = parse_id(field, guest)?;
    if let Some(plain) = plain_number(&id) {
        return Ok(plain);
    }
    match id.split_once(':') {
        // Runtimes compare ids as texts, so this spelling would match nobody.
        Some(("telegram", id)) if id.starts_with(['0', '+']) => {
            let why = format!("{guest:?} is no guest: copy the id from `conversation list`");
            Err(invalid_field("INVALID_NAME", field, guest, why))
        }
        Some((channel, id)) if is_channel(channel) && !id.is_empty() && id.trim() == id => {
            Ok(guest.into())
        }
        _ => {
            let why = format!("{guest:?} is no guest: write CHANNEL:ID, like telegram:4711");
            Err(invalid_field("INVALID_NAME", field, guest, why))
        }
    }
}

fn parse_guest(guest: &str) -> Result<String, Status> {
    parse_guest_in("guest", guest)
}

fn parse_link(asked: &v1::LinkGuestsRequest) -> Result<Order, Status> {
    let parse = |field: &str, guest: &str| {
        if guest.starts_with(OWN_CHANNEL) {
            let why = format!("{guest:.60} writes through the cluster: name a guest of a channel");
            return Err(invalid_field("INVALID_NAME", field, guest, why));
        }
        parse_guest_in(field, guest)
    };
    let guest: String = parse("guest", &asked.guest)?;
    let other: String = parse("other_guest", &asked.other_guest)?;
    if guest == other {
        let why = format!("{other} is named twice: name two ids of one guest");
        return Err(invalid_field("INVALID_NAME", "other_guest", &other, why));
    }
    Ok(Order::Link { guest, other })
}

fn parse_filter(guest: &str) -> Result<String, Status> {
    if guest.is_empty() { Ok(String::new()) } else { parse_guest(guest) }
}

pub(super) fn parse_token(token: &str) -> Result<String, Status> {
    if token.len() > TOKEN_BYTES_MAX {
        let why = "no earlier page has this token: begin without a token";
        return Err(invalid_field("PAGE_TOKEN_INVALID", "page_token", token, why));
    }
    Ok(token.into())
}

fn parse_answer(text: &str) -> Result<String, Status> {
    let length = text.chars().count();
    if length > ANSWER_CHARS_MAX {
        let why = format!("{length} characters are too many; {ANSWER_CHARS_MAX} are allowed");
        return Err(invalid_field("TOO_LONG", "text", "", why));
    }
    if text.trim().is_empty() {
        return Err(invalid_field("MESSAGE_EMPTY", "text", "", "is empty: write an answer"));
    }
    Ok(text.into())
}

fn parse_template(template: &v1::MessageTemplate) -> Result<serde_json::Value, Status> {
    let v1::MessageTemplate { template_id: name, language, values } = template;
    let is_word = |text: &str| {
        (1..=ID_BYTES_MAX).contains(&text.len())
            && text.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
    };
    if !is_word(name) || !is_word(language) {
        return Err(invalid_field(
            "INVALID_NAME",
            "template",
            name,
            "needs a name like table_ready, and a language like en_US",
        ));
    }
    if values.len() > TEMPLATE_VALUES_MAX || values.concat().len() > ANSWER_CHARS_MAX {
        let why = format!("may have {TEMPLATE_VALUES_MAX} values with {ANSWER_CHARS_MAX} bytes");
        return Err(invalid_field("TOO_LONG", "template.values", "", why));
    }
    Ok(serde_json::json!({"name": name, "language": language, "values": values}))
}

fn page_size(stated: u32, max: u32) -> u32 {
    if stated == 0 { PAGE_SIZE } else { stated.min(max) }
}

pub(super) fn converted<T: Into<U>, U>(all: Vec<T>) -> Vec<U> {
    all.into_iter().map(Into::into).collect()
}

fn empty<T: Default>(_: Reply) -> Result<T, Status> {
    Ok(T::default())
}

fn export_page(
    asked: &v1::ExportConversationsRequest,
    reply: Reply,
) -> Result<v1::ExportConversationsResponse, Status> {
    let mut transcripts = converted(reply.transcripts);
    let mut csv = String::new();
    if asked.as_csv {
        let why = "the runtime's page is too large for CSV: export as JSON";
        let rows = csv::transcripts(&std::mem::take(&mut transcripts), CSV_BYTES_MAX);
        csv = rows.ok_or_else(|| status(Code::ResourceExhausted, "LIMIT_REACHED", why, &[]))?;
        if asked.page_token.is_empty() {
            csv.insert_str(0, csv::TRANSCRIPTS_HEADER);
        }
    }
    Ok(v1::ExportConversationsResponse { transcripts, csv, next_page_token: reply.next })
}

/// Adds the places outside the HOME that an erasure does not reach.
fn add_remains(erased: &mut v1::EraseGuestResponse, backup_days: u32) {
    erased.earlier_state_days = DAILY_STATES;
    erased.backup_days = backup_days;
    erased.remains.extend([
        format!(
            "Earlier versions of the bot's files hold the text until the bot has been used on \
             {DAILY_STATES} more days. A version from before an upgrade of the bot's software \
             stays for five upgrades."
        ),
        "If the bot has moved, its former server keeps the old files for about ten days, or for \
         longer if no other server got them. Files that were replaced stay for 7 days, and a \
         server that is off deletes nothing. The operator can list all these copies."
            .into(),
        match backup_days {
            0 => "Backups are off. Any earlier backup holds the text until it is deleted.".into(),
            days => format!("Backups hold the text for up to {days} days, if backups go on."),
        },
        "The bot's log may name the guest. The chat service and the model's provider keep their \
         own records."
            .into(),
    ]);
}

impl Agents {
    /// Gives `order` to the runtime and converts its reply, or forwards `request` to its node.
    pub(super) async fn ask_history<Q, R, F>(
        &self,
        name: &str,
        request: &Request<Q>,
        order: Order,
        convert: impl Fn(Reply) -> Result<R, Status> + Send + Sync,
        forward: impl Fn(Channel, Request<Q>) -> F + Send + Sync,
    ) -> Answer<R>
    where
        Q: Clone + Send + Sync,
        R: Send,
        F: Future<Output = Answer<R>> + Send,
    {
        let order = &order;
        let convert = &convert;
        let forward = &forward;
        let ask = |id: AgentId, answering: Answering| {
            let answer = async move {
                let Answering::There(_, place) = answering else {
                    return convert(Box::pin(self.carry_out_for_all(&id, order)).await?)
                        .map(Response::new);
                };
                let link = self.routes.link(NodeId(place.node_id), &place.api_address)?;
                forward(link, forwarded(request.get_ref().clone())).await.map_err(repeatable)
            };
            answer.boxed()
        };
        self.reach(name, request.metadata(), ask).await
    }
}

#[fleet_proto::service]
impl ConversationService for Agents {
    async fn list_conversations(
        &self,
        request: Request<v1::ListConversationsRequest>,
    ) -> Answer<v1::ListConversationsResponse> {
        let asked = request.get_ref();
        let order = Order::List {
            guest: parse_filter(&asked.guest)?,
            limit: page_size(asked.page_size, CONVERSATIONS_MAX),
            cursor: parse_token(&asked.page_token)?,
        };
        let convert = |reply: Reply| {
            Ok(v1::ListConversationsResponse {
                conversations: converted(reply.conversations),
                next_page_token: reply.next,
                total_size: reply.total,
                blocked_guests: reply.blocked,
            })
        };
        let forward = |link, it| async { Client::new(link).list_conversations(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn get_conversation(
        &self,
        request: Request<v1::GetConversationRequest>,
    ) -> Answer<v1::GetConversationResponse> {
        let asked = request.get_ref();
        let order = Order::Read {
            conversation: parse_id("conversation", &asked.conversation)?,
            limit: page_size(asked.page_size, MESSAGES_MAX),
            cursor: parse_token(&asked.page_token)?,
        };
        let convert = |reply: Reply| {
            Ok(v1::GetConversationResponse {
                conversation: Some(reply.conversation.into()),
                messages: converted(reply.messages),
                next_page_token: reply.next,
            })
        };
        let forward = |link, it| async { Client::new(link).get_conversation(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn export_conversations(
        &self,
        request: Request<v1::ExportConversationsRequest>,
    ) -> Answer<v1::ExportConversationsResponse> {
        let asked = request.get_ref();
        let order = Order::Export {
            guest: parse_filter(&asked.guest)?,
            cursor: parse_token(&asked.page_token)?,
        };
        let convert = |reply| export_page(asked, reply);
        let forward = |link, it| async { Client::new(link).export_conversations(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn take_over_conversation(
        &self,
        request: Request<v1::TakeOverConversationRequest>,
    ) -> Answer<v1::TakeOverConversationResponse> {
        let asked = request.get_ref();
        let order =
            Order::TakeOver { conversation: parse_id("conversation", &asked.conversation)? };
        let forward = |link, it| async { Client::new(link).take_over_conversation(it).await };
        self.ask_history(&asked.name, &request, order, empty, forward).await
    }

    async fn answer_conversation(
        &self,
        request: Request<v1::AnswerConversationRequest>,
    ) -> Answer<v1::AnswerConversationResponse> {
        let asked = request.get_ref();
        let order = Order::Answer {
            conversation: parse_id("conversation", &asked.conversation)?,
            text: parse_answer(&asked.text)?,
            request_id: request_id(asked.request_id.clone())?,
        };
        let forward = |link, it| async { Client::new(link).answer_conversation(it).await };
        self.ask_history(&asked.name, &request, order, empty, forward).await
    }

    async fn say_in_conversation(
        &self,
        request: Request<v1::SayInConversationRequest>,
    ) -> Answer<v1::SayInConversationResponse> {
        let asked = request.get_ref();
        let order = Order::Say {
            template: asked.template.as_ref().map(parse_template).transpose()?,
            conversation: parse_id("conversation", &asked.conversation)?,
            text: parse_answer(&asked.text)?,
            request_id: request_id(asked.request_id.clone())?,
        };
        let forward = |link, it| async { Client::new(link).say_in_conversation(it).await };
        self.ask_history(&asked.name, &request, order, empty, forward).await
    }

    async fn get_conversation_file(
        &self,
        request: Request<v1::GetConversationFileRequest>,
    ) -> Answer<v1::GetConversationFileResponse> {
        let asked = request.get_ref();
        let order = Order::File { file: parse_id("file", &asked.file)?, offset: asked.offset };
        let convert = |reply: Reply| {
            let data = BASE64_STANDARD.decode(reply.data).map_err(|_| {
                status(Code::FailedPrecondition, "AGENT_REFUSED", "the runtime sends no file", &[])
            })?;
            Ok(v1::GetConversationFileResponse { data, size_bytes: reply.size })
        };
        let forward = |link, it| async { Client::new(link).get_conversation_file(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn hand_back_conversation(
        &self,
        request: Request<v1::HandBackConversationRequest>,
    ) -> Answer<v1::HandBackConversationResponse> {
        let asked = request.get_ref();
        let order =
            Order::HandBack { conversation: parse_id("conversation", &asked.conversation)? };
        let forward = |link, it| async { Client::new(link).hand_back_conversation(it).await };
        self.ask_history(&asked.name, &request, order, empty, forward).await
    }

    async fn block_guest(
        &self,
        request: Request<v1::BlockGuestRequest>,
    ) -> Answer<v1::BlockGuestResponse> {
        let asked = request.get_ref();
        if asked.guest.starts_with(OWN_CHANNEL) {
            let why = "this guest writes through the cluster: revoke the grant instead";
            return Err(invalid_field("INVALID_NAME", "guest", &asked.guest, why));
        }
        let order = Order::Block { guest: parse_guest(&asked.guest)? };
        let convert = |reply: Reply| Ok(v1::BlockGuestResponse { linked_guests: reply.linked });
        let forward = |link, it| async { Client::new(link).block_guest(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn unblock_guest(
        &self,
        request: Request<v1::UnblockGuestRequest>,
    ) -> Answer<v1::UnblockGuestResponse> {
        let asked = request.get_ref();
        let guest: String = parse_guest(&asked.guest)?;
        // Release 0.6.0 stored a blocked phone number as it was typed.
        if guest != asked.guest {
            let order = Order::Unblock { guest: asked.guest.clone() };
            let forward = |link, it| async { Client::new(link).unblock_guest(it).await };
            self.ask_history(&asked.name, &request, order, empty, forward).await?;
        }
        let order = Order::Unblock { guest };
        let convert = |reply: Reply| Ok(v1::UnblockGuestResponse { linked_guests: reply.linked });
        let forward = |link, it| async { Client::new(link).unblock_guest(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn link_guests(
        &self,
        request: Request<v1::LinkGuestsRequest>,
    ) -> Answer<v1::LinkGuestsResponse> {
        let asked = request.get_ref();
        let order = parse_link(asked)?;
        let convert = |reply: Reply| Ok(v1::LinkGuestsResponse { linked_guests: reply.linked });
        let forward = |link, it| async { Client::new(link).link_guests(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn unlink_guest(
        &self,
        request: Request<v1::UnlinkGuestRequest>,
    ) -> Answer<v1::UnlinkGuestResponse> {
        let asked = request.get_ref();
        let order = Order::Unlink { guest: parse_guest(&asked.guest)? };
        let convert = |reply: Reply| Ok(v1::UnlinkGuestResponse { linked_guests: reply.linked });
        let forward = |link, it| async { Client::new(link).unlink_guest(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn erase_guest(
        &self,
        request: Request<v1::EraseGuestRequest>,
    ) -> Answer<v1::EraseGuestResponse> {
        let asked = request.get_ref();
        let order = Order::Erase { guest: parse_guest(&asked.guest)?, keeps_links: false };
        // The node that the caller has reached adds the sentences about the cluster.
        let place = match hops(request.metadata().as_ref()) {
            0 => Some(self.routes.find(&resource::parse_agent("name", &asked.name)?).await?),
            _ => None,
        };
        let convert = |reply: Reply| {
            Ok(v1::EraseGuestResponse {
                conversation_count: reply.erased,
                linked_guests: reply.linked,
                remains: reply.remains.iter().map(|it| one_line(it, SENTENCE_CHARS_MAX)).collect(),
                ..Default::default()
            })
        };
        let forward = |link, it| async { Client::new(link).erase_guest(it).await };
        let mut erased = self.ask_history(&asked.name, &request, order, convert, forward).await?;
        if let Some(place) = place {
            add_remains(erased.get_mut(), place.backup_days);
        }
        Ok(erased)
    }
}
