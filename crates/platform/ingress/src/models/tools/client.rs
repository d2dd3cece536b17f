//! Speaks MCP to a server through a plain route. Errors are words that follow "the server".

use std::sync::Arc;

use fleet_client::outbound::Options;
use fleet_proto::{convert::bot_tools::server_path, host::FleetRoutes, v1::BotTools};
use fleet_types::AgentId;
use http::{HeaderMap, Request, header};
use rmcp::{ServiceError, model::ErrorCode};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    link::Link,
    outcome::{Attempts, Failure, Progress, as_text},
    sessions::{Conversation, Session},
    text_result,
};
use crate::models::{
    Entry,
    answer::JSON,
    failures::{Failures, Subject},
    faults::{Cause, Fault},
    plain::admit,
    target::Target,
    upstream::Upstream,
};

#[derive(Clone)]
pub(super) struct Server {
    pub(super) subject: Subject,
    /// The tools that the bot may call.
    pub(super) wanted: Vec<String>,
    /// True if the server acts only once on an `Idempotency-Key`.
    pub(super) is_idempotent: bool,
    /// None if each call has a session of its own.
    pub(super) conversation: Option<Conversation>,
    /// Has the address and the credentials.
    pub(super) request: Request<()>,
    pub(super) keys: Vec<String>,
    pub(super) connection: Option<Options>,
    pub(super) upstream: Arc<Upstream>,
    failures: Arc<Failures>,
}

impl Server {
    pub(super) fn new(
        entry: &Entry,
        fleet: &FleetRoutes,
        agent: &AgentId,
        stated: &BotTools,
    ) -> Result<Self, String> {
        let target = Target::called(fleet, agent, &stated.route).ok_or("has no route")?;
        let connection = target.connection();
        let head = Request::post("/")
            .header(header::CONTENT_TYPE, JSON)
            .header(header::ACCEPT, "application/json, text/event-stream")
            .body(())
            .expect("the headers are valid")
            .into_parts()
            .0;
        let request = admit(&target, &head, server_path(connection.is_none()))
            .map_err(|it| format!("cannot be called, because {}", it.why))?;
        Ok(Self {
            keys: target.keys().into_iter().map(String::from).chain(target.basic_login()).collect(),
            is_idempotent: target.route.idempotent,
            subject: target.subject,
            wanted: stated.tools.clone(),
            conversation: None,
            request,
            connection,
            upstream: entry.upstream.clone(),
            failures: entry.failures.clone(),
        })
    }

    fn note_fault(&self, why: &str) {
        let fault = Fault::new(Cause::Provider, format!("the server {why}"));
        self.failures.note_fault(&self.subject, &fault);
    }

    /// Lets `status` know the health of the route.
    pub(super) fn noted<T>(&self, result: Result<T, String>) -> Result<T, String> {
        match &result {
            Ok(_) => self.failures.note_success(&self.subject),
            Err(why) => self.note_fault(why),
        }
        result
    }

    pub(super) async fn list(&self, end: Instant) -> Result<Vec<Value>, String> {
        let link = Link::new(self, HeaderMap::new());
        let work = Box::pin(async {
            let listed = link.open().await?.list_all_tools().await;
            if let Err(ServiceError::McpError(error)) = &listed {
                link.note_error(&error.message);
            }
            listed.ok()
        });
        match link.finish(end, work).await {
            Ok(tools) => Ok(tools.iter().map(|it| json!(it)).collect()),
            Err(why) => self.noted(Err(why)),
        }
    }

    /// Returns the session of the conversation if the server still knows it, and else a new one.
    async fn session(&self, link: &Link, end: Instant) -> Option<Arc<Session>> {
        let kept: Option<Arc<Session>> = self.conversation.as_ref().and_then(Conversation::session);
        if let Some(session) = &kept
            && session.answers(&Link::new(self, HeaderMap::new()), end).await
        {
            return kept;
        }
        let service = link.open().await?;
        let has_id: bool = link.progress().has_session;
        Some(match self.conversation.as_ref().filter(|_| has_id) {
            Some(conversation) => conversation.keep(service, kept).await,
            None => Session::for_one_call(service),
        })
    }

    /// Calls a tool until `end`. A call that may have arrived is repeated only if `is_repeatable`.
    pub(super) async fn call(
        &self,
        request: &Value,
        headers: &HeaderMap,
        is_repeatable: bool,
        end: Instant,
    ) -> Result<Value, Failure> {
        let mut attempts = Attempts::new(is_repeatable);
        loop {
            let link: Link = Link::new(self, headers.clone());
            let work = async {
                let request = serde_json::from_value(request.clone()).ok()?;
                let session: Arc<Session> = self.session(&link, end).await?;
                let (result, is_internal) = match session.call(&link, request).await {
                    Ok(result) => (result, false),
                    // The model can correct its arguments.
                    Err(ServiceError::McpError(error)) => {
                        (text_result(&error.message, true), error.code == ErrorCode::INTERNAL_ERROR)
                    }
                    Err(_) => return None,
                };
                Some((as_text(&result, session.take_news()), is_internal))
            };
            let why: String = match link.finish(end, Box::pin(work)).await {
                Ok((result, is_internal)) => {
                    self.failures.note_success(&self.subject);
                    return attempts.answered(result, is_internal);
                }
                Err(why) => why,
            };
            let progress: Progress = std::mem::take(&mut *link.progress());
            match attempts.pause_after(&progress).filter(|pause| Instant::now() + *pause < end) {
                Some(pause) => sleep(pause).await,
                None => {
                    if !progress.is_refused_by_tool() {
                        self.note_fault(&why);
                    }
                    return Err(attempts.failure(progress));
                }
            }
        }
    }
}
