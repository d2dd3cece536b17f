//! Applies that overlap, repeat and fail in part.

mod random;
mod shared;

use std::time::Duration;

use fleet_client::wait::duration;
use fleet_proto::{
    error::{metadata, reason},
    v1::{
        self, ApplyManifestRequest as Apply, ApplyManifestResponse, PlanManifestRequest,
        PlanManifestResponse, Role, fleet_result::Verdict,
        fleet_service_client::FleetServiceClient, manifest_service_client::ManifestServiceClient,
        manifest_step::Kind, usage_service_client::UsageServiceClient,
        wait_service_client::WaitServiceClient,
    },
};
use fleet_testbed::{Testbed, run, within};
use tokio::time::sleep;
use tonic::Status;

use crate::http_api::assert_has;

/// Returns the entry of a fleet. `more` has further keys, each with a comma.
fn fleet(name: &str, agents: &str, version: u32, more: &str) -> String {
    let spec = format!("runtime: command, command: [/bin/cat], env: {{V: {version}}}");
    let agents: Vec<String> = agents.chars().map(|it| format!("{it}: {{{spec}}}")).collect();
    format!("{name}: {{{more} agents: {{{}}}}}", agents.join(", "))
}

fn manifest(fleets: &[String]) -> Apply {
    Apply { manifest: format!("fleets: {{{}}}", fleets.join(", ")), ..Default::default() }
}

pub fn file(agents: &str, version: u32) -> Apply {
    manifest(&[fleet("f", agents, version, "")])
}

pub async fn apply(bed: &Testbed, request: Apply) -> Result<ApplyManifestResponse, Status> {
    Ok(Box::pin(ManifestServiceClient::new(bed.admin()).apply_manifest(request))
        .await?
        .into_inner())
}

pub async fn refusal(bed: &Testbed, request: Apply) -> String {
    reason(&apply(bed, request).await.unwrap_err()).unwrap()
}

async fn plan(
    bed: &Testbed,
    Apply { manifest, prune, reset, retry, .. }: Apply,
) -> PlanManifestResponse {
    let request = PlanManifestRequest { manifest, prune, reset, retry, ..Default::default() };
    Box::pin(ManifestServiceClient::new(bed.admin()).plan_manifest(request))
        .await
        .unwrap()
        .into_inner()
}

/// Begins the purge of `f` with any number of agents, and returns whether there was such a fleet.
async fn begin_purge(bed: &Testbed) -> bool {
    for agents in 0..=4 {
        let request =
            v1::PurgeFleetRequest { name: "fleets/f".into(), agents, ..Default::default() };
        if FleetServiceClient::new(bed.admin()).purge_fleet(request).await.is_ok() {
            return true;
        }
    }
    false
}

async fn await_purge(bed: &Testbed) {
    let request = v1::WaitForPurgeRequest { name: "fleets/f".into(), timeout: duration(60) };
    WaitServiceClient::new(bed.admin()).wait_for_purge(request).await.unwrap();
}

#[test]
fn equal_applies_all_succeed() {
    run(async |bed| {
        for (agents, version, more) in [("ab", 1, ""), ("ac", 2, ""), ("ac", 2, "env: {W: 1},")] {
            let request =
                Apply { prune: Some(1), ..manifest(&[fleet("f", agents, version, more)]) };
            let one = async || {
                apply(bed, request.clone()).await.unwrap();
                assert_eq!(plan(bed, request.clone()).await.steps, []);
            };
            tokio::join!(one(), one(), one());
        }
    });
}

#[test]
fn an_apply_leaves_the_next_fleet_of_its_name_alone() {
    run(async |bed| {
        apply(bed, file("a", 1)).await.unwrap();
        let slow =
            Apply { prune: Some(1), trial: duration(60), request_id: "k".into(), ..file("b", 1) };
        let next_customer = async {
            sleep(Duration::from_secs(3)).await;
            begin_purge(bed).await;
            await_purge(bed).await;
            bed.create_fleet("f").await;
            bed.create_agent("f/a").await;
        };
        assert_eq!(tokio::join!(refusal(bed, slow.clone()), next_customer).0, "APPLY_OVERTAKEN");
        assert_eq!(refusal(bed, slow).await, "APPLY_OVERTAKEN");
        assert_eq!(
            refusal(bed, Apply { request_id: "k".into(), ..file("c", 1) }).await,
            "REQUEST_ID_REUSED"
        );
        assert!(!bed.get_agent("f/a").await.deleting);
    });
}

