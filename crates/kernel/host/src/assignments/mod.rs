//! The agents that the leader has assigned to this node.
//!
//! Read this file first; then `freshness.rs`, which rejects outdated messages, and `ledger.rs`,
//! which keeps the assignments on disk. This folder may import `node` and `lease`.

pub(crate) mod freshness;
pub(crate) mod ledger;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use fleet_proto::{
    convert::host::{agent_key, parse_agent},
    host::{AgentKey, AssignRequest, Assignment},
};
use fleet_types::{AgentId, InvalidName};

/// Removes the values of secrets from a leader's message, because it is written to disk.
///
/// Returns the secrets of each agent that is to run, with the agent's uid.
pub(crate) fn take_secrets(request: &mut AssignRequest) -> Vec<(u32, BTreeMap<String, String>)> {
    let taken = request.put.iter_mut().filter_map(|assignment| {
        let values = std::mem::take(&mut assignment.secrets.as_mut()?.values);
        assignment.run.then_some((assignment.uid, values))
    });
    taken.collect()
}

/// Current assignments of the node, with the version of the leader's last message.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assignments {
    /// Term of the leader that sent them.
    pub term: u64,
    /// Epoch of the node at that time.
    pub(crate) epoch: u64,
    /// Number of the leader's last message in this term and epoch.
    pub(crate) number: u64,
    /// Assigned agents. Their tasks share these values.
    pub agents: BTreeMap<AgentId, Arc<Assignment>>,
    /// Agents that were removed from the node but may still run. The last assignment of each says
    /// not to run.
    pub leaving: BTreeMap<AgentId, Arc<Assignment>>,
}

impl Assignments {
    /// Returns the assignments of all agents that may run, including those that leave.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Assignment> {
        self.all_shared().map(Arc::as_ref)
    }

    /// Works like [`Assignments::all`], for a caller that keeps the assignments.
    pub(crate) fn all_shared(&self) -> impl Iterator<Item = &Arc<Assignment>> {
        self.agents.values().chain(self.leaving.values())
    }

    /// Returns what a message changes, as a message for [`Assignments::apply`].
    ///
    /// The result puts every agent whose assignment differs from the known one, and removes every
    /// agent that is no longer assigned. A removed agent that may still run, according to
    /// `may_run`, is put as well, with the order not to run.
    pub fn changes_by(
        &self,
        new: &AssignRequest,
        may_run: impl Fn(&AgentId) -> bool,
    ) -> Result<AssignRequest, InvalidName> {
        let put = new.put.iter().map(|it| Ok((parse_agent(&it.fleet, &it.agent)?, it)));
        let put = put.collect::<Result<BTreeMap<AgentId, &Assignment>, InvalidName>>()?;
        let removed = agents(&new.remove)?;
        let dropped: Vec<(&AgentId, &Arc<Assignment>)> = if new.complete {
            self.agents.iter().filter(|(id, _)| !put.contains_key(id)).collect()
        } else {
            let removed = removed.iter().filter(|id| !put.contains_key(id));
            removed.filter_map(|id| self.agents.get_key_value(id)).collect()
        };
        let (left, mut gone): (Vec<_>, Vec<_>) = dropped.into_iter().partition(|it| may_run(it.0));
        gone.extend(self.leaving.iter().filter(|(id, _)| !put.contains_key(id) && !may_run(id)));
        let stopped =
            left.iter().map(|(_, assignment)| Assignment { run: false, ..(***assignment).clone() });
        let known = |id: &AgentId| self.agents.get(id).map(|assignment| &**assignment);
        let changed = put.iter().filter(|(id, assignment)| known(id) != Some(**assignment));
        Ok(AssignRequest {
            term: new.term,
            epoch: new.epoch,
            number: new.number,
            put: changed.map(|(_, assignment)| (*assignment).clone()).chain(stopped).collect(),
            remove: left.iter().chain(&gone).map(|(id, _)| agent_key(id)).collect(),
            ..AssignRequest::default()
        })
    }

    /// Returns whether `change` must be written to disk. A new message number alone need not be.
    pub(crate) fn is_changed_by(&self, change: &AssignRequest) -> bool {
        (self.term, self.epoch) != (change.term, change.epoch)
            || !change.put.is_empty()
            || !change.remove.is_empty()
    }

    /// Applies a change, or replaces everything if the message is complete.
    pub fn apply(&mut self, change: AssignRequest) -> Result<(), InvalidName> {
        (self.term, self.epoch, self.number) = (change.term, change.epoch, change.number);
        if change.complete {
            self.agents.clear();
            self.leaving.clear();
        }
        let removed = agents(&change.remove)?;
        for id in &removed {
            self.agents.remove(id);
            self.leaving.remove(id);
        }
        for assignment in change.put {
            let (id, assignment) =
                (parse_agent(&assignment.fleet, &assignment.agent)?, Arc::new(assignment));
            if removed.contains(&id) {
                self.leaving.insert(id, assignment);
            } else {
                self.leaving.remove(&id);
                self.agents.insert(id, assignment);
            }
        }
        Ok(())
    }

    /// Returns all assignments as one complete message for [`Assignments::apply`].
    pub(crate) fn snapshot(&self) -> AssignRequest {
        AssignRequest {
            term: self.term,
            epoch: self.epoch,
            number: self.number,
            complete: true,
            put: self.all().cloned().collect(),
            remove: self.leaving.keys().map(agent_key).collect(),
            ..AssignRequest::default()
        }
    }
}

