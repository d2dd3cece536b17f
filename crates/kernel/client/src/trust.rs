//! Decides which certificates of servers outside the cluster are trusted.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, and rustls refuses a CA as the
//! certificate of a server. Curl and restic accept it if it is among their roots, and so do we.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use sha2::{Digest, Sha256};
use tokio_rustls::TlsConnector;
use x509_parser::parse_x509_certificate;

#[derive(Debug)]
struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    /// SHA-256 of each root certificate.
    roots: Vec<[u8; 32]>,
}

impl Verifier {
    fn new(certificates: Vec<CertificateDer<'_>>) -> Option<Self> {
        let roots = certificates.iter().map(|it| Sha256::digest(it).into()).collect();
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(certificates);
        let chains =
            WebPkiServerVerifier::builder_with_provider(store.into(), crate::tls::provider());
        Some(Self { chains: chains.build().ok()?, roots })
    }
}

fn check_dates(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let (_, parsed) =
        parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
        now if now < parsed.validity().not_before.timestamp() => Err(CertificateError::NotValidYet),
        now if now > parsed.validity().not_after.timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.roots.contains(&Sha256::digest(certificate).into()) {
            let verified =
                self.chains.verify_server_cert(certificate, intermediates, name, ocsp, now);
            // Rustls would blame the mark as a CA, but the operator only has to add the root.
            return verified.map_err(|error| match parse_x509_certificate(certificate) {
                Ok((_, parsed)) if parsed.is_ca() => CertificateError::UnknownIssuer.into(),
                _ => error,
            });
        }
        check_dates(certificate, now)?;
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Returns the settings of TLS with these root certificates; none if no certificate is valid.
pub(crate) fn trusting(roots: Vec<CertificateDer<'_>>) -> Option<TlsConnector> {
    let verifier = Arc::new(Verifier::new(roots)?);
    let config =
        crate::tls::client_builder().dangerous().with_custom_certificate_verifier(verifier);
    Some(Arc::new(config.with_no_client_auth()).into())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    fn self_signed() -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["nas.test".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2030, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn a_root_is_accepted_from_a_server_only_with_its_name_and_within_its_dates() {
        let root = self_signed();
        let verifier = Verifier::new(vec![root.clone()]).unwrap();
        let accepts = |certificate: &CertificateDer<'_>, name: &'static str, year: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 31_557_600));
            let name = ServerName::try_from(name).unwrap();
            verifier.verify_server_cert(certificate, &[], &name, &[], now).is_ok()
        };
        assert!(accepts(&root, "nas.test", 2025));
        assert!(!accepts(&root, "other.test", 2025));
        assert!(!accepts(&root, "nas.test", 2019));
        assert!(!accepts(&root, "nas.test", 2031));
        assert!(!accepts(&self_signed(), "nas.test", 2025));
    }
}
