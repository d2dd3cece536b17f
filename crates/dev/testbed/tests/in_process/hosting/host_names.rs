//! An agent alone answers at its host name, and only a name that it may have.

use std::time::Duration;

use fleet_proto::v1::{GrantRole, Role};
use fleet_testbed::{
    Testbed,
    http::{Client, Server},
    run, within,
};
use futures::future::join_all;
use hyper::{Request, Response};
use serde_json::{Value, json};

use super::Person;

const APPLY: &str = "Manifest/ApplyManifest";
const SET_DOMAIN: &str = "Domain/SetDomain";
const WAIT: &str = "Wait/WaitForAgents";

/// Returns the request for a fleet with further `keys`, whose agent `a` has the host `names`.
fn fleet(name: &str, keys: &str, names: &str) -> Value {
    let agent = format!("{{runtime: command, command: [/bin/cat], host_names: {{{names}}}}}");
    let manifest = format!("fleets: {{{name}: {{agents: {{a: {agent}}}, {keys}}}}}");
    json!({"manifest": manifest, "allowOvercommit": true})
}

async fn with_domain(bed: &Testbed) -> Person {
    let admin = Person::admin(bed).await;
    admin.ok(SET_DOMAIN, json!({"domain": {"host": "bots.test"}})).await;
    admin
}

/// Answers with the status in the query, and with cookies for itself and for the page.
fn website(request: &Request<String>) -> Response<String> {
    let head = Response::builder().status(request.uri().query().unwrap_or("200"));
    let head = head.header("set-cookie", "a=1").header("set-cookie", "__Host-fleet=mine");
    head.header("set-cookie", "b=2").body(request.body().clone()).unwrap()
}

async fn visitor(bed: &Testbed, node: usize, status: u16) -> Client {
    let visitor: Client = bed.node(node).public.with_header("host", "App.Test.:8443");
    within(60, "the name", async || (visitor.get("/").await.status == status).then_some(())).await;
    visitor
}

#[test]
fn everything_but_the_login_of_the_page_passes_through_any_node() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        let (admin, port) = (with_domain(bed).await, Server::start(website).await);
        bed.serve_port("f/a", 0, &port);
        admin.ok(APPLY, fleet("f", "", "app.test: 0")).await;
        for node in [1, 2] {
            let mut visitor: Client = visitor(bed, node, 200).await;
            for name in ["x-forwarded-for", "x_forwarded_for", "forwarded", "fleet-guest"] {
                visitor = visitor.with_header(name, "127.0.0.1");
            }
            let visitor = visitor.with_header("cookie", "__Host-fleet=secret; a=1; b=2");
            for (path, status) in [
                ("/a/f/b/x", 200),
                ("/health?503", 503),
                ("/v1/models?401", 401),
                ("/login?403", 403),
                ("//x%2Fy;z/..?303", 303),
            ] {
                let answer = visitor.post(path, &json!("form")).await;
                assert_eq!(answer.json(status), "form", "{path}");
                assert_eq!(Vec::from_iter(answer.headers.get_all("set-cookie")), ["a=1", "b=2"]);
                assert!(!answer.headers.contains_key("content-security-policy"));
                assert_eq!(port.requests().pop().unwrap().uri(), path);
            }
            visitor.get("https://localhost/x").await;
            let seen = port.requests().pop().unwrap();
            assert_eq!(seen.uri(), "/x");
            let names = "cookie host x-forwarded-host x-forwarded-proto x-forwarded-for".split(' ');
            let values = Vec::from_iter(names.map(|it| seen.headers()[it].to_str().unwrap()));
            assert_eq!(
                values,
                ["a=1; b=2", "app.test:8443", "app.test:8443", "https", "192.0.0.8"]
            );
            assert!(!format!("{:?}", seen.headers()).contains("127."), "{seen:?}");
        }
        assert_eq!(bed.problem("WEBHOOKS_FAILING").await, None);
        bed.stop_agent("f/a").await;
        visitor(bed, 1, 503).await;
        admin.ok(APPLY, fleet("f", "", "")).await;
        visitor(bed, 2, 404).await;
    });
}

#[test]
fn hundreds_of_visitors_wait_for_an_absent_agent() {
    run(async |bed| {
        let (admin, port) = (with_domain(bed).await, Server::start(website).await);
        admin.ok(APPLY, fleet("f", "", "app.test: 0")).await;
        let visitor: Client = visitor(bed, 1, 503).await;
        let late = async {
            tokio::time::sleep(Duration::from_secs(15)).await;
            bed.serve_port("f/a", 0, &port);
        };
        let (answers, ()) = tokio::join!(join_all((0..150).map(|_| visitor.get("/"))), late);
        assert!(answers.iter().all(|it| it.status == 200));
        assert_eq!(port.requests().len(), 150);
    });
}