#[test]
fn a_reviewed_plan_allows_its_own_steps_and_their_repeat() {
    run(async |bed| {
        apply(bed, file("ab", 1)).await.unwrap();
        let review = async || {
            let request = Apply { prune: Some(1), ..file("ac", 2) };
            Apply { reviewed_plan: plan(bed, request.clone()).await.reviewed_plan, ..request }
        };
        let reviewed = review().await;
        assert_eq!(
            refusal(bed, Apply { manifest: file("ac", 3).manifest, ..reviewed.clone() }).await,
            "PLAN_OUTDATED"
        );
        let names = vec!["fleets/f/agents/b".into()];
        bed.agents()
            .batch_delete_agents(v1::BatchDeleteAgentsRequest { names, ..Default::default() })
            .await
            .unwrap();
        bed.create_agent("f/d").await;
        assert_has(apply(bed, reviewed).await.unwrap_err().message(), "delete agent f/d");

        let reviewed = review().await;
        assert_eq!(
            refusal(bed, Apply { timeout: duration(1), ..reviewed.clone() }).await,
            "WAIT_TIMED_OUT"
        );
        apply(bed, reviewed.clone()).await.unwrap();
        apply(bed, reviewed.clone()).await.unwrap();
        apply(bed, file("a", 2)).await.unwrap();
        assert_eq!(refusal(bed, reviewed).await, "PLAN_OUTDATED");
    });
}

#[test]
fn each_fleet_has_its_verdict_and_a_retry_resumes_its_change() {
    run(async |bed| {
        apply(bed, manifest(&[fleet("f", "a", 1, ""), fleet("g", "ab", 1, "")])).await.unwrap();
        bed.amend_reports("f/a", |report| {
            if report.state() == v1::agent::State::Ready && report.starts == 2 {
                report.set_state(v1::agent::State::CrashLooping);
            }
        });
        let schedules = "schedules: {s: {agent: a, cron: '@daily', text: hi}},";
        let both = Apply {
            prune: Some(1),
            ..manifest(&[fleet("f", "a", 2, ""), fleet("g", "a", 1, schedules)])
        };
        let results = async |request: Apply| {
            let answer = apply(bed, Apply { return_failures: true, ..request }).await.unwrap();
            let verdicts: Vec<Verdict> =
                answer.fleets.iter().map(v1::FleetResult::verdict).collect();
            (verdicts, answer.steps.iter().map(v1::ManifestStep::kind).collect::<Vec<_>>())
        };
        assert_eq!(
            results(both.clone()).await,
            (
                vec![Verdict::Failed, Verdict::NotPruned],
                vec![Kind::UpdateAgent, Kind::CreateSchedule]
            )
        );
        let error = apply(bed, both.clone()).await.unwrap_err();
        assert_eq!(
            ["fleet", "change", "change_state"].map(|key| metadata(&error, key).unwrap()),
            ["fleets/f", "1", "STATE_STOPPED"]
        );
        assert_eq!(
            results(Apply { prune_each_fleet: true, ..both.clone() }).await.0,
            [Verdict::Failed, Verdict::Done]
        );
        assert_eq!(
            results(Apply { retry: true, ..both }).await,
            (vec![Verdict::Done; 2], vec![Kind::ResumeChange])
        );
    });
}

#[test]
fn the_verdict_does_not_depend_on_the_steps() {
    run(async |bed| {
        bed.amend_reports("f/a", |report| {
            if report.state() == v1::agent::State::Ready && report.starts == 1 {
                report.set_state(v1::agent::State::CrashLooping);
            }
        });
        for more in ["", "", "contact: x,"] {
            assert_eq!(
                refusal(bed, manifest(&[fleet("f", "a", 1, more)])).await,
                "AGENT_FAILED",
                "{more}"
            );
        }
        apply(bed, Apply { retry: true, ..file("a", 1) }).await.unwrap();

        let long = Apply { trial: duration(30), timeout: duration(5), ..file("ab", 1) };
        for _ in 0..2 {
            assert_eq!(refusal(bed, long.clone()).await, "WAIT_TIMED_OUT");
        }
        sleep(Duration::from_secs(25)).await;
        apply(bed, long).await.unwrap();

        let route = "models: {m: {api: openai, url: 'http://f.invalid', secret: key}},";
        let keyless = manifest(&[fleet("g", "a", 1, route).replace("env:", "model: m/x, env:")]);
        assert_has(apply(bed, keyless).await.unwrap_err().message(), "has no key");
    });
}