fn agents(keys: &[AgentKey]) -> Result<BTreeSet<AgentId>, InvalidName> {
    keys.iter().map(|key| parse_agent(&key.fleet, &key.agent)).collect()
}

#[cfg(test)]
mod tests {
    use fleet_proto::host::AgentSecrets;

    use super::*;

    fn agent(name: &str, revision: u64) -> Assignment {
        let (fleet, agent) = ("f".into(), name.into());
        Assignment { fleet, agent, revision, run: true, ..Assignment::default() }
    }

    fn id(name: &str) -> AgentId {
        parse_agent("f", name).unwrap()
    }

    fn said(put: &[Assignment], remove: &[&str]) -> AssignRequest {
        let remove = remove.iter().map(|name| agent_key(&id(name))).collect();
        AssignRequest { term: 1, epoch: 1, put: put.to_vec(), remove, ..AssignRequest::default() }
    }

    fn names(agents: &BTreeMap<AgentId, Arc<Assignment>>) -> String {
        agents.keys().map(|id| id.agent.as_str()).collect()
    }

    #[test]
    fn a_change_contains_only_what_differs() {
        let mut known = Assignments::default();
        let mut say = |said: AssignRequest, running: &str| {
            let change = known.changes_by(&said, |id| running.contains(id.agent.as_str())).unwrap();
            let put: String = change.put.iter().map(|it| it.agent.as_str()).collect();
            let changes = known.is_changed_by(&change);
            known.apply(change).unwrap();
            (put, changes, names(&known.agents), names(&known.leaving))
        };
        let is = |put: &str, changes, agents: &str, leaving: &str| {
            (put.to_owned(), changes, agents.to_owned(), leaving.to_owned())
        };
        let all = [agent("a", 1), agent("b", 1), agent("c", 1)];
        let complete = |put: &[Assignment]| AssignRequest { complete: true, ..said(put, &[]) };
        assert_eq!(say(complete(&all), ""), is("abc", true, "abc", ""));
        assert_eq!(say(complete(&all), "abc"), is("", false, "abc", ""));
        assert_eq!(say(said(&[agent("b", 2)], &[]), "abc"), is("b", true, "abc", ""));
        assert_eq!(say(said(&[], &["a"]), "abc"), is("a", true, "bc", "a"), "it runs still");
        assert_eq!(say(said(&[], &["b"]), "ac"), is("", true, "c", "a"), "it does not");
        assert_eq!(say(said(&[], &[]), "ac"), is("", false, "c", "a"));
        assert_eq!(say(said(&[agent("a", 3)], &[]), "ac"), is("a", true, "ac", ""), "it is back");
        assert_eq!(say(complete(&[]), "a"), is("a", true, "", "a"));
        assert_eq!(say(complete(&[]), ""), is("", true, "", ""), "it has gone");
        assert_eq!(say(AssignRequest { term: 2, ..said(&[], &[]) }, ""), is("", true, "", ""));
    }

    #[test]
    fn a_new_value_of_a_secret_is_taken_out_and_changes_nothing_on_disk() {
        let with = |value: &str, run| {
            let values = [("openai".to_owned(), value.to_owned())].into();
            let secrets = AgentSecrets { values, ..AgentSecrets::default() };
            Assignment { uid: 7, run, secrets: Some(secrets), ..agent("a", 1) }
        };
        let mut known = Assignments::default();
        for (value, is_news) in [("one", true), ("two", false)] {
            let mut request = said(&[with(value, true)], &[]);
            let taken = take_secrets(&mut request);
            assert_eq!(taken, [(7, [("openai".to_owned(), value.to_owned())].into())]);
            let change = known.changes_by(&request, |_| true).unwrap();
            assert_eq!(known.is_changed_by(&change), is_news);
            known.apply(change).unwrap();
            let kept = known.agents[&id("a")].secrets.as_ref().unwrap();
            assert!(kept.values.is_empty(), "only the fact that it has secrets is kept");
        }
        let mut stopped = said(&[with("one", false)], &[]);
        assert!(take_secrets(&mut stopped).is_empty());
        assert!(stopped.put[0].secrets.as_ref().unwrap().values.is_empty());
    }

    #[test]
    fn a_snapshot_contains_leaving_agents_with_the_order_to_stop() {
        let mut known = Assignments::default();
        known.apply(said(&[agent("a", 1), agent("b", 1)], &[])).unwrap();
        let change = known.changes_by(&said(&[], &["b"]), |_| true).unwrap();
        known.apply(change).unwrap();
        let mut read = Assignments {
            agents: [(id("x"), agent("x", 1).into())].into(),
            ..Assignments::default()
        };
        read.apply(known.snapshot()).unwrap();
        assert_eq!(read, known);
        assert!(read.agents[&id("a")].run && !read.leaving[&id("b")].run);
        let mut malformed = agent("a", 1);
        malformed.agent = "A b".into();
        assert!(known.changes_by(&said(&[malformed], &[]), |_| true).is_err());
    }
}
