//! `ManifestService.ExportFleet`: joins the exports of a fleet's parts in one archive.
//!
//! Each page of an export becomes a file, because tar needs the size of a file before its content.
//! Paths consist of the names of fleets and agents, and never of a text that a user has chosen.

use std::time::Duration;

use fleet_client::{Client, IF_IDS, call};
use fleet_control::{auth::sealing::open_webhook, proposer::stated_ids};
use fleet_core::{
    FleetRejection, Lifecycle, Rejection, State,
    model::{UniqueId, Webhook},
};
use fleet_manifest::{Refusal, export};
use fleet_proto::{
    convert::api::timestamp,
    csv,
    error::{from_rejection, reason, status},
    json::to_json,
    resource,
    v1::{
        self, ExportFleetResponse, bot_service_client::BotServiceClient,
        conversation_service_client::ConversationServiceClient,
        usage_service_client::UsageServiceClient,
    },
};
use fleet_types::{AgentId, FleetName, limits::MANIFEST_CALL_READ_BYTES_MAX};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use prost::Name;
use serde_json::json;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::{Call, Manifests, Notes, archive::Archive, as_status, refused, session};
use crate::Api;

/// Time for which the export waits for an agent that starts, moves or has lost its node.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// Longest time for one page. A node gives a runtime's command 20 s.
const ATTEMPT: Duration = Duration::from_secs(30);
/// Memory for one page in all its forms, in bytes. One export that waits for its reader leaves a
/// back end enough of its share to begin another.
const PAGE_MEMORY_BYTES: usize = 12 << 20;
/// Pause between two requests for a part of the leader's memory.
const ROOM_POLL: Duration = Duration::from_millis(100);

pub(super) type Parts = BoxStream<'static, Result<ExportFleetResponse, Status>>;

/// An agent, with the parts that it adds to the archive.
#[derive(PartialEq)]
struct Source {
    id: AgentId,
    unique_id: UniqueId,
    has_conversations: bool,
    is_bot: bool,
    searches_knowledge: bool,
}

/// The parts that an export must have.
#[derive(PartialEq)]
struct Contents {
    unique_id: UniqueId,
    sources: Vec<Source>,
    /// The deleted agents that have left a HOME, which no node can read for an export.
    deleted: Vec<String>,
}

impl Api {
    /// Refuses a fleet that is losing data, because its export would look whole.
    fn contents(&self, state: &State, name: &FleetName) -> Result<Contents, Rejection> {
        if state.is_purging(name) {
            return Err(Rejection::Fleet(name.clone(), FleetRejection::Purging));
        }
        let fleet = state.fleets().get(name).ok_or(Rejection::FleetUnknown(name.clone()))?;
        let sources = state.fleet_agents(name).map(|agent| {
            if agent.lifecycle == Lifecycle::Deleting {
                return Err(Rejection::AgentDeleting(agent.id.clone()));
            }
            let runtime = self.runtimes.get(&agent.spec.runtime);
            Ok(Source {
                id: agent.id.clone(),
                unique_id: agent.unique_id(),
                // The agent's node may know a runtime that the leader lacks.
                has_conversations: runtime.is_none_or(|it| it.history.is_some()),
                is_bot: agent.spec.bot.is_some(),
                searches_knowledge: agent.spec.bot.as_ref().is_some_and(|bot| bot.knowledge),
            })
        });
        let left = state.homes().filter(|it| it.agent.fleet == *name);
        let deleted = left.filter(|it| state.agent(&it.agent).is_none());
        Ok(Contents {
            unique_id: fleet.unique_id(),
            sources: sources.collect::<Result<_, _>>()?,
            deleted: deleted.map(|it| it.agent.agent.to_string()).collect(),
        })
    }

    async fn read_contents(&self, fleet: &FleetName) -> Result<Contents, Status> {
        self.store
            .read(|state| self.contents(state, fleet))
            .await?
            .map_err(|it| from_rejection(&it))
    }
}

fn changed(what: &str) -> Status {
    let why = format!("{what} has changed during the export: export again");
    status(Code::Aborted, "EDITED_MEANWHILE", why, &[])
}

/// One export under way.
struct Export {
    fleet: FleetName,
    client: Client,
    archive: Archive,
}

