//! Cuts the power of a node around the decisions on a real bot's calls of a tool.
//!
//! The judge is a server built with the official library of MCP, which notes each call and its key.
//! `FLEET_CUTS` sets the number of cuts.

#![allow(clippy::print_stdout, reason = "the run prints its figures")]

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use cluster_tests::{Cluster, Said, checkout, host_of, nanobots, until};
use serde_json::{Value, json};

use crate::{
    descent::power_on,
    model_libraries::installed,
    overview::{Running, curl},
};

const STAND_INS: &str = "http://10.87.0.254:8086";
const BOT: &str = "cafe/host";
/// Guests of each cut. The last digit of a guest's number says what the owner decides.
const GUESTS: u32 = 4;
const APPROVED_BEFORE: u32 = 0;
const DECLINED_BEFORE: u32 = 1;
const APPROVED_AFTER: u32 = 2;

struct Run {
    _stand_ins: Running,
    cluster: Cluster,
    /// Each guest's task, and the arguments that the owner has seen.
    requests: BTreeMap<u32, (String, Value)>,
    /// The guests whose approval has begun.
    approved: BTreeSet<u32>,
    /// The guests for whom the server has got a call before any approval.
    unapproved: BTreeSet<u32>,
}

fn guest_number(guest: &Value) -> u32 {
    guest.as_str().unwrap().trim_start_matches("telegram:").parse().unwrap()
}

/// Pauses between two looks, because each look starts a program.
fn slowly<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    until(240, what, || {
        look().or_else(|| {
            thread::sleep(Duration::from_millis(300));
            None
        })
    })
}

impl Run {
    fn begin() -> Self {
        let hosts = Cluster::hosts(3).timers("change_trial_ms = 500");
        let settings = nanobots::install(&hosts).unwrap();
        (1..=3).for_each(|host| hosts.configure(host, &settings));
        let cluster = hosts.form(3, "default");
        let script = checkout("cluster-tests/agents/support.mjs");
        let library: String = installed("mcp-sdk");
        let _stand_ins =
            Running(cluster.spawn_at_switch("node", &[script.to_str().unwrap(), &library]));
        let shop: String = format!("{STAND_INS}/shop");
        let routes = json!({
            "main": {"api": "openai", "url": format!("{STAND_INS}/v1"), "secret": "provider"},
            "shop": {"api": "http", "url": shop, "allow": ["POST /"], "idempotent": true},
        });
        let bot = json!({
            "audience": "everyone",
            "tools": {"shop": {"route": "shop", "use": ["refund"], "confirm": ["refund"]}},
            "channels": {"telegram": {"token": "telegram", "server": STAND_INS}},
        });
        let host =
            json!({"runtime": "nanobot", "model": "main/large", "network": "all", "bot": bot});
        let manifest = json!({"fleets": {"cafe": {"models": routes, "agents": {"host": host}}}});
        for (command, input) in [
            ("placement set --rebalance false", ""),
            ("fleet create cafe", ""),
            ("secret set cafe/provider", "key-of-the-test"),
            ("secret set cafe/telegram", "1000:token-of-the-test"),
            ("apply - --timeout 600", &manifest.to_string()),
        ] {
            let said: Said = cluster.cli_with(&Vec::from_iter(command.split(' ')), input);
            assert_eq!(said.code, 0, "{command}: {said:?}");
        }
        let (requests, approved, unapproved) = Default::default();
        Self { _stand_ins, cluster, requests, approved, unapproved }
    }

    fn get(&self, path: &str) -> String {
        curl(&self.cluster, &[&format!("{STAND_INS}/{path}")]).trim_end_matches("200").into()
    }

    /// Returns the calls that the server has got, and notes those without an approval.
    fn calls(&mut self) -> Vec<Value> {
        let calls: Vec<Value> = serde_json::from_str(&self.get("calls")).unwrap();
        let guests = calls.iter().map(|it| guest_number(&it["guest"]));
        self.unapproved.extend(guests.filter(|it| !self.approved.contains(it)));
        calls
    }

    fn tasks(&self) -> Vec<Value> {
        let listed: Value = self.cluster.json(&["task", "list", "--limit=0"]);
        listed["tasks"].as_array().cloned().unwrap_or_default()
    }

    fn guests_ask(&self, cut: u32) {
        for guest in (0..GUESTS).map(|it| 10 * cut + it) {
            self.get(&format!("write?from={guest}&text=Refund+{guest}"));
        }
    }

    /// Reads the new requests, until each guest of a cut has one.
    fn read_requests(&mut self, cut: u32) {
        slowly("the requests", || {
            for task in self.tasks() {
                let name: &str = task["name"].as_str().unwrap();
                if self.requests.values().all(|(known, _)| known != name) {
                    let call: &Value =
                        &self.cluster.json(&["task", "get", name])["task"]["toolCall"];
                    let arguments = serde_json::from_str(call["arguments"].as_str().unwrap());
                    let request = (name.into(), arguments.unwrap());
                    let earlier = self.requests.insert(guest_number(&call["guest"]), request);
                    assert!(earlier.is_none(), "a repeated turn has asked twice: {call}");
                }
            }
            (0..GUESTS).all(|it| self.requests.contains_key(&(10 * cut + it))).then_some(())
        });
    }

