//! The connection of one plan, apply or export, and the receivers of its messages.

use std::{
    collections::HashSet,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use anyhow::Result;
use fleet_client::{Client, call};
use fleet_proto::v1::{
    Agent, Fleet, ListAgentsRequest, ListFleetsRequest, agent_service_client::AgentServiceClient,
    fleet_service_client::FleetServiceClient,
};
use prost::Message;
use tonic::Code;

use crate::refusal::Refusal;

/// Receives a line for people.
pub type Note<'a> = &'a (dyn Fn(String) + Sync);

/// One plan, apply or export.
pub struct Session<'a> {
    pub(crate) client: &'a Client,
    pub(crate) note: Note<'a>,
    progress: Note<'a>,
    read_bytes: AtomicUsize,
    read_bytes_max: usize,
}

impl<'a> Session<'a> {
    /// Returns a session that gives warnings to `note`, and each finished step to `progress`.
    pub fn new(client: &'a Client, note: Note<'a>, progress: Note<'a>) -> Self {
        Self { client, note, progress, read_bytes: AtomicUsize::new(0), read_bytes_max: usize::MAX }
    }

    /// Limits the size of the existing fleets, agents and files that the session reads.
    #[must_use]
    pub fn reading_at_most(self, read_bytes_max: usize) -> Self {
        Self { read_bytes_max, ..self }
    }

    /// Returns a session for one comparison, with the whole limit.
    pub(crate) fn anew<'b>(&'b self, note: Note<'b>) -> Session<'b> {
        Session::new(self.client, note, self.progress).reading_at_most(self.read_bytes_max)
    }

    /// Returns a receiver that passes each note on only once.
    pub(crate) fn without_repeats(&self) -> impl Fn(String) + Sync + '_ {
        let told: Mutex<HashSet<String>> = Mutex::default();
        move |line| {
            if told.lock().expect("no holder panics").insert(line.clone()) {
                self.note(line);
            }
        }
    }

    pub(crate) fn note(&self, line: String) {
        (self.note)(line);
    }

    pub(crate) fn progress(&self, line: String) {
        (self.progress)(line);
    }

    /// Passes the warnings of a response on.
    pub(crate) fn warn(&self, warnings: &[String]) {
        warnings.iter().for_each(|warning| self.note(format!("warning: {warning}")));
    }

    /// Counts an answer towards the limit.
    pub(crate) fn count(&self, answer: &impl Message) -> Result<(), Refusal> {
        let bytes = answer.encoded_len();
        if self.read_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.read_bytes_max {
            return Ok(());
        }
        let text = format!(
            "these fleets, their agents and their files have more than {} bytes in the cluster: \
             name fewer fleets in one call, or use the command line",
            self.read_bytes_max
        );
        Err(Refusal::new(Code::InvalidArgument, "MANIFEST_TOO_LARGE", text))
    }

    /// Returns the agents of a fleet, or of all fleets for `-`.
    pub(crate) async fn list_agents(&self, fleet: &str) -> Result<Vec<Agent>> {
        let parent = format!("fleets/{fleet}");
        let mut request = ListAgentsRequest { parent, ..Default::default() };
        let mut all = Vec::new();
        loop {
            let page = call!(self.client, AgentServiceClient::list_agents, request).await?;
            self.count(&page)?;
            all.extend(page.agents);
            if page.next_page_token.is_empty() {
                return Ok(all);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Returns all fleets that the caller sees.
    pub(crate) async fn list_fleets(&self) -> Result<Vec<Fleet>> {
        let mut request = ListFleetsRequest::default();
        let mut all = Vec::new();
        loop {
            let page = call!(self.client, FleetServiceClient::list_fleets, request).await?;
            self.count(&page)?;
            all.extend(page.fleets);
            if page.next_page_token.is_empty() {
                return Ok(all);
            }
            request.page_token = page.next_page_token;
        }
    }
}
