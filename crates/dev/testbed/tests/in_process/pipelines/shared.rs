//! Several manifests state parts of one fleet.

use std::time::Duration;

use fleet_client::wait::duration;
use fleet_proto::{
    error::reason,
    v1::{
        self, change_service_client::ChangeServiceClient,
        manifest_service_client::ManifestServiceClient,
    },
};
use fleet_testbed::run;
use futures::future::join_all;
use tokio::time::sleep;

use super::{Apply, apply, file, fleet, manifest, plan, refusal};

fn with(agents: &str, version: u32, more: &str) -> Apply {
    manifest(&[fleet("f", agents, version, more)])
}

#[test]
fn files_that_do_not_contradict_each_other_all_succeed() {
    run(async |bed| {
        let schedule = "schedules: {s: {agent: c, cron: '@daily', text: hi}},";
        for version in [1, 2] {
            let contact = format!("contact: c{version},");
            let variable = format!("env: {{W: {version}}},");
            let settings = [&*contact, &contact, schedule, &variable, "", "", "", ""];
            let agents = ["a", "b", "c", "d", "e", "f", "gh", "hi"];
            let files = agents.iter().zip(settings).map(|(names, more)| with(names, version, more));
            let files: Vec<Apply> = files.collect();
            for answer in join_all(files.iter().map(|it| apply(bed, it.clone()))).await {
                answer.unwrap();
            }
            for file in files {
                assert!(!plan(bed, file).await.has_changes);
            }
        }
    });
}

#[test]
fn only_a_prune_a_reset_or_another_value_overtakes() {
    run(async |bed| {
        let first = || with("a", 1, "contact: x,");
        let overtaken = Some("APPLY_OVERTAKEN");
        for (prune, later, expected) in [
            (None, with("b", 1, "contact: x,"), None),
            (None, with("b", 1, "contact: y,"), overtaken),
            (None, file("ab", 2), overtaken),
            (None, Apply { reset: true, ..file("b", 2) }, overtaken),
            (None, Apply { prune: Some(0), ..file("ab", 1) }, overtaken),
            (Some(1), file("b", 1), overtaken),
        ] {
            let slow = Apply { prune, trial: duration(20), ..first() };
            // The trial counts the time before the call, so the agent needs a new process.
            apply(bed, file("a", 3)).await.unwrap();
            let other = async {
                sleep(Duration::from_secs(5)).await;
                apply(bed, later.clone()).await.unwrap();
            };
            let error = tokio::join!(apply(bed, slow), other).0.err();
            assert_eq!(error.as_ref().and_then(reason).as_deref(), expected, "{later:?} {error:?}");
            assert!(!plan(bed, later).await.has_changes);
        }
    });
}

#[test]
fn a_later_list_of_hosts_overtakes_an_open_network() {
    run(async |bed| {
        let slow = Apply { trial: duration(20), ..with("a", 1, "network: all,") };
        let later = with("b", 1, "allowed_hosts: [example.com],");
        apply(bed, file("a", 3)).await.unwrap();
        let other = async {
            sleep(Duration::from_secs(5)).await;
            apply(bed, later.clone()).await.unwrap();
        };
        assert_eq!(tokio::join!(refusal(bed, slow), other).0, "APPLY_OVERTAKEN");
        assert!(!plan(bed, later).await.has_changes);
    });
}

#[test]
fn another_file_does_not_make_a_waiting_apply_revert_an_edit_by_hand() {
    run(async |bed| {
        let own = |version| manifest(&[fleet("f", "ac", version, "contact: x,")]);
        apply(bed, own(3)).await.unwrap();
        let slow = Apply { trial: duration(20), ..own(1) };
        let others = async {
            sleep(Duration::from_secs(5)).await;
            apply(bed, file("b", 1)).await.unwrap();
            let fleet =
                v1::Fleet { name: "fleets/f".into(), contact: "y".into(), ..Default::default() };
            let request = v1::UpdateFleetRequest { fleet: Some(fleet), ..Default::default() };
            ChangeServiceClient::new(bed.admin()).update_fleet(request).await.unwrap();
        };
        assert_eq!(tokio::join!(refusal(bed, slow), others).0, "EDITED_MEANWHILE");
        assert!(plan(bed, own(1)).await.has_changes);
    });
}

#[test]
fn a_claim_needs_valid_parts() {
    run(async |bed| {
        let parts = |subjects, values| v1::StatedParts {
            subjects: (0..subjects).collect(),
            values: (0..values).collect(),
        };
        for (parts, expected) in [
            (vec![parts(1, 1); 2], "MANIFEST_INVALID"),
            (vec![parts(2, 1)], "MANIFEST_INVALID"),
            (vec![parts(1_001, 1_001)], "LIMIT_REACHED"),
        ] {
            let names = vec!["fleets/f".into()];
            let request =
                v1::ClaimFleetsRequest { names, digests: vec![1], parts, ..Default::default() };
            let error = ManifestServiceClient::new(bed.admin()).claim_fleets(request).await;
            assert_eq!(reason(&error.unwrap_err()).unwrap(), expected);
        }
    });
}
