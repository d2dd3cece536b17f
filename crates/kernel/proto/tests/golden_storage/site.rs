//! Examples of the settings of the domain, and of logins.

use fleet_core::{
    AgentSpec, Operation as Op, Record, SealedPlace,
    commands::{CreateGrant, Reseal, Resealed, SetLoginSession, SetSite},
    model::{Grant, GrantLogin, LoginSession, LoginSubject, SitePart, SiteValue},
};
use fleet_types::{Revision, Timestamp};

use super::{team::grant, unhex};

pub fn record() -> Record {
    Record::Site(SiteValue { part: SitePart::Domain, sealed: vec![5; 40], revision: Revision(3) })
}

pub fn operations() -> Vec<Op> {
    let session = LoginSession {
        secret_sha256: [8; 32],
        person: "ana@example.com".into(),
        expires: Timestamp(9),
        provider: Revision(4),
    };
    let create = |subject| {
        let login = Some(GrantLogin { subject, sessions: vec![session.clone()] });
        Op::CreateGrant(CreateGrant { grant: Grant { login, ..grant() }, ttl_ms: 0, renews: false })
    };
    let place = SealedPlace::Site(SitePart::Certificate);
    let values = vec![Resealed { place, previous_tag: vec![7], sealed: vec![8] }];
    vec![
        create(LoginSubject::Email("ana@example.com".into())),
        create(LoginSubject::Group("staff".into())),
        Op::SetSite(SetSite { part: SitePart::Provider, sealed: vec![5; 40] }),
        Op::SetLoginSession(SetLoginSession { grant: grant().name, grant_id: grant().id, session }),
        Op::Reseal(Reseal { values }),
    ]
}

/// Returns the certificate of a host name, its commands, and an agent and bounds with such a name.
pub fn host_names() -> (Record, Vec<Op>) {
    let part = SitePart::Host(9);
    let place = SealedPlace::Site(part);
    let values = vec![Resealed { place, previous_tag: vec![7], sealed: vec![8] }];
    let mut operations =
        vec![Op::SetSite(SetSite { part, sealed: vec![5] }), Op::Reseal(Reseal { values })];
    if let Op::CreateAgents(mut create) = super::webhooks::with_sockets() {
        create.agents[0].spec =
            AgentSpec { host_names: [("a.test".into(), 1)].into(), ..super::spec() };
        operations.push(Op::CreateAgents(create));
    }
    for operation in super::bounds::operations() {
        if let Op::CreateFleet(mut create) = operation {
            create.models.bounds.get_or_insert_default().host_names = vec!["a.test".into()];
            operations.push(Op::CreateFleet(create));
        }
    }
    (Record::Site(SiteValue { part, sealed: vec![5], revision: Revision(3) }), operations)
}

/// These messages are stored encrypted, so no record shows their bytes.
#[test]
fn the_encrypted_parts_keep_their_fields() {
    use fleet_proto::storage::{SiteCertificate, SiteDomain, SiteProvider};
    use prost::Message;

    let it = SiteDomain::decode(&*unhex("0a01611201621a01632201042801")).unwrap();
    assert_eq!([it.host, it.acme_directory, it.acme_ca], ["a", "b", "c"]);
    assert!(it.workers == [4] && it.renew && !it.without_management);
    assert!(SiteDomain::decode(&*unhex("3001")).unwrap().without_management);
    let bytes = unhex("0a01011201611a016222016328053006380740084809520164");
    let it = SiteCertificate::decode(&*bytes).unwrap();
    assert_eq!([it.pem, it.name, it.acme_directory, it.failure], ["a", "b", "c", "d"]);
    assert_eq!([it.begins_ms, it.ends_ms, it.ordered_ms, it.ordered_for], [5, 6, 7, 8]);
    assert!(it.account_key == [1] && it.failures == 9);
    let it = SiteProvider::decode(&*unhex("0a01611201621a01632201642a016530063a0166")).unwrap();
    assert_eq!([it.issuer, it.client_id, it.groups_claim, it.ca], ["a", "b", "d", "e"]);
    assert!(it.scopes == ["c"] && it.session_ms == 6 && it.client_secret == "f");
}
