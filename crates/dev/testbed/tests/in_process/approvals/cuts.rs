//! The leader or the bot's node loses its power before, during and after each decision.
#![allow(clippy::print_stdout, reason = "the test reports its figures")]

use std::collections::BTreeSet;

use fleet_proto::v1::{agent::State as AgentState, agent_service_client::AgentServiceClient};
use fleet_testbed::worlds::Scene;
use tokio::time::timeout;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const CUTS: u32 = 20;
/// Time between the moments of two cuts. Ten such steps cover the whole way of a call.
const STEP: Duration = Duration::from_millis(100);

/// Repeats a call until it gives an answer, as a person would during an election.
async fn surely<T, F: Future<Output = Option<T>>>(what: &str, call: impl Fn() -> F) -> T {
    for _ in 0..300 {
        if let Ok(Some(answer)) = timeout(SECOND * 3, call()).await {
            return answer;
        }
        sleep(SECOND / 2).await;
    }
    panic!("no {what}");
}

/// Returns the node of the bot, and the bot's client.
async fn find_bot(scene: &Scene) -> (usize, Client) {
    let find = || async {
        let request = v1::GetAgentRequest { name: agent_name(BOT) };
        let found = AgentServiceClient::new(scene.admin(1)).get_agent(request).await.ok()?;
        let agent = found.into_inner().agent.filter(|it| it.state() == AgentState::Ready)?;
        let number: usize = agent.placement?.node_display_name[1..].parse().ok()?;
        Some((number, scene.as_agent(BOT, number)?))
    };
    surely("ready bot", find).await
}

/// Asks for a call at each server and for one to decline. Returns their tasks in that order.
async fn make_requests(scene: &Scene, bot: &Client, cut: u32) -> Vec<String> {
    for (tool, kind) in [("refund", "keyed"), ("pay", "plain"), ("refund", "declined")] {
        let read: String = ask(bot, GUEST, tool, json!({"cut": cut, "kind": kind})).await;
        assert!(read.contains("needs the owner's approval"), "cut {cut}: {read}");
    }
    let list =
        || async { TaskServiceClient::new(scene.admin(1)).list_tasks(held_request()).await.ok() };
    surely("list", list).await.into_inner().tasks.into_iter().rev().map(|it| it.name).collect()
}

async fn decide(link: &Channel, name: &str, approves: bool) {
    let call = || async {
        let mut tasks = TaskServiceClient::new(link.clone());
        if approves {
            tasks.approve_task(approval(name)).await.ok().map(drop)
        } else {
            tasks.decline_task(refusal(name)).await.ok().map(drop)
        }
    };
    surely("decision", call).await;
}

async fn told(link: &Channel, name: &str) -> Task {
    let get = || async {
        let request = v1::GetTaskRequest { name: name.into() };
        let found = TaskServiceClient::new(link.clone()).get_task(request).await.ok()?;
        found.into_inner().task.filter(|it| it.told() == Told::Sent)
    };
    surely("outcome", get).await
}

/// Plays one cut. Returns whether the call without a key has ended in doubt.
async fn play(scene: &Scene, shop: &Server, cut: u32) -> bool {
    let (home, bot) = find_bot(scene).await;
    let names: Vec<String> = make_requests(scene, &bot, cut).await;
    let victim: usize = if cut.is_multiple_of(2) { home } else { scene.leader(1).await };
    let link: Channel = scene.admin(victim % 3 + 1);
    let cutting = async {
        sleep(STEP * (cut / 2)).await;
        scene.switch_off(victim);
    };
    let deciding = async {
        sleep(STEP).await;
        assert!(calls(shop).iter().all(|it| it.0["cut"] != cut), "a call before its approval");
        let all = names.iter().zip([true, true, false]);
        futures::future::join_all(all.map(|(name, approves)| decide(&link, name, approves))).await;
    };
    tokio::join!(cutting, deciding);
    let keyed: Task = told(&link, &names[0]).await;
    let plain: Task = told(&link, &names[1]).await;
    assert_end(&told(&link, &names[2]).await, State::Cancelled, Reason::Declined, 0);

    let keys_of = |kind: &str| -> Vec<String> {
        let wanted: Value = json!({"cut": cut, "kind": kind});
        calls(shop).into_iter().filter(|it| it.0 == wanted).map(|it| it.1).collect()
    };
    assert_end(&keyed, State::Succeeded, Reason::Unspecified, 1);
    assert_eq!(BTreeSet::from_iter(keys_of("keyed")).len(), 1, "cut {cut}");
    assert!(keys_of("declined").is_empty(), "cut {cut}");
    let is_in_doubt: bool = plain.reason() == Reason::OutcomeUnknown;
    let arrivals: usize = keys_of("plain").len();
    let is_done: bool = plain.state() == State::Succeeded && arrivals == 1;
    assert!(is_done || is_in_doubt && arrivals <= 1, "cut {cut}, {arrivals} calls: {plain:?}");
    let repeats: usize = keys_of("keyed").len() - 1;
    println!("cut {cut} of n{victim}: {repeats} repeats; {arrivals} plain, {:?}", plain.reason());

    sleep(SECOND).await;
    scene.switch_on(victim);
    sleep(SECOND * 15).await;
    is_in_doubt
}

#[test]
fn twenty_power_cuts_around_the_decision_neither_add_nor_lose_a_call() {
    Scene::play(3, 1, |scene| async move {
        scene.leader(1).await;
        let shop: Server = open_shop(scene.admin(1)).await;
        let mut doubts: u32 = 0;
        for cut in 0..CUTS {
            doubts += u32::from(Box::pin(play(&scene, &shop, cut)).await);
        }
        assert_eq!(scene.count_notes(BOT), 3 * CUTS as usize);
        println!("{doubts} of {CUTS} calls at the server without keys have ended in doubt");
    });
}
