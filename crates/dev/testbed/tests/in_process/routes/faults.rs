//! Providers fail with the statuses and bodies of the real services.

use fleet_proto::v1::{Bot, BotChannel, bot::Audience};
use fleet_testbed::run;
use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::{provider::*, *};

const CREATED: &str = "event: response.created\ndata: {\"type\":\"response.created\",\
    \"response\":{\"status\":\"in_progress\",\"error\":null,\"output\":[],\"usage\":null}}\n\n";
const STARTED: &str = "event: message_start\ndata: {\"type\":\"message_start\",\
    \"message\":{\"content\":[],\"usage\":{\"input_tokens\":9,\"output_tokens\":1}}}\n\n";
const OVERLOADED: &str = "event: error\ndata: {\"type\":\"error\",\
    \"error\":{\"type\":\"overloaded_error\",\"message\":\"Overloaded\"}}\n\n";
const WORD: &str = "data: {\"choices\":[{\"delta\":{\"content\":\"hello\"}}]}\n\n";
const NO_CREDITS: &str = r#"{"error":{"code":402,"message":"Insufficient credits"}}"#;
const NO_QUOTA: &str = "{\"error\":{\"message\":\"You exceeded your current quota.\",\
    \"type\":\"insufficient_quota\",\"code\":\"insufficient_quota\"}}";
const LOW_BALANCE: &str = r#"{"type":"error","error":{"type":"invalid_request_error",
    "message":"Your credit balance is too low to access the Anthropic API."}}"#;
const WRONG_KEY: &str = r#"{"error":{"message":"Incorrect API key","code":"invalid_api_key"}}"#;
const WRONG_GEMINI_KEY: &str = r#"[{"error":{"code":400,"message":"API key not valid.",
    "status":"INVALID_ARGUMENT","details":[{"reason":"API_KEY_INVALID"}]}}]"#;
const EXHAUSTED: &str = r#"{"error":{"code":429,"status":"RESOURCE_EXHAUSTED",
    "message":"You exceeded your current quota, please check your plan and billing details."}}"#;
const NO_MODEL: &str = r#"{"error":{"message":"No such model.","code":"model_not_found"}}"#;
const QUOTING: &str = r#"{"error":{"message":"Invalid value: 'Your credit balance is too low'.",
    "type":"invalid_request_error","code":"invalid_value"}}"#;
const NO_PREVIOUS: &str = r#"{"error":{"message":"Previous response with id 'r' not found.",
    "type":"invalid_request_error","code":"previous_response_not_found"}}"#;
/// The answer of LiteLLM to a wrong key.
const NO_DATABASE: &str =
    r#"{"error":{"message":"No connected db.","type":"no_db_connection","code":"400"}}"#;

const SILENT: Reply = Reply(0, "", &[HANG]);
const DOWN: Reply = Reply(503, "text/html", &["<html>down</html>"]);

const REFUSALS: [Reply; 8] = [
    Reply(401, JSON, &[WRONG_KEY]),
    Reply(402, JSON, &[NO_CREDITS]),
    Reply(403, "text/html", &["<html>Forbidden</html>"]),
    Reply(429, JSON, &[NO_QUOTA]),
    Reply(400, JSON, &[LOW_BALANCE]),
    Reply(400, JSON, &[WRONG_GEMINI_KEY]),
    Reply(200, JSON, &["\n \n", NO_CREDITS]),
    Reply(200, EVENTS, &[CREATED, "event: error\ndata: ", NO_QUOTA, "\n", "\n"]),
];

const OUTAGES: [Reply; 12] = [
    SILENT,
    DOWN,
    Reply(0, "", &[CUT]),
    Reply(307, JSON, &[]),
    Reply(404, "text/plain", &["404 page not found"]),
    Reply(429, JSON, &[EXHAUSTED]),
    Reply(200, JSON, &["{\"id\":", CUT]),
    Reply(200, "text/html", &["<html>Log in</html>"]),
    Reply(200, EVENTS, &[]),
    Reply(200, EVENTS, &[OVERLOADED]),
    Reply(200, EVENTS, &[STARTED, OVERLOADED]),
    Reply(200, EVENTS, &[": waiting\n\n", CREATED, HANG]),
];

