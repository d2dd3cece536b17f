//! The secrets of voters, and the message in which a new voter receives them.

use fleet_proto::v1;

use crate::auth::keyring::Keyring;

/// The secrets that only voters hold.
#[derive(Clone)]
pub struct VoterSecrets {
    /// The CA's private key, PEM.
    pub ca_key_pem: String,
    /// Key from which agents' gateway tokens are derived.
    pub agent_token_key: [u8; 32],
    /// Keys that encrypt secrets.
    pub sealing: Keyring,
}

impl VoterSecrets {
    /// Returns the secrets of a new cluster.
    pub fn new(ca_key_pem: String, agent_token_key: [u8; 32]) -> Self {
        Self { ca_key_pem, agent_token_key, sealing: Keyring::new(agent_token_key) }
    }

    /// Returns a copy that a replacement of the key does not change.
    #[must_use]
    pub fn snapshot(&self) -> Self {
        Self { sealing: self.sealing.snapshot(), ..self.clone() }
    }

    /// Converts the secrets to the message that a new voter receives.
    pub fn to_wire(&self) -> v1::VoterSecrets {
        v1::VoterSecrets {
            ca_key_pem: self.ca_key_pem.clone(),
            agent_token_key: const_hex::encode(self.agent_token_key),
            sealing_keys: self.sealing.to_wire(),
        }
    }

    /// Reads the secrets from that message; none when they are malformed.
    pub fn from_wire(secrets: v1::VoterSecrets) -> Option<Self> {
        let agent_token_key = const_hex::decode_to_array(secrets.agent_token_key).ok()?;
        let sealing: Keyring = Keyring::from_wire(agent_token_key, &secrets.sealing_keys)?;
        Some(Self { ca_key_pem: secrets.ca_key_pem, agent_token_key, sealing })
    }
}
