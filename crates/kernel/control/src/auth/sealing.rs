//! Encrypts the values of secrets, so that neither the log nor the state holds them in plain text.
//!
//! Every value has a key of its own, which follows from the name of the secret, random bytes and
//! a key of the voters' [`Keyring`]. As a key encrypts only one value, the nonce can be constant.
//!
//! Fingerprints follow from the cluster's first key, so that a repeated request is recognised after
//! a replacement of the key.

use fleet_core::{
    SealedPlace, SealedValue, Secret, State,
    commands::Resealed,
    model::{BackupTarget, Notifier, SitePart, SiteValue},
};
use fleet_proto::{
    host::Repository,
    storage::{HttpRequest, SiteDomain, StoredCall},
    v1::{BackupCredentials, NotifierTarget},
};
use fleet_types::{AgentId, FleetName, SecretName};
use prost::Message;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::{keyring::Keyring, secrets::derive};

/// Length of the random bytes before an encrypted text or webhook.
const TEXT_SALT_BYTES: usize = 16;

/// An encrypted value.
pub struct Sealed {
    /// Random bytes from which the key of the value is derived.
    pub salt: Vec<u8>,
    /// The encrypted value.
    pub bytes: Vec<u8>,
}

/// The use of a value. A value does not open for another use.
struct Purpose {
    /// Text from which the key of the value is derived, together with the salt.
    label: String,
    /// Associated data of the encryption.
    owner: String,
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl Purpose {
    fn secret(fleet: &FleetName, name: &SecretName, version: u64) -> Self {
        Self {
            label: format!("secret\0{fleet}/{name}"),
            owner: format!("{fleet}/{name}\0{version}"),
        }
    }

    fn credentials(location: &str) -> Self {
        Self { label: "credentials of backups".into(), owner: location.into() }
    }

    fn notifier() -> Self {
        Self { label: "target of a notifier".into(), owner: String::new() }
    }

    fn site(part: SitePart) -> Self {
        Self { label: format!("site\0{}", part.as_str()), owner: String::new() }
    }

    fn text(fleet: &str) -> Self {
        Self { label: "text of a task".into(), owner: fleet.into() }
    }

    fn webhook(agent: &AgentId) -> Self {
        Self { label: format!("webhook\0{agent}"), owner: String::new() }
    }

    fn guest() -> Self {
        Self { label: "id of a guest".into(), owner: String::new() }
    }

    fn key(&self, root: &[u8; 32], salt: &[u8]) -> LessSafeKey {
        let key: [u8; 32] = derive(root, &format!("{}\0{}", self.label, const_hex::encode(salt)));
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("32 bytes are a key"))
    }

    fn encrypt(&self, root: &[u8; 32], salt: &[u8], mut bytes: Vec<u8>) -> Vec<u8> {
        self.key(root, salt)
            .seal_in_place_append_tag(nonce(), Aad::from(&self.owner), &mut bytes)
            .expect("the value is short");
        bytes
    }

    fn decrypt(&self, root: &[u8; 32], salt: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut bytes: Vec<u8> = sealed.to_vec();
        let key: LessSafeKey = self.key(root, salt);
        Some(key.open_in_place(nonce(), Aad::from(&self.owner), &mut bytes).ok()?.to_vec())
    }

    fn seal(&self, keys: &Keyring, value: Vec<u8>) -> Sealed {
        let salt: Vec<u8> = rand::random::<[u8; 32]>().to_vec();
        Sealed { bytes: self.encrypt(&keys.current(), &salt, value), salt }
    }

    fn open(&self, keys: &Keyring, salt: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        keys.all().iter().find_map(|root| self.decrypt(root, salt, sealed))
    }

    /// Returns the salt, followed by the encrypted value.
    fn seal_with_salt(&self, keys: &Keyring, value: Vec<u8>) -> Vec<u8> {
        let salt: [u8; TEXT_SALT_BYTES] = rand::random();
        [&salt[..], &self.encrypt(&keys.current(), &salt, value)].concat()
    }

    fn open_with_salt(&self, keys: &Keyring, sealed: &[u8]) -> Option<Vec<u8>> {
        let (salt, bytes) = sealed.split_at_checked(TEXT_SALT_BYTES)?;
        self.open(keys, salt, bytes)
    }
}

