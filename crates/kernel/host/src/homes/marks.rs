//! Marks agents for as long as an operation on them runs.

use std::sync::Mutex;

use fleet_types::AgentId;

/// The agents of the running operations of one kind. Operations on an agent may overlap.
#[derive(Default)]
pub(crate) struct Marks(Mutex<Vec<AgentId>>);

/// Keeps an agent marked.
#[must_use]
pub(crate) struct Mark<'a>(&'a Marks, AgentId);

impl Marks {
    pub(crate) fn mark(&self, agent: &AgentId) -> Mark<'_> {
        self.0.lock().expect("no holder panics").push(agent.clone());
        Mark(self, agent.clone())
    }

    pub(crate) fn contains(&self, agent: &AgentId) -> bool {
        self.0.lock().expect("no holder panics").contains(agent)
    }
}

impl Drop for Mark<'_> {
    fn drop(&mut self) {
        let agents: &mut Vec<AgentId> = &mut self.0.0.lock().expect("no holder panics");
        if let Some(position) = agents.iter().position(|it| *it == self.1) {
            agents.swap_remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_marked_until_its_last_operation_ends() {
        let marks = Marks::default();
        let agent = "f/a".parse().unwrap();
        let first = marks.mark(&agent);
        drop(marks.mark(&agent));
        assert!(marks.contains(&agent));
        drop(first);
        assert!(!marks.contains(&agent));
    }
}
