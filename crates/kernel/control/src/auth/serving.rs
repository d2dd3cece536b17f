//! Answers a checked caller on this node.
//!
//! The first message of the request says which fleets the call concerns. The same names go into the
//! audit. A role that may not read values gets its answer without them, and a stream ends when its
//! grant ends.

use std::{cell::RefCell, time::Duration};

use fleet_client::PLANNED_AT_HEADER;
use fleet_core::model::{AuditNote, GrantRole};
use fleet_proto::{
    error::{invalid_field, status},
    inspect::{Names, has_stream, without_values},
};
use fleet_types::Revision;
use futures::FutureExt;
use http::{Request, Response};
use tonic::{Code, Status, body::Body};

use super::{
    admission::certificates_ended,
    caller::Caller,
    gate::{Gate, HOPS_HEADER, Serve},
    grants,
    links::{self, LIMITED_CALLER},
    messages,
    request_ids::{self, NAMESPACE},
    revocable, stated_ids,
};
use crate::{
    network::methods::{Answerer, Audited, Method},
    proposer::{AUDIT, BY_ADMIN, OF_FLEET, PLANNED_AT, PROVISIONER, STATED_IDS},
};

/// Pause between two checks whether the caller of an open stream still has its rights.
const RECHECK: Duration = Duration::from_millis(500);

fn planned_at(request: &Request<Body>) -> Result<Option<Revision>, Status> {
    let Some(stated) = request.headers().get(PLANNED_AT_HEADER) else { return Ok(None) };
    let text = String::from_utf8_lossy(stated.as_bytes());
    let why = "state the revision that ClaimFleets has returned";
    let invalid = |_| invalid_field("ETAG_INVALID", PLANNED_AT_HEADER, &text, why);
    Ok(Some(Revision(text.parse().map_err(invalid)?)))
}

impl Gate {
    /// Answers a caller whose role allows the method.
    pub(super) async fn serve(
        &self,
        caller: Caller,
        mut request: Request<Body>,
        serve: Serve,
    ) -> Result<Response<Body>, Status> {
        let path = request.uri().path().to_owned();
        let method = Method::of(&path);
        let is_ours = path.starts_with("/fleet.v1.");
        let ids = stated_ids::take(request.headers_mut())?;
        let mut note = None;
        let mut fleet = None;
        let mut namespace = None;
        if is_ours && (caller.is_limited() || method.audited != Audited::Never) {
            let (first, body) = messages::peek(std::mem::take(request.body_mut())).await?;
            *request.body_mut() = body;
            let names = first.and_then(|bytes| Names::of_request(&path, &bytes));
            if names.is_none() && caller.is_limited() {
                return Err(Status::invalid_argument(
                    "the request is too large, or is no valid message",
                ));
            }
            let names = names.unwrap_or_default();
            fleet = caller.fleet_among(&names.subjects).cloned();
            if let Some(raft) = self.raft.as_ref().filter(|_| caller.is_limited()) {
                raft.read(|state| links::check_stated(state, &caller, &names))?;
                let is_plain = raft.read(|it| request_ids::stays_plain(it, &names.request_id));
                namespace = fleet.clone().filter(|_| !is_plain);
            }
            let Names { subjects, fields, .. } = names;
            method.check_fleets(&caller, &subjects)?;
            if method.audited != Audited::Never {
                stated_ids::check_subjects(&ids, &subjects)?;
            }
            note =
                Some(AuditNote::new(&caller.name_with_person(), method.name(), &subjects, &fields));
        }
        if !ids.is_empty() {
            Box::pin(self.check_ids(&caller, method.name(), &ids)).await?;
        }
        if let Some(note) = note.take_if(|_| method.audited == Audited::Before) {
            Box::pin(self.record(&caller, &note)).await?;
        }
        // Programs with the role caller would push all other entries out of the audit.
        let is_person: bool = matches!(&caller, Caller::Grant(it) if it.role != GrantRole::Caller);
        let visit: Option<AuditNote> =
            note.take_if(|_| is_person && method.audited == Audited::Meanwhile);
        let note = note.filter(|_| method.audited == Audited::WithItsCommand);
        // A worker may have passed the call on, but this node is the first to look for the agent.
        request.headers_mut().remove(HOPS_HEADER);
        request.extensions_mut().insert(caller.clone());
        let by_admin: bool = caller.role() == GrantRole::Admin;
        let limited = caller.is_limited().then(|| caller.clone());
        let planned_at = planned_at(&request)?;
        let provisioner = match &caller {
            Caller::Grant(grant) if grant.provisioning.is_some() => Some(grant.unique_id()),
            _ => None,
        };
        let serve = move |request| {
            let call = BY_ADMIN.scope(by_admin, AUDIT.scope(RefCell::new(note), serve(request)));
            let call = PLANNED_AT.scope(planned_at, STATED_IDS.scope(ids, call));
            let call = PROVISIONER.scope(provisioner, call);
            LIMITED_CALLER.scope(limited, OF_FLEET.scope(fleet, NAMESPACE.scope(namespace, call)))
        };
        self.deliver(caller, &path, visit, request, serve).await
    }