/// The result of [`reseal`].
pub enum Resealing {
    /// The value has the current key already.
    Current,
    /// No key decrypts the value.
    Unreadable,
    /// The value under the current key.
    Done(Resealed),
}

/// Encrypts a stored value with the current key.
///
/// The salt stays, because it also identifies a notifier. The derived key is new nevertheless.
pub fn reseal(keys: &Keyring, place: SealedPlace, value: &SealedValue<'_>) -> Resealing {
    let (purpose, prefix_bytes): (Purpose, usize) = match &place {
        SealedPlace::Secret(fleet, name, version) => (Purpose::secret(fleet, name, *version), 0),
        SealedPlace::BackupTarget => (Purpose::credentials(value.owner), 0),
        SealedPlace::Notifier(_) => (Purpose::notifier(), 0),
        SealedPlace::Schedule(_) | SealedPlace::Text(_) => {
            (Purpose::text(value.owner), TEXT_SALT_BYTES)
        }
        SealedPlace::Site(part) => (Purpose::site(*part), TEXT_SALT_BYTES),
        SealedPlace::Webhook(agent, _) => (Purpose::webhook(agent), TEXT_SALT_BYTES),
    };
    let Some((prefix, bytes)) = value.bytes.split_at_checked(prefix_bytes) else {
        return Resealing::Unreadable;
    };
    let salt: &[u8] = if prefix.is_empty() { value.salt } else { prefix };
    let current: [u8; 32] = keys.current();
    if purpose.decrypt(&current, salt, bytes).is_some() {
        return Resealing::Current;
    }
    let Some(plain) = purpose.open(keys, salt, bytes) else { return Resealing::Unreadable };
    let previous_tag: Vec<u8> = bytes[plain.len()..].to_vec();
    let sealed: Vec<u8> = [prefix, &purpose.encrypt(&current, salt, plain)].concat();
    Resealing::Done(Resealed { place, previous_tag, sealed })
}

/// Encrypts a value. `version` is the number that the value will have.
pub fn seal(
    keys: &Keyring,
    fleet: &FleetName,
    name: &SecretName,
    version: u64,
    value: &str,
) -> Sealed {
    Purpose::secret(fleet, name, version).seal(keys, value.into())
}

/// Returns the value of a secret; none if the value was encrypted under another key, or was
/// changed.
pub fn open(keys: &Keyring, secret: &Secret) -> Option<String> {
    let Secret { fleet, name, version, salt, sealed, .. } = secret;
    String::from_utf8(Purpose::secret(fleet, name, *version).open(keys, salt, sealed)?).ok()
}

/// Encrypts the id of a protected guest under the fleet's key for guests.
///
/// That key never changes, so a restore can take such an id over from a later backup.
pub fn seal_guest(erasure_key: &[u8; 32], guest: &str) -> Vec<u8> {
    let salt: [u8; TEXT_SALT_BYTES] = rand::random();
    [&salt[..], &Purpose::guest().encrypt(erasure_key, &salt, guest.into())].concat()
}

/// Returns the id that [`seal_guest`] has encrypted; none for other bytes.
pub fn open_guest(erasure_key: &[u8; 32], sealed: &[u8]) -> Option<String> {
    let (salt, bytes) = sealed.split_at_checked(TEXT_SALT_BYTES)?;
    String::from_utf8(Purpose::guest().decrypt(erasure_key, salt, bytes)?).ok()
}

/// Returns a number that identifies a request to set a value.
///
/// The log holds this number. From a plain hash, somebody who can read the log could guess a short
/// value.
pub fn fingerprint(root: &[u8; 32], fleet: &FleetName, name: &SecretName, value: &str) -> u64 {
    let hash = derive(root, &format!("request for a secret\0{fleet}/{name}\0{value}"));
    u64::from_be_bytes(*hash.first_chunk().expect("32 bytes"))
}

/// The operator's consent to a target, which is stored behind the target's `BackupCredentials`.
///
/// Each of the two messages skips the fields of the other, so release 0.7.0 opens the credentials.
#[derive(prost::Message)]
struct Consent {
    #[prost(bool, tag = "1000")]
    allows_own_disk: bool,
}

