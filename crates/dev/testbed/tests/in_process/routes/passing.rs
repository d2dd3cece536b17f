//! Requests reach the provider unchanged, within the settings of their route.

use fleet_proto::v1::CreateFleetRequest;
use fleet_testbed::{agent_request, run};
use hyper::Request;

use super::{provider::*, *};

const FORM: &str = "multipart/form-data; boundary=b";

fn form(models: &[&str]) -> String {
    let part =
        |it| format!("--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\n{it}\r\n");
    models.iter().map(part).collect::<String>() + "--b--\r\n"
}

async fn post(agent: &Client, path: &str, media: &str, body: &str) -> Answer {
    let head = Request::post(format!("/models/main/{path}")).header("content-type", media);
    agent.send(head, body.into()).await
}

#[test]
fn all_inference_passes_unchanged_and_stored_data_does_not() {
    run(async |bed| {
        let provider = Provider::start().await;
        let agent = agent_with(bed, &[("main", route(&provider))]).await;
        let own_key = bed.node(bed.wait_ready("f/a").await).key_of("f/a");
        let agent = agent.with_header("x-new", "1").with_header("x-copy", &own_key);
        let agent = agent.with_header("openai-project", "other");
        let text = r#"{ "stream":true,  "model": "m", "top_p": 1.0 }"#;
        let upload = form(&["m"]);
        let plain = "chat/completions?beta=true responses responses/compact responses/input_tokens \
                     embeddings audio/speech images/generations moderations";
        let uploads = ["audio/transcriptions", "images/edits"].map(|it| (it, FORM, &*upload));
        for (path, media, body) in plain.split(' ').map(|it| (it, JSON, text)).chain(uploads) {
            assert_eq!(post(&agent, path, media, body).await.body, HELLO, "{path}");
            let seen = provider.take().remove(0);
            assert_eq!(seen.uri().to_string(), format!("/v1/{path}"));
            assert_eq!(seen.body(), body);
            let mut names: Vec<_> = seen.headers().keys().map(|it| it.as_str()).collect();
            names.sort_unstable();
            let expected = "accept-encoding authorization content-length content-type host x-new";
            assert_eq!(names.join(" "), expected);
        }
        for path in ["responses/r", "files", "models/../files", "models/..%2Ffiles", "models/%2e"] {
            agent.get(&format!("/models/main/{path}")).await.json(404);
        }
        assert!(provider.take().is_empty());
        agent.get("/models/main/models/meta/llama:8b").await.json(200);
        post(&agent, "responses?%24fields=a&f%69elds=a&alt=proto&alt=sse", JSON, text).await;
        assert_eq!(provider.take()[1].uri().query(), Some("alt=sse"));
        provider.answer(Reply(200, "audio/mpeg", &["ID3", "{\"error\":1}"]));
        assert_eq!(post(&agent, "audio/speech", JSON, text).await.body, "ID3{\"error\":1}");
    });
}

