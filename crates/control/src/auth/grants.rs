//! Checks the tokens of grants against the state of a voter.

use std::time::Duration;

use fleet_client::GrantToken;
use fleet_core::model::Grant;
use fleet_proto::{convert::api::timestamp, error::status};
use fleet_raft::Node;
use fleet_runtime::clock;
use fleet_types::{ClusterId, GrantName};
use http::HeaderValue;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tonic::{Code, Status};

/// Time without word from a leader after which a voter refuses grants, because the voter may have
/// missed a revocation.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The way back in that every refusal of a credential names.
pub(super) const WAY_BACK: &str = "ask an admin for a new grant; root on a voter can make one with \
    `fleet-cluster access grant NAME --role admin --own-keys`";

/// Reads the header `authorization`. No refusal repeats a part of the secret.
pub(super) fn parse(header: &HeaderValue, cluster: &ClusterId) -> Result<GrantToken, Status> {
    let invalid = |why: String| status(Code::Unauthenticated, "GRANT_TOKEN_INVALID", why, &[]);
    let parts = header.to_str().ok().and_then(|text| text.split_once(' '));
    let Some((_, text)) = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) else {
        return Err(invalid("authorization: write `Bearer TOKEN`".into()));
    };
    let token: GrantToken =
        text.parse().map_err(|error| invalid(format!("authorization: {error}")))?;
    if token.cluster != *cluster {
        let other = &token.cluster;
        let why = format!(
            "the token is of cluster {other}, and this is cluster {cluster}: use a token of this one"
        );
        return Err(invalid(why));
    }
    Ok(token)
}

/// Returns the hash of a token's secret, as the state has it.
pub(super) fn hash(token: &GrantToken) -> [u8; 32] {
    Sha256::digest(token.secret).into()
}

/// Returns the grant with a name and the hash of a secret, as far as this voter knows.
pub(super) fn check(raft: &Node, name: &GrantName, hash: &[u8; 32]) -> Result<Box<Grant>, Status> {
    if raft.since_leader() > SILENCE_MAX {
        let why = "this node has heard from no leader for a minute, so it accepts no grants; root on \
                   a voter needs no grant";
        return Err(status(Code::Unavailable, "NO_LEADER", why, &[]));
    }
    let subject = [("subject", name.as_str())];
    let known = raft.read(|state| state.grants().get(name).cloned());
    let Some(grant) = known.filter(|grant| grant.secret_sha256.ct_eq(hash).into()) else {
        let why = format!("the token of {name} was revoked, or is wrong: {WAY_BACK}");
        return Err(status(Code::Unauthenticated, "GRANT_REVOKED", why, &subject));
    };
    match grant.expires.filter(|_| grant.has_expired(clock::now())) {
        Some(expires) => {
            let at = prost_types::Timestamp { nanos: 0, ..timestamp(expires) };
            let why = format!("the grant {name} expired at {at}: {WAY_BACK}");
            Err(status(Code::Unauthenticated, "GRANT_EXPIRED", why, &subject))
        }
        None => Ok(grant),
    }
}