/// Encrypts the credentials for the backups at `location`, and whether that location may lie on a
/// voter's own disk. They open for no other location.
pub fn seal_credentials(
    keys: &Keyring,
    location: &str,
    value: &BackupCredentials,
    allows_own_disk: bool,
) -> Sealed {
    let consent: Vec<u8> = Consent { allows_own_disk }.encode_to_vec();
    Purpose::credentials(location).seal(keys, [value.encode_to_vec(), consent].concat())
}

/// Returns whether the operator has accepted that the target lies on a voter's own disk.
pub fn allows_own_disk(keys: &Keyring, target: &BackupTarget) -> bool {
    let opened = Purpose::credentials(&target.location).open(keys, &target.salt, &target.sealed);
    opened.is_some_and(|bytes| Consent::decode(&*bytes).is_ok_and(|it| it.allows_own_disk))
}

/// Returns a stand-in for credentials in a request, because the log holds a hash of each request.
/// From a plain hash, somebody who can read the log could guess a short password.
pub fn hide_credentials(root: &[u8; 32], value: &BackupCredentials) -> BackupCredentials {
    let value = const_hex::encode(value.encode_to_vec());
    let hash = derive(root, &format!("request for a target\0{value}"));
    BackupCredentials { password: const_hex::encode(hash), ..BackupCredentials::default() }
}

/// Returns the repository of a target with its credentials; none if they do not open.
pub fn open_repository(keys: &Keyring, target: &BackupTarget) -> Option<Repository> {
    let opened: Vec<u8> =
        Purpose::credentials(&target.location).open(keys, &target.salt, &target.sealed)?;
    let credentials = BackupCredentials::decode(&*opened).ok()?;
    Some(Repository { location: target.location.clone(), credentials: Some(credentials) })
}

/// Encrypts the target of a notifier.
pub fn seal_target(keys: &Keyring, target: &NotifierTarget) -> Sealed {
    Purpose::notifier().seal(keys, target.encode_to_vec())
}

/// Returns the target of a notifier; none if it does not open.
pub fn open_target(keys: &Keyring, notifier: &Notifier) -> Option<NotifierTarget> {
    NotifierTarget::decode(&*Purpose::notifier().open(keys, &notifier.salt, &notifier.sealed)?).ok()
}

/// Returns a stand-in for a target in a request, like [`hide_credentials`].
pub fn hide_target(root: &[u8; 32], target: &NotifierTarget) -> NotifierTarget {
    let value = const_hex::encode(target.encode_to_vec());
    let hash = derive(root, &format!("request for a notifier\0{value}"));
    NotifierTarget { url: const_hex::encode(hash), ..NotifierTarget::default() }
}

/// Encrypts a part of the domain's settings.
pub fn seal_site(keys: &Keyring, part: SitePart, value: &impl Message) -> Vec<u8> {
    Purpose::site(part).seal_with_salt(keys, value.encode_to_vec())
}

/// Returns a part of the domain's settings; none if it does not open.
pub fn open_site<T: Message + Default>(keys: &Keyring, value: &SiteValue) -> Option<T> {
    T::decode(&*Purpose::site(value.part).open_with_salt(keys, &value.sealed)?).ok()
}

/// Returns the host at which the cluster serves the owners' page.
pub fn page_host(keys: &Keyring, state: &State) -> Option<String> {
    let domain: SiteDomain = open_site(keys, state.site(SitePart::Domain)?)?;
    (!domain.without_management).then_some(domain.host)
}

/// Encrypts a prompt or a result. The text opens for no other fleet.
pub fn seal_text(keys: &Keyring, fleet: &FleetName, text: &str) -> Vec<u8> {
    Purpose::text(fleet.as_str()).seal_with_salt(keys, text.into())
}

/// Returns a prompt or a result; none if the text does not open.
pub fn open_text(keys: &Keyring, fleet: &FleetName, sealed: &[u8]) -> Option<String> {
    String::from_utf8(Purpose::text(fleet.as_str()).open_with_salt(keys, sealed)?).ok()
}

/// Encrypts the call of a tool, which its task has in place of a prompt.
pub fn seal_call(keys: &Keyring, fleet: &FleetName, call: &StoredCall) -> Vec<u8> {
    Purpose::text(fleet.as_str()).seal_with_salt(keys, call.encode_to_vec())
}

