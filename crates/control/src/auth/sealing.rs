//! Encrypts the values of secrets, so that neither the log nor the state holds them in plain text.
//!
//! Every value has a key of its own, which follows from the name of the secret, random bytes and
//! the key that only voters hold. As a key encrypts only one value, the nonce can be constant.

use fleet_core::{
    Secret,
    model::{BackupTarget, Notifier},
};
use fleet_proto::{
    host::Repository,
    storage::HttpRequest,
    v1::{BackupCredentials, NotifierTarget},
};
use fleet_types::{AgentId, FleetName, SecretName};
use prost::Message;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::secrets::derive;

/// An encrypted value.
pub struct Sealed {
    /// Random bytes from which the key of the value is derived.
    pub salt: Vec<u8>,
    /// The encrypted value.
    pub bytes: Vec<u8>,
}

fn value_key(root: &[u8; 32], fleet: &FleetName, name: &SecretName, salt: &[u8]) -> LessSafeKey {
    let salt = const_hex::encode(salt);
    let key = derive(root, &format!("secret\0{fleet}/{name}\0{salt}"));
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("32 bytes are a key"))
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

/// Returns the data that a value belongs to. A value does not open under another name or number.
fn belongs_to(fleet: &FleetName, name: &SecretName, version: u64) -> Aad<String> {
    Aad::from(format!("{fleet}/{name}\0{version}"))
}

/// Encrypts a value. `version` is the number that the value will have.
pub fn seal(
    root: &[u8; 32],
    fleet: &FleetName,
    name: &SecretName,
    version: u64,
    value: &str,
) -> Sealed {
    let salt = rand::random::<[u8; 32]>().to_vec();
    let mut bytes = value.as_bytes().to_vec();
    let key = value_key(root, fleet, name, &salt);
    key.seal_in_place_append_tag(nonce(), belongs_to(fleet, name, version), &mut bytes)
        .expect("the value is short");
    Sealed { salt, bytes }
}

/// Returns the value of a secret; none if the value was encrypted under another key, or was
/// changed.
pub fn open(root: &[u8; 32], secret: &Secret) -> Option<String> {
    let Secret { fleet, name, version, salt, .. } = secret;
    let mut bytes = secret.sealed.clone();
    let key = value_key(root, fleet, name, salt);
    let value = key.open_in_place(nonce(), belongs_to(fleet, name, *version), &mut bytes).ok()?;
    String::from_utf8(value.to_vec()).ok()
}

/// Returns a number that identifies a request to set a value.
///
/// The log holds this number. From a plain hash, somebody who can read the log could guess a short
/// value.
pub fn fingerprint(root: &[u8; 32], fleet: &FleetName, name: &SecretName, value: &str) -> u64 {
    let hash = derive(root, &format!("request for a secret\0{fleet}/{name}\0{value}"));
    u64::from_be_bytes(*hash.first_chunk().expect("32 bytes"))
}

fn credentials_key(root: &[u8; 32], salt: &[u8]) -> LessSafeKey {
    let key = derive(root, &format!("credentials of backups\0{}", const_hex::encode(salt)));
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("32 bytes are a key"))
}

/// Encrypts the credentials for the backups at `location`. They open for no other location.
pub fn seal_credentials(root: &[u8; 32], location: &str, value: &BackupCredentials) -> Sealed {
    let salt = rand::random::<[u8; 32]>().to_vec();
    let mut bytes = value.encode_to_vec();
    credentials_key(root, &salt)
        .seal_in_place_append_tag(nonce(), Aad::from(location), &mut bytes)
        .expect("the credentials are short");
    Sealed { salt, bytes }
}

/// Returns a stand-in for credentials in a request, because the log holds a hash of each request.
/// From a plain hash, somebody who can read the log could guess a short password.
pub fn hide_credentials(root: &[u8; 32], value: &BackupCredentials) -> BackupCredentials {
    let value = const_hex::encode(value.encode_to_vec());
    let hash = derive(root, &format!("request for a target\0{value}"));
    BackupCredentials { password: const_hex::encode(hash), ..BackupCredentials::default() }
}

