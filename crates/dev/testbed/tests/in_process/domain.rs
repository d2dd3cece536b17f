//! Nodes serve the page at the cluster's domain, and keep agents out of its origin.

use fleet_proto::{
    error::{metadata, reason},
    v1::{
        self, Domain, GrantRole, LoginProvider, Role, domain_service_client::DomainServiceClient,
        grant_service_client::GrantServiceClient,
    },
};
use fleet_testbed::{
    Testbed, agent_request,
    http::{Client, Server},
    run, within,
};
use hyper::Response;
use serde_json::json;
use tonic::Status;

/// Sets the domain `bots.test`, without an authority unless `change` names one.
async fn set(bed: &Testbed, change: impl FnOnce(&mut Domain)) -> Result<(), Status> {
    let mut domain = Domain { host: "Bots.Test.:443".into(), ..Default::default() };
    change(&mut domain);
    let request = v1::SetDomainRequest { domain: Some(domain), ..Default::default() };
    DomainServiceClient::new(bed.admin()).set_domain(request).await.map(drop)
}

fn browser(bed: &Testbed, node: usize) -> Client {
    bed.node(node)
        .public
        .with_header("host", "bots.test")
        .with_header("origin", "https://bots.test")
}

async fn await_page(bed: &Testbed, node: usize, status: u16) {
    within(60, "the page", async || {
        (browser(bed, node).get("/").await.status == status).then_some(())
    })
    .await;
}

#[test]
fn an_invitation_logs_one_browser_in_at_every_serving_node() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        set(bed, |it| it.workers = vec!["n2".into()]).await.unwrap();
        await_page(bed, 1, 200).await;
        await_page(bed, 2, 200).await;
        assert_eq!(bed.node(1).public.get("/").await.status, 404, "only the domain has the page");
        let invite = v1::CreateGrantRequest {
            grant_id: "maria".into(),
            role: GrantRole::Owner.into(),
            fleet_ids: vec!["f".into()],
            invitation: true,
            ..Default::default()
        };
        let link = GrantServiceClient::new(bed.admin()).create_grant(invite).await.unwrap();
        let invited = browser(bed, 1).with_bearer(&link.get_ref().token);
        let login = invited.post("/login", &json!({})).await;
        let cookie = login.headers["set-cookie"].to_str().unwrap().split(';').next().unwrap();
        assert_eq!(
            invited.post("/login", &json!({})).await.headers["fleet-reason"],
            "INVITATION_USED"
        );

        // A site beside the page can add a cookie that is not ASCII.
        let maria = browser(bed, 2).with_header("cookie", &format!("a=ü; {cookie}"));
        let agent = json!({"name": "fleets/f/agents/a"});
        let stop = "/call/AgentService/StopAgent";
        assert_eq!(browser(bed, 2).post(stop, &agent).await.status, 401);
        assert_eq!(
            maria.with_header("sec-fetch-site", "cross-site").post(stop, &agent).await.status,
            403
        );
        assert_eq!(maria.post(stop, &json!({"name": 1})).await.headers["fleet-field"], "name");
        let stopped = maria.post(stop, &agent).await.json(200);
        assert_eq!(stopped["agent"]["desiredState"], "DESIRED_STATE_STOPPED");
        for (path, status) in [
            ("/call/AgentService/DeleteAgent", 403),
            ("/call/JoinService/CheckJoin", 404),
            ("/fleet.v1.AgentService/GetAgent", 401),
        ] {
            assert_eq!(maria.post(path, &agent).await.status, status, "{path}");
        }
        set(bed, |_| ()).await.unwrap();
        await_page(bed, 2, 404).await;
    });
}

#[test]
fn no_node_lets_an_agent_answer_in_the_origin_of_the_page() {
    const POLICY: &str = "content-security-policy";
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        let request = agent_request("f/a", |it| it.public_paths = [("/x".into(), 0)].into());
        bed.agents().create_agent(request).await.unwrap();
        bed.wait_ready("f/a").await;
        let port = Server::start(|_| {
            let head = Response::builder().header(POLICY, "own").header("set-cookie", "a=b");
            head.header("service-worker-allowed", "/").body(String::new()).unwrap()
        })
        .await;
        bed.serve_port("f/a", 0, &port);
        set(bed, |_| ()).await.unwrap();
        for node in [1, 2] {
            let browser = browser(bed, node).with_header("cookie", "c=d");
            let headers = within(60, "a sandbox at the domain alone", async || {
                let elsewhere = bed.node(node).public.get("/a/f/a/x").await.headers;
                let headers = browser.get("/a/f/a/x").await.headers;
                (elsewhere[POLICY] == "own" && headers[POLICY] == "sandbox").then_some(headers)
            })
            .await;
            assert!(
                !headers.contains_key("set-cookie")
                    && !headers.contains_key("service-worker-allowed")
            );
            let script = browser.with_header("sec-fetch-site", "same-origin");
            assert_eq!(script.get("/a/f/a/x").await.status, 404);
        }
        assert!(port.requests().iter().all(|it| !it.headers().contains_key("cookie")));
    });
}

