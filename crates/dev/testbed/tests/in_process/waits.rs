//! One call gives the verdict on agents, changes, purges and replaced HOMEs.

use std::time::Duration;

use fleet_client::wait::{Goal, Verdict, Wait, duration, follow};
use fleet_proto::{
    error::reason,
    v1::{
        agent::{DesiredState, State},
        change_service_client::ChangeServiceClient,
        fleet_service_client::FleetServiceClient,
        home_service_client::HomeServiceClient,
        wait_service_client::WaitServiceClient,
        *,
    },
};
use fleet_testbed::{Testbed, agent_name, agent_request, run, task_request};
use tokio::time::{Instant, sleep};
use tonic::{Code, Response, Status};

fn named(agent: &str, goal: Goal) -> WaitForAgentsRequest {
    WaitForAgentsRequest { names: vec![agent_name(agent)], goal: goal.into(), ..Default::default() }
}

fn whole_fleet() -> WaitForAgentsRequest {
    WaitForAgentsRequest { parent: "fleets/f".into(), ..Default::default() }
}

/// Returns "OK", or the reason of the refusal.
fn verdict<T>(answer: Result<Response<T>, Status>) -> String {
    answer.map_or_else(|it| reason(&it).unwrap_or_else(|| it.to_string()), |_| "OK".into())
}

async fn wait(bed: &Testbed, request: WaitForAgentsRequest) -> String {
    verdict(WaitServiceClient::new(bed.admin()).wait_for_agents(request).await)
}

async fn create_without_probe(bed: &Testbed, agent: &str) {
    let request = agent_request(agent, |spec| spec.runtime = "exec".into());
    bed.agents().create_agent(request).await.unwrap();
}

#[test]
fn only_working_agents_give_success() {
    run(async |bed| {
        bed.create_fleet("f").await;
        create_without_probe(bed, "f/sound").await;
        let began = Instant::now();
        assert_eq!(wait(bed, whole_fleet()).await, "OK");
        assert_eq!(began.elapsed().as_secs(), 2, "the trial");

        bed.amend_reports("f/slow", |it| it.set_state(State::Starting));
        create_without_probe(bed, "f/slow").await;
        let began = Instant::now();
        let brief = WaitForAgentsRequest { timeout: duration(7), ..whole_fleet() };
        let late = WaitServiceClient::new(bed.admin()).wait_for_agents(brief).await.unwrap_err();
        assert_eq!((late.code(), began.elapsed().as_secs()), (Code::DeadlineExceeded, 7));
        assert!(late.message().contains("f/slow (f/slow: starting)"), "{late}");

        bed.amend_reports("f/parked", |it| it.set_state(State::CrashLooping));
        create_without_probe(bed, "f/parked").await;
        assert_eq!(wait(bed, whole_fleet()).await, "AGENT_FAILED");
        bed.stop_agent("f/sound").await;
        assert_eq!(wait(bed, named("f/sound", Goal::Ready)).await, "AGENT_FAILED");
        assert_eq!(wait(bed, named("f/typo", Goal::Ready)).await, "AGENT_NOT_FOUND");
        assert_eq!(wait(bed, named("f/sound", Goal::HomeReplaced)).await, "HOME_NOT_CHANGED");
        for invalid in [
            WaitForAgentsRequest::default(),
            WaitForAgentsRequest { goal: 99, ..whole_fleet() },
            WaitForAgentsRequest { timeout: "-1s".parse().ok(), ..whole_fleet() },
            WaitForAgentsRequest { trial: "999999s".parse().ok(), ..whole_fleet() },
            WaitForAgentsRequest { channels: vec![String::new(); 33], ..whole_fleet() },
        ] {
            assert_eq!(wait(bed, invalid).await, "WAIT_INVALID");
        }
    });
}

#[test]
fn an_agent_that_ends_after_its_trial_fails_a_wait_that_still_runs() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/early").await;
        bed.amend_reports("f/late", |it| it.set_state(State::Starting));
        create_without_probe(bed, "f/late").await;
        let meanwhile = async {
            sleep(Duration::from_secs(3)).await;
            bed.submit(task_request("f/early", "crash")).await;
            sleep(Duration::from_secs(2)).await;
            bed.amend_reports("f/late", |_| {});
            bed.stop_agent("f/late").await;
        };
        let strict = WaitForAgentsRequest { trial: duration(1), ..whole_fleet() };
        assert_eq!(tokio::join!(wait(bed, strict), meanwhile).0, "AGENT_FAILED");
    });
}