/// Returns the repository of a target with its credentials; none if they do not open.
pub fn open_repository(root: &[u8; 32], target: &BackupTarget) -> Option<Repository> {
    let mut bytes = target.sealed.clone();
    let key = credentials_key(root, &target.salt);
    let opened = key.open_in_place(nonce(), Aad::from(&target.location), &mut bytes).ok()?;
    let credentials = BackupCredentials::decode(&*opened).ok()?;
    Some(Repository { location: target.location.clone(), credentials: Some(credentials) })
}

fn target_key(root: &[u8; 32], salt: &[u8]) -> LessSafeKey {
    let key = derive(root, &format!("target of a notifier\0{}", const_hex::encode(salt)));
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("32 bytes are a key"))
}

/// Encrypts the target of a notifier.
pub fn seal_target(root: &[u8; 32], target: &NotifierTarget) -> Sealed {
    let salt = rand::random::<[u8; 32]>().to_vec();
    let mut bytes = target.encode_to_vec();
    target_key(root, &salt)
        .seal_in_place_append_tag(nonce(), Aad::empty(), &mut bytes)
        .expect("the target is short");
    Sealed { salt, bytes }
}

/// Returns the target of a notifier; none if it does not open.
pub fn open_target(root: &[u8; 32], notifier: &Notifier) -> Option<NotifierTarget> {
    let mut bytes = notifier.sealed.clone();
    let opened = target_key(root, &notifier.salt).open_in_place(nonce(), Aad::empty(), &mut bytes);
    NotifierTarget::decode(&*opened.ok()?).ok()
}

/// Returns a stand-in for a target in a request, like [`hide_credentials`].
pub fn hide_target(root: &[u8; 32], target: &NotifierTarget) -> NotifierTarget {
    let value = const_hex::encode(target.encode_to_vec());
    let hash = derive(root, &format!("request for a notifier\0{value}"));
    NotifierTarget { url: const_hex::encode(hash), ..NotifierTarget::default() }
}

/// Length of the random bytes before an encrypted text of a task.
const TEXT_SALT_BYTES: usize = 16;

fn text_key(root: &[u8; 32], salt: &[u8]) -> LessSafeKey {
    let key = derive(root, &format!("text of a task\0{}", const_hex::encode(salt)));
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("32 bytes are a key"))
}

/// Encrypts a prompt or a result. The text opens for no other fleet.
pub fn seal_text(root: &[u8; 32], fleet: &FleetName, text: &str) -> Vec<u8> {
    let salt = rand::random::<[u8; TEXT_SALT_BYTES]>();
    let mut bytes = text.as_bytes().to_vec();
    text_key(root, &salt)
        .seal_in_place_append_tag(nonce(), Aad::from(fleet.as_str()), &mut bytes)
        .expect("the text is short");
    [&salt[..], &bytes].concat()
}

/// Returns a prompt or a result; none if the text does not open.
pub fn open_text(root: &[u8; 32], fleet: &FleetName, sealed: &[u8]) -> Option<String> {
    let (salt, bytes) = sealed.split_at_checked(TEXT_SALT_BYTES)?;
    let mut bytes = bytes.to_vec();
    let text = text_key(root, salt).open_in_place(nonce(), Aad::from(fleet.as_str()), &mut bytes);
    String::from_utf8(text.ok()?.to_vec()).ok()
}

fn webhook_key(root: &[u8; 32], agent: &AgentId, salt: &[u8]) -> LessSafeKey {
    let key: [u8; 32] = derive(root, &format!("webhook\0{agent}\0{}", const_hex::encode(salt)));
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("32 bytes are a key"))
}

/// Encrypts a webhook. The request opens for no other agent.
pub fn seal_webhook(root: &[u8; 32], agent: &AgentId, request: &HttpRequest) -> Vec<u8> {
    let salt: [u8; TEXT_SALT_BYTES] = rand::random();
    let mut bytes: Vec<u8> = request.encode_to_vec();
    webhook_key(root, agent, &salt)
        .seal_in_place_append_tag(nonce(), Aad::empty(), &mut bytes)
        .expect("the request is short");
    [&salt[..], &bytes].concat()
}