async fn with_fallback(bed: &Testbed) -> (Client, Provider, Provider) {
    let first = Provider::start().await;
    let spare = Provider::start().await;
    let main =
        ModelRoute { fallback: vec!["spare/small".into()], timeout_seconds: 3, ..route(&first) };
    (agent_with(bed, &[("main", main), ("spare", route(&spare))]).await, first, spare)
}

#[test]
fn a_refusal_is_neutral_and_a_problem_until_a_new_key() {
    run(async |bed| {
        let provider = Provider::start().await;
        let agent = agent_with(bed, &[("main", route(&provider))]).await;
        for (number, reply) in REFUSALS.into_iter().enumerate() {
            provider.answer(reply);
            let Answer { status, body, .. } = ask(&agent).await;
            assert_eq!(status, if reply.1 == EVENTS { 200 } else { 502 }, "{reply:?}");
            assert!(body.contains("service temporarily unavailable"), "{body}");
            assert!(!["credit", "quota", "key"].iter().any(|it| body.contains(it)), "{body}");
            provider.answer(GOOD);
            agent.get("/models/main/models").await.json(200);
            assert!(health(bed).await.problem.contains("refuses the key"), "{reply:?}");
            assert!(bed.problem("ROUTE_BROKEN").await.is_some());
            set_secret(bed, "key", &format!("{KEY}{number}")).await;
            assert_eq!(health(bed).await, RouteHealth::default());
        }
    });
}

#[test]
fn a_key_stays_until_a_slow_provider_has_judged_its_successor() {
    run(async |bed| {
        let provider = Provider::start().await;
        agent_with(bed, &[("main", route(&provider))]).await;
        let request = |value: &str| SetSecretRequest {
            name: "fleets/f/secrets/key".into(),
            value: value.into(),
            ..Default::default()
        };
        let mut secrets = SecretServiceClient::new(bed.admin());
        provider.answer(Reply(401, JSON, &[LATE]));
        let refusal = secrets.set_secret(request("mistyped")).await.unwrap_err();
        assert_eq!(fleet_proto::error::reason(&refusal).unwrap(), "KEY_REFUSED");

        provider.answer(SILENT);
        let refusal = secrets.set_secret(request("unanswered")).await.unwrap_err();
        assert_eq!(fleet_proto::error::reason(&refusal).unwrap(), "KEY_UNTRIED");
        assert!(refusal.message().contains("is silent for 180 s"), "{refusal:?}");

        provider.answer(Reply(200, JSON, &[LATE]));
        let stored = secrets.set_secret(request("right")).await.unwrap().into_inner();
        let verdict = stored.route_trials["main"].state();
        assert_eq!(verdict, fleet_proto::v1::model_trial::State::Answered);
        assert_eq!(stored.secret.unwrap().version, 2);
    });
}

#[test]
fn any_run_without_a_success_is_a_problem() {
    run(async |bed| {
        let provider = Provider::start().await;
        let agent = agent_with(bed, &[("main", route(&provider))]).await;
        for reply in OUTAGES {
            provider.answer(reply);
            for call in 0..3 {
                assert!(call < 2 || health(bed).await == RouteHealth::default(), "{reply:?}");
                let answer = timeout(Duration::from_secs(2), ask(&agent)).await;
                assert!(!format!("{answer:?}").contains("billing"));
            }
            assert!(health(bed).await.problem.contains("last 3 calls"), "{reply:?}");
            provider.answer(GOOD);
            ask(&agent).await.json(200);
        }
    });
}

#[test]
fn a_fallback_hides_every_fault_of_the_provider() {
    run(async |bed| {
        let (agent, first, spare) = with_fallback(bed).await;
        let all = REFUSALS.into_iter().chain(OUTAGES).chain([Reply(404, JSON, &[NO_MODEL])]);
        for (number, reply) in all.enumerate() {
            first.answer(reply);
            for _ in 0..2 {
                assert_eq!(ask(&agent).await.body, HELLO, "{reply:?}");
            }
            let [tried]: [_; 1] = first.take().try_into().expect("one call, and then a pause");
            let expected = String::from_utf8_lossy(tried.body()).replace("large", "small");
            assert_eq!(spare.take()[1].body(), &expected);
            store_secret(bed, "key", &format!("{KEY}{number}"), true).await;
            assert_eq!([first.take().len(), spare.take().len()], [1, 1], "the trials of the key");
        }
        // No fallback follows the first output, and none changes the model of embeddings.
        first.answer(Reply(200, EVENTS, &[WORD, OVERLOADED]));
        assert_eq!(ask(&agent).await.body, [WORD, OVERLOADED].concat());
        first.answer(DOWN);
        assert_eq!(agent.post("/models/main/embeddings", &json!({"model": "e"})).await.status, 503);
        assert!(spare.take().is_empty());
    });
}

