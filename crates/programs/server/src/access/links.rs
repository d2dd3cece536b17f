//! Extends a block, its end and an erasure to all linked ids of a guest.
//!
//! The runtime keeps the links in HOME, beside the conversations. The node gives one order for each
//! id, so that the held calls of each id end, and the copy of HOME has each change.

use fleet_definition::history::{Reply, Request as Order};
use fleet_proto::error::status;
use fleet_types::AgentId;
use tonic::{Code, Status};

use super::Agents;

/// Most further ids of one guest.
const LINKED_MAX: usize = 3;

impl Agents {
    /// Gives one order for each linked id of `guest`, and adds the replies up.
    async fn order_linked(
        &self,
        id: &AgentId,
        guest: &str,
        order: fn(String) -> Order,
    ) -> Result<Reply, Status> {
        let list = Order::List { guest: guest.into(), limit: 1, cursor: String::new() };
        let linked: Vec<String> = self.host.ask_history(id, &list).await?.linked;
        // An empty id would stand for all guests.
        if linked.len() > LINKED_MAX || linked.iter().any(String::is_empty) {
            let why = format!("{id} has damaged links for this guest: use `conversation unlink`");
            return Err(status(Code::FailedPrecondition, "AGENT_REFUSED", why, &[]));
        }
        let mut sum: Reply = Reply::default();
        for other in &linked {
            add(&mut sum, self.carry_out(id, &order(other.clone())).await?);
        }
        Ok(Reply { linked, ..sum })
    }

    /// Gives an order to an agent of this node, and repeats the order for the guest's linked ids.
    pub(super) async fn carry_out_for_all(
        &self,
        id: &AgentId,
        order: &Order,
    ) -> Result<Reply, Status> {
        let has_links: bool = self.host.bot_of(id).is_some_and(|it| it.link_guests);
        match order {
            Order::Link { .. } | Order::Unlink { .. } if !has_links => {
                let why = format!("{id} links no guests: add `link_guests: true` to its key `bot`");
                Err(status(Code::FailedPrecondition, "NOT_SUPPORTED", why, &[]))
            }
            // The named id goes first, because its block keeps further ids from joining.
            Order::Block { guest } if has_links => {
                self.carry_out(id, order).await?;
                self.order_linked(id, guest, |guest| Order::Block { guest }).await
            }
            Order::Unblock { guest } if has_links => {
                self.carry_out(id, order).await?;
                self.order_linked(id, guest, |guest| Order::Unblock { guest }).await
            }
            // The links end last, with the named id, so that a repeated call finds all ids again.
            Order::Erase { guest, .. } if has_links => {
                let erase = |guest| Order::Erase { guest, keeps_links: true };
                let mut sum: Reply = self.order_linked(id, guest, erase).await?;
                add(&mut sum, self.carry_out(id, order).await?);
                Ok(sum)
            }
            _ => self.carry_out(id, order).await,
        }
    }
}

fn add(sum: &mut Reply, part: Reply) {
    sum.erased = sum.erased.saturating_add(part.erased);
    sum.remains.retain(|it| !part.remains.contains(it));
    sum.remains.extend(part.remains);
}
