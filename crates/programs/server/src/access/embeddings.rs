//! Carries vectors between a bot's model and `fleet-knowledge`, which has no network.
//!
//! # Guarantees
//! - No fault of the model fails a search. The search goes on by words, and `status` says why.
//! - Each call to the model counts in the bot's budget.
//! - A passage that the model refuses keeps no other passage from its vector.
//! - Stored vectors outlast any failure, so the next step begins where the last one ended.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use fleet_definition::history::{Coverage, Embedded, Embedder, Meaning, Reply, Request as Order};
use fleet_ingress::{BookUsage, models::Entry};
use fleet_proto::{error::status, v1};
use fleet_types::AgentId;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{Agents, conversations::converted};

const QUERY_CHARS_MAX: usize = 1_000;
/// The text of [`Embedder::sample`]. A change would make all stored vectors look foreign.
const SAMPLE: &str = "What does it cost?";
/// Longest wait of a guest for the vector of a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(8);
/// Limits of one call, which a model on a processor answers within the timeout.
const BATCH_TEXTS_MAX: usize = 32;
const BATCH_BYTES_MAX: usize = 16_000;
const BATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Length below which the size of a text cannot be the reason for its refusal, in bytes.
const SHORT_BYTES: usize = 200;
/// Most refused passages that one step passes over.
const SKIPPED_MAX: usize = 32;
/// Time after which a step stores its vectors, so that the caller sees progress.
const STEP_TIME: Duration = Duration::from_secs(10);

/// The model for embeddings of a bot on this node.
pub(super) struct Embeddings<'a> {
    entry: Arc<Entry>,
    bot: &'a AgentId,
    /// As `route/model`.
    stated: String,
}

/// Returns the booking for a call that no turn of the bot has caused.
pub(super) fn without_turn() -> BookUsage {
    Arc::new(|_, _, _| ())
}

/// Returns whether the model has refused the texts themselves, so that other texts may pass.
fn is_refusal(error: &Status) -> bool {
    error.code() == Code::OutOfRange
}

fn batch_length(rest: &[Embedded]) -> usize {
    let mut bytes = 0;
    let fitting = rest.iter().take(BATCH_TEXTS_MAX).take_while(|it| {
        bytes += it.text.len();
        bytes <= BATCH_BYTES_MAX
    });
    fitting.count().max(1)
}

impl Embeddings<'_> {
    fn model(&self) -> &str {
        self.stated.split_once('/').unwrap_or_default().1
    }

    /// Returns the number of passages without a vector of this model.
    pub(super) fn lacking(&self, coverage: &Coverage) -> u32 {
        let embedded = if coverage.model == self.model() { coverage.embedded } else { 0 };
        coverage.passages.saturating_sub(embedded)
    }

    /// Describes the passages without a vector; empty if there are none.
    pub(super) fn describe(&self, coverage: &Coverage) -> String {
        let Self { stated, .. } = self;
        match self.lacking(coverage) {
            0 => String::new(),
            count if count == coverage.passages && !coverage.model.is_empty() => {
                format!("no passage has a vector of the present model behind {stated}")
            }
            count => {
                format!("{count} of {} passages have no vector of {stated}", coverage.passages)
            }
        }
    }

    fn warn(&self, why: &str) {
        self.entry.search_warnings.note(self.bot, &self.stated, why);
    }

    /// Tells `status` of the passages without a vector, and returns their number.
    pub(super) fn note(&self, coverage: &Coverage) -> u32 {
        self.warn(&self.describe(coverage));
        self.lacking(coverage)
    }

    async fn meaning_of(&self, query: &str, book_usage: &BookUsage) -> Result<Meaning, Status> {
        let texts = [SAMPLE, query];
        let all = self.entry.embed(self.bot, &self.stated, &texts, book_usage, QUERY_TIMEOUT);
        let [sample, vector] = all.await?.try_into().expect("each text has a vector");
        Ok(Meaning { embedder: Embedder { model: self.model().into(), sample }, vector })
    }

    async fn vectors_of(&self, texts: &[&str]) -> Result<Vec<String>, Status> {
        self.entry.embed(self.bot, &self.stated, texts, &without_turn(), BATCH_TIMEOUT).await
    }

    /// Tells `status` of an error, and returns the error for the caller, who may also read `more`.
    fn failure(&self, error: &Status, more: &str) -> Status {
        self.warn(error.message());
        let why = format!("{} gets no vectors: {}{more}", self.bot, error.message());
        let code = if is_refusal(error) { Code::FailedPrecondition } else { error.code() };
        status(code, "EMBEDDING_FAILED", why, &[("subject", &self.bot.to_string())])
    }

    /// Returns the vectors of some passages. A single refused passage gets that of its beginning.
    async fn vectors_for(&self, passages: &[Embedded]) -> Result<Vec<String>, Status> {
        let mut texts = Vec::from_iter(passages.iter().map(|it| it.text.as_str()));
        loop {
            let result = self.vectors_of(&texts).await;
            match (result, texts.as_mut_slice()) {
                (Err(error), [text]) if is_refusal(&error) && text.len() > SHORT_BYTES => {
                    *text = &text[..text.floor_char_boundary(text.len() / 2)];
                }
                (result, _) => return result,
            }
        }
    }

    /// Fills the vectors of the first passages in, and drops the other passages.
    async fn fill(&self, all: &mut Vec<Embedded>) -> Result<(), Status> {
        let began = Instant::now();
        let (mut done, mut skipped, mut length_max) = (0, 0, BATCH_TEXTS_MAX);
        let mut failure: Option<Status> = None;
        while done < all.len()
            && skipped < SKIPPED_MAX
            && (done == skipped || began.elapsed() < STEP_TIME)
        {
            let length = batch_length(&all[done..]).min(length_max);
            let batch: &mut [Embedded] = &mut all[done..done + length];
            match self.vectors_for(batch).await {
                Ok(vectors) => {
                    batch.iter_mut().zip(vectors).for_each(|(it, vector)| it.vector = vector);
                    done += length;
                    length_max = BATCH_TEXTS_MAX.min(2 * length_max);
                }
                Err(error) if is_refusal(&error) && length > 1 => length_max = length / 2,
                Err(error) if is_refusal(&error) => {
                    let which = format!(" for the passage \"{:.60}\"", batch[0].text);
                    failure = Some(self.failure(&error, &which));
                    done += 1;
                    skipped += 1;
                }
                Err(error) => {
                    failure = Some(self.failure(&error, ""));
                    break;
                }
            }
        }
        all.retain(|it| !it.vector.is_empty());
        // Keep what is paid for. A lasting fault fails the next step.
        failure.filter(|_| all.is_empty()).map_or(Ok(()), Err)
    }
}

