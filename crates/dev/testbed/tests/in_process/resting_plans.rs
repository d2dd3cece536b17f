//! The keys of agents that stop while they are idle, and the leader's view of those that rest.

use fleet_proto::{
    host::Observation,
    v1::{
        self, ApplyManifestRequest, agent::State, agent_load::Rest, agent_spec::Idle,
        change_service_client::ChangeServiceClient, channel_status,
        manifest_service_client::ManifestServiceClient,
    },
};
use fleet_testbed::{Testbed, run, within};
use prost_types::FieldMask;

use crate::pipelines::apply;

fn file(keys: &str) -> ApplyManifestRequest {
    let agent: String = format!("{{runtime: command, command: [/bin/cat], {keys}}}");
    let manifest: String = format!("fleets: {{f: {{agents: {{a: {agent}}}}}}}");
    ApplyManifestRequest { manifest, ..Default::default() }
}

async fn plan(bed: &Testbed, manifest: String) -> v1::PlanManifestResponse {
    let request = v1::PlanManifestRequest { manifest, ..Default::default() };
    let mut manifests = ManifestServiceClient::new(bed.admin());
    Box::pin(manifests.plan_manifest(request)).await.unwrap().into_inner()
}

/// Reports a ready agent as resting, with a channel of its last process.
fn rests(report: &mut Observation) {
    if report.state() == State::Ready {
        (report.is_resting, report.pid) = (true, 0);
        let state: i32 = channel_status::State::NotLinked.into();
        report.channels.push(v1::ChannelStatus { name: "web".into(), state, ..Default::default() });
    }
}

#[test]
fn the_keys_are_checked_exported_and_dropped_together() {
    run(async |bed| {
        for (keys, words) in [
            ("idle_after: 1m", "only an agent with `idle: stop`"),
            ("idle: stop, idle_after: 2d", "idle_after 2d: use at most 1d"),
            ("idle: end", "use stay, doze, sleep, stop"),
        ] {
            let refusal = apply(bed, file(keys)).await.unwrap_err();
            assert!(refusal.message().contains(words), "{keys}: {refusal}");
        }
        apply(bed, file("idle: stop, idle_after: 2m")).await.unwrap();
        let mut manifests = ManifestServiceClient::new(bed.admin());
        let exported = manifests.export_manifest(v1::ExportManifestRequest::default()).await;
        let exported: String = exported.unwrap().into_inner().manifest;
        assert!(exported.contains("idle: stop") && exported.contains("'2m'"), "{exported}");
        assert_eq!(plan(bed, exported).await.steps, []);

        let mut agent: v1::Agent = bed.get_agent("f/a").await;
        agent.spec.as_mut().unwrap().set_idle(Idle::Stay);
        let update_mask = Some(FieldMask { paths: vec!["spec.idle".into()] });
        let request =
            v1::UpdateAgentRequest { agent: Some(agent), update_mask, ..Default::default() };
        Box::pin(ChangeServiceClient::new(bed.admin()).update_agent(request)).await.unwrap();
        assert_eq!(bed.get_agent("f/a").await.spec.unwrap().idle_after_seconds, 0);
    });
}

#[test]
fn a_resting_agent_serves_and_a_long_wait_for_a_place_is_a_problem() {
    run(async |bed| {
        bed.amend_reports("f/a", rests);
        apply(bed, file("idle: stop")).await.unwrap();
        let agent: v1::Agent = bed.get_agent("f/a").await;
        assert_eq!(agent.load.unwrap().rest(), Rest::Stopped);
        assert!(agent.condition.unwrap().serving);
        assert_eq!(bed.problem("NODE_PLACES_TAKEN").await, None);

        bed.amend_reports("f/a", |report| {
            rests(report);
            report.waiting_for_place_since_ms = 1;
        });
        apply(bed, file("idle: stop, idle_after: 1m")).await.unwrap();
        let found = within(10, "the problem", async || bed.problem("NODE_PLACES_TAKEN").await);
        assert!(found.await.message.contains("the start of f/a, so calls have waited"));
    });
}

#[test]
fn a_plan_warns_of_an_agent_whose_place_has_no_size() {
    run(async |bed| {
        for (keys, count) in [("idle: stop", 1), ("idle: stop, wants: {memory_bytes: 50M}", 0)] {
            let warnings: Vec<String> = plan(bed, file(keys).manifest).await.notes;
            let found = warnings.iter().filter(|it| it.contains("f/a lacks a request of memory"));
            assert_eq!(found.count(), count, "{keys}: {warnings:?}");
        }
    });
}

#[test]
fn a_plan_says_why_a_bot_keeps_running() {
    run(async |bed| {
        let manifest = |more: &str| {
            format!(
                "fleets: {{f: {{models: {{m: {{api: openai, url: 'https://m.invalid/v1'}}}}, \
                 agents: {{a: {{runtime: nanobot, model: m/m, idle: stop, \
                 bot: {{channels: {{telegram: {{token: t, me: 1, {more}}}}}}}}}}}}}}}"
            )
        };
        let words: &str = "f/a keeps running despite `idle: stop`, because its channel telegram";
        let notes: String = plan(bed, manifest("")).await.notes.join("\n");
        assert!(notes.contains(words), "{notes}");
        let called: String = manifest("webhook: 'https://bots.example'");
        assert!(!plan(bed, called).await.notes.join("\n").contains("keeps running"));
    });
}
