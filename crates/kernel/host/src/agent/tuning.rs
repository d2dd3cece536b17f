//! Reads which parts of its runtime's tuning the agent's process has applied.
//!
//! The same read finds the properties of the agent's model, which depend on the installation, too.
//!
//! The process writes its report into HOME, where the next daemon finds it, too. The host withholds
//! each treatment that needs a missing part.

use std::{path::Path, sync::Arc};

use fleet_definition::{
    launch_plan::overlay,
    tuning::{PartNames, Treatment, Tuning},
    versions::Installed,
};
use fleet_process::{LaunchFile, LaunchSpec};
use fleet_proto::{
    convert::api::home,
    host::Assignment,
    v1::{ChannelStatus, MissingTuning, ModelProperties, channel_status::State as ChannelState},
};
use fleet_runtime::shares::on_thread;
use fleet_supervision::State;
use fleet_types::AgentId;
use serde_json::Value;

use crate::{
    agent::{Pending, Task, context::NodeState},
    node::home_files,
};

/// Name of the report in HOME.
const REPORT: &str = ".fleet-tuning";
/// Largest report, in bytes.
const REPORT_BYTES_MAX: usize = 4_096;

/// The parts of one process.
#[derive(Default)]
pub(super) struct Parts {
    wanted: PartNames,
    installed: PartNames,
    applied: PartNames,
    model: Option<ModelProperties>,
}

/// The host's knowledge of the tuning of the present process.
#[derive(Default)]
pub(super) struct Tuned {
    /// None until the host has read the report.
    parts: Option<Box<Parts>>,
    /// True if the process has got another configuration since the host began to read.
    pub(super) is_outdated: bool,
    pub(super) reading: Pending<Box<Parts>>,
}

/// Gives a new process the variables for its tuning, and empties the previous report.
pub(super) fn prepare(launch: &mut LaunchSpec, crashes: usize) {
    launch.environment.insert("FLEET_CRASHES".into(), crashes.to_string());
    let path: String = launch.home.join(REPORT).display().to_string();
    launch.environment.insert("FLEET_TUNING_REPORT".into(), path);
    launch.files.push(LaunchFile { path: REPORT.into(), content: String::new() });
}

/// Reads the parts of a process that runs `version`. This blocks.
fn read(
    node: &NodeState,
    id: &AgentId,
    assignment: &Assignment,
    version: Option<&str>,
) -> Option<Parts> {
    let installed: Option<Installed> = node.context.installed(assignment, version).ok();
    let model: Option<ModelProperties> = node.context.model_properties(
        assignment,
        &node.context.variables(id, assignment, Path::new(&home(id)), installed.as_ref()),
    );
    let Some(tuning) = &node.context.definition(assignment).ok()?.tuning else {
        return Some(Parts { model, ..Parts::default() });
    };
    let stated: Option<&String> = assignment.spec.as_ref()?.environment.get(&tuning.variable);
    let wanted: PartNames = tuning.wanted(stated.map(String::as_str));
    let report: Option<Vec<u8>> =
        home_files::read_record(Path::new(&home(id)), assignment.uid, REPORT, REPORT_BYTES_MAX);
    let applied: PartNames = tuning.parse(&String::from_utf8_lossy(&report.unwrap_or_default()));
    let installed: PartNames = installed.map(|it| tuning.find_installed(&it)).unwrap_or_default();
    Some(Parts { wanted, installed, applied, model })
}

impl Task {
    fn tuning(&self) -> Option<&Tuning> {
        self.node.context.definition(&self.assignment).ok()?.tuning.as_ref()
    }

    fn model(&self) -> &str {
        self.assignment.spec.as_ref().map_or("", |spec| &spec.model)
    }

    /// Returns the properties that the running process assumes for its model.
    pub(super) fn model_properties(&self) -> Option<ModelProperties> {
        self.child.as_ref().and(self.tuned.parts.as_ref())?.model.clone()
    }

    /// Begins to read the report once the process is up.
    pub(super) fn read_tuning_next(&mut self) {
        let is_up: bool = matches!(self.life.state(), State::Ready | State::Unready);
        let has_begun: bool =
            (self.tuned.parts.is_some() && !self.tuned.is_outdated) || self.tuned.reading.is_some();
        if !is_up || has_begun || self.child.is_none() {
            return;
        }
        self.tuned.is_outdated = false;
        if self.tuning().is_none() && self.model().is_empty() {
            self.tuned.parts = Some(Box::default());
            return;
        }
        let node: Arc<NodeState> = self.node.clone();
        let id: AgentId = self.id.clone();
        let assignment: Arc<Assignment> = self.assignment.clone();
        let version: Option<String> = self.version.clone();
        self.tuned.reading = Some(Box::pin(async move {
            let fleet = id.fleet.clone();
            let read = move || read(&node, &id, &assignment, version.as_deref());
            Box::new(on_thread(&fleet, read).await.ok().flatten().unwrap_or_default())
        }));
    }

    /// Stores the parts of the process.
    pub(super) fn take_tuning(&mut self, parts: Box<Parts>) {
        self.tuned.parts = Some(parts);
    }

    /// Returns whether the process has applied a part; none until the host has read the report.
    pub(super) fn has_part(&self, name: &str) -> Option<bool> {
        self.tuned.parts.as_ref().map(|parts| parts.applied.contains(name))
    }

    /// Returns the name of a part that a treatment needs, and that the process has not reported.
    pub(super) fn part_missing_for(&self, treatment: Treatment) -> Option<&String> {
        let parts: Option<&Parts> = self.tuned.parts.as_deref();
        let needed = self.tuning()?.parts.iter().filter(|(_, it)| it.needed_for == Some(treatment));
        needed.map(|(name, _)| name).find(|name| parts.is_none_or(|it| !it.applied.contains(*name)))
    }

    /// Returns the parts that the agent needs and its process lacks.
    pub(super) fn missing_tuning(&self) -> Vec<MissingTuning> {
        let Some((tuning, parts)) = self.tuning().zip(self.tuned.parts.as_ref()) else {
            return Vec::new();
        };
        let mut accounts: Vec<ChannelStatus> = self.customers.channels();
        accounts.retain(|account| account.state() != ChannelState::Off);
        let mut channels: Vec<&str> =
            accounts.iter().filter_map(|account| account.name.split('/').next()).collect();
        // An adopted sleeper has answered no probe yet.
        let config: Value = overlay(&self.assignment);
        if let Ok(definition) = self.node.context.definition(&self.assignment) {
            channels.extend(definition.channels.iter().flat_map(|it| it.stated_in(&config)));
        }
        let mut missing: Vec<MissingTuning> = Vec::new();
        for (name, part) in &tuning.parts {
            if parts.applied.contains(name)
                || (part.bot && self.assignment.spec.iter().all(|spec| spec.bot.is_none()))
                || !part.is_needed(self.idle_mode(), &channels, self.model())
            {
                continue;
            }
            let cause: String = if !parts.wanted.contains(name) {
                tuning.switched_off()
            } else if parts.installed.contains(name) {
                "the process started without the part; read its log, and restart the agent".into()
            } else {
                format!("the node has no such part for this version; {}", tuning.advice)
            };
            let consequence: String = part.without.clone();
            missing.push(MissingTuning { part: name.clone(), cause, consequence });
        }
        missing
    }
}
