//! Sends a message to the target of a notifier, and remembers the result.
//!
//! No reason of a failure has the target's path or words of the target, because both may have a
//! key.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_client::{fetch, outbound::Options};
use fleet_control::auth::{keyring::Keyring, sealing::open_target};
use fleet_core::{State, model::Notifier};
use fleet_proto::v1::{NotifierTarget, notifier::Kind};
use fleet_runtime::clock;
use fleet_types::{NotifierName, Timestamp};
use hmac::{Hmac, KeyInit, Mac};
use http::{Method, Request, StatusCode, Uri, header};
use hyper::body::Bytes;
use prometheus::{IntCounterVec, Opts};
use serde_json::Value;
use sha2::Sha256;
use tokio::time::timeout;

use super::message::{Message, Note};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Longest time in which a target must accept a message.
const PATIENCE: Duration = Duration::from_secs(10);

/// Most bytes of a refusal that are read.
const REFUSAL_BYTES_MAX: usize = 16 << 10;

/// The reason why a target has not accepted a message.
pub(super) struct Failure {
    pub(super) why: String,
    /// Time for which the target asks to be left alone.
    pub(super) pause: Option<Duration>,
}

/// The latest results of a notifier.
#[derive(Clone, Default)]
pub(super) struct Latest {
    pub(super) success: Option<Timestamp>,
    /// Reason why the latest attempt failed; empty if it did not.
    pub(super) failure: String,
}

/// Results by the name and the salt of the notifier. A later notifier of a name has another salt.
type Results = BTreeMap<(NotifierName, Vec<u8>), Latest>;

/// The results of the latest notifications.
pub struct Deliveries {
    latest: Mutex<Results>,
    /// The numbers of attempts, by notifier and result.
    pub(crate) attempts: IntCounterVec,
}

impl Default for Deliveries {
    fn default() -> Self {
        let options = Opts::new("fleet_notifications_total", "Attempts to send a notification.");
        let attempts = IntCounterVec::new(options, &["notifier", "result"]).expect("a valid name");
        Self { latest: Mutex::default(), attempts }
    }
}

fn request(
    target: &NotifierTarget,
    uri: &Uri,
    body: Option<String>,
) -> Result<Request<Bytes>, Error> {
    let mut request = Request::builder()
        .method(if body.is_some() { Method::POST } else { Method::GET })
        .uri(uri)
        .header(header::USER_AGENT, "fleet-cluster")
        .header(header::CONTENT_TYPE, "application/json");
    let body = body.unwrap_or_default();
    if !target.signing_key.is_empty() {
        let seconds = clock::cluster_now().0 / 1_000;
        let mac = Hmac::<Sha256>::new_from_slice(target.signing_key.as_bytes());
        let mac = mac.expect("any length is a key").chain_update(format!("{seconds}.{body}"));
        let signature =
            format!("t={seconds},v1={}", const_hex::encode(mac.finalize().into_bytes()));
        request = request.header("fleet-signature", signature);
    }
    Ok(request.body(Bytes::from(body))?)
}

fn advice(kind: Kind, status: StatusCode) -> &'static str {
    match (kind, status.as_u16()) {
        (_, 300..=399) => "; redirects are not followed, so use the final address",
        (_, 429) => "; the target has had too many messages",
        (Kind::Telegram, 401 | 404) => "; check the token of the bot",
        (Kind::Telegram, 400 | 403) => {
            "; check the id of the chat, and that the bot is in the chat"
        }
        (_, 400..=499) => "; check the address",
        _ => "",
    }
}

