//! The certificate with which the page is served to other machines.
//!
//! Browsers send the session's cookie to every port of a host. With a certificate whose warning
//! people click away, an agent on that host could collect the cookie. So only a trusted certificate
//! is used.

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result, anyhow};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        RootCertStore,
        client::{WebPkiServerVerifier, danger::ServerCertVerifier},
        pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    },
};

/// Reads a certificate and its key, and checks that this machine trusts the certificate for `host`.
pub fn read(certificate: &Path, key: &Path, host: &str) -> Result<TlsAcceptor> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let unusable = |path: &Path| format!("cannot use {}", path.display());
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
    let chain: Vec<CertificateDer<'static>> = chain.with_context(|| unusable(certificate))?;
    let (own, others) = chain.split_first().with_context(|| unusable(certificate))?;
    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), fleet_client::tls::provider())
            .build();
    let verifier =
        verifier.context("this machine has no root certificates: install ca-certificates")?;
    let name = ServerName::try_from(host.trim_matches(['[', ']']))?;
    verifier.verify_server_cert(own, others, &name, &[], UnixTime::now()).map_err(|error| {
        let file = certificate.display();
        anyhow!("browsers would not trust {file} for {host} ({error}): use the whole chain of a real certificate")
    })?;
    let private = PrivateKeyDer::from_pem_file(key).with_context(|| unusable(key))?;
    let config =
        fleet_client::tls::server_builder().with_no_client_auth().with_single_cert(chain, private);
    Ok(Arc::new(config.with_context(|| unusable(key))?).into())
}
