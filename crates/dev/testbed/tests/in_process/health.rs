//! The status names each subject that is in trouble, and notifiers tell the truth about each.

use std::time::Duration;

use fleet_proto::{
    host::{Observation, Restarted},
    v1::{
        self, ChannelStatus, ClusterStatus, Fleet, GrantRole, ModelRoute, NotifierTarget, Role,
        agent::State, channel_status, cluster_service_client::ClusterServiceClient, model_route,
        node_service_client::NodeServiceClient, notifier::Kind,
        notifier_service_client::NotifierServiceClient,
    },
};
use fleet_testbed::{
    Sickness, Testbed, agent_name, agent_request, http::Server, run, run_with, within,
};
use hyper::Response;
use serde_json::Value;
use tokio::time::sleep;

pub async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

async fn status(bed: &Testbed) -> ClusterStatus {
    let mut client = ClusterServiceClient::new(bed.admin());
    let answer = client.get_cluster_status(v1::GetClusterStatusRequest { all_hints: true }).await;
    answer.unwrap().into_inner().status.unwrap()
}

async fn create(bed: &Testbed, agent: &str, amend: fn(&mut Observation)) {
    bed.amend_reports(agent, amend);
    bed.agents().create_agent(agent_request(agent, |_| {})).await.unwrap();
}

async fn restart(bed: &Testbed, agent: &str, amend: fn(&mut Observation)) {
    bed.amend_reports(agent, amend);
    let request = v1::RestartAgentRequest { name: agent_name(agent), ..Default::default() };
    bed.agents().restart_agent(request).await.unwrap();
}

pub async fn add_notifier(bed: &Testbed) -> Server {
    let server = Server::start(|_| Response::new(String::new())).await;
    let url = format!("http://{}/", server.address);
    let target = Some(NotifierTarget { kind: Kind::Webhook.into(), url, ..Default::default() });
    let request =
        v1::CreateNotifierRequest { notifier_id: "n".into(), target, ..Default::default() };
    NotifierServiceClient::new(bed.admin()).create_notifier(request).await.unwrap();
    server
}

/// Returns the titles in the list `open` or `over` of all messages so far.
pub fn titles(target: &Server, list: &str) -> Vec<String> {
    let bodies = target.requests().into_iter().map(|it| serde_json::from_str::<Value>(it.body()));
    let entries = bodies.flat_map(|body| body.unwrap()[list].as_array().unwrap().clone());
    entries.map(|it| it["title"].as_str().unwrap().to_owned()).collect()
}

pub fn notify_soon(config: &mut fleet_runtime::Config) {
    config.timers.notify_after_ms = 4_000;
    config.timers.notify_calm_ms = 10_000;
}

fn unready(report: &mut Observation) {
    report.set_state(State::Unready);
}

fn connecting(report: &mut Observation) {
    let state = channel_status::State::Connecting.into();
    report.channels = vec![ChannelStatus { name: "slack".into(), state, ..Default::default() }];
}

#[test]
fn no_fleet_hides_another_and_over_is_true() {
    run_with(notify_soon, async |bed| {
        let target = add_notifier(bed).await;
        let route = ModelRoute {
            api: model_route::Api::Openai.into(),
            url: format!("http://{}/v1", target.address),
            secret: "unset".into(),
            ..Default::default()
        };
        for fleet in ["bravo", "delta", "acme"] {
            let models = [("main".into(), route.clone())].into();
            bed.create_fleet_with(fleet, Fleet { models, ..Fleet::default() }).await;
            create(bed, &format!("{fleet}/bot"), unready).await;
            pass(8).await;
            let open = titles(&target, "open");
            assert!(open.contains(&format!("a model route of {fleet} is broken")), "{open:?}");
        }
        restart(bed, "bravo/bot", |report| report.set_state(State::CrashLooping)).await;
        restart(bed, "acme/bot", |report| report.set_state(State::Unknown)).await;
        restart(bed, "delta/bot", |_| {}).await;
        pass(20).await;
        assert_eq!(titles(&target, "over"), ["delta/bot is not ready"]);
    });
}

#[test]
fn an_answer_is_bounded_and_a_notifier_hears_of_every_agent() {
    run_with(notify_soon, async |bed| {
        let target = add_notifier(bed).await;
        bed.create_fleet("big").await;
        bed.create_fleet("small").await;
        for agent in (0..110).map(|it| format!("big/a{it}")).chain(["small/bot".into()]) {
            create(bed, &agent, unready).await;
        }
        pass(8).await;
        let whole = status(bed).await;
        assert_eq!(whole.problems.len(), 100);
        assert_eq!(whole.unlisted_problems["AGENT_UNREADY"], 11);
        assert_eq!(whole.problems[99].subject, "fleets/small/agents/bot");
        assert_eq!((titles(&target, "open").len(), target.requests().len()), (111, 2));
        let body = target.requests()[1].body().clone();
        assert!(body.contains("and 104 more") && body.contains("Problem: small/bot"), "{body}");

        let token = bed.grant("customer", GrantRole::Viewer, &["small"]).await;
        let mut client = ClusterServiceClient::new(bed.node(1).with_token(&token));
        let own = client
            .get_cluster_status(v1::GetClusterStatusRequest { all_hints: true })
            .await
            .unwrap();
        let own = own.into_inner().status.unwrap();
        assert_eq!((&own.problems[..], own.unlisted_problems.len()), (&whole.problems[99..100], 0));
    });
}