/// Sends a message. Returns the refusal if the target answers with one.
///
/// If `may_follow` is set, a second request goes to the new id of a Telegram group that has become
/// a supergroup. Telegram names that id in every refusal, so the notifier can keep the old id.
async fn exchange(
    target: &NotifierTarget,
    uri: &Uri,
    message: &Message,
    may_follow: bool,
) -> Result<Option<Failure>, Error> {
    let request = request(target, uri, message.body(target))?;
    let answer = fetch::send(request, &Options::default()).await?;
    let status: StatusCode = answer.head.status;
    if status.is_success() {
        return Ok(None);
    }
    let in_header: Option<f64> =
        answer.head.headers.get(header::RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
    let refusal = answer.read(REFUSAL_BYTES_MAX).await.unwrap_or_default();
    let json: Value = serde_json::from_slice(refusal.body()).unwrap_or_default();
    if may_follow && let Some(chat) = json["parameters"]["migrate_to_chat_id"].as_i64() {
        let mut moved: NotifierTarget = target.clone();
        moved.chat = chat.to_string();
        return Box::pin(exchange(&moved, uri, message, false)).await;
    }
    let in_body = || json["parameters"]["retry_after"].as_f64().or(json["retry_after"].as_f64());
    let pause = in_header.or_else(in_body).and_then(|it| Duration::try_from_secs_f64(it).ok());
    let why = format!("answers {status}{}", advice(target.kind(), status));
    Ok(Some(Failure { why, pause }))
}

async fn deliver(target: &NotifierTarget, message: &Message) -> Result<(), Failure> {
    let uri: Uri = target.url.parse().unwrap_or_default();
    let may_follow: bool = target.kind() == Kind::Telegram;
    let (why, pause) = match timeout(PATIENCE, exchange(target, &uri, message, may_follow)).await {
        Ok(Ok(None)) => return Ok(()),
        Ok(Ok(Some(Failure { why, pause }))) => (why, pause),
        Ok(Err(error)) => (format!("cannot be reached: {error}"), None),
        Err(_) => (format!("does not answer within {} s", PATIENCE.as_secs()), None),
    };
    Err(Failure { why: format!("{} {why}", uri.host().unwrap_or_default()), pause })
}

impl Deliveries {
    fn all(&self) -> MutexGuard<'_, Results> {
        self.latest.lock().expect("no holder panics")
    }

    /// Sends one note in the name of the cluster with the id `cluster`.
    ///
    /// # Errors
    /// The reason why the target has not accepted the note.
    pub async fn send_note(
        &self,
        keys: &Keyring,
        notifier: &Notifier,
        cluster: String,
        note: Note,
    ) -> Result<(), String> {
        let message = Message { cluster, open: Vec::new(), over: Vec::new(), notes: vec![note] };
        self.send(keys, notifier, &message).await.map_err(|failure| failure.why)
    }

    /// Sends a message to a notifier's target, which the key `root` opens.
    pub(super) async fn send(
        &self,
        keys: &Keyring,
        notifier: &Notifier,
        message: &Message,
    ) -> Result<(), Failure> {
        let result = match open_target(keys, notifier) {
            Some(target) => deliver(&target, message).await,
            None => Err(Failure { why: "its target cannot be decrypted".into(), pause: None }),
        };
        let outcome = if result.is_ok() { "sent" } else { "failed" };
        self.attempts.with_label_values(&[notifier.name.as_str(), outcome]).inc();
        let mut all = self.all();
        let latest = all.entry((notifier.name.clone(), notifier.salt.clone())).or_default();
        match &result {
            Ok(()) => {
                *latest = Latest { success: Some(clock::cluster_now()), failure: String::new() }
            }
            Err(failure) => latest.failure.clone_from(&failure.why),
        }
        result
    }

    /// Removes the results and the metrics of a notifier that does not exist.
    pub(super) fn forget(&self, name: &NotifierName) {
        self.all().retain(|(known, _), _| known != name);
        for outcome in ["sent", "failed"] {
            // The notifier may have had no attempt with this result.
            let _ = self.attempts.remove_label_values(&[name.as_str(), outcome]);
        }
    }

    pub(super) fn latest(&self, notifier: &Notifier) -> Latest {
        self.all().get(&(notifier.name.clone(), notifier.salt.clone())).cloned().unwrap_or_default()
    }

    /// Returns the notifiers whose latest attempt has failed, with the reasons.
    pub(crate) fn failures(&self, state: &State) -> Vec<(NotifierName, String)> {
        let all = state.notifiers().values().map(|it| (it.name.clone(), self.latest(it).failure));
        all.filter(|(_, why)| !why.is_empty()).collect()
    }
}
