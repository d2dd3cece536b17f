//! A plain route adds its key to the allowed requests, and takes the key nowhere else.

use fleet_proto::v1::{CreateFleetRequest, GrantRole};
use fleet_testbed::{http::Server, run};
use hyper::{Request, Response};

use super::*;

fn plain(server: &Server) -> ModelRoute {
    ModelRoute {
        api: Api::Http.into(),
        url: format!("http://{}/api", server.address),
        secret: "key".into(),
        allow: vec!["GET /open/*".into(), "get POST /repos/*/issues".into()],
        ..Default::default()
    }
}

/// Answers with the status and the location that the request asks for, and repeats the key.
fn mirror(request: &Request<String>) -> Response<String> {
    let header = |name| request.headers().get(name).map_or("", |it| it.to_str().unwrap());
    Response::builder()
        .status(header("x-status").parse().unwrap_or(200_u16))
        .header("location", header("x-location"))
        .header("set-cookie", "session=1")
        .header("x-seen", header("authorization"))
        .body(header("authorization").into())
        .unwrap()
}

#[test]
fn only_allowed_requests_get_the_key_of_a_plain_route() {
    run(async |bed| {
        let server = Server::start(mirror).await;
        let agent = agent_with(bed, &[("main", plain(&server))]).await;
        let odd = "open/../admin open/%2e%2E/admin open/..%2fadmin open/..;/admin open//admin \
                   open/%252e%252e/admin open/..%5cadmin open/%c0%ae%c0%ae/admin open/a%0d%0a \
                   open/a?%5fmethod=DELETE opened/a admin repos/a%2Fb/issues repos/a/issues/1";
        for path in odd.split(' ') {
            assert_eq!(agent.get(&format!("/routes/main/{path}")).await.status, 403, "{path}");
        }
        agent.post("/routes/main/open/a", &json!({})).await.json(403);
        agent.get("/routes/main@elsewhere/open/a").await.json(404);
        agent.get("/models/main/models").await.json(404);
        bed.node(1).for_agents().get("/routes/main/open/a").await.json(401);
        assert!(server.requests().is_empty());

        let agent = agent.with_header("x-http-method-override", "DELETE");
        let answer = agent.post("/routes/main/repos/a/issues?fields=b&key=c", &json!([1])).await;
        assert_eq!(answer.body, format!("Bearer {}", "*".repeat(KEY.len())));
        assert_eq!(answer.headers["x-seen"], answer.body);
        assert!(!answer.headers.contains_key("set-cookie"));
        let seen = server.requests().remove(0);
        assert_eq!(seen.uri(), "/api/repos/a/issues?fields=b&key=c");
        assert_eq!(seen.headers()["authorization"], format!("Bearer {KEY}"));
        assert!(!seen.headers().contains_key("x-http-method-override"));
        assert_eq!(seen.body(), "[1]");

        let refused = agent.with_header("x-status", "401").get("/routes/main/open/a%2Fb").await;
        assert!(refused.status == 401 && !refused.body.contains(KEY), "{refused:?}");
        assert!(health(bed).await.problem.contains("refuses the key"));
    });
}

#[test]
fn a_plain_route_follows_no_redirect() {
    run(async |bed| {
        let server = Server::start(mirror).await;
        let other = Server::start(mirror).await;
        let main = ModelRoute { user: "git".into(), ..plain(&server) };
        let agent = agent_with(bed, &[("main", main)]).await.with_header("x-status", "307");
        let foreign = format!("http://{}/api/open/b", other.address);
        for (location, end) in [
            (foreign.as_str(), foreign.clone()),
            ("/api/open/b", "/routes/main/open/b".into()),
            ("/api2", format!("http://{}/api2", server.address)),
        ] {
            let answer = agent.with_header("x-location", location).get("/routes/main/open/a").await;
            assert!(answer.headers["location"].to_str().unwrap().ends_with(&end), "{answer:?}");
            assert_eq!(answer.body.trim_end_matches('*'), "Basic ");
        }
        assert_eq!([server.requests().len(), other.requests().len()], [3, 0]);
    });
}

#[test]
fn a_plain_route_needs_valid_rules_and_an_admin() {
    run(async |bed| {
        let good = plain(&Server::start(mirror).await);
        let creation = |main| CreateFleetRequest {
            fleet_id: "f".into(),
            fleet: Some(fleet(&[("main", main)])),
            ..Default::default()
        };
        for rules in [&[][..], &["/a"], &["TRACE /a"], &["GET a"], &["GET /a*"], &["GET /a?b"]] {
            let allow = rules.iter().map(ToString::to_string).collect();
            let request = creation(ModelRoute { allow, ..good.clone() });
            let refusal = FleetServiceClient::new(bed.admin()).create_fleet(request).await;
            assert!(format!("{refusal:?}").contains("models.main.allow"), "{refusal:?}");
        }
        let link = bed.node(1).with_token(&bed.grant("dev", GrantRole::Deployer, &["f"]).await);
        let refusal = FleetServiceClient::new(link).create_fleet(creation(good)).await.unwrap_err();
        assert!(refusal.message().contains("only an admin may set the route main"), "{refusal:?}");
    });
}

#[test]
fn a_long_refusal_arrives_whole_and_an_odd_path_gets_its_cause() {
    run(async |bed| {
        let server =
            Server::start(|_| Response::builder().status(422).body("x".repeat(600_000)).unwrap())
                .await;
        let agent = agent_with(bed, &[("main", plain(&server))]).await;
        assert_eq!(agent.get("/routes/main/open/a").await.body.len(), 600_000);
        assert!(agent.get("/routes/main/open/%23general").await.body.contains("? and #"));
    });
}

#[test]
fn a_cut_request_is_repeated_only_with_a_key_that_its_server_honours() {
    run(async |bed| {
        let arrivals = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let server = Server::start(move |request: &Request<String>| {
            let earlier: usize = arrivals.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            let status: u16 = [502, 502, 502, 409, 201][earlier];
            Response::builder().status(status).body(request.body().clone()).unwrap()
        })
        .await;
        let keyed = ModelRoute { idempotent: true, ..plain(&server) };
        let agent = agent_with(bed, &[("main", plain(&server)), ("keyed", keyed)]).await;
        for (route, header, status) in [
            ("main", "idempotency-key", 502),
            ("keyed", "x-other", 502),
            ("keyed", "idempotency-key", 201),
        ] {
            let path: String = format!("/routes/{route}/repos/a/issues");
            let answer = agent.with_header(header, "7").post(&path, &json!({"seats": 2})).await;
            assert_eq!((answer.status, answer.body.as_str()), (status, r#"{"seats":2}"#));
        }
    });
}