impl Agents {
    pub(super) fn embeddings_of<'a>(&self, bot: &'a AgentId) -> Option<Embeddings<'a>> {
        let stated = Some(self.host.bot_of(bot)?.embeddings).filter(|it| !it.is_empty())?;
        Some(Embeddings { entry: self.entry.get().and_then(Weak::upgrade)?, bot, stated })
    }

    /// Gives an order to an agent of this node, and tells `status` of its outdated files.
    pub(super) async fn ask_here(&self, id: &AgentId, order: &Order) -> Result<Reply, Status> {
        let reply: Reply = self.host.ask_history(id, order).await?;
        if order.is_about_knowledge()
            && let Some(entry) = self.entry.get().and_then(Weak::upgrade)
        {
            entry.search_warnings.note_outdated(id, reply.outdated_files);
        }
        Ok(reply)
    }

    pub(super) async fn search_here(
        &self,
        id: &AgentId,
        query: &str,
        book_usage: &BookUsage,
    ) -> Result<v1::SearchKnowledgeResponse, Status> {
        let query = format!("{query:.QUERY_CHARS_MAX$}");
        // Providers refuse an empty text.
        let embeddings = self.embeddings_of(id).filter(|_| !query.trim().is_empty());
        let mut meaning = None;
        let mut failure = None;
        if let Some(embeddings) = &embeddings {
            match embeddings.meaning_of(&query, book_usage).await {
                Ok(found) => meaning = Some(found),
                Err(error) => failure = Some(error.message().to_owned()),
            }
        }
        let entry = self.entry.get().and_then(Weak::upgrade);
        let context_tokens = entry.and_then(|it| it.contexts.tokens_of(id));
        let order = Order::SearchKnowledge { query, meaning, context_tokens };
        let reply = self.ask_here(id, &order).await?;
        let mut warning = String::new();
        if let Some(embeddings) = embeddings {
            warning = failure.unwrap_or_else(|| embeddings.describe(&reply.coverage));
            embeddings.warn(&warning);
        }
        Ok(v1::SearchKnowledgeResponse {
            passages: converted(reply.passages),
            match_count: reply.total,
            other_passages: converted(reply.other_passages),
            note: reply.note,
            warning,
        })
    }

    /// Returns why the search of a bot would go by words now; empty if it would not.
    pub(super) async fn check_search(&self, id: &AgentId) -> Result<String, Status> {
        let coverage: Coverage = self.ask_here(id, &Order::ListKnowledge).await?.coverage;
        let Some(embeddings) = self.embeddings_of(id) else { return Ok(String::new()) };
        if coverage.passages == 0 || embeddings.lacking(&coverage) > 0 {
            return Ok(embeddings.describe(&coverage));
        }
        // Only a call shows that the model fails, or that another one has its name.
        Ok(self.search_here(id, SAMPLE, &without_turn()).await?.warning)
    }

    /// Takes one step towards a vector for each passage.
    pub(super) async fn embed_here(
        &self,
        id: &AgentId,
    ) -> Result<v1::EmbedKnowledgeResponse, Status> {
        // The host explains a bot that is elsewhere or has no knowledge, before anything costs.
        self.host.ask_history(id, &Order::ListKnowledge).await?;
        let embeddings = self.embeddings_of(id).ok_or_else(|| {
            let why = format!("{id} has no model for vectors: add `embeddings` to its key `bot`");
            status(Code::FailedPrecondition, "NOT_SUPPORTED", why, &[("subject", &id.to_string())])
        })?;
        let sample = embeddings.vectors_of(&[SAMPLE]).await;
        let sample = sample.map_err(|error| embeddings.failure(&error, ""))?.concat();
        let embedder = Embedder { model: embeddings.model().into(), sample };
        let list = Order::ListUnembedded { embedder: embedder.clone() };
        let mut reply = self.host.ask_history(id, &list).await?;
        if !reply.unembedded.is_empty() {
            let mut vectors = reply.unembedded;
            embeddings.fill(&mut vectors).await?;
            reply = self.host.ask_history(id, &Order::PutVectors { embedder, vectors }).await?;
        }
        Ok(v1::EmbedKnowledgeResponse {
            passage_count: reply.coverage.passages,
            unembedded_count: embeddings.note(&reply.coverage),
        })
    }
}