    /// Decides in another thread, and repeats the command while the cluster does not answer.
    fn decide(&mut self, verb: &'static str, guest: u32) -> JoinHandle<()> {
        self.approved.extend((verb == "approve").then_some(guest));
        let task: String = self.requests[&guest].0.clone();
        let operator = self.cluster.operator();
        thread::spawn(move || {
            let decide = || Some(operator.run(&["task", verb, &task], ""));
            let said: Said = slowly("the decision", || decide().filter(|it| it.code != 3));
            assert_eq!(said.code, 0, "{verb} {task}: {said:?}");
        })
    }

    /// The cuts take turns: the bot's node or the leader, during a decision or during its call.
    fn cut(&mut self, cut: u32, is_last: bool) {
        self.read_requests(cut);
        let victim: u32 = match cut % 2 {
            1 => host_of(&self.cluster.agent(BOT)),
            _ => self.cluster.leader(),
        };
        self.cluster.ok(&["node", "may-stop", &format!("n{victim}"), "--wait", "3m"]);
        self.calls();
        let first: u32 = 10 * cut + APPROVED_BEFORE;
        let is_during_call: bool = cut % 4 >= 2;
        if is_during_call {
            self.get("stall");
        }
        // The requests for the next cut are made around this cut.
        if !is_last {
            self.guests_ask(cut + 1);
        }
        let mut decisions: Vec<JoinHandle<()>> =
            vec![self.decide("approve", first), self.decide("decline", 10 * cut + DECLINED_BEFORE)];
        if is_during_call {
            until(240, "the call", || {
                self.calls().iter().any(|it| guest_number(&it["guest"]) == first).then_some(())
            });
        } else {
            thread::sleep(Duration::from_millis(u64::from(cut) * 37 % 200));
        }
        self.cluster.power_off(victim);
        self.get("resume");
        decisions.push(self.decide("approve", 10 * cut + APPROVED_AFTER));
        decisions.into_iter().for_each(|it| it.join().unwrap());
        self.cluster.point_at(&Vec::from_iter((1..=3).filter(|it| *it != victim)));
        for guest in [first, 10 * cut + APPROVED_AFTER] {
            self.cluster.ok(&["task", "wait", &self.requests[&guest].0, "--timeout=4m"]);
        }
        power_on(&mut self.cluster, victim);
        self.cluster.wait_active(3);
        self.cluster.point_at(&[1, 2, 3]);
        self.cluster.wait_ready_anywhere(BOT, 240);
    }

    fn await_outcomes(&self, cuts: u32) {
        for cut in 1..=cuts {
            for (digit, outcome) in [
                (APPROVED_BEFORE, "approved"),
                (DECLINED_BEFORE, "declined"),
                (APPROVED_AFTER, "approved"),
            ] {
                let line: String = format!("\n{}: Your refund was {outcome}", 10 * cut + digit);
                slowly(&line, || self.get("texts").find(&line));
            }
        }
    }
}

#[test]
fn a_real_bot_calls_once_for_each_approval_through_power_cuts() {
    let cuts: u32 = env::var("FLEET_CUTS").map_or(20, |it| it.parse().unwrap());
    let mut run = Run::begin();
    let began = Instant::now();
    run.guests_ask(1);
    for cut in 1..=cuts {
        run.cut(cut, cut == cuts);
        println!("cut {cut} after {:.0?}", began.elapsed());
    }
    run.await_outcomes(cuts);
    let calls: Vec<Value> = run.calls();
    let is_once = |guest: &u32| {
        let own = calls.iter().filter(|it| guest_number(&it["guest"]) == *guest);
        let keys = BTreeSet::from_iter(own.clone().filter_map(|it| it["key"].as_str()));
        keys.len() == 1 && own.clone().all(|it| it["arguments"] == run.requests[guest].1)
    };
    let wrong: Vec<&u32> = run.approved.iter().filter(|it| !is_once(it)).collect();
    println!(
        "{cuts} cuts, {} requests, {} approved: {} calls without an approval, {} approved calls \
         not made under exactly one key, {} repeats of a key",
        run.requests.len(),
        run.approved.len(),
        run.unapproved.len(),
        wrong.len(),
        calls.len().saturating_sub(run.approved.len()),
    );
    assert!(run.unapproved.is_empty() && wrong.is_empty(), "{:?}, {wrong:?}", run.unapproved);
    let tasks: Vec<Value> = run.tasks();
    let held: usize = tasks.iter().filter(|it| it["reason"] == "REASON_NEEDS_APPROVAL").count();
    assert_eq!((tasks.len(), held), ((GUESTS * cuts) as usize, cuts as usize));
}