#[test]
fn azure_works_through_a_proxy_and_with_a_private_ca() {
    run(async |bed| {
        let provider = Provider::start().await;
        let main = ModelRoute {
            query: [("api-version".into(), "2 b".into())].into(),
            headers: [("X-Title".into(), "café".into())].into(),
            secret_headers: [("x-auth".into(), "gateway".into())].into(),
            proxy: provider.start_proxy().await,
            proxy_secret: "login".into(),
            fallback: vec!["main/second".into()],
            ..route(&provider)
        };
        let wary = ModelRoute { ca: String::new(), fallback: Vec::new(), ..main.clone() };
        agent_with(bed, &[("main", main), ("wary", wary)]).await;
        let node = bed.node(bed.wait_ready("f/a").await);
        let agent = node.for_agents().with_header("api-key", &node.key_of("f/a"));
        let path = "openai/deployments/first/chat/completions?api-version=1";
        let call = || post(&agent, path, JSON, r#"{"model":"first"}"#);
        assert!(call().await.body.contains("secret set f/login"));
        set_secret(bed, "gateway", "Bearer R2F0ZXdheVRva2Vu").await;
        set_secret(bed, "login", "user:wrong").await;
        let refusal = call().await.json(502).to_string();
        assert!(refusal.contains("status 407"), "{refusal}");
        // The route `wary` cannot try the login, because it distrusts the provider.
        store_secret(bed, "login", "user:word", true).await;
        assert_eq!(provider.take().len(), 1, "the trial of the login");
        provider.answer(Reply(500, JSON, &["R2F0ZXdheVRva2Vu"]));
        assert_eq!(call().await.body, "*".repeat(16));
        let seen: [_; 2] = provider.take().try_into().unwrap();
        for (seen, name) in seen.iter().zip(["first", "second"]) {
            let uri = format!("/openai/deployments/{name}/chat/completions?api-version=2%20b");
            assert_eq!(seen.uri().to_string(), uri);
            assert_eq!(seen.body(), &json!({"model": name}).to_string());
            let values = ["api-key", "x-title", "x-auth"].map(|it| &seen.headers()[it]);
            assert_eq!(values, [KEY, "café", "Bearer R2F0ZXdheVRva2Vu"]);
        }
        // The open connection of the other route must not serve this route.
        let refused = agent.get("/models/wary/models").await;
        assert!(refused.status == 502 && refused.body.contains("root certificate"), "{refused:?}");
    });
}

#[test]
fn only_allowed_models_pass() {
    run(async |bed| {
        let provider = Provider::start().await;
        let main = ModelRoute { allowed_models: vec!["small*".into()], ..route(&provider) };
        let agent = agent_with(bed, &[("main", main)]).await;
        let good = r#"{"model":"small-2"}"#;
        for body in [
            "{}",
            r#"{"model":"large"}"#,
            r#"{"model":"small,large"}"#,
            r#"{"model":"small","model":"large"}"#,
            r#"{"model":"small","mod\u0065l":"large"}"#,
            r#"{"model":"small","Model":"large"}"#,
            r#"{"model":"small","models":["large"]}"#,
        ] {
            assert_eq!(post(&agent, "responses", JSON, body).await.status, 400, "{body}");
        }
        for path in ["responses?model=large", "deployments/large/responses"] {
            post(&agent, path, JSON, good).await.json(400);
        }
        post(&agent, "responses", "application/x-www-form-urlencoded", good).await.json(400);
        for models in [&["large"][..], &["small", "large"]] {
            post(&agent, "audio/transcriptions", FORM, &form(models)).await.json(400);
        }
        let two = form(&["small", "large"]);
        let second = "name=\"model\"\r\n\r\nlarge";
        for body in [
            two.replace(second, &format!("name=x; {second}")),
            two.replace(second, &second.replace("model", "mod\\el")),
            form(&["small"]) + &form(&["large"]),
        ] {
            post(&agent, "audio/transcriptions", FORM, &body).await.json(400);
        }
        post(&agent.with_header("content-encoding", "gzip"), "responses", JSON, good)
            .await
            .json(415);
        assert!(provider.take().is_empty());
        assert!(health(bed).await.failing_agents.contains_key("a"));
        post(&agent, "responses", JSON, good).await.json(200);
        post(&agent, "audio/transcriptions", FORM, &form(&["small"])).await.json(200);
        let request = agent_request("f/b", |spec| spec.model = "main/large".into());
        let refusal = bed.agents().create_agent(request).await.unwrap_err();
        assert!(refusal.message().contains("does not allow large"), "{refusal}");
    });
}

#[test]
fn stalled_uploads_delay_only_large_requests_of_their_fleet_and_end() {
    use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};
    run(async |bed| {
        let provider = Provider::start().await;
        let agent = agent_with(bed, &[("main", route(&provider))]).await;
        let number = bed.wait_ready("f/a").await;
        let node = bed.node(number);
        let open = ModelRoute { secret: String::new(), ..route(&provider) };
        bed.create_fleet_with("g", fleet(&[("main", open)])).await;
        bed.create_agent("g/a").await;
        bed.bring("g/a", number).await;
        let key = node.key_of("f/a");
        let head = format!("POST {CHAT}?key={key} HTTP/1.1\r\ncontent-length: 33554432\r\n\r\n");
        let mut uploads = Vec::new();
        for _ in 0..3 {
            let mut upload = TcpStream::connect(agent.address()).await.unwrap();
            upload.write_all(head.as_bytes()).await.unwrap();
            uploads.push(upload);
        }
        pass(2).await;
        ask(&node.for_agents().with_bearer(&node.key_of("g/a"))).await.json(200);
        timeout(Duration::from_secs(5), ask(&agent)).await.unwrap().json(200);
        let began = tokio::time::Instant::now();
        agent.post(CHAT, &json!({"model": "m", "prompt": "x".repeat(1 << 20)})).await.json(200);
        assert!(began.elapsed() > Duration::from_secs(30));
    });
}

