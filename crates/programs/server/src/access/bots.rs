//! `fleet.v1.BotService`: checks each request, and passes it to the bot's node.

use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_definition::history::{Reply, Request as Order};
use fleet_proto::{
    error::invalid_field,
    resource,
    v1::{self, bot_service_client::BotServiceClient as Client, bot_service_server::BotService},
};
use fleet_types::{
    AgentId, NodeId,
    letters::steers_terminal,
    limits::{KNOWLEDGE_FILE_BYTES_MAX, KNOWLEDGE_PART_BYTES_MAX},
};
use futures::{FutureExt, future::BoxFuture};
use tonic::{Request, Response, Status, transport::Channel};

use super::{
    Agents, Answering,
    conversations::{Answer, converted, parse_token},
    embeddings::without_turn,
    forwarded, repeatable, request_id,
};

const NAME_BYTES_MAX: usize = 255;

fn parse_file(name: &str) -> Result<String, Status> {
    if name.trim().is_empty()
        || name.len() > NAME_BYTES_MAX
        || name.contains('/')
        || name.contains(steers_terminal)
    {
        let why = format!(
            "needs a name of 1 to {NAME_BYTES_MAX} bytes, without a folder or a line break"
        );
        return Err(invalid_field("INVALID_NAME", "file", name, why));
    }
    Ok(name.into())
}

fn parse_part(asked: &v1::PutKnowledgeRequest) -> Result<Order, Status> {
    let v1::PutKnowledgeRequest { size_bytes: size, offset, .. } = *asked;
    let file = parse_file(&asked.file)?;
    let length = asked.data.len() as u64;
    let invalid = |field, value: u64, why: &str| {
        Err(invalid_field("KNOWLEDGE_INVALID", field, &value.to_string(), why))
    };
    if size > KNOWLEDGE_FILE_BYTES_MAX as u64 {
        let most = KNOWLEDGE_FILE_BYTES_MAX >> 20;
        return invalid("size_bytes", size, &format!("{file} has more than {most} MiB: divide it"));
    }
    if asked.data.len() > KNOWLEDGE_PART_BYTES_MAX {
        return invalid(
            "data",
            length,
            &format!("send parts of at most {KNOWLEDGE_PART_BYTES_MAX} bytes"),
        );
    }
    if offset.saturating_add(length) > size {
        return invalid("size_bytes", size, "the part ends after the file: state the file's size");
    }
    if length < size && asked.request_id.is_empty() {
        return invalid("request_id", 0, "is missing: give all parts of a file the same id");
    }
    let data = BASE64_STANDARD.encode(&asked.data);
    Ok(Order::PutKnowledge {
        file,
        size,
        offset,
        data,
        request_id: request_id(asked.request_id.clone())?,
    })
}

impl Agents {
    /// Answers a request with `here`, or forwards it to the bot's node.
    async fn at_node<'a, Q: Clone + Send + Sync, R: Send + 'a>(
        &'a self,
        name: &str,
        request: &'a Request<Q>,
        here: &'a (impl Fn(AgentId) -> BoxFuture<'a, Result<R, Status>> + Sync),
        forward: &'a (impl Fn(Channel, Request<Q>) -> BoxFuture<'a, Answer<R>> + Sync),
    ) -> Answer<R> {
        let ask = |id: AgentId, answering: Answering| {
            let answer = async move {
                let Answering::There(_, place) = answering else {
                    return here(id).await.map(Response::new);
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
impl BotService for Agents {
    async fn put_knowledge(
        &self,
        request: Request<v1::PutKnowledgeRequest>,
    ) -> Answer<v1::PutKnowledgeResponse> {
        let asked = request.get_ref();
        let order = parse_part(asked)?;
        let id = resource::parse_agent("name", &asked.name)?;
        let convert = |reply: Reply| {
            let Some(file) = converted(reply.files).pop() else {
                return Ok(v1::PutKnowledgeResponse::default());
            };
            let unembedded_count = self.embeddings_of(&id).map_or(0, |it| it.note(&reply.coverage));
            Ok(v1::PutKnowledgeResponse { file: Some(file), unembedded_count })
        };
        let forward = |link, it| async { Client::new(link).put_knowledge(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn list_knowledge(
        &self,
        request: Request<v1::ListKnowledgeRequest>,
    ) -> Answer<v1::ListKnowledgeResponse> {
        let asked = request.get_ref();
        let order = Order::ListKnowledge;
        let id = resource::parse_agent("name", &asked.name)?;
        let convert = |Reply { files, coverage, .. }| {
            let unembedded_count = self.embeddings_of(&id).map_or(0, |it| it.lacking(&coverage));
            Ok(v1::ListKnowledgeResponse { files: converted(files), unembedded_count })
        };
        let forward = |link, it| async { Client::new(link).list_knowledge(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn export_knowledge(
        &self,
        request: Request<v1::ExportKnowledgeRequest>,
    ) -> Answer<v1::ExportKnowledgeResponse> {
        let asked = request.get_ref();
        let order = Order::ExportKnowledge { cursor: parse_token(&asked.page_token)? };
        let convert = |Reply { passages, next, .. }| {
            Ok(v1::ExportKnowledgeResponse { passages: converted(passages), next_page_token: next })
        };
        let forward = |link, it| async { Client::new(link).export_knowledge(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn delete_knowledge(
        &self,
        request: Request<v1::DeleteKnowledgeRequest>,
    ) -> Answer<v1::DeleteKnowledgeResponse> {
        let asked = request.get_ref();
        let order = Order::DeleteKnowledge { file: parse_file(&asked.file)? };
        let id = resource::parse_agent("name", &asked.name)?;
        let convert = |reply: Reply| {
            if let Some(embeddings) = self.embeddings_of(&id) {
                embeddings.note(&reply.coverage);
            }
            Ok(v1::DeleteKnowledgeResponse { existed: reply.erased > 0 })
        };
        let forward = |link, it| async { Client::new(link).delete_knowledge(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn search_knowledge(
        &self,
        request: Request<v1::SearchKnowledgeRequest>,
    ) -> Answer<v1::SearchKnowledgeResponse> {
        let asked = request.get_ref();
        let search = |id: AgentId| {
            async move { self.search_here(&id, &asked.query, &without_turn()).await }.boxed()
        };
        let forward = |link, it| async { Client::new(link).search_knowledge(it).await }.boxed();
        self.at_node(&asked.name, &request, &search, &forward).await
    }

    async fn embed_knowledge(
        &self,
        request: Request<v1::EmbedKnowledgeRequest>,
    ) -> Answer<v1::EmbedKnowledgeResponse> {
        let embed = |id: AgentId| async move { self.embed_here(&id).await }.boxed();
        let forward = |link, it| async { Client::new(link).embed_knowledge(it).await }.boxed();
        self.at_node(&request.get_ref().name, &request, &embed, &forward).await
    }

    async fn test_bot(&self, request: Request<v1::TestBotRequest>) -> Answer<v1::TestBotResponse> {
        let test = |id: AgentId| {
            async move { Ok(v1::TestBotResponse { results: self.host.test_bot(&id).await? }) }
                .boxed()
        };
        let forward = |link, it| async { Client::new(link).test_bot(it).await }.boxed();
        self.at_node(&request.get_ref().name, &request, &test, &forward).await
    }
}
