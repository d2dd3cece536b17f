//! The rule for the values that an update leaves out, row by row.

use fleet_proto::{
    error::{metadata, reason},
    v1::{
        self, ChatRepeats, Fleet, ModelRoute, Schedule, change_service_client::ChangeServiceClient,
        model_route::Api, schedule_service_client::ScheduleServiceClient,
    },
};
use fleet_testbed::{Testbed, agent_request, run};
use prost_types::FieldMask;
use tonic::Status;

fn mask(paths: &str) -> Option<FieldMask> {
    let paths: Vec<String> = paths.split_whitespace().map(Into::into).collect();
    (!paths.is_empty()).then_some(FieldMask { paths })
}

fn texts(words: &str) -> Vec<String> {
    words.split(' ').map(Into::into).collect()
}

/// Returns the reason of a refusal, and the paths that it names.
fn told(refusal: &Status) -> String {
    let paths = metadata(refusal, "fields").unwrap_or_default();
    format!("{} {paths}", reason(refusal).unwrap()).trim().into()
}

/// Returns a fleet with a nested value, a key, an item, and the values that version 13 keeps.
/// Without `is_full`, the fleet lacks all these values.
fn fleet(is_full: bool) -> Fleet {
    let route = ModelRoute {
        api: Api::Openai.into(),
        url: "http://provider.invalid".into(),
        timeout_seconds: if is_full { 5 } else { 0 },
        refusals_skip_fallbacks: is_full,
        ..Default::default()
    };
    let names = texts(if is_full { "a b" } else { "a" });
    Fleet {
        name: "fleets/f".into(),
        models: [("m".into(), route)].into(),
        labels: names.iter().map(|it| (it.clone(), "x".into())).collect(),
        secrets: names,
        trials_ignore_chats: is_full,
        chat_repeats: if is_full { ChatRepeats::Never.into() } else { 0 },
        ..Fleet::default()
    }
}

/// Names the values of the full fleet that `fleet` has.
fn survivors(fleet: &Fleet) -> String {
    let values = [
        ("nested", fleet.models["m"].timeout_seconds > 0),
        ("key", fleet.labels.contains_key("b")),
        ("item", fleet.secrets.len() == 2),
        ("never", fleet.chat_repeats() == ChatRepeats::Never),
        ("later", fleet.trials_ignore_chats),
        ("later-nested", fleet.models["m"].refusals_skip_fallbacks),
    ];
    values.iter().filter(|it| it.1).map(|it| it.0).collect::<Vec<_>>().join(" ")
}

/// Sends a fleet by one of the two calls, and returns the paths of the kept fields.
pub async fn send_fleet(
    bed: &Testbed,
    with_agents: bool,
    fleet: Fleet,
    paths: &str,
    api_version: u32,
) -> Result<Vec<String>, Status> {
    let mut changes = ChangeServiceClient::new(bed.admin());
    let fleet = Some(fleet);
    if with_agents {
        let request = v1::UpdateFleetAndAgentsRequest {
            fleet,
            fleet_mask: mask(paths),
            api_version,
            ..Default::default()
        };
        return Ok(changes.update_fleet_and_agents(request).await?.into_inner().kept_fields);
    }
    let request = v1::UpdateFleetRequest {
        fleet,
        update_mask: mask(paths),
        api_version,
        ..Default::default()
    };
    Ok(changes.update_fleet(request).await?.into_inner().kept_fields)
}

async fn stored_fleet(bed: &Testbed) -> Fleet {
    let request = v1::GetFleetRequest { name: "fleets/f".into() };
    let mut fleets = v1::fleet_service_client::FleetServiceClient::new(bed.admin());
    fleets.get_fleet(request).await.unwrap().into_inner().fleet.unwrap()
}

#[test]
fn each_row_of_the_rule_holds_for_a_fleet() {
    const ALL: &str = "nested key item never later later-nested";
    const AMBIGUOUS: &str = "UPDATE_AMBIGUOUS fleet.chat_repeats,fleet.labels.b,\
        fleet.models.m.refusals_skip_fallbacks,fleet.models.m.timeout_seconds,fleet.secrets,\
        fleet.trials_ignore_chats";
    const KEPT_IN_ROUTE: &str = "fleet.models.m.refusals_skip_fallbacks";
    const KEPT: &str = "fleet.models.m.refusals_skip_fallbacks,fleet.trials_ignore_chats";
    // The mask, the version, the kept fields or the refusal, and the values afterwards.
    let rows = [
        ("labels", 0, "", "nested item never later later-nested"),
        ("models secrets", 0, "", "key never later"),
        ("models.m", 14, "", "key item never later"),
        ("models", 13, KEPT_IN_ROUTE, "key item never later later-nested"),
        ("trials_ignore_chats chat_repeats", 13, "", "nested key item later-nested"),
        ("*", 0, "", ""),
        ("*", 13, KEPT, "later later-nested"),
        ("", 13, KEPT, "later later-nested"),
        ("", 14, "", ""),
        ("", u32::MAX, "", ""),
        ("", 0, AMBIGUOUS, ALL),
        ("", 1, "API_VERSION_TOO_OLD", ALL),
        ("", 12, "API_VERSION_TOO_OLD", ALL),
        ("labels", 12, "API_VERSION_TOO_OLD", ALL),
    ];
    run(async move |bed| {
        bed.create_fleet("f").await;
        for with_agents in [false, true] {
            for (paths, version, answer, left) in rows {
                // This request only adds values, so it needs neither a mask nor a version.
                send_fleet(bed, with_agents, fleet(true), "", 0).await.unwrap();
                let said = send_fleet(bed, with_agents, fleet(false), paths, version).await;
                let said = said.map_or_else(|it| told(&it), |kept| kept.join(","));
                let found = survivors(&stored_fleet(bed).await);
                assert_eq!((&*said, &*found), (answer, left), "{paths:?} {version}");
            }
        }
    });
}