#[test]
fn an_invalid_setting_is_refused_without_its_secret() {
    type Mistake = fn(&mut ModelRoute);
    let mistakes: [(&str, Mistake); 17] = [
        ("fallback", |it| it.fallback = vec!["none".into()]),
        ("fallback", |it| it.fallback = vec!["main".into()]),
        ("fallback", |it| it.fallback = vec!["main/".into()]),
        ("fallback", |it| it.fallback = vec!["claude/m".into()]),
        ("fallback", |it| it.fallback = (0..5).map(|it| format!("main/{it}")).collect()),
        ("timeout_seconds", |it| it.timeout_seconds = 601),
        ("allowed_models", |it| it.allowed_models = vec!["*-mini".into()]),
        ("query", |it| it.query = [("key".into(), KEY.into())].into()),
        ("headers", |it| it.headers = [("Authorization".into(), KEY.into())].into()),
        ("headers", |it| it.headers = [("Host".into(), "a".into())].into()),
        ("headers", |it| it.headers = [("x-a".into(), "a\r\nb".into())].into()),
        ("secret_headers", |it| it.secret_headers = [("x-a".into(), KEY.into())].into()),
        ("key_header", |it| it.key_header = format!("api-key: {KEY}")),
        ("ca", |it| it.ca = "ca.pem".into()),
        ("ca", |it| it.ca += "-----BEGIN PRIVATE KEY-----"),
        ("proxy", |it| it.proxy = format!("http://user:{KEY}@proxy.invalid")),
        ("proxy_secret", |it| it.proxy_secret = "login".into()),
    ];
    run(async move |bed| {
        let good = route(&Provider::start().await);
        for (key, mistake) in mistakes {
            let mut main = good.clone();
            mistake(&mut main);
            let claude = ModelRoute { api: Api::Anthropic.into(), ..good.clone() };
            let fleet = Some(fleet(&[("main", main), ("claude", claude)]));
            let request = CreateFleetRequest { fleet_id: "f".into(), fleet, ..Default::default() };
            let refusal = FleetServiceClient::new(bed.admin()).create_fleet(request).await;
            let text = format!("{:?}", refusal.unwrap_err());
            assert!(text.contains(&format!("models.main.{key}")) && !text.contains(KEY), "{text}");
        }
    });
}

#[test]
fn a_new_root_of_the_machine_needs_no_restart() {
    use std::{env, fs, process::Command};
    // The roots belong to the whole process, so the test runs again in a process of its own.
    let Some(roots) = env::var_os("FLEET_TEST_ROOTS") else {
        let roots = tempfile::NamedTempFile::new().unwrap();
        let mut child = Command::new(env::current_exe().unwrap());
        child.arg("a_new_root_of_the_machine").env_remove("SSL_CERT_DIR");
        child.env("FLEET_TEST_ROOTS", roots.path()).env("SSL_CERT_FILE", roots.path());
        let output = child.output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
        return;
    };
    run(async move |bed| {
        let provider = Provider::start().await;
        let main = ModelRoute { ca: String::new(), ..route(&provider) };
        let agent = agent_with(bed, &[("main", main)]).await;
        assert!(ask(&agent).await.body.contains("install ca-certificates"));
        fs::write(&roots, Provider::start().await.ca).unwrap();
        ask(&agent).await.json(502);
        fs::write(&roots, &provider.ca).unwrap();
        pass(1).await;
        ask(&agent).await.json(200);
    });
}

#[test]
fn a_route_chooses_whether_a_refused_prompt_goes_to_a_fallback() {
    run(async |bed| {
        let server = fleet_testbed::http::Server::start(|request| {
            let status: u16 = if request.body().contains("lenient") { 200 } else { 400 };
            hyper::Response::builder().status(status).body("{}".into()).unwrap()
        })
        .await;
        let route = ModelRoute {
            api: Api::Openai.into(),
            url: format!("http://{}", server.address),
            fallback: vec!["main/lenient".into()],
            ..Default::default()
        };
        let strict = ModelRoute { refusals_skip_fallbacks: true, ..route.clone() };
        let agent = agent_with(bed, &[("main", route.clone()), ("strict", strict)]).await;
        assert_eq!(ask(&agent).await.status, 200);
        let chat = json!({"model": "large", "stream": true, "messages": []});
        assert_eq!(agent.post("/models/strict/chat/completions", &chat).await.status, 400);
        let models =
            [("main".into(), ModelRoute { refusals_skip_fallbacks: true, ..route })].into();
        let fleet =
            fleet_proto::v1::Fleet { name: "fleets/f".into(), models, ..Default::default() };
        crate::updates::send_fleet(bed, false, fleet, "models", 0).await.unwrap();
        pass(120).await;
        assert_eq!(ask(&agent).await.status, 400);
    });
}