#[test]
fn every_long_absence_is_named_within_a_minute() {
    run(async |bed| {
        bed.create_fleet("f").await;
        create(bed, "f/connecting", connecting).await;
        create(bed, "f/flapping", |_| {}).await;
        create(bed, "f/mixed", |report| report.set_state(State::Stopping)).await;
        create(bed, "f/ordinary", |report| report.set_state(State::Starting)).await;
        create(bed, "f/queued", |report| report.set_state(State::Provisioning)).await;
        create(bed, "f/starting", |report| report.set_state(State::Starting)).await;
        create(bed, "f/stopping", |report| report.set_state(State::Stopping)).await;
        bed.create_agent("f/stopped").await;
        bed.stop_agent("f/stopped").await;
        for second in (0..55).step_by(5) {
            assert!(second > 40 || status(bed).await.problems.is_empty(), "after {second} s");
            if second == 30 {
                restart(bed, "f/ordinary", |_| {}).await;
                restart(bed, "f/mixed", connecting).await;
            }
            restart(bed, "f/flapping", |report| report.set_state(State::Starting)).await;
            pass(2).await;
            restart(bed, "f/flapping", |_| {}).await;
            pass(3).await;
        }
        let named = Vec::from_iter(status(bed).await.problems.into_iter().map(|it| it.title));
        let absent = ["connecting", "flapping", "mixed", "queued", "starting", "stopping"];
        assert_eq!(named, absent.map(|name| format!("f/{name} is out of service")));
        for name in absent {
            restart(bed, &format!("f/{name}"), |_| {}).await;
        }
        pass(2).await;
        assert_eq!(
            status(bed).await.problems.len(),
            1,
            "only the flapping agent must prove itself"
        );
        pass(15).await;
        assert_eq!(status(bed).await.problems, []);
    });
}

#[test]
fn a_crash_loop_is_no_slow_start() {
    fn after_exit(report: &mut Observation, state: State, starts: u32) {
        report.set_state(state);
        report.starts = starts;
        report.restarted = Some(Restarted { start: 4, why: "code 1".into(), ..Default::default() });
    }
    run(async |bed| {
        bed.create_fleet("f").await;
        create(bed, "f/crashed", |it| after_exit(it, State::Starting, 5)).await;
        create(bed, "f/queued", |it| after_exit(it, State::Provisioning, 4)).await;
        create(bed, "f/restarted", |it| after_exit(it, State::Starting, 6)).await;
        pass(55).await;
        let problems = status(bed).await.problems;
        let again = "run 4 has ended (code 1), and it starts again";
        for (index, why) in [again, again, "it is still starting"].into_iter().enumerate() {
            assert!(problems[index].message.contains(why), "{problems:?}");
        }
    });
}

#[test]
fn a_notifier_follows_one_migration_of_a_telegram_group() {
    run(async |bed| {
        let server = Server::start(|request| {
            let body: Value = serde_json::from_str(request.body()).unwrap();
            let next = match body["chat_id"].as_str().unwrap() {
                "-1001234567890" => return Response::new(String::new()),
                "-1" => -1_001_234_567_890_i64,
                _ => -2,
            };
            let body = serde_json::json!({"ok": false, "parameters": {"migrate_to_chat_id": next}});
            Response::builder().status(400).body(body.to_string()).unwrap()
        })
        .await;
        for (chat, arrives, requests) in [("-1", true, 2), ("-2", false, 4)] {
            let target = Some(NotifierTarget {
                kind: Kind::Telegram.into(),
                url: format!("http://{}/", server.address),
                chat: chat.into(),
                ..Default::default()
            });
            let notifier_id = format!("n{chat}");
            let request = v1::CreateNotifierRequest { notifier_id, target, ..Default::default() };
            let made = NotifierServiceClient::new(bed.admin()).create_notifier(request).await;
            assert_eq!((made.is_ok(), server.requests().len()), (arrives, requests), "{made:?}");
        }
    });
}

#[test]
fn a_lost_node_is_no_room() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        let room = async |bed: &Testbed| {
            Vec::from_iter(status(bed).await.headroom.iter().map(|it| it.has))
        };
        let of_two = room(bed).await;
        bed.join(Role::Worker).await;
        assert_ne!(room(bed).await, of_two);
        bed.node(3).fall_silent();
        within(15, "the fence", async || bed.problem("NODE_FENCED").await).await;
        assert_eq!(room(bed).await, of_two);
    });
}

