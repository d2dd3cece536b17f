//! Decides which data a logged-in browser gets. The cluster checks the grant's rights once more.

use std::{sync::Arc, time::Duration};

use fleet_client::{Client, GrantToken, silence::KnownNodes};
use fleet_proto::v1::GetCallerResponse;
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::{answers::Content, bill, data, fleets, tickets::Rights, visitors::Visitor};

/// Longest wait for the present rights of a visitor, before the page uses the known rights.
const IDENTIFYING_MAX: Duration = Duration::from_secs(2);

/// The proof with which a browser has logged in.
pub(crate) enum Proof {
    /// A ticket of this page, which stands for the page's own context.
    Ticket(Rights),
    /// The token of the browser's own grant.
    Token(GrantToken),
}

/// The rights of one request.
pub(crate) struct Session {
    pub(crate) visitor: Arc<Visitor>,
    /// True for the person who has started the page on loopback, and so has its context file.
    pub(crate) is_local: bool,
    pub(crate) reads_logs: bool,
    pub(crate) acts: bool,
}

impl Session {
    /// Returns true if the credential is known to cover the whole cluster.
    pub(crate) fn sees_nodes(&self) -> bool {
        self.visitor.fleets().map_or(self.is_local, |fleets| fleets.is_empty())
    }

    /// Returns true if the visitor holds the credential, and has not only got a link for looking.
    fn is_holder(&self) -> bool {
        self.acts || self.is_local
    }

    /// Returns the visitor's name and rights, from which the page chooses screens and buttons.
    async fn describe(&self) -> Result<Value, Status> {
        let caller: GetCallerResponse = match self.visitor.known() {
            None => self.visitor.identify().await?,
            Some(known) => match timeout(IDENTIFYING_MAX, self.visitor.identify()).await {
                Ok(Err(status)) if status.code() == Code::Unauthenticated => return Err(status),
                Ok(Ok(present)) => present,
                _ => known,
            },
        };
        Ok(json!({
            "name": caller.caller,
            "fleets": self.visitor.fleets(),
            "seesCluster": self.sees_nodes() && self.visitor.may_call("Watch"),
            "readsLogs": self.reads_logs && self.visitor.may_call("TailAgentLogs"),
            "readsResults": self.is_holder(),
            "methods": if self.acts { caller.methods } else { Vec::new() },
        }))
    }

    /// Returns the data at a path below `/data/`.
    pub(crate) async fn read(&self, nodes: &KnownNodes, path: &str) -> Result<Content, Status> {
        let (kind, name): (&str, &str) = path.split_once('/').unwrap_or((path, ""));
        let client: &Client = &self.visitor.client;
        if !matches!(kind, "visitor" | "silence") && self.visitor.known().is_none() {
            self.visitor.identify().await?;
        }
        let deny = |why: &str| -> Result<Content, Status> { Err(Status::permission_denied(why)) };
        Ok(Content::Whole(match kind {
            "visitor" => self.describe().await?,
            "fleets" => fleets::list(&self.visitor).await?,
            "fleet" => fleets::fleet(&self.visitor, name, self.is_holder()).await?,
            "member" => fleets::member(&self.visitor, name).await?,
            "bill" => bill::of_month(client, name).await?,
            "activity" => fleets::activity(client, name).await?,
            "task" if !self.is_holder() => return deny("Results need the link of a grant."),
            "task" => fleets::task(client, name).await?,
            "log" | "tail" | "actions" if !self.reads_logs => {
                return deny("Logs need a link that was made with --logs.");
            }
            "log" => data::log(client, name, !self.is_holder()).await?,
            "actions" => {
                return Ok(Content::Streamed(fleets::follow_actions(client.clone(), name.into())));
            }
            "tail" => {
                return Ok(Content::Streamed(fleets::follow_log(
                    client.clone(),
                    name.into(),
                    !self.is_holder(),
                )));
            }
            _ if !self.sees_nodes() || !self.visitor.may_call("Watch") => {
                return deny("Nodes need a grant that views the whole cluster.");
            }
            "changes" => {
                return data::changes(client, nodes.clone(), name).await.map(Content::Streamed);
            }
            "silence" => nodes.explain_if_leaderless(client).await.into(),
            "agent" => data::agent(client, name).await?,
            "node" => data::node(client, name).await?,
            "loss" | "loss-counts" => data::loss(client, name, kind == "loss-counts").await?,
            _ => return Err(Status::not_found("there is no such data")),
        }))
    }
}
