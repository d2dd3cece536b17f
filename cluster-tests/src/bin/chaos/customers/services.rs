//! The chat services fail just when an answer is due.

use std::{collections::BTreeMap, thread, time::Duration, time::Instant};

use anyhow::{Result, ensure};
use serde_json::json;

use super::{faults::Fault, nodes::API_PAUSE, record::Channel, run::Run};

/// Length of each trouble but an absence.
const TROUBLE: Duration = Duration::from_secs(10);
/// Time in which a gateway may follow a refused text with a plainer one.
const LAST_ATTEMPTS: Duration = Duration::from_secs(5);

impl Run<'_> {
    /// Lets each channel's service fail from the middle of a turn on, while customers go on.
    pub fn fail_services(&mut self, fault: Fault, trouble: &str, node: Option<u32>) -> Result<()> {
        self.world.configure(&json!({"nextTrouble": trouble}))?;
        let mut due: BTreeMap<Channel, usize> = self.send_round()?;
        due.remove(&Channel::Chat);
        // An error must wait until the services and the node are back.
        let turns = self.wait("the turns", API_PAUSE, || {
            let record = self.world.record();
            due.values().all(|number| record.messages[*number].turns > 0).then_some(())
        });
        let is_absence = matches!(fault, Fault::ServiceAway);
        let length = if is_absence { Duration::from_secs(self.options.away) } else { TROUBLE };
        thread::sleep(length);
        self.send_round()?;
        let lost = (fault == Fault::ServiceAndPowerLoss).then(|| self.lose_a_node(node));
        let departure = lost.iter().flatten().try_for_each(|node| self.await_departure(*node));
        self.world.configure(&json!({"nextTrouble": null}))?;
        self.settle();
        if let Some(node) = lost.transpose()? {
            Fault::PowerLoss.end(&mut self.cluster, node)?;
            self.await_safety(Instant::now())?;
        }
        for number in due.into_values() {
            let message = &mut self.world.record().messages[number];
            message.is_rerun = message.is_repeated_without_edit;
        }
        turns.and(departure)
    }

    /// Cuts the power of a node, by default that of the next bot, and returns the node.
    fn lose_a_node(&mut self, node: Option<u32>) -> Result<u32> {
        let placements = self.wait("placements", API_PAUSE, || self.placements())?;
        let count = self.faults[&Fault::ServiceAndPowerLoss] as usize;
        let node: u32 = node.unwrap_or(placements[&self.channels[count % self.channels.len()]]);
        self.begin(Fault::PowerLoss, node, &placements)?;
        Ok(node)
    }

    /// Lets a new customer write and block the bot, which must give that answer up.
    pub fn block_bots(&self) -> Result<()> {
        // WhatsApp drops such an answer without telling the sender, or tells it only later.
        let can_refuse = |it: &&Channel| {
            !matches!(it, Channel::Chat | Channel::Whatsapp | Channel::Cloud | Channel::Web)
        };
        let refusals = || self.world.record().refusals.clone();
        let before = refusals();
        for channel in self.channels.iter().filter(can_refuse) {
            self.world.send_and_block(*channel, self.faults[&Fault::Blocked])?;
        }
        for channel in self.channels.iter().filter(can_refuse) {
            self.wait(&format!("a refused answer by {}", channel.name()), API_PAUSE, || {
                (refusals().get(channel) > before.get(channel)).then_some(())
            })?;
        }
        thread::sleep(LAST_ATTEMPTS);
        let at_first = refusals();
        self.await_service()?;
        thread::sleep(TROUBLE);
        let later = refusals();
        ensure!(later == at_first, "bots repeat a refused answer: {at_first:?}, then {later:?}");
        Ok(())
    }
}
