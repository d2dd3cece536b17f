//! `status` and the events name what has happened, put the cause first, and blame nothing sound.

use std::time::Duration;

use fleet_core::{Command, NodeReport, Operation, RegisterNode, rules::OLDEST_PEER};
use fleet_proto::{
    lease::{ReportFaultRequest, lease_service_client::LeaseServiceClient},
    v1::{
        self, ClusterStatus, Event, Fleet, ModelRoute, Problem, Role,
        backup_service_client::BackupServiceClient, cluster_service_client::ClusterServiceClient,
        event_service_client::EventServiceClient, model_route::Api,
        node_service_client::NodeServiceClient,
    },
};
use fleet_testbed::{Sickness, Testbed, jump, run, run_undecided, skip_calendar, worlds::Scene};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Polls only once a second, because the waits are long.
async fn soon<T, F>(what: &str, find: impl Fn() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    for _ in 0..90 {
        if let Ok(Some(found)) = timeout(SECOND * 3, find()).await {
            return found;
        }
        sleep(SECOND).await;
    }
    panic!("no {what}");
}

async fn status(admin: Channel) -> Option<ClusterStatus> {
    let request = v1::GetClusterStatusRequest::default();
    ClusterServiceClient::new(admin).get_cluster_status(request).await.ok()?.into_inner().status
}

/// Returns the problem with a reason whose message has some words.
async fn problem(admin: Channel, reason: &str, words: &str) -> Option<Problem> {
    let mut all = status(admin).await?.problems.into_iter();
    all.find(|it| it.reason == reason && it.message.contains(words))
}

async fn await_problem(admin: &Channel, reason: &str, words: &str) -> Problem {
    soon(&format!("{reason} with {words:?}"), || problem(admin.clone(), reason, words)).await
}

/// Waits for an event of the node `n{number}` that is later than the revision `after`.
async fn await_event(admin: &Channel, number: usize, reason: &str, after: u64) -> Event {
    let find = || async {
        let request =
            v1::ListEventsRequest { node: format!("nodes/n{number}"), ..Default::default() };
        let all = EventServiceClient::new(admin.clone()).list_events(request).await.ok()?;
        all.into_inner().events.into_iter().find(|it| it.reason == reason && it.revision > after)
    };
    soon(reason, find).await
}

/// Runs a test on three nodes, with the agent `f/a` on `n2`.
fn with_agent(test: impl AsyncFnOnce(&mut Testbed)) {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.join(Role::Worker).await;
        let url = "https://provider.invalid".into();
        let route = ModelRoute { api: Api::Openai.into(), url, ..Default::default() };
        let models = [("main".into(), route)].into();
        bed.create_fleet_with("f", Fleet { models, ..Fleet::default() }).await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        test(bed).await;
    });
}

#[test]
fn elections_starts_and_steps_are_events_and_a_new_leader_keeps_the_age_of_a_loss() {
    Scene::play(3, 1, |scene| async move {
        let first = scene.leader(1).await;
        let other = first % 3 + 1;
        let admin = scene.admin(other);
        let elected = await_event(&admin, first, "LEADER_ELECTED", 0).await;
        scene.set_calendar_ahead(4, DAY);
        let ahead = await_event(&admin, 4, "CLOCK_STEPPED", 0).await;
        assert_eq!(ahead.message, "its clock has jumped ahead by 24 h 0 min");
        scene.set_calendar_ahead(4, Duration::ZERO);
        let back = await_event(&admin, 4, "CLOCK_STEPPED", ahead.revision).await;
        assert_eq!(back.message, "its clock has jumped back by 24 h 0 min");

        scene.cut_off(&[4]);
        let dated = || async { problem(admin.clone(), "NODE_FENCED", "").await?.start_time };
        let lost = soon("dated loss", dated).await;
        sleep(SECOND * 10).await;
        scene.restart(first).await;
        await_event(&admin, first, "DAEMON_STARTED", back.revision).await;
        let second = scene.leader(other).await;
        let again = await_event(&admin, second, "LEADER_ELECTED", back.revision).await;
        assert_ne!(again.message, elected.message);
        assert!(soon("dated loss", dated).await.seconds < lost.seconds + 5);
    });
}