/// Returns a stored call; none if it does not open.
pub fn open_call(keys: &Keyring, fleet: &FleetName, sealed: &[u8]) -> Option<StoredCall> {
    StoredCall::decode(&*Purpose::text(fleet.as_str()).open_with_salt(keys, sealed)?).ok()
}

/// Encrypts a webhook. The request opens for no other agent.
pub fn seal_webhook(keys: &Keyring, agent: &AgentId, request: &HttpRequest) -> Vec<u8> {
    Purpose::webhook(agent).seal_with_salt(keys, request.encode_to_vec())
}

/// Returns a stored webhook; none if the request does not open.
pub fn open_webhook(keys: &Keyring, agent: &AgentId, sealed: &[u8]) -> Option<HttpRequest> {
    HttpRequest::decode(&*Purpose::webhook(agent).open_with_salt(keys, sealed)?).ok()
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
        let Sealed { salt, bytes: sealed } = seal(&Keyring::new(ROOT), &fleet, &name, 3, value);
        let (set, revision) = (Timestamp(1), Revision(1));
        Secret { fleet, name, version: 3, salt, sealed, set, revision, earlier: Vec::new() }
    }

    #[test]
    fn a_value_opens_only_under_its_key_name_and_number() {
        let secret = sealed("sk-1234");
        assert_eq!(open(&Keyring::new(ROOT), &secret).as_deref(), Some("sk-1234"));
        assert_ne!(secret.sealed, sealed("sk-1234").sealed, "equal values look different");
        assert_eq!(open(&Keyring::new([8; 32]), &secret), None);
        let others = [
            Secret { name: "other".parse().unwrap(), ..secret.clone() },
            Secret { fleet: "other".parse().unwrap(), ..secret.clone() },
            Secret { version: 2, ..secret.clone() },
        ];
        for other in others {
            assert_eq!(open(&Keyring::new(ROOT), &other), None, "{other:?}");
        }
    }

    #[test]
    fn a_value_with_a_changed_byte_is_refused() {
        let secret = sealed("sk-1234");
        for at in 0..secret.sealed.len() {
            let mut changed = secret.clone();
            changed.sealed[at] ^= 1;
            assert_eq!(open(&Keyring::new(ROOT), &changed), None, "byte {at}");
        }
        for at in 0..secret.salt.len() {
            let mut changed = secret.clone();
            changed.salt[at] ^= 1;
            assert_eq!(open(&Keyring::new(ROOT), &changed), None, "byte {at} of the salt");
        }
        let mut short = secret;
        short.sealed.truncate(5);
        assert_eq!(open(&Keyring::new(ROOT), &short), None);
    }

    #[test]
    fn credentials_open_only_under_their_key_and_for_their_location() {
        let credentials = BackupCredentials { password: "hunter22".into(), ..Default::default() };
        let Sealed { salt, bytes: sealed } =
            seal_credentials(&Keyring::new(ROOT), "/a", &credentials, true);
        let target = BackupTarget { location: "/a".into(), salt, sealed, ..Default::default() };
        assert!(allows_own_disk(&Keyring::new(ROOT), &target));
        assert_eq!(
            open_repository(&Keyring::new(ROOT), &target).unwrap().credentials,
            Some(credentials)
        );
        assert_eq!(open_repository(&Keyring::new([8; 32]), &target), None);
        assert_eq!(
            open_repository(&Keyring::new(ROOT), &BackupTarget { location: "/b".into(), ..target }),
            None
        );
    }

    #[test]
    fn the_stored_form_of_credentials_with_a_ca_stays_what_it_is() {
        let credentials = BackupCredentials::decode(&b"\x0a\x03tea\x3a\x03pem"[..]).unwrap();
        assert_eq!([credentials.password, credentials.s3_ca], ["tea", "pem"]);
    }

    #[test]
    fn the_stored_form_of_the_consent_stays_what_it_is() {
        assert!(!Consent::decode(&b"\x0a\x03tea"[..]).unwrap().allows_own_disk);
        assert!(Consent::decode(&b"\x0a\x03tea\xc0\x3e\x01"[..]).unwrap().allows_own_disk);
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
