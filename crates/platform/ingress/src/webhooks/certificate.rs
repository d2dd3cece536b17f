//! The certificate of the entry for webhooks, which is renewed every few weeks.

use std::{
    path::Path,
    sync::{Arc, RwLock},
};

use anyhow::{Context, Result, ensure};
use fleet_proto::node_report::{WEBHOOK_CERTIFICATE_ENDS, WEBHOOKS_DOWN};
use fleet_runtime::{Webhooks, clock};
use tokio_rustls::rustls::{
    ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::ResolvesServerCert,
    sign::CertifiedKey,
};
use x509_parser::extensions::GeneralName;

const DAY_S: i64 = 24 * 3_600;
/// Time before the end of a certificate from which on `status` warns, in seconds. A certificate for
/// a few days is renewed later, so the warning begins at most a quarter of its life before the end.
const WARNING_S: i64 = 14 * DAY_S;

/// The certificate with its key that callers get; none until the files could be used.
#[derive(Debug, Default)]
pub(super) struct Certificate {
    current: RwLock<Option<Arc<CertifiedKey>>>,
}

fn read(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>> {
    let has_both = !certificate.as_os_str().is_empty() && !key.as_os_str().is_empty();
    ensure!(has_both, "name both `certificate` and `key`, or neither");
    let unusable = |path: &Path| format!("cannot use {}", path.display());
    let chain =
        CertificateDer::pem_file_iter(certificate).with_context(|| unusable(certificate))?;
    let chain: Vec<CertificateDer<'static>> =
        chain.collect::<Result<_, _>>().with_context(|| unusable(certificate))?;
    let private = PrivateKeyDer::from_pem_file(key).with_context(|| unusable(key))?;
    let certified = CertifiedKey::from_der(chain, private, &fleet_client::tls::provider());
    let both = || format!("{} does not fit {}", key.display(), certificate.display());
    Ok(Arc::new(certified.with_context(both)?))
}

/// Checks the dates of a certificate. Returns the date of its end if that end is near.
fn check_dates(certified: &CertifiedKey, path: &Path) -> Result<Option<String>> {
    let path = path.display();
    let parsed = x509_parser::parse_x509_certificate(certified.end_entity_cert()?);
    let (_, parsed) = parsed.with_context(|| format!("cannot use {path}"))?;
    let (begins, ends) = (parsed.validity().not_before, parsed.validity().not_after);
    let now = i64::try_from(clock::now().0 / 1_000)?;
    ensure!(now <= ends.timestamp(), "the certificate expired on {ends}: {path}");
    ensure!(now >= begins.timestamp(), "the certificate is valid only from {begins}: {path}");
    let warning = WARNING_S.min((ends.timestamp() - begins.timestamp()) / 4);
    Ok((ends.timestamp() - now < warning).then(|| format!("on {ends}: {path}")))
}

/// Checks that the files of the settings hold a certificate that is valid now, and its key.
///
/// # Errors
/// The message names the file and its fault.
pub fn check(settings: &Webhooks) -> Result<()> {
    if !settings.has_files() {
        return Ok(());
    }
    let certified = read(&settings.certificate, &settings.key)?;
    check_dates(&certified, &settings.certificate).map(drop)
}

impl Certificate {
    pub(super) fn current(&self) -> Option<Arc<CertifiedKey>> {
        self.current.read().expect("no holder panics").clone()
    }

    /// Returns the DNS names of the certificate in use, if it is valid now.
    pub(super) fn valid_names(&self) -> Option<Vec<String>> {
        let current = self.current().filter(|it| check_dates(it, Path::new("")).is_ok())?;
        let (_, parsed) = x509_parser::parse_x509_certificate(current.cert.first()?).ok()?;
        let all = &parsed.subject_alternative_name().ok()??.value.general_names;
        let names = all.iter().filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
        Some(names.collect())
    }

    /// Reads the files again, and returns the problem that remains, in words.
    ///
    /// A valid certificate stays while the files cannot be used, because a renewal may write the
    /// certificate and the key at different times.
    pub(super) fn renew(&self, settings: &Webhooks) -> Option<String> {
        let path = &settings.certificate;
        let found = read(path, &settings.key);
        let mut current = self.current.write().expect("no holder panics");
        let fault = match found {
            Ok(found) => {
                let fault = check_dates(&found, path).err();
                // Some callers accept an expired certificate, which is therefore better than none.
                if fault.is_none() || current.is_none() {
                    *current = Some(found);
                }
                fault
            }
            Err(error) => Some(error),
        };
        match (current.as_ref().map(|current| check_dates(current, path)), fault) {
            (Some(Ok(ends)), None) => ends.map(|ends| format!("{WEBHOOK_CERTIFICATE_ENDS} {ends}")),
            (Some(Ok(_)), Some(fault)) => Some(format!(
                "{WEBHOOK_CERTIFICATE_ENDS} with the next restart, because its files are unusable: {fault:#}"
            )),
            (_, Some(fault)) | (Some(Err(fault)), None) => {
                Some(format!("{WEBHOOKS_DOWN}: {fault:#}"))
            }
            (None, None) => None,
        }
    }
}

/// Reads a chain and its key from one text. rustls cannot compare the two here, because it refuses
/// the critical extension of a challenge.
pub(super) fn from_pem(pem: &str) -> Option<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().ok()?;
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?;
    Some(Arc::new(CertifiedKey::new(chain, ring::sign::any_supported_type(&key).ok()?)))
}

/// Returns the settings of TLS for one protocol.
pub(super) fn config(
    certificates: Arc<dyn ResolvesServerCert>,
    protocol: &[u8],
) -> Arc<ServerConfig> {
    let mut server =
        fleet_client::tls::server_builder().with_no_client_auth().with_cert_resolver(certificates);
    server.alpn_protocols = vec![protocol.to_vec()];
    Arc::new(server)
}

#[cfg(test)]
mod tests {
    use std::{fs, time::Duration};

    use super::*;

    #[test]
    fn a_near_end_is_a_problem() {
        let folder = tempfile::tempdir().unwrap();
        let (certificate, key) = (folder.path().join("certificate"), folder.path().join("key"));
        let settings = Webhooks {
            address: ([127, 0, 0, 1], 0).into(),
            certificate,
            key,
            api: false,
            management: false,
            proxies: Vec::new(),
        };
        let problem = |days_past: u64, days_left: u64| {
            let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(clock::now().0);
            let mut params = rcgen::CertificateParams::default();
            params.not_before = now - Duration::from_hours(24 * days_past);
            params.not_after = now + Duration::from_hours(24 * days_left);
            let key = rcgen::KeyPair::generate().unwrap();
            fs::write(&settings.key, key.serialize_pem()).unwrap();
            fs::write(&settings.certificate, params.self_signed(&key).unwrap().pem()).unwrap();
            Certificate::default().renew(&settings)
        };
        assert_eq!((problem(60, 30), problem(3, 3)), (None, None));
        for (days_past, days_left) in [(80, 10), (5, 1)] {
            assert!(problem(days_past, days_left).unwrap().starts_with(WEBHOOK_CERTIFICATE_ENDS));
        }
    }
}
