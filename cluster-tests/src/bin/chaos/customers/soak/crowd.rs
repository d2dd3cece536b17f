//! The further fleets of a worse day: resting agents, a program with a build, and noisy agents.
//!
//! The first two get chats, and must remember each acknowledged one. `worse.yaml` has the agents.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::read_checkout;

use super::desk::{Desk, insist_for, rounds};

const PERIOD: Duration = Duration::from_secs(3);
/// Longest time until a chat has its reply. An agent may wait for the repair of its machine.
const REPLY_MAX: Duration = Duration::from_secs(600);

/// Creates the fleets.
pub fn open(desk: &Desk) -> Result<()> {
    let manifest: String = read_checkout("cluster-tests/agents/customers/worse.yaml")
        .replace("$SHARED", &desk.shared.to_string_lossy());
    desk.run_with(&["apply", "--allow-overcommit", "--timeout=10m", "-"], &manifest).map(drop)
}

/// Lets the noisy fleet work until `end`, and fails if it has made no noise.
pub fn make_noise(desk: &Desk, end: Instant) -> Result<()> {
    let switch = desk.shared.join("be-noisy");
    fs::write(&switch, "")?;
    thread::sleep(end.saturating_duration_since(Instant::now()));
    // The balance moves no agent that keeps writing.
    fs::remove_file(switch)?;
    let noises = fs::metadata(desk.shared.join("noises")).context("no agent has made a noise")?;
    desk.count("noises of the noisy fleet", noises.len());
    Ok(())
}

/// The chats with some agents of one fleet.
pub struct Chats {
    figure: &'static str,
    /// The acknowledged chats that each agent must remember.
    acknowledged: BTreeMap<String, Vec<String>>,
}

impl Chats {
    /// Returns the chats of both fleets. Four of five resting agents rest for the whole day.
    pub fn of_fleets() -> [Self; 2] {
        let fleets: [(&str, u32, usize, &str); 2] = [
            ("rest", 300, 5, "acknowledged chats with resting agents"),
            ("built", 3, 1, "acknowledged chats with the built program"),
        ];
        fleets.map(|(fleet, count, step, figure)| {
            let agents = (1..=count).step_by(step).map(|it| format!("{fleet}/a-{it}"));
            Self { figure, acknowledged: agents.map(|it| (it, Vec::new())).collect() }
        })
    }

    /// Sends a chat, and fails unless the reply has this chat and all earlier ones.
    fn send(&mut self, desk: &Desk, agent: &str, chat: &str) -> Result<()> {
        let send: [&str; 5] = ["agent", "send", "--repeats=after-loss", agent, chat];
        let reply: String = insist_for(REPLY_MAX, || desk.run(&send))?;
        desk.count(self.figure, 1);
        let remembered: BTreeSet<&str> = reply.split_whitespace().collect();
        let chats: &mut Vec<String> = self.acknowledged.entry(agent.to_owned()).or_default();
        chats.push(chat.to_owned());
        let lost: Vec<String> =
            chats.extract_if(.., |it| !remembered.contains(it.as_str())).collect();
        desk.count("acknowledged chats that an agent has forgotten", lost.len() as u64);
        ensure!(lost.is_empty(), "{agent} has forgotten {lost:?}");
        Ok(())
    }

    fn agents(&self) -> Vec<String> {
        self.acknowledged.keys().cloned().collect()
    }

    /// Chats with one agent after another until `end`.
    pub fn work(&mut self, desk: &Desk, end: Instant) {
        for (number, agent) in rounds(PERIOD, end).zip(self.agents().into_iter().cycle()) {
            desk.check("chats", self.send(desk, &agent, &format!("Q{number}")));
        }
    }

    /// Asks each agent once more, because the last mishap may have followed its last chat.
    pub fn judge(&mut self, desk: &Desk) {
        for agent in self.agents() {
            desk.check("chats", self.send(desk, &agent, "last"));
        }
    }
}