#[test]
fn two_clocks_that_differ_are_both_named_and_age_no_backup() {
    Scene::play(3, 0, |scene| async move {
        let admin = scene.admin(1);
        scene.cut_off(&[3]);
        // No daemon sees this step, because the daemons have not started yet.
        scene.set_calendar_ahead(1, DAY * 30);
        while scene.leader(1).await != 1 {
            scene.restart(2).await;
        }
        let differing = await_problem(&admin, "CLOCKS_DIFFER", "either of them may be wrong").await;
        assert_eq!(differing.title, "the clocks of n2 and n1 differ");
        assert_eq!(problem(admin, "BACKUP_OLD", "").await, None);
    });
}

#[test]
fn a_lone_node_has_a_problem_until_its_operator_decides_about_backups() {
    run_undecided(async |bed| {
        assert_eq!(bed.problem("BACKUP_OLD").await, None);
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let mut backups = BackupServiceClient::new(bed.admin());
        let create_time = Some(fleet_proto::convert::api::timestamp(fleet_runtime::clock::now()));
        let export = v1::ConfirmBackupRequest { create_time, ..Default::default() };
        backups.confirm_backup(export).await.unwrap();
        await_problem(&bed.admin(), "BACKUP_OLD", "no other node has a copy").await;
        backups.clear_backup_target(v1::ClearBackupTargetRequest::default()).await.unwrap();
        assert_eq!(bed.problem("BACKUP_OLD").await, None);
    });
}

#[test]
fn a_step_of_the_clock_does_not_age_a_new_cluster() {
    run_undecided(async |bed| {
        await_event(&bed.admin(), 1, "DAEMON_STARTED", 0).await;
        skip_calendar(DAY * 30);
        await_event(&bed.admin(), 1, "CLOCK_STEPPED", 0).await;
        assert_eq!(bed.problem("BACKUP_OLD").await, None);
        jump(DAY * 7);
        await_problem(&bed.admin(), "BACKUP_OLD", "nobody has stored").await;
    });
}

#[test]
fn a_provider_that_no_node_reaches_is_named_before_any_call() {
    with_agent(async |bed| {
        let cut = Sickness { lacks_uplink: true, ..Sickness::default() };
        (1..=3).for_each(|number| bed.node(number).set_sickness(cut));
        await_problem(&bed.admin(), "ROUTE_BROKEN", "that no node reaches: no answer").await;
        assert_eq!(bed.problem("NODE_SICK").await, None);
        bed.node(3).set_sickness(Sickness::default());
        soon("end", || async { bed.problem("ROUTE_BROKEN").await.is_none().then_some(()) }).await;
    });
}

/// A cold upgrade has missed the worker, whose daemon still renews its lease.
#[test]
fn a_node_before_the_oldest_peer_loses_its_agents_and_is_named_with_the_way_out() {
    with_agent(async |bed| {
        bed.node(2).set_sickness(Sickness { is_outdated: true, ..Sickness::default() });
        let raft = bed.node(1).key_replacement().raft;
        let node = raft.read(|state| state.nodes().values().nth(1).cloned()).unwrap();
        let report = NodeReport { rules: OLDEST_PEER - 1, ..node.report.unwrap() };
        let register =
            RegisterNode { node: node.id, storage: node.storage, held: Some(node.epoch), report };
        let command = Command::new(fleet_runtime::clock::now(), Operation::RegisterNode(register));
        raft.propose(raft.status().term, raft.rules(), &[command]).await.unwrap()[0]
            .clone()
            .unwrap();
        await_problem(&bed.admin(), "NODE_REFUSED", "install the version of the voters").await;
        await_problem(&bed.admin(), "NODE_FENCED", "").await;
        assert_ne!(bed.wait_ready("f/a").await, 2);
    });
}

