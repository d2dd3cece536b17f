//! Stores the settings of the cluster's domain, and the sessions of people who log in there.

use alloc::vec::Vec;

use fleet_types::{
    GrantName, TokenId,
    limits::{LOGIN_SESSIONS_MAX, PERSON_SESSIONS_MAX},
};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Grant, LoginSession, SitePart, SiteValue},
    rejection::Rejection,
    rules::{RULES_OF_HOST_NAMES, needed_if},
    state::State,
};

/// Sets or removes a part of the domain's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetSite {
    /// The part.
    pub part: SitePart,
    /// The encrypted value; empty to remove the part.
    pub sealed: Vec<u8>,
}

impl Apply for SetSite {
    fn min_rules(&self) -> u32 {
        needed_if(matches!(self.part, SitePart::Host(_)), RULES_OF_HOST_NAMES)
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        state.put_site(SiteValue { part: self.part, sealed: self.sealed.clone(), revision });
        Ok(Outcome::Done(revision))
    }
}

/// Opens a session, or ends the session with the same secret if the given one has expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetLoginSession {
    /// Name of the grant.
    pub grant: GrantName,
    /// Id of the grant, which tells it from a later grant of that name for other people.
    pub grant_id: TokenId,
    /// The session.
    pub session: LoginSession,
}

impl Apply for SetLoginSession {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let unknown = || Rejection::GrantUnknown(self.grant.clone());
        let known = state.grants().get(&self.grant).filter(|it| it.id == self.grant_id);
        let mut grant = Grant::clone(known.ok_or_else(unknown)?);
        let sessions = &mut grant.login.as_mut().ok_or_else(unknown)?.sessions;
        sessions.retain(|it| it.secret_sha256 != self.session.secret_sha256);
        sessions.push(self.session.clone());
        sessions.retain(|it| state.is_session_open(it, context.at));
        // One member of a group must not push out the sessions of the others.
        let is_own = |it: &LoginSession| it.person == self.session.person;
        if sessions.iter().filter(|it| is_own(it)).count() > PERSON_SESSIONS_MAX {
            sessions.remove(sessions.iter().position(is_own).unwrap_or(0));
        } else if sessions.len() > LOGIN_SESSIONS_MAX {
            sessions.remove(0);
        }
        state.put_grant(grant);
        Ok(Outcome::Done(context.revision))
    }
}
