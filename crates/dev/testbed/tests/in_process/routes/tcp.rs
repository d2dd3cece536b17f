//! A TCP route has only the keys that have an effect, and only an admin sets it.

use fleet_proto::v1::{
    CreateFleetRequest, GrantRole, PlanManifestRequest,
    manifest_service_client::ManifestServiceClient,
};
use fleet_testbed::run;

use super::*;

fn tcp() -> ModelRoute {
    let target_agent: String = "data/db".into();
    ModelRoute { api: Api::Tcp.into(), target_agent, port: 7410, ..Default::default() }
}

fn outside(url: &str) -> ModelRoute {
    ModelRoute { url: url.into(), target_agent: String::new(), ..tcp() }
}

fn creation(routes: &[(&str, ModelRoute)]) -> CreateFleetRequest {
    CreateFleetRequest { fleet_id: "f".into(), fleet: Some(fleet(routes)), ..Default::default() }
}

#[test]
fn a_tcp_route_needs_valid_keys_and_an_admin() {
    run(async |bed| {
        let model = ModelRoute { api: Api::Openai.into(), port: 0, ..tcp() };
        let mistakes = [
            ("port", ModelRoute { port: 0, ..tcp() }),
            ("port", ModelRoute { port: 7418, ..tcp() }),
            ("port", ModelRoute { port: 7410 + (1 << 16), ..tcp() }),
            ("port", ModelRoute { port: 7410, ..model.clone() }),
            ("wait_for_copy", ModelRoute { wait_for_copy: Some(false), ..model }),
            ("wait_for_copy", ModelRoute { wait_for_copy: Some(true), ..outside("tcp://a:1") }),
            ("secret", ModelRoute { secret: "key".into(), ..tcp() }),
            ("fallback", ModelRoute { fallback: vec!["db".into()], ..tcp() }),
            ("allow", ModelRoute { allow: vec!["GET /".into()], ..tcp() }),
            ("idempotent", ModelRoute { idempotent: true, ..tcp() }),
        ];
        let urls = "a:1 tcp://a tcp://a:0 tcp://a:99999 tcp://:1 tcp://a:1/db tcp://a:1?b \
                    tcp://u:Hunter2@a:1 postgres://u:Hunter2@a:1 tcp://::1:5432";
        let urls = urls.split(' ').map(|url| ("url", outside(url)));
        let mut admin = FleetServiceClient::new(bed.admin());
        for (key, route) in mistakes.into_iter().chain(urls) {
            let refusal = admin.create_fleet(creation(&[("db", route.clone())])).await;
            let refusal: String = format!("{refusal:?}");
            assert!(refusal.contains(&format!("models.db.{key}")), "{route:?}: {refusal}");
            assert!(!refusal.contains("Hunter2"), "{refusal}");
        }
        let refusal = admin.create_fleet(creation(&[("a", tcp()), ("b", tcp())])).await;
        assert!(refusal.unwrap_err().message().contains("route a has the port 7410"));

        let good =
            [("db", outside("tcp://[fd00::1]:5432")), ("b", ModelRoute { port: 7417, ..tcp() })];
        let link = bed.node(1).with_token(&bed.grant("dev", GrantRole::Deployer, &["f"]).await);
        let refusal = FleetServiceClient::new(link).create_fleet(creation(&good[..1])).await;
        assert!(refusal.unwrap_err().message().contains("only an admin may set the route db"));
        admin.create_fleet(creation(&good)).await.unwrap();
        let request = GetFleetRequest { name: "fleets/f".into() };
        let stored: Fleet = admin.get_fleet(request).await.unwrap().into_inner().fleet.unwrap();
        assert_eq!(stored.models, fleet(&good).models);
    });
}

#[test]
fn a_plan_names_a_server_that_is_missing_or_has_no_copy() {
    run(async |bed| {
        for (keys, home, said) in [
            ("agent: f/db", "follow", None),
            ("agent: f/db, wait_for_copy: false", "local", None),
            ("agent: f/db", "local", Some("starts empty after each move")),
            ("agent: f/typo", "follow", Some("f/typo, which does not exist")),
        ] {
            let manifest = format!(
                "fleets: {{f: {{routes: {{db: {{api: tcp, port: 7410, {keys}}}}}, \
                 agents: {{db: {{runtime: exec, command: [server], home: {home}}}}}}}}}"
            );
            let request = PlanManifestRequest { manifest, ..Default::default() };
            let planned = ManifestServiceClient::new(bed.admin()).plan_manifest(request).await;
            let notes: Vec<String> = planned.unwrap().into_inner().notes;
            let note = notes.iter().find(|it| it.contains("the route db"));
            assert_eq!(note.is_some(), said.is_some(), "{notes:?}");
            assert!(note.zip(said).is_none_or(|(note, said)| note.contains(said)), "{notes:?}");
        }
    });
}
