//! Invitations, and the rights beyond a role.

use std::time::Duration;

use fleet_proto::v1::GrantRole;
use fleet_testbed::{Testbed, run, skip_calendar};
use serde_json::json;

use super::{BOT, Person, path};

async fn invite(bed: &Testbed, admin: &Person, name: &str) -> Person {
    let grant = json!({"grantId": name, "role": "GRANT_ROLE_OWNER", "fleetIds": ["f"],
        "may": ["edit"], "invitation": true});
    Person::with(bed, admin.ok("Grant/CreateGrant", grant).await["token"].as_str().unwrap())
}

#[test]
fn an_invitation_works_once_and_for_a_week() {
    run(async |bed| {
        let admin = Person::admin(bed).await;
        let invited = invite(bed, &admin, "maria").await;
        let late = invite(bed, &admin, "late").await;
        invited.refused("Fleet/ListFleets", json!({}), "INVITATION_NOT_ACCEPTED").await;
        let accept = async |id| {
            (id, invited.0.post(&path("Grant/AcceptInvitation"), &json!({"requestId": id})).await)
        };
        let mut both = <[_; 2]>::from(tokio::join!(accept("one"), accept("two")));
        both.sort_by_key(|(_, answer)| answer.status);
        let [(id, first), (_, second)] = both;
        assert!(second.body.contains("INVITATION_USED"), "{second:?}");
        let token = first.json(200)["token"].take();
        assert_eq!(accept(id).await.1.json(200)["token"], token, "after a lost answer");
        invited.refused("Fleet/ListFleets", json!({}), "INVITATION_USED").await;

        skip_calendar(Duration::from_hours(7 * 24));
        late.refused("Grant/AcceptInvitation", json!({}), "INVITATION_EXPIRED").await;
        let own = Person::with(bed, token.as_str().unwrap()).ok("Grant/GetCaller", json!({})).await;
        let methods = own["methods"].to_string();
        assert!(methods.contains("EditBot") && !methods.contains("Conversation"), "{methods}");
    });
}

#[test]
fn no_role_below_admin_has_the_further_rights_unasked() {
    run(async |bed| {
        for (name, role) in [("owner", GrantRole::Owner), ("deployer", GrantRole::Deployer)] {
            let holder = Person::with(bed, &bed.grant(name, role, &["f"]).await);
            let bot = || json!({"name": BOT});
            holder.refused("Hosting/EditBot", bot(), "--may edit").await;
            holder.refused("Hosting/UndoBotEdit", bot(), "--may edit").await;
            holder.refused("Conversation/ListConversations", bot(), "--may conversations").await;
        }
        let admin = Person::admin(bed).await;
        for (role, right) in [("GRANT_ROLE_VIEWER", "edit"), ("GRANT_ROLE_DEPLOYER", "exec")] {
            let grant = json!({"grantId": "g", "role": role, "may": [right]});
            admin.refused("Grant/CreateGrant", grant, "GRANT_INVALID").await;
        }
    });
}