    /// Returns the answer of the service, as far and as long as the caller may see it.
    async fn deliver<F: Future<Output = Response<Body>> + Send + 'static>(
        &self,
        caller: Caller,
        path: &str,
        visit: Option<AuditNote>,
        request: Request<Body>,
        serve: impl FnOnce(Request<Body>) -> F + Send + 'static,
    ) -> Result<Response<Body>, Status> {
        let is_for_agent = Method::of(path).answerer == Answerer::CalledNode;
        // A wait can outlast its grant, and its answer has no values.
        let is_wait = path.starts_with("/fleet.v1.WaitService/");
        if is_for_agent || is_wait || has_stream(path) {
            let revoked = self.clone().revoked(caller).boxed();
            let response: Response<Body> =
                Box::pin(revocable::answer(request, serve, revoked)).await;
            if let Some(visit) = visit
                && !response.headers().contains_key(Status::GRPC_STATUS)
            {
                self.record_meanwhile(visit);
            }
            return Ok(response);
        }
        let response = serve(request).await;
        if caller.sees_values() || !path.starts_with("/fleet.v1.") {
            return Ok(response);
        }
        Box::pin(messages::changed(response, |bytes| without_values(path, bytes))).await
    }

    /// Writes an entry of the audit. Without a leader only an admin goes on, because admins must be
    /// able to reach agents in an emergency.
    async fn record(&self, caller: &Caller, note: &AuditNote) -> Result<(), Status> {
        let Some(leader) = &self.leader else { return Ok(()) };
        let Err(failure) = leader.record(note).await else { return Ok(()) };
        let AuditNote { caller: name, action, subjects, .. } = note;
        if caller.role() == GrantRole::Admin {
            let why = failure.message();
            tracing::warn!(
                caller = name,
                action,
                ?subjects,
                why,
                "an admin goes on without an entry in the audit"
            );
            return Ok(());
        }
        let why = format!("{action} needs an entry in the audit, which no leader stores now");
        Err(status(Code::Unavailable, "NO_LEADER", why, &[]))
    }

    /// Writes an entry of the audit, and does not wait for the leader.
    fn record_meanwhile(&self, note: AuditNote) {
        let Some(leader) = self.leader.clone() else { return };
        fleet_runtime::spawn(async move {
            if let Err(failure) = leader.record(&note).await {
                let AuditNote { caller, action, subjects, .. } = &note;
                let why: &str = failure.message();
                tracing::warn!(caller, action, ?subjects, why, "a call has no entry in the audit");
            }
        });
    }

    /// Returns the refusal for a caller once the caller has lost its rights.
    async fn revoked(self, caller: Caller) -> Status {
        loop {
            tokio::time::sleep(RECHECK).await;
            let refusal = match (&caller, self.raft.as_ref().zip(self.leader.as_ref())) {
                (Caller::Grant(it), Some((raft, leader))) => {
                    grants::check(raft, leader, &it.name, &it.secret_sha256).err()
                }
                (Caller::Certificate, _) => self.have_certificates_ended().then(certificates_ended),
                (Caller::Root(_) | Caller::Agent(_), _) | (Caller::Grant(_), None) => None,
            };
            if let Some(refusal) = refusal {
                return refusal;
            }
        }
    }
}