/// Returns a stored webhook; none if the request does not open.
pub fn open_webhook(root: &[u8; 32], agent: &AgentId, sealed: &[u8]) -> Option<HttpRequest> {
    let (salt, bytes) = sealed.split_at_checked(TEXT_SALT_BYTES)?;
    let mut bytes: Vec<u8> = bytes.to_vec();
    let key: LessSafeKey = webhook_key(root, agent, salt);
    HttpRequest::decode(&*key.open_in_place(nonce(), Aad::empty(), &mut bytes).ok()?).ok()
}

/// Returns a number that identifies `content`, and from which a reader of the log cannot guess it.
pub fn keyed_number(root: &[u8; 32], content: &[u8]) -> u64 {
    let hash = const_hex::encode(ring::digest::digest(&ring::digest::SHA256, content));
    let number = derive(root, &format!("number for a task\0{hash}"));
    u64::from_be_bytes(*number.first_chunk().expect("32 bytes"))
}

#[cfg(test)]
mod tests {
    use fleet_types::{Revision, Timestamp};

    use super::*;

    const ROOT: [u8; 32] = [7; 32];

    fn sealed(value: &str) -> Secret {
        let (fleet, name) = ("shop".parse().unwrap(), "openai".parse().unwrap());
        let Sealed { salt, bytes: sealed } = seal(&ROOT, &fleet, &name, 3, value);
        let (set, revision) = (Timestamp(1), Revision(1));
        Secret { fleet, name, version: 3, salt, sealed, set, revision, earlier: Vec::new() }
    }

    #[test]
    fn a_value_opens_only_under_its_key_name_and_number() {
        let secret = sealed("sk-1234");
        assert_eq!(open(&ROOT, &secret).as_deref(), Some("sk-1234"));
        assert_ne!(secret.sealed, sealed("sk-1234").sealed, "equal values look different");
        assert_eq!(open(&[8; 32], &secret), None);
        let others = [
            Secret { name: "other".parse().unwrap(), ..secret.clone() },
            Secret { fleet: "other".parse().unwrap(), ..secret.clone() },
            Secret { version: 2, ..secret.clone() },
        ];
        for other in others {
            assert_eq!(open(&ROOT, &other), None, "{other:?}");
        }
    }

    #[test]
    fn a_value_with_a_changed_byte_is_refused() {
        let secret = sealed("sk-1234");
        for at in 0..secret.sealed.len() {
            let mut changed = secret.clone();
            changed.sealed[at] ^= 1;
            assert_eq!(open(&ROOT, &changed), None, "byte {at}");
        }
        for at in 0..secret.salt.len() {
            let mut changed = secret.clone();
            changed.salt[at] ^= 1;
            assert_eq!(open(&ROOT, &changed), None, "byte {at} of the salt");
        }
        let mut short = secret;
        short.sealed.truncate(5);
        assert_eq!(open(&ROOT, &short), None);
    }

    #[test]
    fn credentials_open_only_under_their_key_and_for_their_location() {
        let credentials = BackupCredentials { password: "hunter22".into(), ..Default::default() };
        let Sealed { salt, bytes: sealed } = seal_credentials(&ROOT, "/a", &credentials);
        let target = BackupTarget { location: "/a".into(), salt, sealed, ..Default::default() };
        assert_eq!(open_repository(&ROOT, &target).unwrap().credentials, Some(credentials));
        assert_eq!(open_repository(&[8; 32], &target), None);
        assert_eq!(open_repository(&ROOT, &BackupTarget { location: "/b".into(), ..target }), None);
    }

    #[test]
    fn the_fingerprint_of_a_request_depends_on_the_key() {
        let (fleet, name) = ("shop".parse().unwrap(), "openai".parse().unwrap());
        let of = |root: u8, value| fingerprint(&[root; 32], &fleet, &name, value);
        assert_eq!(of(1, "a"), of(1, "a"));
        assert_ne!(of(1, "a"), of(1, "b"));
        assert_ne!(of(1, "a"), of(2, "a"));
    }
}
