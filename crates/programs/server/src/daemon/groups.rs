//! Chooses the control group for each class of agents.
//!
//! Agents belong below the group that systemd has delegated, if there is one. A running process is
//! never moved there, because its memory would stay charged to the previous group. So a class stays
//! in the configured group for as long as each new daemon finds agents in that group.

use std::path::PathBuf;

use anyhow::Result;
use fleet_guard::Delegation;
use fleet_process::{Group, Limiter, thaw_all};
use fleet_runtime::Config;
use fleet_types::AgentClass;

/// The control groups that a node's agents may be in.
pub(super) struct AgentGroups {
    root: Group,
    /// The group of the setting `cgroup`, relative to `root`.
    configured: PathBuf,
    /// The group that stands for the configured one, relative to `root`.
    delegated: Option<PathBuf>,
}

impl AgentGroups {
    /// Finds the groups of this machine.
    pub(super) fn find(config: &Config) -> Result<Self> {
        let root = Group::root()?;
        let delegation = Delegation::read(&config.guard_dir);
        let delegation = delegation.filter(|it| it.replaces == config.cgroup);
        let delegated =
            delegation.and_then(|it| Some(it.group.strip_prefix(root.path()).ok()?.to_owned()));
        Ok(Self { root, configured: config.cgroup.clone(), delegated })
    }

    fn at(&self, path: &std::path::Path) -> Group {
        self.root.at(&path.to_string_lossy())
    }

    /// Returns a group below which the daemon may create groups.
    pub(super) fn own(&self) -> Result<Group> {
        match &self.delegated {
            Some(delegated) => Ok(self.at(delegated)),
            None => Ok(self.root.child(&self.configured.to_string_lossy())?),
        }
    }

    /// Thaws the agents that an earlier daemon has left frozen.
    pub(super) fn thaw(&self) {
        for path in self.delegated.iter().chain([&self.configured]) {
            thaw_all(&self.at(path));
        }
    }

    /// Opens the parent group of a class's agents, and its limiter.
    pub(super) fn open(&self, class: AgentClass) -> Result<(Group, Limiter)> {
        let configured = self.configured.join(class.as_str());
        let previous = self.at(&configured);
        let has_agents = previous.is_empty().is_ok_and(|is_empty| !is_empty);
        let Some(delegated) = self.delegated.as_ref().filter(|_| !has_agents) else {
            let group = self.root.child(&configured.to_string_lossy())?;
            return Ok((group, Limiter::new(self.root.path(), &configured)));
        };
        previous.remove_empty();
        // The parent stays while another class uses it, and an empty group does no harm.
        let _ = previous.remove().and_then(|()| self.at(&self.configured).remove());
        let below = delegated.join(class.as_str());
        let group = self.root.child(&below.to_string_lossy())?;
        Ok((group, Limiter::below(self.root.path(), delegated, &below)))
    }
}
