//! `fleet.v1.BotService`: checks each request, and passes it to the bot's node.

use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_definition::history::{Reply, Request as Order};
use fleet_proto::{
    error::invalid_field,
    v1::{self, bot_service_client::BotServiceClient as Client, bot_service_server::BotService},
};
use fleet_types::{
    AgentId, NodeId,
    letters::steers_terminal,
    limits::{KNOWLEDGE_FILE_BYTES_MAX, KNOWLEDGE_PART_BYTES_MAX},
};
use futures::FutureExt;
use tonic::{Request, Response, Status};

use super::{
    Agents, Answering,
    conversations::{Answer, converted},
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

#[fleet_proto::service]
impl BotService for Agents {
    async fn put_knowledge(
        &self,
        request: Request<v1::PutKnowledgeRequest>,
    ) -> Answer<v1::PutKnowledgeResponse> {
        let asked = request.get_ref();
        let order = parse_part(asked)?;
        let convert =
            |reply: Reply| Ok(v1::PutKnowledgeResponse { file: converted(reply.files).pop() });
        let forward = |link, it| async { Client::new(link).put_knowledge(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn list_knowledge(
        &self,
        request: Request<v1::ListKnowledgeRequest>,
    ) -> Answer<v1::ListKnowledgeResponse> {
        let asked = request.get_ref();
        let order = Order::ListKnowledge;
        let convert =
            |reply: Reply| Ok(v1::ListKnowledgeResponse { files: converted(reply.files) });
        let forward = |link, it| async { Client::new(link).list_knowledge(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn delete_knowledge(
        &self,
        request: Request<v1::DeleteKnowledgeRequest>,
    ) -> Answer<v1::DeleteKnowledgeResponse> {
        let asked = request.get_ref();
        let order = Order::DeleteKnowledge { file: parse_file(&asked.file)? };
        let convert = |reply: Reply| Ok(v1::DeleteKnowledgeResponse { existed: reply.erased > 0 });
        let forward = |link, it| async { Client::new(link).delete_knowledge(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn search_knowledge(
        &self,
        request: Request<v1::SearchKnowledgeRequest>,
    ) -> Answer<v1::SearchKnowledgeResponse> {
        let asked = request.get_ref();
        let order = Order::search(&asked.query);
        let convert =
            |reply: Reply| Ok(v1::SearchKnowledgeResponse { passages: converted(reply.passages) });
        let forward = |link, it| async { Client::new(link).search_knowledge(it).await };
        self.ask_history(&asked.name, &request, order, convert, forward).await
    }

    async fn test_bot(&self, request: Request<v1::TestBotRequest>) -> Answer<v1::TestBotResponse> {
        let asked = request.get_ref();
        let test = |id: AgentId, answering: Answering| {
            let tested = async move {
                let Answering::There(_, place) = answering else {
                    let results = self.host.test_bot(&id).await?;
                    return Ok(Response::new(v1::TestBotResponse { results }));
                };
                let link = self.routes.link(NodeId(place.node_id), &place.api_address)?;
                Client::new(link).test_bot(forwarded(asked.clone())).await.map_err(repeatable)
            };
            tested.boxed()
        };
        self.reach(&asked.name, request.metadata(), test).await
    }
}
