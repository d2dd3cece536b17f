//! Orders the certificates of the domain and of host names by ACME (RFC 8555), one at a time.
//!
//! The challenge is TLS-ALPN-01 (RFC 8737), so that no port but that of HTTPS must be open. The
//! node that the authority reaches asks the leader for the answer.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, bail};
use fleet_control::leader::driver::{Next, Rhythm, Topic, whenever_leading};
use fleet_core::{Operation, State, model::SitePart};
use fleet_proto::storage::SiteCertificate;
use fleet_runtime::clock;
use fleet_types::Timestamp;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, Key, NewOrder, Order, OrderStatus,
    RetryPolicy,
};
use rcgen::{CertificateParams, CustomExtension};
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::{fetch::Fetcher, host_names::part_of, schedule::Certification};
use crate::Api;

const RHYTHM: Rhythm = Rhythm::new("certificate of the domain", &[Topic::Site, Topic::Agents]);
/// Longest time for a whole order.
const ORDER_MAX: Duration = Duration::from_secs(180);
/// Time that the voters get to open their listeners for a new domain.
const BINDING: Duration = Duration::from_secs(1);
/// Longest pause between two looks at the calendar, in milliseconds.
const PAUSE_MS_MAX: u64 = 60_000;
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(80));

/// Returns the certificate and the key that answer a challenge, in PEM.
fn answer_to(name: &str, digest: &[u8]) -> Result<String> {
    let mut params = CertificateParams::new([name.to_owned()])?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let key = fleet_control::auth::pki::new_key()?;
    Ok(params.self_signed(&key)?.pem() + &key.serialize_pem())
}

/// Proves to the authority that the name leads to this cluster.
async fn prove(api: &Api, order: &mut Order, name: &str) -> Result<()> {
    let mut all = order.authorizations();
    if let Some(mut authorization) = all.next().await.transpose()?
        && authorization.status == AuthorizationStatus::Pending
    {
        let challenge = authorization.challenge(ChallengeType::TlsAlpn01);
        let mut challenge = challenge.context("the authority does not offer TLS-ALPN-01")?;
        let answer = answer_to(name, challenge.key_authorization().digest().as_ref())?;
        *api.site.challenge.lock().expect("no holder panics") = answer;
        sleep(BINDING).await;
        challenge.set_ready().await?;
    }
    if order.poll_ready(&POLLING).await? == OrderStatus::Ready {
        return Ok(());
    }
    let mut all = order.authorizations();
    let mut authorization = all.next().await.context("the order is invalid")??;
    let challenges = &authorization.refresh().await?.challenges;
    let error = challenges.iter().find_map(|it| it.error.as_ref());
    bail!("the authority could not confirm the name: {}", error.context("the order is invalid")?)
}

/// Replaces the certificate in `stored`. After a failure, only the account's key may be new.
async fn order(api: &Api, known: &Certification, stored: &mut SiteCertificate) -> Result<()> {
    if stored.account_key.is_empty() {
        stored.account_key = Key::generate_pkcs8()?.1.secret_pkcs8_der().into();
    }
    let der = PrivatePkcs8KeyDer::from(stored.account_key.clone());
    let key = (Key::from_pkcs8_der(der.clone_key())?, der.into());
    let directory = &known.domain.acme_directory;
    let builder = Account::builder_with_http(Box::new(Fetcher::trusting(&known.domain.acme_ca)));
    // The authority returns the existing account for a key that it knows.
    let account = builder.create_from_key(key, directory.clone()).await;
    let (account, _) = account.with_context(|| format!("the leader cannot use {directory}"))?;
    let names = [Identifier::Dns(known.name().into())];
    let mut order = account.new_order(&NewOrder::new(&names)).await?;
    prove(api, &mut order, known.name()).await?;
    let key = order.finalize().await?;
    let chain = order.poll_certificate(&POLLING).await?;
    let first = x509_parser::pem::parse_x509_pem(chain.as_bytes());
    let (_, first) = first.ok().context("the authority has sent no certificate")?;
    let validity = first.parse_x509()?.validity().clone();
    stored.begins_ms = validity.not_before.timestamp().max(0).unsigned_abs() * 1_000;
    stored.ends_ms = validity.not_after.timestamp().max(0).unsigned_abs() * 1_000;
    stored.pem = format!("{chain}\n{key}");
    stored.name = known.name().into();
    stored.acme_directory.clone_from(directory);
    Ok(())
}

