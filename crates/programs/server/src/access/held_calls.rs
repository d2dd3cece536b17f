//! Lets the leader store a bot's calls that need an approval, and end those of a guest who is gone.

use fleet_control::proposer::not_leader;
use fleet_definition::history::{Reply, Request as Order};
use fleet_proto::{
    host::{
        DropCallsRequest, HoldCallRequest, HoldCallResponse,
        inbox_service_client::InboxServiceClient,
    },
    storage::StoredCall,
    v1::{Bot, Conversation, Member},
};
use fleet_types::{AgentId, NodeId};
use tonic::{Response, Status, transport::Channel};

use super::Agents;

/// Most conversations of one guest that are searched for further ids.
const LISTED_MAX: u32 = 100;

impl Agents {
    /// Repeats a call at one voter after the other, until the leader has answered.
    async fn ask_leader<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        call: impl Fn(InboxServiceClient<Channel>) -> F,
    ) -> Result<T, Status> {
        let voters: Vec<Member> = self.host.members().borrow().clone();
        let link = |node: NodeId, address: &str| self.routes.link(node, address);
        let answer = fleet_host::ask_leader(voters, self.routes.own, link, call).await?;
        answer.ok_or_else(|| not_leader(None))
    }

    pub(super) async fn store_call(
        &self,
        id: &AgentId,
        call: StoredCall,
    ) -> Result<HoldCallResponse, Status> {
        let request = &HoldCallRequest { agent: id.to_string(), call: Some(call) };
        self.ask_leader(|mut it| async move { it.hold_call(request.clone()).await }).await
    }

    async fn drop_calls(&self, request: &DropCallsRequest) -> Result<(), Status> {
        self.ask_leader(|mut it| async move { it.drop_calls(request.clone()).await })
            .await
            .map(drop)
    }

    /// Gives an order to an agent of this node. A block or an erasure also ends the guest's calls.
    pub(super) async fn carry_out(&self, id: &AgentId, order: &Order) -> Result<Reply, Status> {
        let (Order::Block { guest } | Order::Erase { guest, .. }) = order else {
            return self.ask_here(id, order).await;
        };
        let bot: Option<Bot> = self.host.bot_of(id);
        let Some(bot) = bot else { return self.host.ask_history(id, order).await };
        let mut guests: Vec<String> = vec![guest.clone()];
        // The calls may be from a time when a tool was still in `confirm`.
        if !bot.tools.is_empty() {
            // A guest of WhatsApp has two ids, and a call without a guest has its conversation's.
            let list =
                Order::List { guest: guest.clone(), limit: LISTED_MAX, cursor: String::new() };
            let listed = self.host.ask_history(id, &list).await?.conversations.into_iter();
            let own = listed.map(Conversation::from).filter(|it| !it.is_group);
            guests.extend(own.flat_map(|it| [it.guest, it.id]));
        }
        let is_erasure: bool = matches!(order, Order::Erase { .. });
        let request = &DropCallsRequest { agent: id.to_string(), guests, is_erasure };
        // A repeated erasure would no longer find these ids, so the calls end first.
        self.drop_calls(request).await?;
        let mut reply: Reply = self.host.ask_history(id, order).await?;
        // A turn may have asked until the order has ended it.
        self.drop_calls(request).await?;
        if is_erasure && bot.tools.values().any(|it| !it.confirm.is_empty()) {
            reply.remains.push(
                "The servers' own records and their backups may still hold the guest's requests \
                 for an approval, encrypted."
                    .into(),
            );
        }
        Ok(reply)
    }
}
