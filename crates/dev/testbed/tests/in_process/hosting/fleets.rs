//! Copies, suspensions, summaries and notifiers of fleets.

use std::time::Duration;

use fleet_proto::v1::agent::{DesiredState, State};
use fleet_runtime::clock;
use fleet_testbed::{agent_request, http::Server, run, skip_calendar, within};
use fleet_types::Day;
use hyper::Response;
use serde_json::{Value, json};

use super::{BOT, MANIFEST, Person, start};

impl Person {
    /// Returns the summary of the only fleet that the person sees.
    async fn summary(&self) -> Value {
        let mut all = self.ok("Hosting/ListFleetSummaries", json!({})).await["summaries"].take();
        assert_eq!(all.as_array().unwrap().len(), 1);
        all[0].take()
    }
}

#[test]
fn a_copy_has_the_definitions_and_nothing_of_the_other_owner() {
    run(async |bed| {
        let more = "files: {menu.md: Tea costs 3}\n    callers: [f, other]";
        let (admin, _) = start(bed, &MANIFEST.replace("#fleet", more)).await;
        let copy = |id: &str| {
            json!({"name": "fleets/f", "fleetId": id, "requestId": id,
                "ownerIds": {"telegram": "55"}})
        };
        let without_id = json!({"name": "fleets/f", "fleetId": "g"});
        admin.refused("Hosting/CopyFleet", without_id, "--owner-id telegram=ID").await;
        for _ in 0..2 {
            let answer = admin.ok("Hosting/CopyFleet", copy("g")).await;
            assert_eq!(answer["summary"]["missingChannelSecretIds"], json!(["chat"]));
            assert_eq!(answer["warnings"][1], "the caller other is left out");
        }
        let fleet = admin.ok("Fleet/GetFleet", json!({"name": "fleets/g"})).await["fleet"].take();
        assert_eq!(fleet["callers"], json!(["g"]));
        admin
            .ok("Fleet/GetFiles", json!({"fleet": "fleets/g", "digest": fleet["files"]["digest"]}))
            .await;
        let bot = bed.get_agent("g/a").await.spec.unwrap().bot.unwrap();
        assert_eq!(bot.persona, "We open at 9.");
        assert_eq!(bot.channels["telegram"].me, ["55"]);
        assert!(bot.channels["telegram"].invited.is_empty());

        admin
            .ok("Secret/SetSecret", json!({"name": "fleets/old/secrets/chat", "value": "x"}))
            .await;
        admin.refused("Hosting/CopyFleet", copy("old"), "--purge").await;
        admin.apply(&MANIFEST.replace("#fleet", "environment: {SHOP_TOKEN: abcdefghij}")).await;
        admin.refused("Hosting/CopyFleet", copy("h"), "SHOP_TOKEN in plain text").await;
    });
}

#[test]
fn a_suspension_holds_against_every_start_and_its_end_starts_what_ran() {
    run(async |bed| {
        let (admin, owner) = start(bed, MANIFEST).await;
        bed.create_fleet("other").await;
        bed.create_agent("f/before").await;
        bed.create_agent("f/meanwhile").await;
        bed.stop_agent("f/before").await;
        let with = |message| json!({"name": "fleets/f", "message": message});
        admin.refused("Hosting/SuspendFleet", with("a\u{1b}[2J"), "NOTICE_INVALID").await;
        admin.ok("Hosting/SuspendFleet", with("")).await;
        admin.ok("Hosting/SuspendFleet", with("May is unpaid")).await;
        admin.ok("Wait/WaitForAgents", json!({"parent": "fleets/f", "goal": "GOAL_STOPPED"})).await;
        assert_eq!(bed.get_agent("f/a").await.state(), State::Stopped);
        for method in ["Agent/StartAgent", "Agent/RestartAgent"] {
            owner.refused(method, json!({"name": BOT}), "May is unpaid").await;
        }
        let refusal = bed.agents().create_agent(agent_request("f/new", |_| {})).await.unwrap_err();
        assert!(refusal.message().contains("suspended"), "{refusal}");
        assert_eq!(owner.summary().await["suspendMessage"], "May is unpaid");
        bed.stop_agent("f/meanwhile").await;

        admin.ok("Hosting/ResumeFleet", json!({"name": "fleets/f"})).await;
        bed.wait_ready("f/a").await;
        for agent in ["f/before", "f/meanwhile"] {
            assert_eq!(bed.get_agent(agent).await.desired_state(), DesiredState::Stopped);
        }
        let summary = owner.summary().await;
        assert_eq!([&summary["agents"], &summary["serving"], &summary["stopped"]], [3, 1, 2]);
    });
}