#[test]
fn waits_go_on_at_the_next_leader_and_keep_their_deadlines() {
    run(async |bed| {
        bed.join(Role::Voter).await;
        bed.join(Role::Voter).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 3).await;
        let token = bed.grant("app", GrantRole::Viewer, &["f"]).await;
        let mut first = WaitServiceClient::new(bed.node(2).with_token(&token));
        let mut second = first.clone();
        let client = bed.node(3).client(&token);
        // Scripted hosts renew their leases only at n1, so the trial must end within a lease.
        let trial = WaitForAgentsRequest { trial: duration(2), ..whole_fleet() };
        let never = WaitForAgentsRequest { timeout: duration(5), ..named("f/a", Goal::Deleted) };
        let began = Instant::now();
        let (ready, stopped, followed, ()) = tokio::join!(
            first.wait_for_agents(trial.clone()),
            second.wait_for_agents(never),
            follow(&client, Wait::Agents(trial), |_| {}),
            async {
                sleep(Duration::from_secs(1)).await;
                bed.node(1).stop().await;
            }
        );
        assert_eq!([verdict(ready), verdict(stopped)], ["OK", "WAIT_TIMED_OUT"]);
        assert_eq!(followed.unwrap().verdict(), Verdict::Done);
        assert_eq!(began.elapsed().as_secs(), 5);
    });
}

#[test]
fn a_wait_has_the_rights_of_its_grant_and_ends_with_it() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let token = bed.grant("app", GrantRole::Caller, &["f"]).await;
        let mut waits = WaitServiceClient::new(bed.node(1).with_token(&token));
        let change = WaitForChangeRequest { fleet: "fleets/f".into(), ..Default::default() };
        for (wait, expected) in [
            (Wait::Agents(whole_fleet()), "OK"),
            (Wait::Agents(named("g/a", Goal::Deleted)), "NOT_ALLOWED"),
            (Wait::Change(change), "NOT_ALLOWED"),
        ] {
            let request = WatchWaitRequest { wait: Some(wait) };
            assert_eq!(verdict(waits.watch_wait(request).await), expected);
        }
        let open = async |_| waits.clone().wait_for_agents(named("f/a", Goal::Stopped)).await;
        let (ended, ()) = tokio::join!(futures::future::join_all((0..257).map(open)), async {
            sleep(Duration::from_millis(200)).await;
            assert_eq!(wait(bed, whole_fleet()).await, "OK", "another caller");
            bed.revoke("app").await;
        });
        let count =
            |code| ended.iter().filter(|it| it.as_ref().unwrap_err().code() == code).count();
        assert_eq!([Code::Unauthenticated, Code::ResourceExhausted].map(count), [256, 1]);
    });
}

#[test]
fn changes_and_purges_get_their_verdicts() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let fleet = || "fleets/f".to_owned();
        let mut waits = WaitServiceClient::new(bed.admin());
        let mut changes = ChangeServiceClient::new(bed.admin());
        let restart = RestartFleetRequest { fleet: fleet(), ..Default::default() };
        let change =
            |time| WaitForChangeRequest { fleet: fleet(), number: 0, timeout: duration(time) };
        changes.restart_fleet(restart.clone()).await.unwrap();
        assert_eq!(verdict(waits.wait_for_change(change(1)).await), "WAIT_TIMED_OUT");
        assert_eq!(verdict(waits.wait_for_change(change(60)).await), "OK");
        changes.restart_fleet(restart).await.unwrap();
        changes
            .stop_change(StopChangeRequest { fleet: fleet(), ..Default::default() })
            .await
            .unwrap();
        assert_eq!(verdict(waits.wait_for_change(change(60)).await), "CHANGE_FAILED");

        let purge = |name| WaitForPurgeRequest { name, timeout: None };
        for name in [fleet(), agent_name("f/a"), "fleets/typo".into()] {
            assert_eq!(verdict(waits.wait_for_purge(purge(name)).await), "NOT_PURGED");
        }
        let begin = PurgeFleetRequest { name: fleet(), agents: 1, ..Default::default() };
        FleetServiceClient::new(bed.admin()).purge_fleet(begin).await.unwrap();
        assert_eq!(verdict(waits.wait_for_purge(purge(fleet())).await), "OK");
        bed.create_fleet("f").await;
    });
}

