//! Stored forms of grants, the audit, the cluster's domain, notifiers, and new encryption keys.

use fleet_core::{
    SealedPlace,
    commands::{
        AcceptInvitation, ConfirmGrant, CreateGrant, CreateNotifier, DeleteNotifier,
        EndCertificates, RecordAccess, RecordTold, Reseal, Resealed, RevokeGrant, SetLoginSession,
        SetSite,
    },
    model::{
        AuditEntry, AuditNote, Feed, FleetNews, Grant, GrantLogin, LoginSession, LoginSubject,
        Notifier, Provisioning, SitePart, SiteValue, TextKey, ToldProblem,
    },
};
use fleet_types::TaskId;

use super::{
    Malformed, Result,
    agents::get_id,
    pair::{Stored, get, ignore, put_default},
};
use crate::storage::{self as wire, resealed::Kind};

pair!(Grant => wire::GrantRecord {
    name,
    id as "grant id",
    space as "grant id",
    secret_sha256,
    login,
    role,
    may,
    invitation_sha256,
    fleets,
    provisioning,
    expires => expires_ms,
    created => created_ms,
    is_unconfirmed,
});
required!(Grant => wire::GrantRecord, "grant");
pair!(Provisioning => wire::Provisioning { prefix, fleets, bounds, provider_urls });

pair!(GrantLogin => wire::GrantLogin {
    sessions,
    (subject) => (email, group) by (put_subject, get_subject),
});

fn put_subject(subject: &LoginSubject) -> (String, String) {
    match subject.clone() {
        LoginSubject::Email(email) => (email, String::new()),
        LoginSubject::Group(group) => (String::new(), group),
    }
}

fn get_subject(email: String, group: String) -> Result<LoginSubject> {
    Ok(if email.is_empty() { LoginSubject::Group(group) } else { LoginSubject::Email(email) })
}

pair!(LoginSession => wire::LoginSession {
    secret_sha256,
    person,
    expires => expires_ms,
    provider => provider_revision,
});
// An absent session fails like an empty session, whose hash is too short.
required!(LoginSession => wire::LoginSession, "hash");

pair!(CreateGrant => wire::CreateGrant { grant, ttl_ms, renews });
pair!(AcceptInvitation => wire::AcceptInvitation { name, id as "grant id", secret_sha256 });
pair!(SetLoginSession => wire::SetLoginSession { grant, grant_id as "id of a grant", session });
transparent!(ConfirmGrant { name } => String);
transparent!(RevokeGrant { name } => String);
pair!(EndCertificates => wire::EndCertificates {});

pair!(AuditEntry => wire::AuditRecord { serial, at => at_ms, note });
pair!(AuditNote => wire::AuditNote { caller, action, fleets, subjects, subject_count, fields });
required!(AuditNote => wire::AuditNote, "note");
pair!(RecordAccess => wire::RecordAccess {});

pair!(SiteValue => wire::SiteRecord {
    sealed,
    revision,
    (part) => (part, number) by (put_part, get_part),
});

pair!(SetSite => wire::SiteRecord {
    sealed,
    (part) => (part, number) by (put_part, get_part),
    () => (revision) by (put_default, ignore),
});

fn put_part(part: &SitePart) -> (String, u64) {
    (part.as_str().into(), part.number())
}

fn get_part(name: String, number: u64) -> Result<SitePart> {
    let mut parts = SitePart::ALL.into_iter().chain([SitePart::Host(number)]);
    parts.find(|it| it.as_str() == name).ok_or(Malformed::Field("part of the domain's settings"))
}

pair!(Notifier => wire::NotifierRecord {
    name,
    fleet,
    salt,
    sealed,
    created => created_ms,
    told,
    feed,
    () => (delivered) by (put_default, ignore),
});
pair!(ToldProblem => wire::ToldProblem {
    reason,
    subject,
    title,
    since => since_ms,
    told => told_ms,
});
pair!(Feed => wire::Feed { prefix, sequence, pending });
pair!(FleetNews => wire::FleetNews { sequence, fleet, id => unique_id, step, at => at_ms });

transparent!(CreateNotifier { notifier } => wire::NotifierRecord);
transparent!(DeleteNotifier { name } => String);

impl Stored<wire::NotifierRecord> for RecordTold {
    fn put(&self) -> wire::NotifierRecord {
        let Self { name, salt, told, delivered } = self;
        wire::NotifierRecord {
            name: name.put(),
            salt: salt.clone(),
            told: told.put(),
            delivered: delivered.clone(),
            ..wire::NotifierRecord::default()
        }
    }

    fn get(stored: wire::NotifierRecord) -> Result<Self> {
        let delivered: Vec<u64> = stored.delivered.clone();
        let Notifier { name, salt, told, .. } = get(stored)?;
        Ok(Self { name, salt, told, delivered })
    }
}

pair!(Reseal => wire::Reseal { values });
pair!(Resealed => wire::Resealed {
    previous_tag,
    sealed,
    (place) => (kind, fleet, name, number) by (put_place, get_place),
});

fn put_place(place: &SealedPlace) -> (i32, String, String, u64) {
    let (kind, fleet, name, number): (Kind, &str, &str, u64) = match place {
        SealedPlace::Secret(fleet, name, version) => {
            (Kind::Secret, fleet.as_str(), name.as_str(), *version)
        }
        SealedPlace::Site(part) => (Kind::Site, "", part.as_str(), part.number()),
        SealedPlace::BackupTarget => (Kind::BackupTarget, "", "", 0),
        SealedPlace::Notifier(name) => (Kind::Notifier, "", name.as_str(), 0),
        SealedPlace::Schedule((fleet, name)) => (Kind::Schedule, fleet.as_str(), name.as_str(), 0),
        SealedPlace::Text(TextKey::Prompt(task)) => (Kind::Prompt, "", "", task.0),
        SealedPlace::Text(TextKey::Result(task)) => (Kind::Result, "", "", task.0),
        SealedPlace::Webhook(id, serial) => {
            (Kind::Webhook, id.fleet.as_str(), id.agent.as_str(), *serial)
        }
    };
    (kind.into(), fleet.into(), name.into(), number)
}

fn get_place(kind: i32, fleet: String, name: String, number: u64) -> Result<SealedPlace> {
    Ok(match Kind::try_from(kind).unwrap_or(Kind::Unspecified) {
        Kind::Unspecified => return Err(Malformed::Field("kind of an encrypted value")),
        Kind::Secret => SealedPlace::Secret(get(fleet)?, get(name)?, number),
        Kind::Site => SealedPlace::Site(get_part(name, number)?),
        Kind::BackupTarget => SealedPlace::BackupTarget,
        Kind::Notifier => SealedPlace::Notifier(get(name)?),
        Kind::Schedule => SealedPlace::Schedule((get(fleet)?, get(name)?)),
        Kind::Prompt => SealedPlace::Text(TextKey::Prompt(TaskId(number))),
        Kind::Result => SealedPlace::Text(TextKey::Result(TaskId(number))),
        Kind::Webhook => SealedPlace::Webhook(get_id(fleet, name)?, number),
    })
}
