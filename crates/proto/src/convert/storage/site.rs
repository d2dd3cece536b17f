//! Converts the settings of the cluster's domain, and the logins of grants.

use fleet_core::{
    commands::{SetLoginSession, SetSite},
    model::{GrantLogin, LoginSession, LoginSubject, SitePart, SiteValue},
};
use fleet_types::{Revision, Timestamp};

use super::{Malformed, Result, hash, parse};
use crate::storage as wire;

pub(super) fn get_part(name: &str, number: u64) -> Result<SitePart> {
    let part =
        SitePart::ALL.into_iter().chain([SitePart::Host(number)]).find(|it| it.as_str() == name);
    part.ok_or(Malformed::Field("part of the domain's settings"))
}

pub(super) fn put_value(value: &SiteValue) -> wire::SiteRecord {
    let SiteValue { part, sealed, revision } = value.clone();
    wire::SiteRecord {
        part: part.as_str().into(),
        sealed,
        revision: revision.0,
        number: part.number(),
    }
}

pub(super) fn get_value(value: wire::SiteRecord) -> Result<SiteValue> {
    let wire::SiteRecord { part, sealed, revision, number } = value;
    Ok(SiteValue { part: get_part(&part, number)?, sealed, revision: Revision(revision) })
}

pub(super) fn put_set(set: &SetSite) -> wire::SiteRecord {
    put_value(&SiteValue { part: set.part, sealed: set.sealed.clone(), revision: Revision(0) })
}

pub(super) fn get_set(set: wire::SiteRecord) -> Result<SetSite> {
    Ok(SetSite { part: get_part(&set.part, set.number)?, sealed: set.sealed })
}

fn put_session(session: &LoginSession) -> wire::LoginSession {
    wire::LoginSession {
        secret_sha256: session.secret_sha256.to_vec(),
        person: session.person.clone(),
        expires_ms: session.expires.0,
        provider_revision: session.provider.0,
    }
}

fn get_session(session: wire::LoginSession) -> Result<LoginSession> {
    Ok(LoginSession {
        secret_sha256: hash(&session.secret_sha256)?,
        person: session.person,
        expires: Timestamp(session.expires_ms),
        provider: Revision(session.provider_revision),
    })
}

pub(super) fn put_login(login: &GrantLogin) -> wire::GrantLogin {
    let sessions = login.sessions.iter().map(put_session).collect();
    match login.subject.clone() {
        LoginSubject::Email(email) => wire::GrantLogin { email, group: String::new(), sessions },
        LoginSubject::Group(group) => wire::GrantLogin { email: String::new(), group, sessions },
    }
}

pub(super) fn get_login(login: wire::GrantLogin) -> Result<GrantLogin> {
    let wire::GrantLogin { email, group, sessions } = login;
    Ok(GrantLogin {
        subject: if email.is_empty() {
            LoginSubject::Group(group)
        } else {
            LoginSubject::Email(email)
        },
        sessions: sessions.into_iter().map(get_session).collect::<Result<_>>()?,
    })
}

pub(super) fn put_set_session(set: &SetLoginSession) -> wire::SetLoginSession {
    wire::SetLoginSession {
        grant: set.grant.to_string(),
        grant_id: set.grant_id.to_string(),
        session: Some(put_session(&set.session)),
    }
}

pub(super) fn get_set_session(set: wire::SetLoginSession) -> Result<SetLoginSession> {
    Ok(SetLoginSession {
        grant: parse("grant", &set.grant)?,
        grant_id: parse("id of a grant", &set.grant_id)?,
        session: get_session(set.session.unwrap_or_default())?,
    })
}
