//! The handshake of a WebSocket reaches only the paths of `public_sockets`, through any node.

use fleet_proto::v1::{
    self, PlanManifestRequest, Role, domain_service_client::DomainServiceClient,
    manifest_service_client::ManifestServiceClient,
};
use fleet_testbed::{
    agent_request,
    http::{Client, Server},
    run,
};
use hyper::{Request, Response};

fn upgrading(client: &Client) -> Client {
    let client = client.with_header("connection", "Upgrade").with_header("upgrade", "WebSocket");
    client.with_header("sec-websocket-key", "key")
}

/// Answers with the status in the query, or else accepts a WebSocket.
fn answer(request: &Request<String>) -> Response<String> {
    let usual = if request.headers().contains_key("upgrade") { "101" } else { "200" };
    let status = request.uri().query().unwrap_or(usual);
    let head = Response::builder().status(status).header("set-cookie", "a=b");
    let body = if status == "101" { "" } else { "the agent's page" };
    head.header("sec-websocket-accept", "proof").body(body.into()).unwrap()
}

#[test]
fn a_handshake_needs_a_stated_path_and_never_looks_local() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        let port = Server::start(answer).await;
        bed.serve_port("f/a", 0, &port);
        let request = agent_request("f/a", |it| {
            it.public_sockets = [("/".into(), 0), ("/live/*".into(), 0)].into();
            it.public_paths = [("/hook".into(), 0)].into();
        });
        bed.agents().create_agent(request).await.unwrap();
        bed.wait_ready("f/a").await;
        for number in [1, 2] {
            let plain = &bed.node(number).public;
            let mut caller = upgrading(plain).with_header("host", "localhost");
            for name in ["x-forwarded-for", "x_forwarded_for", "x-real-ip", "true-client-ip"] {
                caller = caller.with_header(name, "127.0.0.1");
            }
            let caller = caller.with_header("connection", "x-forwarded-for").with_bearer("own");
            for (path, target) in [("/", "/"), ("", "/"), ("/live/1?101", "/live/1?101")] {
                let opened = caller.get(&format!("/a/f/a{path}")).await;
                assert_eq!(opened.status, 101, "{path}");
                assert_eq!(opened.headers["sec-websocket-accept"], "proof");
                assert!(!opened.headers.contains_key("set-cookie"));
                let seen = port.requests().pop().unwrap();
                assert_eq!(seen.uri(), target);
                let headers = format!("{:?}", seen.headers());
                assert!(!headers.contains("127.") && !headers.contains("local"), "{headers}");
                assert_eq!(seen.headers()["x-forwarded-for"], "192.0.0.8");
                assert_eq!(seen.headers()["authorization"], "Bearer own");
            }
            for (status, told) in [(200, 404), (403, 404), (503, 503)] {
                let refused = caller.get(&format!("/a/f/a/?{status}")).await;
                assert!(refused.status == told && !refused.body.contains("page"), "{refused:?}");
            }

            let before = port.requests().len();
            assert_eq!(plain.get("/a/f/a/").await.status, 404);
            assert_eq!(caller.send(Request::post("/a/f/a/"), String::new()).await.status, 404);
            for path in ["/a/f/a/tools", "/a/f/a/live/../tools", "/a/f/a/ws:/", "/a/f/b/"] {
                let refused = caller.get(path).await;
                assert_eq!((refused.status, &*refused.body), (404, "not found\n"), "{path}");
            }
            assert_eq!(port.requests().len(), before);
            assert_eq!(caller.get("/a/f/a/hook").await.status, 200, "a webhook stays a webhook");
        }
    });
}

#[test]
fn a_wrong_path_or_port_is_refused() {
    run(async |bed| {
        bed.create_fleet("f").await;
        for (path, port, why) in [("live", 0, "write a path like"), ("/", 5_000, "is too large")] {
            let request =
                agent_request("f/a", |it| it.public_sockets = [(path.into(), port)].into());
            let refusal = bed.agents().create_agent(request).await.unwrap_err();
            let message = refusal.message();
            assert!(message.contains("public_sockets") && message.contains(why), "{message}");
        }
    });
}

#[test]
fn plan_warns_of_a_gateway_that_trusts_no_proxy() {
    run(async |bed| {
        let domain = Some(v1::Domain { host: "bots.test".into(), ..Default::default() });
        let request = v1::SetDomainRequest { domain, ..Default::default() };
        DomainServiceClient::new(bed.admin()).set_domain(request).await.unwrap();
        for (keys, is_warned) in [
            ("public_sockets: {/: 0}", true),
            ("public_sockets: {/: 0}, config: {gateway: {trustedProxies: [127.0.0.1]}}", false),
            ("public_paths: {/in: 0}", false),
            ("host_names: {claw.test: 0}", true),
        ] {
            let manifest =
                format!("fleets: {{f: {{agents: {{a: {{runtime: openclaw, {keys}}}}}}}}}");
            let request = PlanManifestRequest { manifest, ..Default::default() };
            let planned = ManifestServiceClient::new(bed.admin()).plan_manifest(request).await;
            let notes = planned.unwrap().into_inner().notes;
            assert_eq!(notes.concat().contains("trustedProxies"), is_warned, "{notes:?}");
        }
    });
}
