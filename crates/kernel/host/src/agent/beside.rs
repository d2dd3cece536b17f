//! Starts commands with the rights and the variables of a running agent, for people and for probes.

use std::{io, sync::Arc};

use fleet_process::{
    AgentProcess, BesideAgent, Group, Input, LaunchSpec, LeaseCheck, Output, TerminalSize,
};
use fleet_proto::host::Assignment;
use fleet_runtime::shares::on_thread;
use fleet_types::{AgentId, ResourceLimits};

use crate::agent::{
    context::{ClassContext, NodeState},
    start_key::StartKey,
};

/// Most bytes of a probe's output that are searched for its last line.
const OUTPUT_BYTES_MAX: usize = 64 * 1024;

/// The main process of an agent, with everything that a command beside it needs.
pub(crate) struct Beside {
    pub(crate) node: Arc<NodeState>,
    pub(crate) class: Arc<ClassContext>,
    pub(crate) id: AgentId,
    pub(crate) assignment: Arc<Assignment>,
    pub(crate) limits: ResourceLimits,
    pub(crate) group: Group,
    pub(crate) pid: u32,
}

impl Beside {
    /// Starts a command with pipes, or with a `terminal` of this size and type.
    pub(crate) async fn start(
        &self,
        command: &[String],
        terminal: Option<(TerminalSize, &str)>,
    ) -> io::Result<(BesideAgent, Input)> {
        let Self { node, class, id, assignment, limits, .. } = self;
        let (pid, group) = (self.pid, self.group.clone());
        let agent = on_thread(&id.fleet, move || AgentProcess::find(pid, group)).await??;
        let lease = class.guard.current();
        let lease =
            lease.ok_or_else(|| io::Error::other("there is no lease for its class here"))?;
        let mut environment = agent.environment.clone();
        if let Some((_, kind)) = terminal {
            environment.entry("TERM".into()).or_insert_with(|| kind.into());
        }
        let spec = LaunchSpec {
            groups: class.limiter.groups_of(&class.group_name(id), pid),
            lease: LeaseCheck { status: class.guard.status_file(), epoch: lease.epoch.0 },
            command: command.to_vec(),
            environment,
            ..node.context.rights(id, assignment, limits)
        };
        let key = StartKey::of_helper(id, assignment).to_string();
        let size: Option<TerminalSize> = terminal.map(|(size, _)| size);
        BesideAgent::start(class.launcher.clone(), key, spec, agent, size).await
    }

    /// Runs the command of a probe to its end. Dropping the future kills the command.
    ///
    /// The error may quote the command's last line, which the caller must mask.
    pub(super) async fn probe(&self, words: &[String]) -> Result<(), String> {
        let unrun = |error: io::Error| format!("the probe's command did not run: {error}");
        let (mut command, input) = self.start(words, None).await.map_err(unrun)?;
        drop(input);
        let mut said: Vec<u8> = Vec::new();
        while let Some(Output::Normal(part) | Output::Error(part)) = command.output().await {
            if said.len() <= OUTPUT_BYTES_MAX {
                said.extend(part);
            }
        }
        let code: i32 = command.wait().await.map_err(unrun)?;
        if code == 0 {
            return Ok(());
        }
        // Output that was cut could end in a piece of a secret that is too short to be masked.
        said.truncate(if said.len() > OUTPUT_BYTES_MAX { 0 } else { said.len() });
        let said = String::from_utf8_lossy(&said);
        let last: Option<&str> = said.lines().rfind(|line| !line.trim().is_empty());
        let last: String = last.map(|line| format!(": {line}")).unwrap_or_default();
        Err(format!("the probe's command ended with code {code}{last}"))
    }
}
