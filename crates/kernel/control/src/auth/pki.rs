//! Issues the cluster's certificates, and finds out who holds a certificate.
//!
//! Each cluster has one certificate authority (CA). A node's certificate names the node in a DNS
//! name, so that a caller reaches the intended node or none, and in a URI, so that a server knows
//! the caller. Private keys are created where they are used and never travel. A joining node sends
//! a signing request.

use std::{str::FromStr, time::Duration};

use fleet_client::{
    Identity,
    identity::{member_name, node_name},
};
use fleet_types::{ClusterId, NodeId, NodeName, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SanType, date_time_ymd,
};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// Certificates are valid from the start of the first year to the start of the second. They begin
/// in the past, so that a machine whose clock is wrong at boot still reaches its cluster.
pub const VALID: (i32, i32) = (2020, 2040);

/// Returns a new key on the curve P-256. The default of rcgen is P-384, whose signatures make each
/// handshake several times slower.
///
/// # Errors
/// If the system has no random numbers.
pub fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// A certificate could not be made or read.
#[derive(Debug, thiserror::Error)]
#[error("certificate: {0}")]
pub struct PkiError(String);

impl From<rcgen::Error> for PkiError {
    fn from(error: rcgen::Error) -> Self {
        Self(error.to_string())
    }
}

/// A request for a certificate, signed by the key that the certificate is for.
pub struct SigningRequest(CertificateSigningRequestParams);

impl FromStr for SigningRequest {
    type Err = PkiError;

    fn from_str(pem: &str) -> Result<Self, PkiError> {
        Ok(Self(CertificateSigningRequestParams::from_pem(pem)?))
    }
}

/// The cluster's certificate authority.
#[derive(Clone)]
pub struct Authority {
    cluster: ClusterId,
    ca_pem: String,
    key_pem: String,
}

fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    params.distinguished_name = name;
    params.not_before = date_time_ymd(VALID.0, 1, 1);
    params.not_after = date_time_ymd(VALID.1, 1, 1);
    params
}

fn uri(text: String) -> Result<SanType, PkiError> {
    Ok(SanType::URI(text.try_into()?))
}

impl Authority {
    /// Creates a new CA.
    ///
    /// # Errors
    /// When no key can be created.
    pub fn create(cluster: &ClusterId) -> Result<Self, PkiError> {
        let key = new_key()?;
        let mut params = params(&format!("fleet-cluster {cluster} CA"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let ca_pem = params.self_signed(&key)?.pem();
        Ok(Self { cluster: cluster.clone(), ca_pem, key_pem: key.serialize_pem() })
    }

    /// Loads a CA from its certificate and private key.
    pub fn from_pem(cluster: ClusterId, ca_pem: String, key_pem: String) -> Self {
        Self { cluster, ca_pem, key_pem }
    }

    /// Returns the CA's certificate as PEM.
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// Returns the CA's private key as PEM. Only the private files of voters may hold it.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Returns the SHA-256 of the CA's certificate, which join tokens carry.
    ///
    /// # Errors
    /// When the stored certificate is malformed.
    pub fn sha256(&self) -> Result<[u8; 32], PkiError> {
        use sha2::Digest;
        let (_, pem) = x509_parser::pem::parse_x509_pem(self.ca_pem.as_bytes())
            .map_err(|e| PkiError(e.to_string()))?;
        Ok(sha2::Sha256::digest(&pem.contents).into())
    }

    /// Returns when the CA's certificate expires; none when the certificate cannot be read. No
    /// certificate of the cluster lasts longer.
    pub fn ends(&self) -> Option<Timestamp> {
        end_of(&self.ca_pem)
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<String, PkiError> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // RFC 5280 requires this extension, and so do strict clients, such as those in Python 3.13.
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_ca_cert_pem(&self.ca_pem, KeyPair::from_pem(&self.key_pem)?)?;
        Ok(params.signed_by(key, &issuer)?.pem())
    }

    /// Issues a certificate for `node` and the key in a signing request. Ignores everything else in
    /// the request.
    ///
    /// # Errors
    /// When the certificate cannot be signed.
    pub fn issue_node(&self, node: NodeId, request: &SigningRequest) -> Result<String, PkiError> {
        self.sign(self.node_params(node)?, &request.0.public_key)
    }

    /// Issues a certificate like [`Authority::issue_node`], which expires at the time `end`.
    ///
    /// # Errors
    /// When the certificate cannot be signed.
    pub(crate) fn renew_node(
        &self,
        node: NodeId,
        request: &SigningRequest,
        end: Timestamp,
    ) -> Result<String, PkiError> {
        let mut params = self.node_params(node)?;
        let end = self.ends().map_or(end, |last| end.min(last));
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_millis(end.0);
        self.sign(params, &request.0.public_key)
    }

    /// Issues the identity with which a voter runs, and which never leaves the daemon's memory.
    ///
    /// Only voters have the key of the CA, so this certificate proves to every node that its holder
    /// is a voter, also to a node that has missed the latest change of the voters.
    ///
    /// # Errors
    /// When no key can be created.
    pub fn issue_voter(&self, node: NodeId) -> Result<Identity, PkiError> {
        let mut params = self.node_params(node)?;
        params.subject_alt_names.push(uri(format!("fleet://{}/voter/{node}", self.cluster))?);
        self.identity(params)
    }

    fn node_params(&self, node: NodeId) -> Result<CertificateParams, PkiError> {
        let mut params = params(&format!("node {node}"));
        let names =
            [node_name(&self.cluster, node), member_name(&self.cluster), "join.fleet".to_owned()];
        for name in names {
            params.subject_alt_names.push(SanType::DnsName(name.try_into()?));
        }
        params.subject_alt_names.push(uri(format!("fleet://{}/node/{node}", self.cluster))?);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        Ok(params)
    }

    /// Issues an identity for operators.
    ///
    /// # Errors
    /// When no key can be created.
    pub fn issue_admin(&self) -> Result<Identity, PkiError> {
        self.identity(self.admin_params()?)
    }

    /// Issues an identity for one command of root on a voter. The identity works even after the
    /// certificates of operators were ended, so it must never be stored.
    ///
    /// # Errors
    /// When no key can be created.
    pub fn issue_root(&self, node: &NodeName) -> Result<Identity, PkiError> {
        let mut params = self.admin_params()?;
        params.subject_alt_names.push(uri(format!("fleet://{}/root/{node}", self.cluster))?);
        self.identity(params)
    }

    fn admin_params(&self) -> Result<CertificateParams, PkiError> {
        let mut params = params("admin");
        params.subject_alt_names = vec![uri(format!("fleet://{}/admin", self.cluster))?];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(params)
    }

    fn identity(&self, params: CertificateParams) -> Result<Identity, PkiError> {
        let key = new_key()?;
        let certificate_pem = self.sign(params, &key)?;
        Ok(Identity {
            cluster: self.cluster.clone(),
            ca_pem: self.ca_pem.clone(),
            certificate_pem,
            key_pem: key.serialize_pem(),
            own: None,
        })
    }
}

/// Creates a key and a request to sign it. Returns both as PEM, the key first.
///
/// # Errors
/// When no key can be created.
pub fn request() -> Result<(String, String), PkiError> {
    let key = new_key()?;
    let request = params("joining node").serialize_request(&key)?;
    Ok((key.serialize_pem(), request.pem()?))
}

/// Returns when a certificate expires; none when the certificate cannot be read.
pub fn end_of(certificate_pem: &str) -> Option<Timestamp> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate_pem.as_bytes()).ok()?;
    let (_, certificate) = X509Certificate::from_der(&pem.contents).ok()?;
    let seconds = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
    Some(Timestamp(seconds * 1_000))
}

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A node with the certificate from its disk.
    Node(NodeId),
    /// The daemon of a voter.
    Voter(NodeId),
    /// An operator or a provisioning tool.
    Admin,
    /// Root on the voter of this name.
    Root(NodeName),
}

