//! Renews the key and the certificate on this node's disk.
//!
//! A key that was copied from an old disk or from a backup of the machine thus becomes worthless.
//! The running daemon keeps its identity, and starts again only when that identity is about to
//! expire. Voters never need that, because they issue their own identity at each start.

use std::time::Duration;

use fleet_client::{Identity, cause, connect_node};
use fleet_control::{auth::pki, data_dir::DataDir};
use fleet_proto::{
    host::{RenewCertificateRequest, registration_service_client::RegistrationServiceClient},
    v1::Member,
};
use fleet_runtime::clock;
use fleet_types::NodeId;
use tokio::sync::watch;

/// A certificate is renewed after this share of its life: a twelfth, so a month of a year.
const RENEWALS_PER_LIFE: u64 = 12;

/// Longest pause between two looks at the certificate.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Longest time to wait for the answer of one voter.
const PATIENCE: Duration = Duration::from_secs(5);

/// Keeps the certificate of one node valid.
pub(crate) struct Renewer {
    pub(crate) data: DataDir,
    pub(crate) node: NodeId,
    /// The identity with which the daemon runs.
    pub(crate) identity: Identity,
    pub(crate) members: watch::Receiver<Vec<Member>>,
    /// Lifetime of a new certificate, in milliseconds.
    pub(crate) life_ms: u64,
}

/// Returns the time until a certificate expires, in milliseconds.
fn left_ms(identity: &Identity) -> u64 {
    pki::end_of(&identity.certificate_pem).map_or(0, |end| end.0.saturating_sub(clock::now().0))
}

impl Renewer {
    /// Asks one voter after the other for a certificate, and stores it with its new key.
    async fn renew(&self) -> Result<(), String> {
        let (key_pem, certificate_request_pem) = pki::request().map_err(|it| it.to_string())?;
        let life_s = self.life_ms / 1_000;
        let request =
            RenewCertificateRequest { node_id: self.node.0, certificate_request_pem, life_s };
        let members = self.members.borrow().clone();
        let mut failure = "no voter answers".to_owned();
        for member in members {
            let asked = async {
                let channel =
                    connect_node(&self.identity, NodeId(member.node_id), &member.peer_address)?;
                RegistrationServiceClient::new(channel).renew_certificate(request.clone()).await
            };
            match tokio::time::timeout(PATIENCE, asked).await {
                Ok(Ok(answer)) => {
                    let certificate_pem = answer.into_inner().certificate_pem;
                    let data = self.data.clone();
                    let saving =
                        tokio::task::spawn_blocking(move || data.renew(&key_pem, &certificate_pem));
                    return saving.await.map_err(|it| it.to_string())?.map_err(|it| it.to_string());
                }
                Ok(Err(status)) => failure = cause(&status),
                Err(_) => {}
            }
        }
        Err(failure)
    }

    /// Renews the stored certificate when it is due. Returns when the daemon must start again to
    /// use the stored certificate.
    pub(crate) async fn run(self) {
        let period_ms: u64 = self.period_ms();
        // Nodes that joined on one day must not all start again at one moment.
        let restart_ms = rand::random_range(period_ms..2 * period_ms);
        if left_ms(&self.identity) == 0 {
            tracing::error!(
                "this node's certificate has expired: correct the clock, or if the node was off for \
                 months, remove it from the cluster and join it again"
            );
        }
        loop {
            tokio::time::sleep(Duration::from_millis(period_ms / 4).min(PAUSE_MAX)).await;
            if self.look(restart_ms).await {
                return;
            }
        }
    }

    /// Renews the stored certificate if it is due. Returns whether the daemon must start again,
    /// because the certificate in use has less than `restart_ms` left.
    pub(crate) async fn look(&self, restart_ms: u64) -> bool {
        let period_ms: u64 = self.period_ms();
        let stored_ms = || self.data.identity(&self.identity.cluster).map_or(0, |it| left_ms(&it));
        // The certificate with which a node joins lasts much longer, and is replaced at once.
        if stored_ms().abs_diff(self.life_ms) > period_ms {
            match self.renew().await {
                Ok(()) => tracing::info!("this node has a new key and certificate"),
                Err(why) if stored_ms() < self.life_ms / 2 => {
                    let days = stored_ms() / (24 * 3_600 * 1_000);
                    tracing::warn!(why, days, "this node cannot renew its certificate");
                }
                Err(why) => tracing::debug!(why, "this node's certificate was not renewed"),
            }
        }
        let in_use_ms = left_ms(&self.identity);
        in_use_ms < restart_ms && stored_ms() > in_use_ms + period_ms
    }

    /// Returns the time between two renewals, in milliseconds.
    pub(crate) fn period_ms(&self) -> u64 {
        self.life_ms / RENEWALS_PER_LIFE
    }
}