#[test]
fn a_replacement_ends_with_a_copy_and_with_the_latest_wish_of_the_owner() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        let node = bed.create_agent("f/a").await;
        let replace = async |state: &str| {
            let request = ReplaceHomeRequest {
                name: agent_name("f/a"),
                node: format!("nodes/n{node}"),
                state: state.into(),
                ..Default::default()
            };
            verdict(HomeServiceClient::new(bed.admin()).replace_home(request).await)
        };
        let reach =
            |goal| wait(bed, WaitForAgentsRequest { timeout: duration(10), ..named("f/a", goal) });
        assert_eq!(replace("typo").await, "HOME_NOT_CHANGED");
        assert_eq!(replace("damaged").await, "OK");
        assert_eq!(reach(Goal::HomeReplaced).await, "HOME_NOT_CHANGED");
        assert_eq!(reach(Goal::Ready).await, "OK", "it runs again after a failure");

        bed.stall_copies("f/a", Some(3 - node));
        assert_eq!([replace("sound").await, replace("sound").await], ["OK", "HOME_NOT_CHANGED"]);
        bed.start_agent("f/a").await;
        assert_eq!(bed.get_agent("f/a").await.desired_state(), DesiredState::Stopped);
        assert_eq!(reach(Goal::Ready).await, "OK");
        assert_eq!(reach(Goal::HomeReplaced).await, "WAIT_TIMED_OUT");
        bed.stall_copies("f/a", None);
        assert_eq!(reach(Goal::HomeReplaced).await, "OK");

        assert_eq!(replace("sound").await, "OK");
        bed.stop_agent("f/a").await;
        assert_eq!(reach(Goal::HomeReplaced).await, "OK");
        assert_eq!(bed.get_agent("f/a").await.state(), State::Stopped);
    });
}

#[test]
fn a_refused_login_fails_a_wait_and_an_outage_only_delays_it() {
    fn channel(state: channel_status::State, login_refused: bool) -> Vec<ChannelStatus> {
        let delivery = Some(ChannelDelivery { login_refused, ..Default::default() });
        vec![ChannelStatus { state: state.into(), delivery, ..Default::default() }]
    }
    run(async |bed| {
        use channel_status::State::{Connecting, Failing};
        bed.create_fleet("f").await;
        bed.amend_reports("f/slow", |it| it.channels = channel(Connecting, false));
        bed.create_agent("f/slow").await;
        let began = Instant::now();
        assert_eq!(wait(bed, whole_fleet()).await, "OK");
        assert_eq!(began.elapsed().as_secs(), 20);
        bed.amend_reports("f/wrong", |it| it.channels = channel(Failing, true));
        bed.create_agent("f/wrong").await;
        assert_eq!(wait(bed, whole_fleet()).await, "AGENT_FAILED");
        let lenient = WaitForAgentsRequest { ignore_logins: true, ..whole_fleet() };
        assert_eq!(wait(bed, lenient).await, "OK");
    });
}

#[test]
fn the_wait_for_a_purge_outlasts_a_node_that_is_down() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.node(2).fall_silent();
        let name = "fleets/f".to_owned();
        let begin = PurgeFleetRequest { name: name.clone(), agents: 1, ..Default::default() };
        FleetServiceClient::new(bed.admin()).purge_fleet(begin).await.unwrap();
        let mut waits = WaitServiceClient::new(bed.admin());
        let purged = waits.wait_for_purge(WaitForPurgeRequest { name, timeout: None });
        let returned = async {
            sleep(Duration::from_secs(15)).await;
            bed.node(2).come_back();
        };
        assert_eq!(verdict(tokio::join!(purged, returned).0), "OK");
    });
}