#[test]
fn only_their_own_path_removes_bounds() {
    run(async |bed| {
        let bounds = Some(v1::FleetBounds { agents: 5, ..Default::default() });
        bed.create_fleet_with("f", Fleet { bounds, ..Fleet::default() }).await;
        for (paths, version) in [("", 0), ("", 14), ("*", 14), ("bounds", 0)] {
            let fleet = Fleet { name: "fleets/f".into(), ..Fleet::default() };
            send_fleet(bed, false, fleet, paths, version).await.unwrap();
            assert_eq!(stored_fleet(bed).await.bounds.is_none(), paths == "bounds");
        }
    });
}

/// Sends the agent `f/a`, with another command each time it `is_full`, and else without its memory.
async fn send_agent(
    bed: &Testbed,
    with_fleet: bool,
    is_full: bool,
    paths: &str,
    api_version: u32,
) -> Result<(), Status> {
    let request = agent_request("f/a", |spec| {
        spec.command.push(is_full.to_string());
        spec.requests =
            is_full.then(|| v1::Resources { memory_bytes: 77 << 20, ..Default::default() });
    });
    let spec = request.agent.unwrap().spec;
    let agent = v1::Agent { name: "fleets/f/agents/a".into(), spec, ..Default::default() };
    let mut changes = ChangeServiceClient::new(bed.admin());
    if with_fleet {
        let request = v1::UpdateFleetAndAgentsRequest {
            fleet: Some(Fleet { name: "fleets/f".into(), ..Fleet::default() }),
            agents: vec![agent],
            fleet_mask: mask(paths),
            api_version,
            ..Default::default()
        };
        return changes.update_fleet_and_agents(request).await.map(drop);
    }
    let request = v1::UpdateAgentRequest {
        agent: Some(agent),
        update_mask: mask(paths),
        api_version,
        ..Default::default()
    };
    changes.update_agent(request).await.map(drop)
}

#[test]
fn each_row_of_the_rule_holds_for_an_agent() {
    const OF_AGENTS: &str = "UPDATE_AMBIGUOUS agents.a.spec.requests";
    // True for `UpdateFleetAndAgents`, the mask, the version, the refusal, and true if the value
    // stays.
    let rows = [
        (false, "spec.command", 0, "", true),
        (false, "spec.requests", 0, "", false),
        (false, "*", 0, "", false),
        (false, "", 13, "", false),
        (false, "", 0, "UPDATE_AMBIGUOUS agent.spec.requests", true),
        (false, "", 12, "API_VERSION_TOO_OLD", true),
        (true, "name", 0, OF_AGENTS, true),
        (true, "*", 0, "", false),
        (true, "name", 14, "", false),
        (true, "", 0, OF_AGENTS, true),
    ];
    run(async move |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        for (with_fleet, paths, version, refusal, stays) in rows {
            // The server fills the ports and the class as before, so their omission erases nothing.
            send_agent(bed, with_fleet, true, "", 0).await.unwrap();
            let said = send_agent(bed, with_fleet, false, paths, version).await;
            let said = said.err().as_ref().map(told).unwrap_or_default();
            let requests = bed.get_agent("f/a").await.spec.unwrap().requests.unwrap_or_default();
            let found = (&*said, requests.memory_bytes == 77 << 20);
            assert_eq!(found, (refusal, stays), "{with_fleet} {paths:?} {version}");
        }
    });
}

#[test]
fn each_row_of_the_rule_holds_for_a_schedule() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        for (attempts_max, zone, api_version, request_id, expected) in [
            (0, "", 0, "", "3 attempts"),
            (0, "", 0, "first", "3 attempts"),
            (3, "Europe/Madrid", 0, "", "3 attempts"),
            (0, "", 0, "", "UPDATE_AMBIGUOUS schedule.attempts_max,schedule.zone"),
            // A repeated request has taken effect before, and changes nothing now.
            (0, "", 0, "first", "3 attempts"),
            (1, "UTC", 0, "", "1 attempts"),
            (0, "", 12, "", "API_VERSION_TOO_OLD"),
            (0, "", 13, "", "3 attempts"),
        ] {
            let schedule = Some(Schedule {
                name: "fleets/f/schedules/s".into(),
                recipient: "a".into(),
                cron: "@daily".into(),
                zone: zone.into(),
                text: "report".into(),
                attempts_max,
                ..Default::default()
            });
            let request_id = request_id.into();
            let set =
                v1::SetScheduleRequest { schedule, api_version, request_id, ..Default::default() };
            let answer = ScheduleServiceClient::new(bed.admin()).set_schedule(set).await;
            let said = answer.map(|it| format!("{} attempts", it.get_ref().attempts_max));
            assert_eq!(said.unwrap_or_else(|it| told(&it)), expected);
        }
    });
}
