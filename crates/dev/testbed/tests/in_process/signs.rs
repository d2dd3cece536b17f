//! The signs of a sick node reach the leader in time, and end with the fault.

use std::time::Duration;

use fleet_core::scheduler::healing::{Call, Signs};
use fleet_proto::v1::{Fleet, ModelRoute, Role, model_route::Api, node::State};
use fleet_testbed::{Sickness, Testbed, run, within};
use tokio::time::sleep;

async fn add_workers(bed: &mut Testbed) {
    bed.join(Role::Worker).await;
    bed.join(Role::Worker).await;
}

async fn await_signs(bed: &Testbed, node: usize, fit: impl Fn(&Signs) -> bool) -> Signs {
    within(9, "the signs", async || Some(bed.node(1).signs_of(bed.node(node))).filter(&fit)).await
}

fn is_reached(signs: &Signs) -> bool {
    signs.calls.values().any(|call| *call == Call::Works)
}

#[test]
fn a_blocked_node_shows_all_ports() {
    run(async |bed| {
        add_workers(bed).await;
        assert_eq!(await_signs(bed, 3, is_reached).await.calls.len(), 1);
        bed.node(3).set_sickness(Sickness { is_blocked: true, ..Sickness::default() });
        for call in await_signs(bed, 3, |it| it.calls.len() == 2).await.calls.values() {
            assert!(matches!(call, Call::Blocked(why) if why.matches("no answer").count() == 3));
        }
        bed.node(3).set_sickness(Sickness::default());
        await_signs(bed, 3, is_reached).await;
    });
}

#[test]
fn a_leader_that_loses_large_frames_blames_no_other_node() {
    run(async |bed| {
        add_workers(bed).await;
        bed.node(1).set_sickness(Sickness { loses_large_frames: true, ..Sickness::default() });
        let own = await_signs(bed, 1, |it| it.calls.len() == 2).await;
        assert!(own.calls.values().all(|call| matches!(call, Call::Stalls(_))));
        assert!(is_reached(&await_signs(bed, 2, |it| it.calls.len() == 2).await));
    });
}

#[test]
fn a_node_without_agents_shows_its_providers_and_disks() {
    // Scripted hosts open no connection to these addresses.
    const URL: &str = "https://models.test/v1";
    run(async |bed| {
        let route = |url: &str| ModelRoute {
            api: Api::Openai.into(),
            url: url.into(),
            ..Default::default()
        };
        let models = [("far".into(), route(URL)), ("own".into(), route("http://localhost:8000"))];
        bed.create_fleet_with("f", Fleet { models: models.into(), ..Fleet::default() }).await;
        bed.create_agent("f/a").await;
        bed.join(Role::Worker).await;
        let sickness = Sickness {
            lacks_uplink: true,
            is_disk_full: true,
            sync_ms: 250,
            ..Sickness::default()
        };
        bed.node(2).set_sickness(sickness);
        let sick = await_signs(bed, 2, |it| {
            it.full_disk.is_some() && it.providers.values().any(Result::is_err)
        })
        .await;
        assert_eq!(sick.providers, [(URL.into(), Err("models.test:443: no answer".into()))].into());
        assert_eq!(sick.sync_ms, Some(250));
        let is_sound =
            |it: &Signs| it.full_disk.is_none() && it.providers.get(URL) == Some(&Ok(()));
        await_signs(bed, 1, is_sound).await;
        bed.node(2).set_sickness(Sickness::default());
        await_signs(bed, 2, is_sound).await;
    });
}

#[test]
fn the_report_of_a_failed_disk_delays_no_fence() {
    run(async |bed| {
        add_workers(bed).await;
        bed.node(3).set_sickness(Sickness { is_disk_read_only: true, ..Sickness::default() });
        sleep(Duration::from_millis(6_710)).await;
        assert_eq!(bed.get_node(3).await.state(), State::Fenced);
        sleep(Duration::from_secs(6)).await;
        assert!(bed.node(1).signs_of(bed.node(3)).failed_disk.unwrap().contains("Read-only"));
        bed.node(3).set_sickness(Sickness::default());
        await_signs(bed, 3, |it| it.failed_disk.is_none() && is_reached(it)).await;
    });
}