impl Export {
    async fn add_json<M: Name + 'static>(&self, stem: &str, message: M) -> Result<(), Status> {
        let content = move || Ok(format!("{:#}\n", to_json(&M::full_name(), &message)));
        self.archive.add(format!("{}/{stem}.json", self.fleet), content).await
    }

    /// Adds a page as CSV for people, and as JSON with the unchanged texts.
    async fn add_page<M: Name + Clone + 'static>(
        &self,
        stem: &str,
        page: M,
        to_csv: fn(&M) -> Option<String>,
    ) -> Result<(), Status> {
        self.add_json(stem, page.clone()).await?;
        let why = "a page of the runtime is too large for CSV: use `conversation export -o json`";
        let too_large = move || status(Code::ResourceExhausted, "LIMIT_REACHED", why, &[]);
        let content = move || to_csv(&page).ok_or_else(too_large);
        self.archive.add(format!("{}/{stem}.csv", self.fleet), content).await
    }

    async fn add_manifest(&mut self, api: &Api, notes: &Notes) -> Result<(), Status> {
        let began: Instant = Instant::now();
        while let Err(refusal) = self.archive.share.resize(MANIFEST_CALL_READ_BYTES_MAX) {
            if began.elapsed() > PATIENCE {
                return Err(refusal);
            }
            sleep(ROOM_POLL).await;
        }
        let note = |line: String| notes.add(&line);
        let names = [self.fleet.to_string()];
        let file = export::read(&session(&self.client, &note), &names, false).await;
        let mut file = file.map_err(refused)?;
        // A suspension is the host's order, and no part of the customer's definitions.
        api.raft.read(|state| {
            let Some(suspension) = state.suspension(&self.fleet) else { return };
            let stopped = state.fleet_agents(&self.fleet);
            for agent in stopped.filter(|it| suspension.stopped.contains(&it.uid)) {
                file.leave_running(self.fleet.as_str(), agent.id.agent.as_str());
            }
        });
        // The writer of YAML would build a tree of many times the manifest's size.
        let content = move || {
            serde_json::to_string_pretty(&file).map_err(|it| Status::internal(it.to_string()))
        };
        self.archive.add(format!("{}/manifest.json", self.fleet), content).await?;
        self.archive.share.resize(PAGE_MEMORY_BYTES)
    }

    async fn add_usage(&self, first_day: String) -> Result<(), Status> {
        let parent: String = resource::fleet(&self.fleet);
        let mut request = v1::ListUsageRequest { parent, first_day, ..Default::default() };
        for number in 1_u32.. {
            let mut page = call!(self.client, UsageServiceClient::list_usage, request).await?;
            request.page_token = std::mem::take(&mut page.next_page_token);
            self.add_json(&format!("usage-{number:04}"), page).await?;
            if request.page_token.is_empty() {
                break;
            }
        }
        Ok(())
    }

    async fn add_conversations(&self, id: &AgentId) -> Result<(), Status> {
        let name: String = resource::agent(id);
        let mut request = v1::ExportConversationsRequest { name, ..Default::default() };
        for number in 1_u32.. {
            let mut page =
                call!(self.client, ConversationServiceClient::export_conversations, request)
                    .await?;
            request.page_token = std::mem::take(&mut page.next_page_token);
            let stem = format!("agents/{}/conversations-{number:04}", id.agent);
            let to_csv = |page: &v1::ExportConversationsResponse| {
                let rows: String = csv::transcripts(&page.transcripts, PAGE_MEMORY_BYTES)?;
                Some([csv::TRANSCRIPTS_HEADER, &rows].concat())
            };
            self.add_page(&stem, page, to_csv).await?;
            if request.page_token.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Adds the requests that wait for an agent. Their headers and queries may have secrets.
    async fn add_webhooks(&self, api: &Api, id: &AgentId) -> Result<(), Status> {
        let stored: Vec<Webhook> = api.raft.read(|state| state.webhooks_of(id).cloned().collect());
        for Webhook { serial, sealed, stored, .. } in stored {
            let request = open_webhook(&api.secrets.sealing, id, &sealed)
                .ok_or_else(|| Status::data_loss(format!("its webhook {serial} does not open")))?;
            let path: &str = request.target.split('?').next().unwrap_or_default();
            let mut about = json!({"path": path, "storeTime": timestamp(stored).to_string()});
            match str::from_utf8(&request.body) {
                Ok(text) => about["body"] = text.into(),
                Err(_) => about["bodyHex"] = const_hex::encode(&request.body).into(),
            }
            let file: String = format!("{}/agents/{}/webhook-{serial}.json", self.fleet, id.agent);
            self.archive.add(file, move || Ok(format!("{about:#}\n"))).await?;
        }
        Ok(())
    }

    async fn add_passages(&self, id: &AgentId) -> Result<(), Status> {
        let name: String = resource::agent(id);
        let mut request = v1::ExportKnowledgeRequest { name, page_token: String::new() };
        for number in 1_u32.. {
            let mut page = call!(self.client, BotServiceClient::export_knowledge, request).await?;
            request.page_token = std::mem::take(&mut page.next_page_token);
            let stem = format!("agents/{}/knowledge-{number:04}", id.agent);
            self.add_page(&stem, page, |it| Some(csv::passages(&it.passages))).await?;
            if request.page_token.is_empty() {
                break;
            }
        }
        Ok(())
    }

    async fn add_knowledge(&self, id: &AgentId) -> Result<(), Status> {
        let list = v1::ListKnowledgeRequest { name: resource::agent(id) };
        let before = call!(self.client, BotServiceClient::list_knowledge, list).await?;
        self.add_passages(id).await?;
        // A file that is replaced between two pages would be half old and half new.
        let after = call!(self.client, BotServiceClient::list_knowledge, list).await?;
        if after.files != before.files {
            return Err(changed("its knowledge"));
        }
        self.add_json(&format!("agents/{}/knowledge-files", id.agent), after).await
    }

    async fn add_agent(&self, api: &Api, source: &Source) -> Result<(), Status> {
        // These come first, because a request may become a part of a conversation meanwhile.
        self.add_webhooks(api, &source.id).await?;
        if source.has_conversations {
            self.add_conversations(&source.id).await?;
        }
        if source.searches_knowledge {
            self.add_knowledge(&source.id).await?;
        } else if source.is_bot {
            self.add_passages(&source.id).await?;
        }
        Ok(())
    }

    async fn run(mut self, api: &Api, contents: Contents, notes: &Notes) -> Result<(), Status> {
        self.add_manifest(api, notes).await?;
        self.add_usage(api.raft.read(State::first_monthly_usage_day).to_string()).await?;
        for source in &contents.sources {
            self.add_agent(api, source).await.map_err(|error| {
                let mut text =
                    format!("agent {} cannot be exported: {}", source.id, error.message());
                if matches!(reason(&error).as_deref(), Some("AGENT_STOPPED" | "FLEET_SUSPENDED")) {
                    text += "; a stopped bot must have run once with its present HOME, so start or \
                             delete the bot, and export again";
                }
                as_status(Refusal { text, ..error.into() })
            })?;
        }
        if api.read_contents(&self.fleet).await? != contents {
            return Err(changed(&format!("fleet {} or its list of agents", self.fleet)));
        }
        let about = json!({
            "format": 1, "uniqueId": contents.unique_id.to_string(), "notes": notes.take(),
            "deletedAgents": contents.deleted,
        });
        let content = move || Ok(format!("{about:#}\n"));
        self.archive.add(format!("{}/export.json", self.fleet), content).await?;
        self.archive.finish().await
    }
}

impl Manifests {
    /// Begins the export of a fleet. The stream ends with an error unless the archive is whole.
    pub(super) async fn begin_export(
        &self,
        call: Call,
        fleet: FleetName,
        may_lack_deleted: bool,
    ) -> Result<Parts, Status> {
        let contents: Contents = self.api.read_contents(&fleet).await?;
        if !may_lack_deleted && !contents.deleted.is_empty() {
            let why: String = format!(
                "the archive would lack the data that deleted agents of fleet {fleet} have left \
                 ({}): create them again, or export with --without-deleted-agents",
                fleet_text::words::some_of(&contents.deleted)
            );
            return Err(status(Code::FailedPrecondition, "EXPORT_INCOMPLETE", why, &[]));
        }
        // Each step states the id, so that no part comes from the next fleet of this name.
        let ids: Vec<String> =
            stated_ids().iter().chain([&contents.unique_id]).map(ToString::to_string).collect();
        let Call { client, share, notes } = call;
        let (sender, parts) = mpsc::channel(1);
        let archive = Archive::new(sender.clone(), share);
        let export = Export { fleet, client: client.with_attempt(ATTEMPT), archive };
        let api = self.api.clone();
        let work = fleet_runtime::spawn(async move {
            tokio::select! {
                done = IF_IDS.scope(ids, Box::pin(export.run(&api, contents, &notes))) => done,
                () = sender.closed() => Err(Status::cancelled("the caller has hung up")),
            }
        });
        let failure = stream::once(work).filter_map(|done| async {
            done.unwrap_or_else(|panic| Err(Status::internal(panic.to_string()))).err().map(Err)
        });
        let parts = ReceiverStream::new(parts).map(|data| Ok(ExportFleetResponse { data }));
        Ok(parts.chain(failure).boxed())
    }
}