#[test]
fn a_name_leads_to_one_agent_and_is_never_the_domain() {
    run(async |bed| {
        let admin = Person::admin(bed).await;
        admin.refused(APPLY, fleet("f", "", "app.test: 0"), "DOMAIN_NEEDED").await;
        admin.ok(SET_DOMAIN, json!({"domain": {"host": "bots.test:8443"}})).await;
        for names in ["bots.test: 0", "App.test: 0", "a.localhost: 0", "app.test: 5000"] {
            admin.refused(APPLY, fleet("f", "", names), "HOST_NAME_INVALID").await;
        }
        let group = "fleets: {f: {agents: {a: {runtime: command, command: [/bin/cat], count: 2, \
                     host_names: {app.test: 0}}}}}";
        admin.refused(APPLY, json!({"manifest": group}), "HOST_NAME_TAKEN").await;
        admin.ok(APPLY, fleet("f", "", "app.test: 0")).await;
        admin.refused(SET_DOMAIN, json!({"domain": {"host": "app.test"}}), "agent f/a").await;
        // Neither a new agent nor a changed one gets the name.
        for _ in 0..2 {
            let refusal =
                admin.refused(APPLY, fleet("g", "", "app.test: 0"), "HOST_NAME_TAKEN").await;
            assert!(!refusal.contains("f/a"), "{refusal}");
            admin.ok(APPLY, fleet("g", "", "")).await;
        }
        admin.ok(APPLY, fleet("f", "", "")).await;
        admin.ok(APPLY, fleet("g", "", "app.test: 0")).await;
        admin.refused("Change/UndoChange", json!({"fleet": "fleets/f"}), "HOST_NAME_TAKEN").await;

        let problem = async |cause: &str| {
            let find = async || {
                bed.problem("HOST_NAME_DOWN").await.filter(|it| it.message.contains(cause))
            };
            assert_eq!(within(90, cause, find).await.subject, "fleets/g/agents/a");
        };
        // This listener of the test has a certificate that no machine trusts.
        let untrusted = format!("https://{}", bed.node(1).public.address());
        admin
            .ok(SET_DOMAIN, json!({"domain": {"host": "bots.test", "acmeDirectory": untrusted}}))
            .await;
        problem(&untrusted).await;
        admin.ok(SET_DOMAIN, json!({})).await;
        problem("no domain").await;
    });
}

#[test]
fn an_apply_and_a_wait_fail_while_a_name_lacks_its_certificate() {
    run(async |bed| {
        let admin = Person::admin(bed).await;
        // This listener of the test has a certificate that no machine trusts.
        let untrusted = format!("https://{}", bed.node(1).public.address());
        let domain = json!({"domain": {"host": "bots.test", "acmeDirectory": untrusted}});
        admin.ok(SET_DOMAIN, domain).await;
        for _ in 0..2 {
            let refusal = admin.refused(APPLY, fleet("f", "", "app.test: 0"), "AGENT_FAILED").await;
            assert!(refusal.contains("app.test has no valid certificate"), "{refusal}");
            assert!(refusal.contains(&untrusted), "{refusal}");
        }
        // `agent create` and `agent update` wait like this, and a move or a drain ignores logins.
        admin.refused(WAIT, json!({"parent": "fleets/f"}), "has no valid certificate").await;
        admin.ok(WAIT, json!({"parent": "fleets/f", "ignoreLogins": true})).await;
        admin.ok(APPLY, fleet("g", "", "")).await;
        admin.ok(APPLY, fleet("f", "", "")).await;
    });
}

#[test]
fn a_fleet_with_bounds_has_only_the_names_that_an_admin_allows() {
    run(async |bed| {
        let admin = with_domain(bed).await;
        let bounds = |names: &str| format!("bounds: {{network: internet, host_names: [{names}]}}");
        admin.refused(APPLY, fleet("f", &bounds(""), "a.test: 0"), "BOUND_EXCEEDED").await;
        admin.refused(APPLY, fleet("f", &bounds("'*.a.test'"), ""), "HOST_NAME_INVALID").await;
        admin.ok(APPLY, fleet("f", &bounds("a.test"), "")).await;
        let deployer = Person::with(bed, &bed.grant("dev", GrantRole::Deployer, &["f"]).await);
        deployer.ok(APPLY, fleet("f", "", "a.test: 0")).await;
        deployer.refused(APPLY, fleet("f", "", "b.test: 0"), "bounds.host_names").await;
        deployer
            .refused(APPLY, fleet("f", &bounds("a.test, b.test"), ""), "BOUND_NEEDS_ADMIN")
            .await;
        admin.ok(APPLY, fleet("f", &bounds("b.test"), "b.test: 0")).await;

        let widest =
            json!({"fleetPrefix": "shop-", "fleets": 1, "bounds": {"hostNames": ["*.shop.test"]}});
        let grant =
            json!({"grantId": "shop", "role": "GRANT_ROLE_PROVISIONER", "provisioning": widest});
        let grant: Value = admin.ok("Grant/CreateGrant", grant).await;
        let shop = Person::with(bed, grant["token"].as_str().unwrap());
        shop.refused(APPLY, fleet("shop-a", &bounds("a.test"), ""), "bounds.host_names").await;
        shop.ok(APPLY, fleet("shop-a", &bounds("a.shop.test"), "a.shop.test: 0")).await;
    });
}
