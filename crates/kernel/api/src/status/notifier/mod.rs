//! `fleet.v1.NotifierService`, and the task that tells notifiers of problems.
//!
//! - `news.rs` decides what a target must hear; it is pure.
//! - `endings.rs` decides whether a problem that has vanished is really over.
//! - `outages.rs` tells of a time without a majority, meanwhile and afterwards.
//! - `waiting.rs` tells of guests who wait for a person.
//! - `held.rs` tells of tasks that wait for an approval.
//! - `lifecycle.rs` tells a back end of the steps in the lives of its fleets.
//! - `message.rs` writes a message in the format of a target.
//! - `delivery.rs` sends a message, and remembers the result.
//! - `telling.rs` runs one loop for each notifier.

mod delivery;
mod endings;
mod held;
mod lifecycle;
mod message;
pub(super) mod news;
mod outages;
mod telling;
mod waiting;

pub use delivery::Deliveries;
use fleet_control::auth::{
    keyring::Keyring,
    sealing::{Sealed, hide_target, open_target, seal_target},
};
use fleet_core::{
    Operation, Rejection, State,
    commands::{CreateNotifier, DeleteNotifier},
    model::{Feed, Notifier, ToldProblem},
};
use fleet_proto::{
    convert::api::timestamp,
    error::{from_rejection, invalid_field, status},
    resource,
    v1::{
        self, CreateNotifierRequest, CreateNotifierResponse, DeleteNotifierRequest,
        DeleteNotifierResponse, ListNotifiersRequest, ListNotifiersResponse, NotifierTarget,
        TestNotifierRequest, TestNotifierResponse, notifier::Kind,
        notifier_service_server::NotifierService,
    },
};
use fleet_types::{FleetName, NotifierName, Timestamp, limits::NOTIFIER_URL_BYTES_MAX};
pub use message::{Life, Note, cut};
pub(crate) use outages::watch_majority;
pub(crate) use telling::keep_telling;
use tonic::{Code, Status};
pub use waiting::{hears_calls, waits_of};

use self::{delivery::Failure, message::Message};
use crate::Api;

/// Returns whether a notifier takes texts, which a heartbeat and a feed do not.
pub fn takes_texts(keys: &Keyring, notifier: &Notifier) -> bool {
    notifier.feed.is_none()
        && open_target(keys, notifier).is_some_and(|it| it.kind() != Kind::Heartbeat)
}

/// Checks a target. An error never repeats the address, because the address is a secret.
fn check(target: &NotifierTarget) -> Result<(), Status> {
    let invalid = |field, why: &str| Err(invalid_field("NOTIFIER_INVALID", field, "", why));
    let uri = target.url.parse::<http::Uri>().ok();
    let is_web = |uri: &http::Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    let authority = uri.filter(is_web).and_then(|uri| uri.authority().cloned());
    let longest = [&target.url, &target.chat, &target.signing_key].map(String::len);
    match target.kind() {
        Kind::Unspecified => invalid("target.kind", "name the kind of the target"),
        _ if longest.iter().any(|bytes| *bytes > NOTIFIER_URL_BYTES_MAX) => {
            invalid("target", &format!("each text may have {NOTIFIER_URL_BYTES_MAX} bytes"))
        }
        _ if authority.is_none() => invalid(
            "target.url",
            "write one line with an address that begins with https:// or http://",
        ),
        _ if authority.is_some_and(|it| it.as_str().contains('@')) => {
            invalid("target.url", "a user and a password are not sent: put a key into the path")
        }
        kind if (kind == Kind::Telegram) == target.chat.is_empty() => {
            invalid("target.chat", "name a chat for Telegram, and for no other target")
        }
        kind if kind != Kind::Webhook && !target.signing_key.is_empty() => {
            invalid("target.signing_key", "only the requests to a webhook are signed")
        }
        _ => Ok(()),
    }
}

/// Reads the fleet of a notifier; none for a notifier of the whole cluster.
fn parse_fleet(fleet: &str, target: &NotifierTarget) -> Result<Option<FleetName>, Status> {
    if !fleet.is_empty() && target.kind() == Kind::Heartbeat {
        let why = "a heartbeat watches the whole cluster: leave the fleet out";
        return Err(invalid_field("NOTIFIER_INVALID", "fleet", fleet, why));
    }
    (!fleet.is_empty()).then(|| resource::parse_fleet("fleet", fleet)).transpose()
}

/// Reads the feed of a new notifier; none for a notifier of problems.
fn parse_feed(request: &CreateNotifierRequest, kind: Kind) -> Result<Option<Box<Feed>>, Status> {
    let Some(v1::notifier::Lifecycle { fleet_prefix: text }) = &request.lifecycle else {
        return Ok(None);
    };
    if kind != Kind::Webhook || !request.fleet.is_empty() {
        let why = "only a webhook without `fleet` hears of the lives of fleets";
        return Err(invalid_field("NOTIFIER_INVALID", "lifecycle", "", why));
    }
    let invalid =
        |why: String| invalid_field("NOTIFIER_INVALID", "lifecycle.fleet_prefix", text, why);
    let prefix = (!text.is_empty()).then(|| text.parse().map_err(invalid)).transpose()?;
    Ok(Some(Box::new(Feed { prefix, ..Feed::default() })))
}

