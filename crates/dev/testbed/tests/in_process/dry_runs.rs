//! A dry run refuses what the real call would refuse.

use std::time::Duration;

use fleet_proto::{
    error::reason,
    v1::{
        self, AgentSpec, Role, change_service_client::ChangeServiceClient, home_policy::Mode,
        schedule_service_client::ScheduleServiceClient,
    },
};
use fleet_testbed::{Sickness, Testbed, agent_request, run, within};
use tokio::time::sleep;
use tonic::{Request, Status};

/// Adds two voters, of which one has the rules of the last release.
async fn join_older_voter(bed: &mut Testbed) {
    bed.join(Role::Voter).await;
    bed.join(Role::Voter).await;
    let raft = bed.node(1).key_replacement().raft;
    bed.node(3).set_sickness(Sickness { has_older_rules: true, ..Sickness::default() });
    bed.node(3).fall_silent();
    sleep(Duration::from_secs(10)).await;
    bed.node(3).come_back();
    within(30, "the older rules", async || (raft.rules() < fleet_core::RULES).then_some(())).await;
}

/// States a rule that the last release cannot read.
fn loosen(spec: &mut AgentSpec) {
    spec.home.get_or_insert_default().set_mode(Mode::Loose);
}

fn told<T>(answer: Result<T, Status>) -> String {
    answer.map_or_else(|refusal| reason(&refusal).unwrap_or_default(), |_| "accepted".into())
}

#[test]
fn a_dry_run_refuses_what_an_older_voter_cannot_read() {
    run(async |bed| {
        join_older_voter(bed).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let (mut agents, mut changes) = (bed.agents(), ChangeServiceClient::new(bed.admin()));
        let mut answers: Vec<String> = Vec::new();
        for validate_only in [false, true] {
            let create = v1::CreateAgentRequest { validate_only, ..agent_request("f/b", loosen) };
            answers.push(told(Box::pin(agents.create_agent(create)).await));

            let mut agent: v1::Agent = bed.get_agent("f/a").await;
            loosen(agent.spec.get_or_insert_default());
            let mut update =
                v1::UpdateAgentRequest { agent: Some(agent), validate_only, ..Default::default() };
            update.update_mask.get_or_insert_default().paths.push("spec.home".into());
            answers.push(told(Box::pin(changes.update_agent(update)).await));
        }
        let requests = vec![agent_request("f/b", loosen)];
        let fleet = v1::PlannedFleet { fleet_id: "f".into(), requests, ..Default::default() };
        let plan = v1::PlanAgentsRequest { fleets: vec![fleet], ..Default::default() };
        answers.push(told(Box::pin(agents.plan_agents(plan)).await));
        assert_eq!(answers, ["VOTER_TOO_OLD"; 5]);

        let plain = v1::CreateAgentRequest { validate_only: true, ..agent_request("f/b", |_| {}) };
        assert_eq!(told(Box::pin(agents.create_agent(plain)).await), "accepted");
    });
}

fn stating<T>(id: &str, message: T) -> Request<T> {
    let mut request: Request<T> = Request::new(message);
    request.metadata_mut().insert(fleet_client::IF_ID_HEADER, id.parse().unwrap());
    request
}

#[test]
fn a_dry_run_refuses_an_id_that_an_older_voter_cannot_check() {
    run(async |bed| {
        join_older_voter(bed).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let mut changes = ChangeServiceClient::new(bed.admin());
        let fleet = v1::Fleet { name: "fleets/f".into(), priority: 5, ..Default::default() };
        let mut update = v1::UpdateFleetRequest { fleet: Some(fleet), ..Default::default() };
        update.update_mask.get_or_insert_default().paths.push("priority".into());
        let updated = Box::pin(changes.update_fleet(update)).await.unwrap().into_inner();
        let id: String = updated.fleet.unwrap().unique_id;

        let mut schedules = ScheduleServiceClient::new(bed.admin());
        let mut answers: Vec<String> = Vec::new();
        for validate_only in [false, true] {
            let fleet: String = "fleets/f".into();
            let undo = v1::UndoChangeRequest { fleet, validate_only, ..Default::default() };
            answers.push(told(Box::pin(changes.undo_change(stating(&id, undo))).await));

            let schedule = Some(v1::Schedule {
                name: "fleets/f/schedules/s".into(),
                recipient: "a".into(),
                cron: "0 9 * * *".into(),
                text: "report".into(),
                ..Default::default()
            });
            let set = v1::SetScheduleRequest { schedule, validate_only, ..Default::default() };
            answers.push(told(Box::pin(schedules.set_schedule(stating(&id, set))).await));
        }
        assert_eq!(answers, ["VOTER_TOO_OLD"; 4]);
    });
}
