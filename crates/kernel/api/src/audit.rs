//! `fleet.v1.AuditService`, and the details that services add to the audit.

use std::{collections::BTreeSet, ops::Bound};

use fleet_control::proposer::AUDIT;
use fleet_core::model::{AuditEntry, AuditNote};
use fleet_proto::{
    convert::api::timestamp,
    error::invalid_field,
    resource,
    v1::{
        self, ChangeEffect, ListAuditEntriesRequest, ListAuditEntriesResponse,
        audit_service_server::AuditService,
    },
};
use fleet_types::FleetName;
use tonic::Status;

use super::{Api, paging::Page, store::Store};

/// Lets the audit name what a call changes. The request itself may state whole definitions, and
/// most of their fields stay as they are.
pub fn name_changes(fleet: &FleetName, fleet_fields: &[String], effects: &[ChangeEffect]) {
    let mut subjects: BTreeSet<String> = effects.iter().map(|it| it.agent.clone()).collect();
    if !fleet_fields.is_empty() || subjects.is_empty() {
        subjects.insert(resource::fleet(fleet));
    }
    let of_fleet = fleet_fields.iter().map(|field| format!("fleet.{field}"));
    let fields = effects.iter().flat_map(|it| it.fields.iter().cloned()).chain(of_fleet).collect();
    // A call of the cluster itself has no note.
    let _ = AUDIT.try_with(|note| {
        if let Some(note) = &mut *note.borrow_mut() {
            *note = AuditNote::new(&note.caller, &note.action, &subjects, &fields);
        }
    });
}

fn show(AuditEntry { serial, at, note }: &AuditEntry) -> v1::AuditEntry {
    v1::AuditEntry {
        name: format!("audit/{serial}"),
        time: Some(timestamp(*at)),
        caller: note.caller.clone(),
        action: note.action.clone(),
        subjects: note.subjects.clone(),
        subject_count: note.subject_count,
        fields: note.fields.clone(),
    }
}

fn serial(name: &str) -> Result<u64, Status> {
    let text = resource::parse_simple("page_token", "audit", name)?;
    text.parse().map_err(|error| invalid_field("INVALID_RESOURCE_NAME", "page_token", name, error))
}

/// Returns whether a caller has a name. After a login, both the grant and the person count.
fn is_by(caller: &str, name: &str) -> bool {
    let login = caller.split_once(':').filter(|(grant, _)| *grant != "agent");
    caller == name || login.is_some_and(|(grant, person)| grant == name || person == name)
}

/// Serves `AuditService`.
pub(crate) struct Service {
    store: Store,
}

impl Service {
    pub(crate) fn new(api: &Api) -> Self {
        Self { store: api.store.clone() }
    }
}

#[fleet_proto::service]
impl AuditService for Service {
    async fn list_audit_entries(
        &self,
        request: ListAuditEntriesRequest,
    ) -> Result<ListAuditEntriesResponse, Status> {
        let list =
            ListAuditEntriesRequest { page_size: 0, page_token: String::new(), ..request.clone() };
        let mut page = Page::new(request.page_size, &request.page_token)?.tied_to(&list)?;
        let end = page.start(serial)?;
        let fleet =
            (!request.fleet.is_empty()).then(|| resource::parse_fleet("fleet", &request.fleet));
        let fleet = fleet.transpose()?;
        let order = |time: prost_types::Timestamp| (time.seconds, time.nanos);
        let matches = |AuditEntry { at, note, .. }: &AuditEntry| {
            (request.caller.is_empty() || is_by(&note.caller, &request.caller))
                && fleet.as_ref().is_none_or(|fleet| note.fleets.contains(fleet))
                && request.since_time.is_none_or(|since| order(timestamp(*at)) >= order(since))
        };
        self.store
            .read(|state| {
                let entries = state.audit_entries().range((Bound::Unbounded, end)).rev();
                page.fill(
                    entries.filter(|(_, entry)| matches(entry)).map(|(_, entry)| show(entry)),
                );
            })
            .await?;
        let (entries, next_page_token) = page.finish(|entry| &entry.name);
        Ok(ListAuditEntriesResponse { entries, next_page_token })
    }
}
