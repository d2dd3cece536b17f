//! Certificates for the etcd cluster, of the same kind as those of fleet-cluster: ECDSA P-256.

use std::{fs, path::PathBuf};

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tempfile::TempDir;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// A CA and one certificate, which servers, peers and clients share.
pub(crate) struct Tls {
    dir: TempDir,
    ca: String,
    certificate: String,
    key: String,
}

impl Tls {
    /// Creates the CA and the certificate for the loopback address.
    pub(crate) fn new() -> Result<Self> {
        let mut ca = CertificateParams::default();
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let issuer =
            Issuer::new(ca.clone(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?);
        let ca = ca.self_signed(issuer.key())?.pem();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?;
        let certificate = certificate.signed_by(&key, &issuer)?.pem();
        let (dir, key) = (tempfile::tempdir()?, key.serialize_pem());
        for (name, text) in [("ca.pem", &ca), ("cert.pem", &certificate), ("key.pem", &key)] {
            fs::write(dir.path().join(name), text)?;
        }
        Ok(Self { dir, ca, certificate, key })
    }

    /// Returns the path of the file `name`: `ca.pem`, `cert.pem` or `key.pem`.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the TLS settings of a client.
    pub(crate) fn client(&self) -> ClientTlsConfig {
        ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&self.ca))
            .identity(Identity::from_pem(&self.certificate, &self.key))
    }
}