/// Creates a bot with a web chat, and returns its client.
async fn bot_with(bed: &Testbed, routes: &[(&str, ModelRoute)]) -> Client {
    set_secret(bed, "key", KEY).await;
    bed.create_fleet_with("f", fleet(routes)).await;
    let channels = [("web".into(), BotChannel::default())].into();
    let bot: Bot = Bot { audience: Audience::Everyone.into(), channels, ..Bot::default() };
    let request = fleet_testbed::agent_request("f/a", |it| {
        it.runtime = "nanobot".into();
        it.command.clear();
        it.model = "main/large".into();
        it.bot = Some(bot.clone());
    });
    bed.agents().create_agent(request).await.unwrap();
    let node = bed.node(bed.wait_ready("f/a").await);
    pass(2).await;
    node.for_agents().with_bearer(&node.key_of("f/a"))
}

#[test]
fn a_guest_waits_two_minutes_for_a_silent_model_and_only_once() {
    const PING: &str = ": waiting\n\n";
    const PINGS: Reply = Reply(200, EVENTS, &[CREATED, MINUTE, PING, MINUTE, PING, HANG]);
    // The route's timeout, whether it has a fallback, the reply, and the guest's wait.
    for (timeout_seconds, has_fallback, reply, wait_s) in [
        (0, false, SILENT, 120),
        (0, false, PINGS, 120),
        (0, false, Reply(200, EVENTS, &[MINUTE, WORD, MINUTE, PING, HANG]), 180),
        (0, true, SILENT, 180),
        (3, true, PINGS, 123),
        (400, false, SILENT, 400),
    ] {
        run(async move |bed| {
            let provider = Provider::start().await;
            let fallback = Vec::from_iter(has_fallback.then(|| "main/small".to_owned()));
            let main = ModelRoute { fallback, timeout_seconds, ..route(&provider) };
            let bot: Client = bot_with(bed, &[("main", main)]).await;
            provider.answer(reply);
            let began: Instant = Instant::now();
            let Answer { status, body, .. } = ask(&bot).await;
            assert!(began.elapsed().as_secs().abs_diff(wait_s) <= 2, "{:?}", began.elapsed());
            assert!(status < 500 && body.contains("turn ends"), "{reply:?}: {status} {body}");
            // A quick failure is worth the gateway's repeat.
            provider.answer(DOWN);
            assert_eq!(ask(&bot).await.status, 503);
        });
    }
}

#[test]
fn one_call_tests_a_paused_provider_and_calls_return() {
    run(async |bed| {
        let (agent, first, spare) = with_fallback(bed).await;
        let calls = || (first.take().len(), spare.take().len());
        first.answer(SILENT);
        ask(&agent).await.json(200);
        pass(11).await;
        join_all((0..5).map(|_| ask(&agent))).await;
        assert_eq!(calls(), (2, 6));
        pass(11).await;
        // The second pause is longer. The agent learns that the fallback lacks its conversation.
        spare.answer(Reply(400, JSON, &[NO_PREVIOUS]));
        assert_eq!(ask(&agent).await.body, NO_PREVIOUS);
        assert_eq!(calls(), (0, 1));
        pass(4).await;
        first.answer(Reply(400, JSON, &[NO_PREVIOUS]));
        ask(&agent).await.json(400);
        first.answer(GOOD);
        ask(&agent).await.json(200);
        assert_eq!(calls(), (2, 0));
        // A pause of all targets refuses no call.
        first.answer(DOWN);
        spare.answer(REFUSALS[1]);
        assert_eq!(ask(&agent).await.status, 503);
        spare.answer(GOOD);
        ask(&agent).await.json(200);
    });
}

#[test]
fn a_refusal_that_the_fallback_disproves_is_the_problem_of_its_route() {
    run(async |bed| {
        let (agent, first, spare) = with_fallback(bed).await;
        let inside = Reply(200, JSON, &[QUOTING]);
        for reply in [inside, Reply(422, "text/plain", &["no"]), Reply(400, JSON, &[NO_DATABASE])] {
            first.answer(reply);
            assert_eq!(ask(&agent).await.body, HELLO, "{reply:?}");
        }
        let known = health(bed).await;
        assert!(known.problem.contains("status 400 no_db_connection"), "{known:?}");
        assert!(known.failing_agents.is_empty(), "{known:?}");
        first.answer(inside);
        spare.answer(DOWN);
        assert_eq!(ask(&agent).await.body, QUOTING);
    });
}

