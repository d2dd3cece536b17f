//! A back end runs its customers' fleets within the limits of its grant, and hears of their lives.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use fleet_proto::{error::reason, v1::GrantRole};
use fleet_testbed::{Testbed, http::Server, run, within};
use hyper::Response;
use serde_json::{Value, json};

use super::Person;
use crate::every_method::{methods, refusal};

const APPLY: &str = "Manifest/ApplyManifest";
const GRANT: &str = "Grant/CreateGrant";
const BOUNDS: &str = "bounds: {agents: 2, network: internet}";

/// States no network, so that the default `internet` holds.
fn back_end_grant() -> Value {
    json!({"grantId": "shop", "role": "GRANT_ROLE_PROVISIONER", "may": ["edit"], "provisioning": {
        "fleetPrefix": "shop-", "fleets": 2, "providerUrls": ["https://models.invalid/v1"],
        "bounds": {"agents": 2}}})
}

async fn token_of(admin: &Person, grant: Value) -> String {
    admin.ok(GRANT, grant).await["token"].as_str().unwrap().to_owned()
}

async fn start(bed: &Testbed) -> (Person, Person) {
    let admin = Person::admin(bed).await;
    let shop = Person::with(bed, &token_of(&admin, back_end_grant()).await);
    (admin, shop)
}

fn customer(name: &str, keys: &str) -> Value {
    let agents = "agents: {a: {runtime: command, command: [/bin/cat]}}";
    let manifest = format!("fleets: {{{name}: {{{agents}, {keys}}}}}");
    json!({"manifest": manifest, "allowOvercommit": true})
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap()).collect()
}

#[test]
fn a_provisioner_stays_within_its_fleets_bounds_and_providers() {
    run(async |bed| {
        let (admin, shop) = start(bed).await;
        let route = |keys: &str| format!("{BOUNDS}, models: {{main: {{secret: key, {keys}}}}}");
        let allowed = "api: openai, url: 'https://models.invalid/v1'";
        shop.ok(APPLY, customer("shop-a", &route(allowed))).await;
        shop.ok("Secret/SetSecret", json!({"name": "fleets/shop-a/secrets/key", "value": "k"}))
            .await;
        for (keys, reason) in [
            ("bounds: {agents: 3, network: internet}".to_owned(), "bounds.agents"),
            ("bounds: {network: internet}".to_owned(), "bounds.agents"),
            ("bounds: {agents: 2}".to_owned(), "bounds.network"),
            ("bounds: {agents: 2, allowed_hosts: ['192.0.2.1:80']}".to_owned(), "allowed_hosts"),
            ("bounds: {agents: 2, network: local, priority: 1}".to_owned(), "bounds.priority"),
            (route("api: openai, url: 'https://other.invalid/v1'"), "BEYOND_GRANT"),
            (route(&format!("{allowed}, proxy: 'http://other.invalid:3128'")), "BEYOND_GRANT"),
            (format!("{BOUNDS}, callers: [theirs]"), "NOT_ALLOWED"),
        ] {
            for name in ["shop-a", "shop-b"] {
                shop.refused(APPLY, customer(name, &keys), reason).await;
            }
        }
        shop.refused(APPLY, customer("shop-b", "labels: {}"), "BEYOND_GRANT").await;
        let unbound = json!({"fleet": {"name": "fleets/shop-a"}, "updateMask": "bounds"});
        shop.refused("Change/UpdateFleet", unbound, "BEYOND_GRANT").await;
        let stray = json!({"name": "fleets/shop-c/secrets/key", "value": "k"});
        shop.refused("Secret/SetSecret", stray, "FLEET_NOT_FOUND").await;
        for name in ["shop", "shopping", "shop-purged-1"] {
            shop.refused(APPLY, customer(name, BOUNDS), "NOT_ALLOWED").await;
        }

        // Wider bounds of an admin may stay, but no undo brings them back.
        let wide = "bounds: {agents: 5, network: internet}";
        admin.ok(APPLY, customer("shop-a", wide)).await;
        shop.ok(APPLY, customer("shop-a", &format!("{wide}, labels: {{plan: l}}"))).await;
        shop.ok(APPLY, customer("shop-a", BOUNDS)).await;
        shop.refused("Change/UndoChange", json!({"fleet": "fleets/shop-a"}), "BEYOND_GRANT").await;

        let copy = |id| json!({"name": "fleets/shop-a", "fleetId": id, "allowOvercommit": true});
        shop.ok("Hosting/CopyFleet", copy("shop-b")).await;
        shop.refused("Hosting/CopyFleet", copy("shop-c"), "more than 2 fleets").await;
        shop.refused("Manifest/PlanManifest", customer("shop-c", BOUNDS), "more than 2").await;
        bed.create_fleet("theirs").await;
        let listed = shop.ok("Fleet/ListFleets", json!({})).await;
        assert_eq!(names(&listed["fleets"]), ["fleets/shop-a", "fleets/shop-b"]);
        let status = shop.ok("Cluster/GetClusterStatus", json!({})).await;
        assert!(status["status"]["nodes"].as_array().is_none_or(Vec::is_empty), "{status}");
    });
}

