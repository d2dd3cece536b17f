//! Grants allow what `docs/reference/roles.md` says, and end on time.

use std::{env, fs, time::Duration};

use fleet_proto::{
    error::reason,
    v1::{
        CreateGrantRequest, ExecRequest, ExecStart, GetCallerRequest, GrantRole, Role,
        access_service_client::AccessServiceClient, exec_request::Part,
        grant_service_client::GrantServiceClient,
    },
};
use fleet_testbed::{Testbed, agent_name, run};
use futures::{StreamExt, stream};
use prost_reflect::MethodDescriptor;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::Code;

use crate::{
    api::assert_refused,
    every_method::{methods, naming, refusal},
};

/// Methods that a worker refuses to everybody, because they carry secrets.
const FOR_VOTERS: [&str; 6] = [
    "SetLoginProvider",
    "ReplaceSealingKey",
    "CreateNotifier",
    "SetSecret",
    "EditBot",
    "SetBackupTarget",
];

/// Returns the roles of a method in the manual, and the effect of `--fleet`.
fn documented<'m>(manual: &'m str, method: &MethodDescriptor) -> (&'m str, &'m str) {
    let name = format!("`{}`", method.name());
    let row = manual.lines().find(|line| line.starts_with('|') && line.contains(&name));
    let mut cells = row.unwrap_or("| admin | refused |").split('|').skip(1).map(str::trim);
    (cells.next().unwrap(), cells.next().unwrap())
}

fn table_of_roles() -> String {
    let folder = env::var("CARGO_MANIFEST_DIR").unwrap();
    fs::read_to_string(format!("{folder}/../../../docs/reference/roles.md")).unwrap()
}

/// Creates grants. Returns the role of each, whether it is limited to `own`, and its header.
async fn grant_every_role(bed: &Testbed) -> Vec<(&'static str, bool, String)> {
    let token = async |name: &str, role: &str, fleets: &[&str]| {
        let may: &[&str] = if matches!(role, "owner" | "deployer") {
            &["conversations", "edit", "approve"]
        } else {
            &[]
        };
        let role = GrantRole::from_str_name(&format!("GRANT_ROLE_{}", role.to_uppercase()));
        format!("Bearer {}", bed.grant_with(name, role.unwrap(), fleets, may).await)
    };
    let mut grants = vec![("admin", false, token("admin", "admin", &[]).await)];
    for role in ["viewer", "caller", "operator", "deployer"] {
        grants.push((role, false, token(role, role, &[]).await));
        grants.push((role, true, token(&format!("{role}-of-one"), role, &["own"]).await));
    }
    grants.push(("owner", true, token("owner", "owner", &["own"]).await));
    grants
}

#[test]
fn every_unary_method_allows_the_roles_of_the_manual_as_json() {
    let manual = table_of_roles();
    run(async |bed| {
        let grants = grant_every_role(bed).await;
        let stranger = &bed.node(1).public;
        let is_unary =
            |it: &MethodDescriptor| !it.is_client_streaming() && !it.is_server_streaming();
        for method in methods().into_iter().filter(is_unary) {
            let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
            let request = |fleet| serde_json::json!(naming(&method.input(), fleet, 2));
            stranger.post(&path, &request("own")).await.json(401);
            let (roles, scope) = documented(&manual, &method);
            for (role, is_limited, token) in &grants {
                let holder = stranger.with_header("authorization", token);
                let has_role = *role == "admin" || roles.contains(role);
                let is_allowed = has_role && !(*is_limited && scope == "refused");
                let statuses: &[u16] = if is_allowed { &[200, 400, 404, 409] } else { &[403] };
                let answer = holder.post(&path, &request("own")).await;
                assert!(statuses.contains(&answer.status), "{path}, {role}: {answer:?}");
                if *is_limited && is_allowed && scope != "filtered" {
                    let answer = holder.post(&path, &request("other")).await;
                    assert_eq!(answer.status, 403, "{path} of another fleet, {role}");
                }
            }
        }
    });
}

