//! Follows the certificates of a worker.

use std::time::Duration;

use fleet_client::Identity;
use fleet_runtime::clock;
use fleet_testbed::Node;
use tokio_rustls::rustls::{
    RootCertStore,
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
    server::WebPkiClientVerifier,
};

/// Verifies a certificate at the test's date, because handshakes use the machine's date.
fn is_valid(identity: &Identity) -> bool {
    let parse = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(parse(&identity.ca_pem)).unwrap();
    let provider = fleet_client::tls::provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build();
    let now = UnixTime::since_unix_epoch(Duration::from_millis(clock::now().0));
    verifier.unwrap().verify_client_cert(&parse(&identity.certificate_pem), &[], now).is_ok()
}

pub struct Certificates<'a> {
    node: &'a Node,
    /// The identity that asks for renewals, and that a restart replaces by the stored identity.
    in_use: Identity,
    renewed: Vec<Identity>,
    restarts: u32,
}

impl<'a> Certificates<'a> {
    pub fn of(node: &'a Node) -> Self {
        Self { node, in_use: node.identity.clone(), renewed: Vec::new(), restarts: 0 }
    }

    pub async fn tend(&mut self) {
        let must_restart = self.node.tend_certificate(&self.in_use).await;
        let stored = self.node.data.identity(&self.in_use.cluster).unwrap();
        assert!(is_valid(&self.in_use) && is_valid(&stored), "{}", clock::now());
        self.restarts += u32::from(must_restart);
        // The first day has a restart, because the certificate of the join would outlast the test.
        if must_restart || self.renewed.is_empty() {
            self.in_use = stored.clone();
        }
        if self.renewed.last().is_none_or(|last| last.key_pem != stored.key_pem) {
            self.renewed.push(stored);
        }
    }

    pub fn assert_renewed(&self) {
        assert_eq!((self.renewed.len(), self.restarts), (13, 1));
        assert!(!is_valid(&self.renewed[0]), "the first certificate has not expired");
    }
}