#[test]
fn wrong_settings_name_their_field_and_a_failed_order_is_a_problem() {
    run(async |bed| {
        let field = |result: Result<(), Status>| metadata(&result.unwrap_err(), "field").unwrap();
        for host in [
            "",
            "https://a.test",
            "a.test/x",
            "*.a.test",
            "127.0.0.1",
            "0x7f000001",
            "a.test:0",
            "ä.test",
            "a..test",
        ] {
            assert_eq!(field(set(bed, |it| it.host = host.into()).await), "domain.host", "{host}");
        }
        // This listener of the test has a certificate that no machine trusts.
        let untrusted = format!("https://{}", bed.node(1).public.address());
        let plain = untrusted.replace("https", "http");
        assert_eq!(field(set(bed, |it| it.acme_directory = plain).await), "domain.acme_directory");
        assert_eq!(field(set(bed, |it| it.workers = vec!["n9".into()]).await), "domain.workers");
        let login = async |change: fn(&mut LoginProvider)| {
            let mut provider = LoginProvider {
                issuer: untrusted.clone(),
                client_id: "c".into(),
                ..Default::default()
            };
            change(&mut provider);
            let request = v1::SetLoginProviderRequest {
                login_provider: Some(provider),
                ..Default::default()
            };
            DomainServiceClient::new(bed.admin()).set_login_provider(request).await.map(drop)
        };
        assert_eq!(field(login(|it| it.issuer.clear()).await), "login_provider.issuer");
        assert_eq!(field(login(|it| it.client_id.clear()).await), "login_provider.client_id");
        assert_eq!(field(login(|it| it.ca = "x".into()).await), "login_provider.ca");
        assert_eq!(
            field(login(|it| it.scopes = vec!["a b".into()]).await),
            "login_provider.scopes"
        );
        assert_eq!(reason(&login(|_| ()).await.unwrap_err()).unwrap(), "DOMAIN_NEEDED");

        set(bed, |it| it.acme_directory.clone_from(&untrusted)).await.unwrap();
        assert_eq!(reason(&login(|_| ()).await.unwrap_err()).unwrap(), "LOGIN_PROVIDER_FAILED");
        within(60, "the cause", async || {
            bed.problem("DOMAIN_DOWN").await.filter(|it| it.message.contains(&untrusted))
        })
        .await;
        set(bed, |_| ()).await.unwrap();
        within(60, "the end", async || bed.problem("DOMAIN_DOWN").await.is_none().then_some(()))
            .await;
    });
}

#[test]
fn a_domain_without_management_serves_guests_and_no_admin() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let request = agent_request("f/a", |it| it.public_paths = [("/x".into(), 0)].into());
        bed.agents().create_agent(request).await.unwrap();
        bed.wait_ready("f/a").await;
        let port = Server::start(|_| Response::new(String::new())).await;
        bed.serve_port("f/a", 0, &port);
        set(bed, |_| ()).await.unwrap();
        await_page(bed, 1, 200).await;
        set(bed, |it| it.without_management = true).await.unwrap();
        await_page(bed, 1, 404).await;
        let refusal = set(bed, |_| ()).await.unwrap_err();
        assert_eq!(metadata(&refusal, "field").unwrap(), "domain.without_management");
        let visitor = browser(bed, 1);
        for path in ["/login", "/oidc/start", "/call/AgentService/StopAgent"] {
            assert_eq!(visitor.post(path, &json!({})).await.status, 404, "{path}");
        }
        assert_eq!(visitor.get("/a/f/a/x").await.status, 200);

        let mut domains = DomainServiceClient::new(bed.admin());
        let acme_directory = format!("https://{}", bed.node(1).public.address());
        let domain =
            Some(Domain { host: "bots.test".into(), acme_directory, ..Default::default() });
        let of_old_client = v1::SetDomainRequest { domain, renew: true, ..Default::default() };
        domains.set_domain(of_old_client).await.unwrap();
        let shown = domains.get_domain(v1::GetDomainRequest {}).await.unwrap().into_inner();
        assert!(shown.domain.unwrap().without_management);
    });
}