#[test]
fn a_plan_names_what_stays_and_a_reset_removes_it() {
    run(async |bed| {
        let more = "allowed_hosts: ['*'], env: {W: debug}, files: {a: b},";
        apply(bed, manifest(&[fleet("f", "ab", 1, more), fleet("g", "a", 1, "")])).await.unwrap();
        bed.stop_agent("f/b").await;
        let reverted = plan(bed, file("ab", 1)).await;
        let keys: Vec<String> =
            reverted.unstated_values.iter().map(|it| it.keys.join(" ")).collect();
        assert_eq!(keys, ["allowed_hosts environment files", "stopped"]);
        assert!(!reverted.has_changes);
        assert_has(&reverted.notes.concat(), "beside these: g;");
        let reset = Apply { reset: true, ..file("ab", 1) };
        apply(bed, reset.clone()).await.unwrap();
        assert_eq!(plan(bed, reset).await.steps, []);
        assert_eq!(plan(bed, file("ab", 1)).await.unstated_values, []);
        assert_eq!(bed.get_agent("f/a").await.spec.unwrap().allowed_hosts, None);
    });
}

#[test]
fn a_purge_awaits_no_node_that_died_before_the_fleet_and_leaves_an_empty_bill() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.node(2).stop().await;
        within(60, "the fence", async || bed.problem("NODE_FENCED").await).await;
        apply(bed, file("a", 1)).await.unwrap();
        begin_purge(bed).await;
        await_purge(bed).await;
        let bill = v1::ListUsageRequest { parent: "fleets/f".into(), ..Default::default() };
        assert_eq!(
            UsageServiceClient::new(bed.admin())
                .list_usage(bill)
                .await
                .unwrap()
                .into_inner()
                .agents,
            []
        );
    });
}

#[test]
fn an_admin_can_raise_the_shares_of_a_fleet() {
    run(async |bed| {
        let token = bed.grant("ci", v1::GrantRole::Deployer, &["f"]).await;
        let large =
            fleet("f", "a", 1, "").replace("env:", "count: 17, ports: 128, stopped: true, env:");
        for (shares, expected) in [(1, Some("LIMIT_REACHED")), (2, None)] {
            let bounds = format!("bounds: {{agents: 50, shares: {shares}}},");
            apply(bed, manifest(&[fleet("f", "", 1, &bounds)])).await.unwrap();
            let mut deployer = ManifestServiceClient::new(bed.node(1).with_token(&token));
            let error = deployer.apply_manifest(manifest(std::slice::from_ref(&large))).await.err();
            assert_eq!(error.as_ref().and_then(reason).as_deref(), expected, "{error:?}");
        }
    });
}

#[test]
fn a_fleet_must_still_be_in_force_and_serve_when_the_waits_end() {
    run(async |bed| {
        apply(bed, manifest(&[fleet("f", "a", 1, ""), fleet("g", "abc", 1, "")])).await.unwrap();
        let both = |version| Apply {
            prune: Some(1),
            ..manifest(&[fleet("f", "b", 1, "contact: x,"), fleet("g", "abc", version, "")])
        };
        let edit = async {
            sleep(Duration::from_secs(20)).await;
            let fleet = Some(v1::Fleet {
                name: "fleets/f".into(),
                contact: "y".into(),
                ..Default::default()
            });
            v1::change_service_client::ChangeServiceClient::new(bed.admin())
                .update_fleet(v1::UpdateFleetRequest { fleet, ..Default::default() })
                .await
                .unwrap();
        };
        assert_eq!(tokio::join!(refusal(bed, both(2)), edit).0, "EDITED_MEANWHILE");
        let stop = async {
            sleep(Duration::from_secs(20)).await;
            bed.stop_agent("f/b").await;
        };
        assert_eq!(tokio::join!(refusal(bed, both(3)), stop).0, "AGENT_FAILED");
        assert!(!bed.get_agent("f/a").await.deleting);
    });
}

#[test]
fn a_prune_may_leave_only_agents_that_were_stopped_by_hand() {
    run(async |bed| {
        apply(bed, file("ab", 1)).await.unwrap();
        bed.stop_agent("f/b").await;
        let answer = apply(bed, Apply { prune: Some(1), ..file("b", 1) }).await.unwrap();
        assert_has(&answer.notes.concat(), "only agents that somebody has stopped");
        assert_eq!(plan(bed, file("b", 1)).await.unstated_count, 0);
    });
}