#[test]
fn a_released_node_needs_no_second_release() {
    run(async |bed| {
        let mut nodes = NodeServiceClient::new(bed.admin());
        let lease = Duration::from_secs(600).try_into().ok();
        let hold = v1::HoldNodeRequest { name: bed.node(1).name(), lease, ..Default::default() };
        nodes.hold_node(hold).await.unwrap();
        pass(5).await;
        assert!(bed.problem("NODE_HELD").await.unwrap().action.contains("node release"));
        let release = v1::ReleaseNodeRequest { name: bed.node(1).name(), ..Default::default() };
        nodes.release_node(release).await.unwrap();
        assert!(bed.problem("NODE_HELD").await.unwrap().action.starts_with("wait"));
    });
}

#[test]
fn an_agent_on_a_silent_node_with_a_hold_is_named() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        let (name, lease) = (bed.node(2).name(), Duration::from_secs(600).try_into().ok());
        let hold = v1::HoldNodeRequest { name, lease, ..Default::default() };
        NodeServiceClient::new(bed.admin()).hold_node(hold).await.unwrap();
        bed.node(2).fall_silent();
        pass(50).await;
        let problems = status(bed).await.problems;
        let of_agent = Vec::from_iter(problems.iter().filter(|it| it.subject == agent_name("f/a")));
        let [problem] = of_agent[..] else { panic!("{problems:?}") };
        assert_eq!(problem.reason, "AGENT_NOT_SERVING");
        let cause = "agent f/a is out of service: its node is silent";
        assert!(problem.message.starts_with(cause), "{problem:?}");
        assert!(!bed.get_agent("f/a").await.condition.unwrap().serving);
    });
}

#[test]
fn the_wait_for_a_start_after_a_loss_is_an_effect_of_that_loss() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        for agent in ["f/queued", "f/restarted"] {
            bed.create_agent(agent).await;
            bed.bring(agent, 2).await;
        }
        pass(20).await;
        bed.node(2).fall_silent();
        bed.amend_reports("f/queued", |it| (it.state, it.starts) = (State::Provisioning.into(), 0));
        bed.amend_reports("f/restarted", |it| (it.state, it.starts) = (State::Starting.into(), 2));
        pass(30).await;
        bed.stall_all_copies("f/queued", true);
        pass(90).await;
        let problems = status(bed).await.problems;
        let cause = |agent: &str, reason: &str| {
            let found =
                problems.iter().find(|it| it.subject == agent_name(agent) && it.reason == reason);
            found.unwrap_or_else(|| panic!("no {reason} of {agent}: {problems:#?}")).cause.clone()
        };
        let loss = cause("f/queued", "AGENT_NOT_SERVING").expect("a cause");
        assert_eq!(loss.subject, bed.node(2).name());
        for problem in problems.iter().filter(|it| it.subject == agent_name("f/queued")) {
            assert!(problem.is_loss || problem.cause.as_ref() == Some(&loss), "{problem:?}");
        }
        assert_eq!(cause("f/restarted", "AGENT_NOT_SERVING"), None);
    });
}

#[test]
fn new_agents_are_out_of_service_only_once_their_queue_stands_still() {
    run(async |bed| {
        bed.create_fleet("f").await;
        for agent in ["f/a", "f/b"] {
            create(bed, agent, |it| (it.state, it.starts) = (State::Provisioning.into(), 0)).await;
        }
        pass(30).await;
        restart(bed, "f/a", |_| {}).await;
        pass(35).await;
        assert_eq!(bed.problem("AGENT_NOT_SERVING").await, None);
        pass(20).await;
        assert_eq!(bed.problem("AGENT_NOT_SERVING").await.unwrap().subject, agent_name("f/b"));
    });
}

#[test]
fn the_status_needs_no_thread_for_blocking_work() {
    /// The limit of tokio, unless a program sets another one.
    const THREADS: usize = 512;
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let hold = |_| {
            let (release, released) = std::sync::mpsc::channel::<()>();
            let wait = move || released.recv_timeout(Duration::from_secs(30));
            (release, tokio::task::spawn_blocking(wait))
        };
        let holders: Vec<_> = (0..THREADS).map(hold).collect();
        assert_eq!(status(bed).await.agents, 1);
        assert!(holders.iter().all(|(_, thread)| !thread.is_finished()));
    });
}

#[test]
fn nobody_hears_that_agents_have_stopped_while_a_leader_answers() {
    run(async |bed| {
        let client = bed.node(1).client(&bed.grant("v", GrantRole::Viewer, &[]).await);
        let sentences = fleet_client::silence::KnownNodes::of_voters(&[]).explain(&client).await;
        assert!(sentences[0].starts_with("A leader works"), "{sentences:?}");
    });
}

#[test]
fn a_fleet_that_a_node_holds_back_is_named_while_that_lasts() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.node(1).set_sickness(Sickness { holds_back: Some("f"), ..Sickness::default() });
        pass(6).await;
        let problem = bed.problem("FLEET_HELD_BACK").await.unwrap();
        assert_eq!(problem.subject, "fleets/f");
        assert!(problem.message.contains("its share: turns on node "), "{problem:?}");
        bed.node(1).set_sickness(Sickness::default());
        pass(6).await;
        assert_eq!(bed.problem("FLEET_HELD_BACK").await, None);
    });
}