fn parse_id(field: &str, id: &str) -> Result<NotifierName, Status> {
    id.parse().map_err(|error| invalid_field("INVALID_NAME", field, id, error))
}

fn parse_name(name: &str) -> Result<NotifierName, Status> {
    parse_id("name", resource::parse_simple("name", "notifiers", name)?)
}

fn not_delivered(failure: &Failure) -> Status {
    let why = format!("the leader cannot send the test message: {}", failure.why);
    status(Code::FailedPrecondition, "NOTIFIER_FAILED", why, &[])
}

impl Api {
    fn show_notifier(&self, notifier: &Notifier) -> v1::Notifier {
        let latest = self.deliveries.latest(notifier);
        v1::Notifier {
            name: format!("notifiers/{}", notifier.name),
            fleet: notifier.fleet.as_ref().map(resource::fleet).unwrap_or_default(),
            lifecycle: notifier.feed.as_ref().map(|feed| v1::notifier::Lifecycle {
                fleet_prefix: feed.prefix.as_ref().map(ToString::to_string).unwrap_or_default(),
            }),
            kind: open_target(&self.secrets.sealing, notifier).map_or(0, |it| it.kind),
            create_time: Some(timestamp(notifier.created)),
            success_time: latest.success.map(timestamp),
            failure: latest.failure,
        }
    }

    /// Returns a message of this cluster. A message without problems is a test.
    fn message(&self, open: Vec<v1::Problem>, over: Vec<ToldProblem>) -> Message {
        let cluster = self.raft.read(|state| state.cluster().map(|it| it.id.to_string()));
        Message { cluster: cluster.unwrap_or_default(), open, over, notes: Vec::new() }
    }

    async fn send_test(&self, notifier: &Notifier) -> Result<(), Status> {
        let message = self.message(Vec::new(), Vec::new());
        let sent = self.deliveries.send(&self.secrets.sealing, notifier, &message).await;
        sent.map_err(|failure| not_delivered(&failure))
    }
}

#[fleet_proto::service]
impl NotifierService for Api {
    async fn create_notifier(
        &self,
        mut request: CreateNotifierRequest,
    ) -> Result<CreateNotifierResponse, Status> {
        let name = parse_id("notifier_id", &request.notifier_id)?;
        let target = request.target.take().unwrap_or_default();
        check(&target)?;
        let fleet = parse_fleet(&request.fleet, &target)?;
        let feed = parse_feed(&request, target.kind())?;
        let root = &self.secrets.agent_token_key;
        request.target = Some(hide_target(root, &target));
        if !self.store.is_done(&request.request_id, &request).await? {
            let is_free =
                self.store.read(|state| state.check_new_notifier(&name, fleet.as_ref())).await?;
            is_free.map_err(|rejection| from_rejection(&rejection))?;
            let Sealed { salt, bytes: sealed } = seal_target(&self.secrets.sealing, &target);
            let notifier = Notifier {
                name: name.clone(),
                fleet,
                salt,
                sealed,
                created: Timestamp(0),
                told: Vec::new(),
                feed,
            };
            self.send_test(&notifier).await.inspect_err(|_| self.deliveries.forget(&name))?;
            let operation = Operation::CreateNotifier(CreateNotifier { notifier });
            self.store.change(&request.request_id, &request, operation).await?;
        }
        let show = |state: &State| state.notifiers().get(&name).map(|it| self.show_notifier(it));
        Ok(CreateNotifierResponse { notifier: self.raft.read(show) })
    }

    async fn list_notifiers(
        &self,
        _: ListNotifiersRequest,
    ) -> Result<ListNotifiersResponse, Status> {
        let show =
            |state: &State| state.notifiers().values().map(|it| self.show_notifier(it)).collect();
        Ok(ListNotifiersResponse { notifiers: self.store.read(show).await? })
    }

    async fn test_notifier(
        &self,
        request: TestNotifierRequest,
    ) -> Result<TestNotifierResponse, Status> {
        let name = parse_name(&request.name)?;
        let notifier = self.store.read(|state| state.notifiers().get(&name).cloned()).await?;
        self.send_test(&notifier.ok_or_else(|| from_rejection(&Rejection::NotifierUnknown(name)))?)
            .await?;
        Ok(TestNotifierResponse {})
    }

    async fn delete_notifier(
        &self,
        request: DeleteNotifierRequest,
    ) -> Result<DeleteNotifierResponse, Status> {
        let name = parse_name(&request.name)?;
        let operation = Operation::DeleteNotifier(DeleteNotifier { name: name.clone() });
        self.store.change(&request.request_id, &request, operation).await?;
        self.deliveries.forget(&name);
        Ok(DeleteNotifierResponse {})
    }
}