/// Makes an order, and returns the record with its result.
async fn attempt(api: &Api, known: &Certification) -> SiteCertificate {
    let mut stored = known.certificate.clone();
    let result = timeout(ORDER_MAX, Box::pin(order(api, known, &mut stored))).await;
    api.site.challenge.lock().expect("no holder panics").clear();
    stored.ordered_ms = clock::cluster_now().0;
    stored.ordered_for = known.revision;
    let Err(error) = result.context("the order took over 3 minutes").flatten() else {
        tracing::info!(name = known.name(), "a name has a new certificate");
        return SiteCertificate { failures: 0, failure: String::new(), ..stored };
    };
    let mut failure = format!("{error:#}");
    failure.truncate(failure.floor_char_boundary(500));
    tracing::warn!(name = known.name(), failure, "the order of a certificate has failed");
    SiteCertificate { failures: known.failures().saturating_add(1), failure, ..stored }
}

/// The next task of the leader.
enum Due {
    Order(SitePart, Box<Certification>),
    Deletion(SitePart),
    Nothing(Next),
}

fn due(api: &Api, state: &State) -> Due {
    let now: Timestamp = clock::cluster_now();
    if let Some(part) = api.unused_certificate(state, now) {
        return Due::Deletion(part);
    }
    let Some(domain) = api.certification(state) else { return Due::Nothing(Next::Change) };
    // The domain goes first, whatever the names of fleets need. Its order also makes the account.
    if domain.is_due(now.0) {
        return Due::Order(SitePart::Certificate, domain.into());
    }
    let names = state.host_names().keys().map(|name| api.certification_of(state, &domain, name));
    let times = names.chain([domain.clone()]).filter_map(|it| Some((it.next_order_ms(now.0)?, it)));
    match times.min_by_key(|(ms, _)| *ms).map(|(ms, it)| (ms.saturating_sub(now.0), it)) {
        Some((0, mut known)) => {
            known.certificate.account_key = domain.certificate.account_key;
            Due::Order(part_of(known.name()), known.into())
        }
        Some((ms @ ..PAUSE_MS_MAX, _)) => Due::Nothing(Next::Deadline(Duration::from_millis(ms))),
        _ => Due::Nothing(Next::Change),
    }
}

/// Does what is due. `unstored` keeps a result until the log has it, because orders are limited.
async fn pass(api: &Api, unstored: &mut Option<Operation>) -> Result<Next, Status> {
    let result: Operation = if let Some(result) = unstored.take() {
        result
    } else {
        // Each change of an agent causes a pass, and few of them need a word with the quorum.
        if let Due::Nothing(next) = api.raft.read(|state| due(api, state)) {
            return Ok(next);
        }
        match api.store.read_to_commit(|state| due(api, state)).await? {
            Due::Order(part, known) => api.set_part(part, Some(&attempt(api, &known).await)),
            Due::Deletion(part) => api.set_part(part, None::<&SiteCertificate>),
            Due::Nothing(next) => return Ok(next),
        }
    };
    api.proposer.submit(unstored.insert(result).clone()).await?;
    *unstored = None;
    Ok(Next::Change)
}

async fn lead(api: &Api) {
    let mut duty = api.driver.add(RHYTHM);
    let mut unstored = None;
    loop {
        let next = duty.wait_long(ORDER_MAX, Box::pin(pass(api, &mut unstored))).await;
        let next = next.inspect_err(|it| duty.fail(it.message())).unwrap_or(Next::Change);
        duty.rest(next).await;
    }
}

/// Keeps the certificate valid while this node leads. Never returns.
pub(crate) async fn keep_certified(api: Arc<Api>) {
    whenever_leading(&api.raft, |_| lead(&api)).await;
}