impl Holder {
    /// Returns the node that holds the certificate; none for a person.
    pub(crate) fn node(&self) -> Option<NodeId> {
        match self {
            Self::Node(node) | Self::Voter(node) => Some(*node),
            Self::Admin | Self::Root(_) => None,
        }
    }
}

/// Returns the holder of a certificate; none if the certificate is not of `cluster`. TLS has
/// checked the signature already.
///
/// The last name counts, because a voter's name follows that of its node, and root's that of admins.
pub(crate) fn holder(cluster: &ClusterId, der: &[u8]) -> Option<Holder> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    names.value.general_names.iter().rev().find_map(|name| {
        let GeneralName::URI(uri) = name else { return None };
        let rest = uri.strip_prefix(&format!("fleet://{cluster}/"))?;
        match rest.split_once('/') {
            None if rest == "admin" => Some(Holder::Admin),
            Some(("root", name)) => Some(Holder::Root(name.parse().ok()?)),
            Some(("node", id)) => Some(Holder::Node(NodeId(id.parse().ok()?))),
            Some(("voter", id)) => Some(Holder::Voter(NodeId(id.parse().ok()?))),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::{ParsedExtension, X509Extension};

    use super::*;

    fn der(pem: &str) -> Vec<u8> {
        x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap().1.contents
    }

    #[test]
    fn keys_are_on_the_curve_that_is_fast_to_verify() {
        assert_eq!(new_key().unwrap().algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }

    #[test]
    fn certificates_say_who_holds_them() {
        let cluster: ClusterId = "0123456789abcdef".parse().unwrap();
        let other: ClusterId = "fedcba9876543210".parse().unwrap();
        let authority = Authority::create(&cluster).unwrap();
        let (_, request) = request().unwrap();
        let request = request.parse().unwrap();
        let node = der(&authority.issue_node(NodeId(7), &request).unwrap());
        let parsed = X509Certificate::from_der(&node).unwrap().1;
        let names_its_issuer = |extension: &X509Extension<'_>| {
            matches!(extension.parsed_extension(), ParsedExtension::AuthorityKeyIdentifier(_))
        };
        assert!(parsed.extensions().iter().any(names_its_issuer), "strict clients refuse it");
        assert_eq!(authority.ends(), Some(Timestamp(2_208_988_800_000)), "2040-01-01");
        assert_eq!(holder(&cluster, &node), Some(Holder::Node(NodeId(7))));
        assert_eq!(holder(&other, &node), None);
        let admin = der(&authority.issue_admin().unwrap().certificate_pem);
        assert_eq!(holder(&cluster, &admin), Some(Holder::Admin));
    }

    #[test]
    fn a_garbled_request_is_refused() {
        assert!("not a request".parse::<SigningRequest>().is_err());
    }
}
