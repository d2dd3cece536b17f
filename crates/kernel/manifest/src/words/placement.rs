//! Describes the consequences of a placement.

use fleet_proto::v1::{self, SlowestLoss};
use fleet_text::words::{number_of, time};

/// Says how long the starts after a loss would take.
pub fn slowest_loss(loss: &SlowestLoss) -> String {
    format!(
        "if node {} were lost, its {} would be ready on other nodes after about {}, if all \
         open nodes start them at the usual pace; busy cores, an election and copying HOMEs take \
         extra time",
        loss.node_display_name,
        number_of(loss.agents as usize, "agent"),
        time(loss.ready_seconds)
    )
}

/// Returns the node that has the HOME of an earlier agent of the same name, if a new agent was
/// placed on another node.
pub fn home_left_behind(agent: &v1::Agent) -> Option<&str> {
    let home = agent.former_placement.as_ref().filter(|home| home.generation == 0)?;
    let node = &agent.placement.as_ref()?.node;
    (home.node != *node).then_some(home.node_display_name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_after_a_loss_names_what_it_leaves_out() {
        let loss = SlowestLoss { node_display_name: "n1".into(), agents: 670, ready_seconds: 14 };
        let said: String = slowest_loss(&loss);
        for words in ["670 agents", "usual pace", "busy cores", "an election", "copying HOMEs"] {
            assert!(said.contains(words), "{said}");
        }
    }
}