#[test]
fn a_summary_has_the_cost_of_this_month_and_then_of_the_last() {
    run(async |bed| {
        let (_provider, mut fleet) = crate::bills::priced_fleet().await;
        fleet.currency = "eur".into();
        fleet.cost_per_month = "5".into();
        bed.create_fleet_with("f", fleet).await;
        let node = bed.node(bed.create_agent("f/a").await);
        assert_eq!(bed.get_agent("f/a").await.features, ["chat"]);
        let next_month = || Day::of(clock::now()).month().next().first_day();
        let end_month =
            || skip_calendar(Duration::from_millis(next_month().start().0 - clock::now().0 + 1));
        // The month must not end by itself during the test.
        end_month();
        let admin = Person::admin(bed).await;
        let agent = node.for_agents().with_bearer(&node.key_of("f/a"));
        let question = json!({"model": "m", "messages": []});
        agent.post("/models/main/chat/completions", &question).await.json(200);
        let billed_in = async |period: &str| {
            let is_billed = |it: &Value| it[period]["costNanos"] == "1000000000";
            within(120, period, async || Some(admin.summary().await).filter(is_billed)).await
        };
        let summary = billed_in("thisMonth").await;
        assert_eq!(summary["currency"], "EUR");
        assert_eq!(summary["budgets"][0]["resetTime"], format!("{}T00:00:00Z", next_month()));
        end_month();
        assert_ne!(billed_in("lastMonth").await["thisMonth"], summary["thisMonth"]);
        let wrong = json!({"fleetId": "g", "fleet": {"currency": "€"}});
        admin.refused("Fleet/CreateFleet", wrong, "three letters").await;
    });
}

#[test]
fn the_notifier_of_a_fleet_hears_only_of_that_fleet_and_goes_with_its_purge() {
    run(async |bed| {
        let admin = Person::admin(bed).await;
        let target = Server::start(|_| Response::new(String::new())).await;
        let notifier = json!({"notifierId": "n", "fleet": "fleets/f",
            "target": {"kind": "KIND_WEBHOOK", "url": format!("http://{}/", target.address)}});
        admin.refused("Notifier/CreateNotifier", notifier.clone(), "FLEET_NOT_FOUND").await;
        for fleet in ["f-other", "f"] {
            let agent = format!("{fleet}/a");
            bed.create_fleet(fleet).await;
            bed.amend_reports(&agent, |report| report.set_state(State::CrashLooping));
            bed.agents().create_agent(agent_request(&agent, |_| {})).await.unwrap();
        }
        admin.ok("Notifier/CreateNotifier", notifier).await;
        let message = within(120, "a message", async || target.requests().get(1).cloned()).await;
        let text = message.body();
        assert!(text.contains(BOT) && !text.contains("f-other"), "{text}");
        admin.ok("Fleet/PurgeFleet", json!({"name": "fleets/f", "agents": 1})).await;
        admin.refused("Notifier/TestNotifier", json!({"name": "notifiers/n"}), "NOT_FOUND").await;
    });
}

#[test]
fn a_template_with_a_stopped_bot_needs_no_key() {
    run(async |bed| {
        let provider = Server::start(|_| Response::new(String::new())).await.address;
        let route = format!("models: {{m: {{api: openai, url: 'http://{provider}', secret: k}}}}");
        start(bed, &MANIFEST.replace("#fleet", &route)).await;
        assert!(bed.problem("ROUTE_BROKEN").await.is_some());
        bed.stop_agent("f/a").await;
        assert_eq!(bed.problem("ROUTE_BROKEN").await, None);
    });
}