#[test]
fn every_method_allows_the_roles_of_the_manual() {
    let manual = table_of_roles();
    run(async |bed| {
        bed.join(Role::Worker).await;
        let grants = grant_every_role(bed).await;
        let revoked = format!("Bearer {}", bed.grant("gone", GrantRole::Admin, &[]).await);
        bed.revoke("gone").await;
        let strangers = [
            (("authorization", revoked.as_str()), "GRANT_REVOKED"),
            (("authorization", "Bearer fk.own.a.00"), "GRANT_TOKEN_INVALID"),
            (("fleet-caller", "root@n1"), "NOT_ALLOWED"),
        ];
        let methods = methods();
        assert!(methods.len() > 70);
        for (host, channel) in [1, 2].map(|host| (host, bed.node(host).anonymous())) {
            for method in &methods {
                let name = method.name();
                if host == 2 && FOR_VOTERS.contains(&name) {
                    continue;
                }
                for (header, expected) in strangers {
                    let refused = refusal(&channel, method, "own", header).await.expect(name);
                    assert_eq!(reason(&refused).as_deref(), Some(expected), "{name}");
                }
                let (roles, scope) = documented(&manual, method);
                for (role, is_limited, token) in &grants {
                    let header = ("authorization", token.as_str());
                    let has_role = *role == "admin" || roles.contains(role);
                    let is_allowed = has_role && !(*is_limited && scope == "refused");
                    let refused = refusal(&channel, method, "own", header).await;
                    assert_eq!(
                        refused.is_none(),
                        is_allowed,
                        "{name}, {role}, {is_limited}: {refused:?}"
                    );
                    if *is_limited && scope != "filtered" {
                        let refused = refusal(&channel, method, "other", header).await;
                        assert!(refused.is_some(), "{name} of another fleet, {role}");
                    }
                }
            }
        }
    });
}

#[test]
fn a_revocation_ends_open_calls_on_every_node_within_two_seconds() {
    run(async |bed| {
        for role in [Role::Voter, Role::Voter, Role::Worker] {
            bed.join(role).await;
        }
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let token = bed.grant("app", GrantRole::Deployer, &[]).await;
        let exec = async |number| {
            let command = vec!["sleep".into(), "infinity".into()];
            let start = ExecStart { name: agent_name("f/a"), command, ..Default::default() };
            let input = stream::iter([ExecRequest { part: Some(Part::Start(start)) }]);
            let mut access = AccessServiceClient::new(bed.node(number).with_token(&token));
            access.exec(input.chain(stream::pending())).await
        };
        let mut calls = Vec::new();
        for number in 1..=4 {
            calls.push(exec(number).await.unwrap().into_inner());
        }
        // The gates have just checked the grant, so their next check is as far away as it can be.
        let promised = Instant::now() + Duration::from_secs(2);
        bed.revoke("app").await;
        for (number, mut call) in (1..).zip(calls) {
            let ended = timeout_at(promised, call.message()).await.expect("the end within 2 s");
            assert!(ended.unwrap_err().message().contains("revoked"));
            assert_refused(
                &exec(number).await.unwrap_err(),
                Code::Unauthenticated,
                "GRANT_REVOKED",
            );
        }
        assert!(Instant::now() <= promised);
    });
}

#[test]
fn a_grant_ends_at_its_time() {
    run(async |bed| {
        let request = CreateGrantRequest {
            grant_id: "brief".into(),
            role: GrantRole::Viewer.into(),
            ttl: Duration::from_secs(10).try_into().ok(),
            ..Default::default()
        };
        let end = Instant::now() + Duration::from_secs(10);
        let created = GrantServiceClient::new(bed.admin()).create_grant(request).await.unwrap();
        let mut holder = GrantServiceClient::new(bed.node(1).with_token(&created.get_ref().token));
        sleep_until(end - Duration::from_millis(1)).await;
        holder.get_caller(GetCallerRequest {}).await.unwrap();
        sleep_until(end + Duration::from_millis(2)).await;
        let refused = holder.get_caller(GetCallerRequest {}).await.unwrap_err();
        assert!(refused.message().contains("expired at"), "{refused}");
    });
}