#[test]
fn a_provisioner_grants_no_more_than_it_has() {
    run(async |bed| {
        let (admin, shop) = start(bed).await;
        shop.ok(APPLY, customer("shop-a", BOUNDS)).await;
        bed.create_fleet("theirs").await;
        bed.grant("shop-audit", GrantRole::Viewer, &["shop-a"]).await;
        let owner = json!({"grantId": "shop-ana", "role": "GRANT_ROLE_OWNER",
            "fleetIds": ["shop-a"], "may": ["edit"], "invitation": true});
        let with = |mut grant: Value, changes: Value| {
            grant.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            grant
        };
        for changes in [
            json!({"role": "GRANT_ROLE_DEPLOYER"}),
            json!({"role": "GRANT_ROLE_ADMIN", "fleetIds": []}),
            json!({"role": "GRANT_ROLE_CALLER", "fleetIds": [], "may": []}),
            json!({"fleetIds": ["shop-a", "theirs"]}),
            json!({"may": ["conversations"]}),
            json!({"grantId": "ana"}),
            json!({"grantId": "shop-audit", "renew": true}),
            with(back_end_grant(), json!({"grantId": "shop-twin", "fleetIds": []})),
        ] {
            shop.refused(GRANT, with(owner.clone(), changes), "BEYOND_GRANT").await;
        }
        shop.ok(GRANT, owner).await;
        assert_eq!(
            names(&shop.ok("Grant/ListGrants", json!({})).await["grants"]),
            ["grants/shop-ana"]
        );
        for name in ["grants/ops", "grants/shop-audit"] {
            shop.refused("Grant/RevokeGrant", json!({"name": name}), "BEYOND_GRANT").await;
        }
        shop.ok("Grant/RevokeGrant", json!({"name": "grants/shop-ana"})).await;

        for changes in [
            json!({"role": "GRANT_ROLE_DEPLOYER"}),
            json!({"fleetIds": ["theirs"]}),
            json!({"provisioning": {"fleetPrefix": "shop", "fleets": 1}}),
            json!({"provisioning": {"fleetPrefix": "-", "fleets": 1}}),
            json!({"provisioning": {"fleetPrefix": "shop-"}}),
            json!({"provisioning": {"fleetPrefix": "shop-", "fleets": 1, "providerUrls": ["x"]}}),
        ] {
            admin.refused(GRANT, with(back_end_grant(), changes), "GRANT_INVALID").await;
        }
    });
}