#[test]
fn a_firewall_is_one_cause_and_is_not_blamed_once_it_is_open() {
    with_agent(async |bed| {
        let admin = bed.admin();
        bed.node(2).set_sickness(Sickness { is_blocked: true, ..Sickness::default() });
        await_problem(&admin, "NODE_REFUSED", "").await;
        await_problem(&admin, "NODE_SICK", "takes no calls").await;
        let all = status(admin.clone()).await.unwrap().problems;
        let (effects, causes): (Vec<_>, Vec<_>) = all.iter().partition(|it| it.cause.is_some());
        assert!(causes.iter().map(|it| &it.reason).eq(["NODE_SICK"]), "{all:#?}");
        assert!(effects.iter().any(|it| it.reason == "NODE_FENCED"), "{all:#?}");
        for effect in effects {
            assert_eq!(effect.cause.as_ref().unwrap().subject, bed.node(2).name());
            assert!(effect.action.contains("allow TCP") && !effect.action.contains("node remove"));
        }
        bed.node(2).set_sickness(Sickness::default());
        let past = await_problem(&admin, "NODE_SICK", "its ports are open again").await;
        assert!(!past.action.contains("allow TCP"));
    });
}

#[test]
fn a_fenced_node_that_has_gone_is_not_said_to_have_closed_ports() {
    with_agent(async |bed| {
        bed.node(2).set_sickness(Sickness { is_blocked: true, ..Sickness::default() });
        await_problem(&bed.admin(), "NODE_FENCED", "").await;
        bed.node(2).stop().await;
        let past = await_problem(&bed.admin(), "NODE_SICK", "does not call the leader").await;
        assert!(past.action.starts_with("start its machine"));
    });
}

#[test]
fn only_a_fenced_node_that_does_not_answer_gets_the_advice_to_remove_it() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        let admin = bed.admin();
        bed.node(2).fall_silent();
        let runs = await_problem(&admin, "NODE_FENCED", "runs, but has no lease").await;
        assert!(runs.action.contains("the leader n1 at"), "{runs:?}");
        bed.node(2).stop().await;
        let lost = await_problem(&admin, "NODE_FENCED", "is out of reach").await;
        assert!(lost.action.contains("node remove") && !runs.action.contains("node remove"));
    });
}

#[test]
fn a_daemon_without_free_files_has_no_failed_disk() {
    with_agent(async |bed| {
        bed.node(2).fall_silent();
        let address = bed.node(1).data.load().unwrap().address.lease;
        let to_leader =
            fleet_client::connect_node(&bed.node(2).identity, bed.node(1).id, &address).unwrap();
        let fenced = soon("fence", || async {
            let failed_disk = "/var/lib/fleet-cluster: Too many open files (os error 24)".into();
            let mut leader = LeaseServiceClient::new(to_leader.clone());
            leader.report_fault(ReportFaultRequest { failed_disk }).await.unwrap();
            problem(bed.admin(), "NODE_FENCED", "has run out of open files").await
        });
        assert!(fenced.await.action.contains("LimitNOFILE"));
        assert!(!bed.problem("NODE_SICK").await.unwrap().message.contains("disk"));
    });
}

#[test]
fn a_move_that_waits_is_listed_with_its_reason() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        bed.stall_copies("f/a", Some(1));
        bed.set_work("f/a", "answers a message");
        let mut nodes = NodeServiceClient::new(bed.admin());
        let drain = v1::DrainNodeRequest { name: bed.node(2).name(), ..Default::default() };
        nodes.drain_node(drain).await.unwrap();
        let waiting =
            soon("move", || async { status(bed.admin()).await?.waiting_moves.pop() }).await;
        assert_eq!(
            [waiting.agent, waiting.cause],
            ["fleets/f/agents/a", "its node is being drained"]
        );
    });
}

#[test]
fn a_drain_without_room_does_not_advise_to_wait() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        bed.stall_copies("f/a", Some(1));
        let mut nodes = NodeServiceClient::new(bed.admin());
        let drain = v1::DrainNodeRequest { name: bed.node(2).name(), ..Default::default() };
        nodes.drain_node(drain).await.unwrap();
        let cordon = v1::CordonNodeRequest { name: bed.node(1).name(), ..Default::default() };
        nodes.cordon_node(cordon).await.unwrap();
        let advice = || async {
            let drain = problem(bed.admin(), "NODE_DRAINING", "").await?;
            drain.action.starts_with("no other node can take f/a").then_some(())
        };
        soon("advice to make room", advice).await;
    });
}
