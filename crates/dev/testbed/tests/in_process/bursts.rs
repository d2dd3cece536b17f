//! Bursts of creates share memory. Only the copies of empty HOMEs wait for a burst, and not
//! for long.

use std::{sync::Arc, time::Duration};

use fleet_core::State;
use fleet_proto::{
    convert::storage::{encode_record, encode_record_in},
    v1::{
        BatchCreateAgentsRequest, CreateAgentRequest, ImportHomeRequest, RestoreHomeRequest, Role,
        agent::DesiredState, home_service_client::HomeServiceClient,
    },
};
use fleet_testbed::{Testbed, agent_name, agent_request, run, within};
use tokio::time::sleep;

fn stopped(agent: &str) -> CreateAgentRequest {
    let mut request = agent_request(agent, |spec| {
        spec.runtime = "exec".into();
        spec.ports = 1;
    });
    request.agent.as_mut().unwrap().set_desired_state(DesiredState::Stopped);
    request
}

/// Creates the stopped agents `f/r{round}-0` to `f/r{round}-109`, and waits for 0.8 s.
async fn create_round(bed: &Testbed, round: u32) {
    let request = BatchCreateAgentsRequest {
        parent: "fleets/f".into(),
        requests: (0..110).map(|number| stopped(&format!("f/r{round}-{number}"))).collect(),
        allow_overcommit: true,
        ..Default::default()
    };
    bed.agents().batch_create_agents(request).await.unwrap();
    sleep(Duration::from_millis(800)).await;
}

async fn has_copy(bed: &Testbed, agent: &str) -> bool {
    !bed.get_agent(agent).await.home_copies.is_empty()
}

#[test]
fn a_burst_delays_no_copy_with_files_and_every_agent_gets_its_copy() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.join(Role::Worker).await;
        bed.agents().create_agent(stopped("f/single")).await.unwrap();
        within(2, "a copy", async || has_copy(bed, "f/single").await.then_some(())).await;
        create_round(bed, 0).await;
        create_round(bed, 1).await;

        bed.start_agent("f/r0-0").await;
        // Scripted hosts refuse files. The keeper must not depend on the answer, which can be lost.
        let mut homes = HomeServiceClient::new(bed.admin());
        let import = ImportHomeRequest { name: agent_name("f/r0-1"), ..Default::default() };
        homes.import_home(futures::stream::iter([import])).await.unwrap_err();
        let (name, node) = (agent_name("f/r0-2"), bed.node(1).name());
        homes
            .restore_home(RestoreHomeRequest { name, node, state: "copy".into() })
            .await
            .unwrap_err();
        create_round(bed, 2).await;
        for number in 0..4 {
            assert_eq!(has_copy(bed, &format!("f/r0-{number}")).await, number < 3, "{number}");
        }

        for round in 3..15 {
            create_round(bed, round).await;
        }
        assert!(has_copy(bed, "f/r0-3").await, "the delay has a limit");
        assert!(!has_copy(bed, "f/r12-0").await, "the burst lasts");
        within(2, "the last copy", async || has_copy(bed, "f/r14-0").await.then_some(())).await;
    });
}

#[test]
fn equal_neighbours_share_their_specification_and_are_stored_whole() {
    run(async |bed| {
        bed.create_fleet("f").await;
        for request in [stopped("f/a"), stopped("f/b"), agent_request("f/c", |_| ())] {
            bed.agents().create_agent(request).await.unwrap();
        }
        let state = bed.node(1).key_replacement().raft.read(State::clone);
        for state in [&state, &State::restore(state.records())] {
            let specs: Vec<_> = state.agents().values().map(|agent| &agent.spec).collect();
            assert!(Arc::ptr_eq(specs[0], specs[1]) && specs[1] != specs[2]);
        }
        for record in state.records() {
            assert_eq!(encode_record_in(&state, &record.key()), Some(encode_record(&record)));
        }
    });
}
