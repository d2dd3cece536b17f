//! Creates and revokes grants, ends the certificates of operators, and records an access.

use alloc::vec::Vec;

use fleet_types::{GrantName, TokenId, limits::GRANTS_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::Grant,
    rejection::Rejection,
    rules::{RULES_OF_GRANTS, RULES_OF_LIVES, RULES_OF_PROTECTIONS, needed_if},
    state::State,
};

/// Time for which an expired grant stays, so that its holder learns why calls fail, in
/// milliseconds.
const EXPIRED_KEPT_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// Refuses a command while a node would not check tokens, or would trust every other node.
fn check_nodes(state: &State) -> Result<(), Rejection> {
    state.node_before_rules(RULES_OF_GRANTS).map_or(Ok(()), |node| Err(Rejection::TooOld(node)))
}

/// Creates a grant, which replaces an expired grant of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateGrant {
    /// The grant. The command sets its times and its space.
    pub grant: Grant,
    /// Lifetime in milliseconds; 0 for no end.
    pub ttl_ms: u64,
    /// True if the grant replaces the grant of its name, and keeps its tasks and sessions.
    pub renews: bool,
}

impl Apply for CreateGrant {
    fn min_rules(&self) -> u32 {
        needed_if(self.renews || self.grant.provisioning.is_some(), RULES_OF_LIVES)
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { rules, revision, at } = context;
        check_nodes(state)?;
        let name = &self.grant.name;
        let space = match state.grants().get(name) {
            Some(known) if self.renews => known.space.clone(),
            None if self.renews => return Err(Rejection::GrantUnknown(name.clone())),
            Some(known) if !known.has_expired(at) => {
                return Err(Rejection::GrantExists(name.clone()));
            }
            _ => (rules >= RULES_OF_LIVES).then(|| self.grant.id.clone()),
        };
        let is_spent = |grant: &Grant| {
            grant.name == *name || grant.expires.is_some_and(|it| it.plus_ms(EXPIRED_KEPT_MS) <= at)
        };
        let spent = state.grants().values().filter(|grant| is_spent(grant));
        let spent: Vec<GrantName> = spent.map(|grant| grant.name.clone()).collect();
        if state.grants().len() - spent.len() >= GRANTS_MAX {
            return Err(Rejection::LimitReached { what: "grants", limit: GRANTS_MAX });
        }
        // One removal makes room for the new grant, and later commands remove the others.
        for name in spent.iter().take(state.allowance().max(1)) {
            state.spend(1);
            state.remove_grant(name);
        }
        let expires = (self.ttl_ms > 0).then(|| at.plus_ms(self.ttl_ms));
        state.put_grant(Grant { space, expires, created: at, ..self.grant.clone() });
        Ok(Outcome::Done(revision))
    }
}

/// Replaces the secret of an open invitation, so that the invitation works once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptInvitation {
    /// Name of the grant.
    pub name: GrantName,
    /// Id of the grant, because a later grant may have the same name.
    pub id: TokenId,
    /// SHA-256 of the new secret.
    pub secret_sha256: [u8; 32],
}

impl Apply for AcceptInvitation {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let grant = state.grants().get(&self.name).filter(|it| it.id == self.id);
        let grant = grant.ok_or_else(|| Rejection::GrantUnknown(self.name.clone()))?;
        if grant.invited_until().is_none() || grant.secret_sha256 == self.secret_sha256 {
            return Err(Rejection::InvitationUsed(self.name.clone()));
        }
        state.put_grant(Grant { secret_sha256: self.secret_sha256, ..Grant::clone(grant) });
        Ok(Outcome::Done(context.revision))
    }
}

/// Revokes a grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokeGrant {
    /// Name of the grant.
    pub name: GrantName,
}

impl Apply for RevokeGrant {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.remove_grant(&self.name).ok_or_else(|| Rejection::GrantUnknown(self.name.clone()))?;
        Ok(Outcome::Done(context.revision))
    }
}

/// Lets a grant work again after a restore of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfirmGrant {
    /// Name of the grant.
    pub name: GrantName,
}

impl Apply for ConfirmGrant {
    fn min_rules(&self) -> u32 {
        RULES_OF_PROTECTIONS
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let grant = state.grants().get(&self.name);
        let grant = grant.ok_or_else(|| Rejection::GrantUnknown(self.name.clone()))?;
        state.put_grant(Grant { is_unconfirmed: false, ..Grant::clone(grant) });
        Ok(Outcome::Done(context.revision))
    }
}

/// Refuses the certificates of operators from now on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndCertificates;

impl Apply for EndCertificates {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        check_nodes(state)?;
        let mut cluster = state.cluster().ok_or(Rejection::NoCluster)?.clone();
        cluster.certificates_ended.get_or_insert(context.at);
        cluster.revision = context.revision;
        state.put_cluster(cluster);
        Ok(Outcome::Done(context.revision))
    }
}

/// Changes nothing, so that only the note of its command takes effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordAccess;

impl Apply for RecordAccess {
    fn apply(&self, _: &mut State, context: Context) -> Result<Outcome, Rejection> {
        Ok(Outcome::Done(context.revision))
    }
}