#[test]
fn a_provisioner_has_the_methods_of_the_manual_for_its_own_fleets() {
    let manual = include_str!("../../../../../../docs/reference/roles.md");
    let grants_it =
        |line: &&str| line.split('|').nth(1).is_some_and(|it| it.contains("provisioner"));
    run(async |bed| {
        let mut grant = back_end_grant();
        grant["may"] = json!(["conversations", "edit", "approve"]);
        let token = format!("Bearer {}", token_of(&Person::admin(bed).await, grant).await);
        let (channel, header) = (bed.node(1).anonymous(), ("authorization", token.as_str()));
        for method in methods() {
            let name = format!("`{}`", method.name());
            let is_allowed = manual.lines().filter(grants_it).any(|line| line.contains(&name));
            let refused = refusal(&channel, &method, "shop-a", header).await;
            // The sample requests state no bounds.
            let refused = refused.filter(|it| reason(it).as_deref() != Some("BEYOND_GRANT"));
            assert_eq!(refused.is_none(), is_allowed, "{name}: {refused:?}");
            if !manual.lines().any(|line| line.contains("| filtered |") && line.contains(&name)) {
                assert!(refusal(&channel, &method, "other", header).await.is_some(), "{name}");
            }
        }
    });
}

/// Returns the bodies of the lifecycle events so far.
fn events(target: &Server) -> Vec<Value> {
    let requests = target.requests();
    assert!(requests.iter().all(|it| it.headers().contains_key("fleet-signature")));
    let bodies = requests.iter().map(|it| serde_json::from_str::<Value>(it.body()).unwrap());
    bodies.filter(|body| body["notes"].is_array()).collect()
}

#[test]
fn a_back_end_hears_each_step_of_a_life_in_order_although_its_server_fails() {
    run(async |bed| {
        let (admin, shop) = start(bed).await;
        let is_down = Arc::new(AtomicBool::new(false));
        let fails = is_down.clone();
        let target = Server::start(move |_| {
            let status = if fails.load(Ordering::Relaxed) { 503 } else { 200 };
            Response::builder().status(status).body(String::new()).unwrap()
        })
        .await;
        let url = format!("http://{}/", target.address);
        let mut notifier = json!({"notifierId": "shop", "lifecycle": {"fleetPrefix": "shop"},
            "target": {"kind": "KIND_WEBHOOK", "url": url, "signingKey": "key"}});
        admin.refused("Notifier/CreateNotifier", notifier.clone(), "NOTIFIER_INVALID").await;
        notifier["lifecycle"]["fleetPrefix"] = "shop-".into();
        admin.ok("Notifier/CreateNotifier", notifier).await;
        let hear = async |count: usize| {
            within(300, "an event", async || (events(&target).len() >= count).then_some(())).await;
        };

        // Neither of these is told, and neither holds the next fleet up.
        admin.ok(APPLY, customer("theirs", BOUNDS)).await;
        shop.ok(APPLY, json!({"manifest": format!("fleets: {{shop-empty: {{{BOUNDS}}}}}")})).await;
        let id = shop.ok(APPLY, customer("shop-a", BOUNDS)).await["fleets"][0]["uniqueId"].take();
        hear(1).await;
        is_down.store(true, Ordering::Relaxed);
        let fleet = json!({"name": "fleets/shop-a"});
        for method in ["SuspendFleet", "SuspendFleet", "ResumeFleet"] {
            shop.ok(&format!("Hosting/{method}"), fleet.clone()).await;
        }
        hear(3).await;
        is_down.store(false, Ordering::Relaxed);
        let ids = || BTreeSet::from_iter(events(&target).iter().map(|it| it["id"].to_string()));
        within(300, "the second readiness", async || (ids().len() == 4).then_some(())).await;
        shop.ok("Fleet/PurgeFleet", json!({"name": "fleets/shop-a", "agents": 1})).await;
        within(300, "the purge", async || (ids().len() == 5).then_some(())).await;

        let mut heard = events(&target);
        heard.dedup();
        let notes = heard.iter().map(|body| &body["notes"][0]);
        assert!(notes.clone().all(|it| it["unique_id"] == id && it["subject"] == "fleets/shop-a"));
        assert!(notes.clone().map(|it| it["sequence"].as_u64()).is_sorted());
        let reasons: Vec<&str> = notes.map(|it| it["reason"].as_str().unwrap()).collect();
        let steps = ["READY", "SUSPENDED", "RESUMED", "READY", "PURGED"];
        assert_eq!(reasons, steps.map(|it| format!("FLEET_{it}")));
    });
}