#[test]
fn bad_requests_are_the_problem_of_their_agent() {
    run(async |bed| {
        let (agent, first, spare) = with_fallback(bed).await;
        let number = bed.wait_ready("f/a").await;
        bed.create_agent("f/b").await;
        bed.bring("f/b", number).await;
        let other = bed.node(number).for_agents().with_bearer(&bed.node(number).key_of("f/b"));
        first.answer(Reply(400, JSON, &[QUOTING]));
        spare.answer(Reply(400, JSON, &[NO_DATABASE]));
        for _ in 0..3 {
            assert_eq!(ask(&agent).await.body, QUOTING);
        }
        assert_eq!(spare.take().len(), 3);
        assert_eq!(health(bed).await.problem, "");
        let problem = bed.problem("MODEL_CALLS_FAILING").await.unwrap();
        assert_eq!(problem.subject, "fleets/f/agents/a");
        assert!(problem.message.ends_with("status 400 invalid_value)"), "{problem:?}");
        ask(&other).await.json(400);
        assert_ne!(health(bed).await.problem, "");
        first.answer(GOOD);
        ask(&other).await.json(200);
        let known = health(bed).await;
        assert!(known.problem.is_empty() && known.failing_agents.contains_key("a"), "{known:?}");
        ask(&agent).await.json(200);
        assert_eq!(health(bed).await, RouteHealth::default());
    });
}

#[test]
fn one_hung_call_does_not_block_a_modest_budget() {
    run(async |bed| {
        let provider = Provider::start().await;
        let main = ModelRoute { secret: String::new(), ..route(&provider) };
        let modest = Fleet { tokens_per_day: 5_000, ..fleet(&[("main", main)]) };
        bed.create_fleet_with("f", modest).await;
        let node = bed.node(bed.create_agent("f/a").await);
        let agent = node.for_agents().with_bearer(&node.key_of("f/a"));
        // A second silent call keeps its reservation, so that slow calls cannot pile up.
        for is_served in [true, false] {
            provider.answer(Reply(200, EVENTS, &[WORD, HANG]));
            let caller = agent.clone();
            tokio::spawn(async move { ask(&caller).await });
            pass(5).await;
            provider.answer(GOOD);
            let answer = timeout(Duration::from_secs(35), ask(&agent)).await;
            assert_eq!(answer.is_ok_and(|it| it.status == 200), is_served);
        }
    });
}

#[test]
fn an_agent_leaves_a_node_whose_calls_the_provider_refuses_while_it_answers_another() {
    run(async |bed| {
        bed.join(fleet_proto::v1::Role::Worker).await;
        let provider = Provider::start().await;
        set_secret(bed, "key", KEY).await;
        bed.create_fleet_with("f", fleet(&[("main", route(&provider))])).await;
        let mut clients = Vec::new();
        for agent in ["f/refused", "f/served"] {
            let request = fleet_testbed::agent_request(agent, |it| it.model = "main/large".into());
            bed.agents().create_agent(request).await.unwrap();
            pass(2).await;
            let is_first = bed.get_agent(agent).await.placement.unwrap().node == bed.node(1).name();
            let node = bed.node(if is_first { 1 } else { 2 });
            clients.push(node.for_agents().with_bearer(&node.key_of(agent)));
        }
        let refusal =
            Reply(403, JSON, &[r#"{"error":{"code":"unsupported_country_region_territory"}}"#]);
        provider.answer(refusal);
        ask(&clients[0]).await.json(502);
        pass(100).await;
        assert_eq!(bed.get_agent("f/refused").await.former_placement, None, "the key may be bad");
        for _ in 0..2 {
            provider.answer(GOOD);
            ask(&clients[1]).await.json(200);
            pass(2).await;
            provider.answer(refusal);
            ask(&clients[0]).await.json(502);
            pass(2).await;
        }
        pass(65).await;
        assert!(bed.get_agent("f/refused").await.former_placement.is_some());
        assert_eq!(bed.get_agent("f/served").await.former_placement, None);
    });
}
