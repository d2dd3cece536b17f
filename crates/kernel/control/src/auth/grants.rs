//! Checks the tokens of grants against the state of a voter.

use std::time::Duration;

use fleet_client::GrantToken;
use fleet_core::{Rejection, model::Grant};
use fleet_proto::{convert::api::timestamp, error::status};
use fleet_raft::Node;
use fleet_runtime::clock;
use fleet_types::{ClusterId, GrantName};
use http::HeaderValue;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tonic::{Code, Status};

use super::leader_link::LeaderLink;

/// Age of the proof that its state is current, beyond which a voter refuses grants, because it may
/// have missed a revocation.
const PROOF_AGE_MAX: Duration = Duration::from_secs(60);

/// The way back in that every refusal of a credential names.
pub(super) const WAY_BACK: &str = "ask an admin for a new grant; root on a voter can make one with \
    `fleet-cluster access grant NAME --role admin --own-keys`";

/// The only method that takes an invitation.
pub(super) const ACCEPT_INVITATION: &str = "/fleet.v1.GrantService/AcceptInvitation";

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
pub(super) fn check(
    raft: &Node,
    leader: &LeaderLink,
    name: &GrantName,
    hash: &[u8; 32],
) -> Result<Box<Grant>, Status> {
    let grant = check_with_invitations(raft, leader, name, hash)?;
    let subject = [("subject", name.as_str())];
    if grant.invited_until().is_some() {
        let why = "this is an invitation: open its link, or call AcceptInvitation to get the token";
        return Err(status(Code::Unauthenticated, "INVITATION_NOT_ACCEPTED", why, &subject));
    }
    if grant.invitation_sha256 == Some(*hash) {
        let used = Rejection::InvitationUsed(name.clone());
        return Err(status(Code::Unauthenticated, used.reason(), used.to_string(), &subject));
    }
    Ok(grant)
}

/// Like [`check`], and also takes the grant's invitation. A used invitation passes, so that a
/// caller whose answer was lost can repeat its request.
pub(super) fn check_with_invitations(
    raft: &Node,
    leader: &LeaderLink,
    name: &GrantName,
    hash: &[u8; 32],
) -> Result<Box<Grant>, Status> {
    if !leader.was_current_within(PROOF_AGE_MAX) {
        let why = "no leader has confirmed the state of this node for a minute, so it accepts no \
                   grants; root on a voter needs no grant";
        return Err(status(Code::Unavailable, "NO_LEADER", why, &[]));
    }
    let subject = [("subject", name.as_str())];
    let mut known = raft.read(|state| state.grants().get(name).cloned());
    if let Some(grant) = known.as_mut().filter(|it| it.login.is_some()) {
        let is_open = |it| raft.read(|state| state.is_session_open(it, clock::cluster_now()));
        if !grant.session(hash).is_some_and(is_open) {
            let why = format!("the session of {name} has ended: log in again");
            return Err(status(Code::Unauthenticated, "LOGIN_ENDED", why, &subject));
        }
        // The caller's copy names its session, for the audit and for later checks of its streams.
        grant.secret_sha256 = *hash;
    }
    let fits = |known: [u8; 32]| bool::from(known.ct_eq(hash));
    let known = known.filter(|it| fits(it.secret_sha256) || it.invitation_sha256.is_some_and(fits));
    let Some(grant) = known else {
        let why = format!("the token of {name} was revoked, or is wrong: {WAY_BACK}");
        return Err(status(Code::Unauthenticated, "GRANT_REVOKED", why, &subject));
    };
    if grant.is_unconfirmed {
        let why = format!(
            "the grant {name} is off since a restore of the cluster: an admin, or root on a voter \
             with --own-keys, can run `fleet-cluster access confirm {name}`"
        );
        return Err(status(Code::Unauthenticated, "GRANT_UNCONFIRMED", why, &subject));
    }
    if grant.invited_until().is_some_and(|until| until <= clock::cluster_now()) {
        let why = format!("the invitation of {name} has expired: ask the operator for a new one");
        return Err(status(Code::Unauthenticated, "INVITATION_EXPIRED", why, &subject));
    }
    match grant.expires.filter(|_| grant.has_expired(clock::cluster_now())) {
        Some(expires) => {
            let at = prost_types::Timestamp { nanos: 0, ..timestamp(expires) };
            let why = format!("the grant {name} expired at {at}: {WAY_BACK}");
            Err(status(Code::Unauthenticated, "GRANT_EXPIRED", why, &subject))
        }
        None => Ok(grant),
    }
}
