//! Warns of the parts of a runtime's tuning that new or changed agents would lack, and of bots that
//! could not rest.

use std::collections::BTreeMap;

use fleet_core::{AgentSpec, State, model::Idle};
use fleet_definition::{idle::IdleMode, tuning::PartNames};
use fleet_proto::convert::{bots, placement::idle};
use fleet_types::{AgentId, NodeId};
use serde_json::Value;

use crate::{Api, fleet::FleetDefaults};

/// Follows "the agent lacks".
const NO_REQUEST: &str = "a request of memory, so a node may start more agents with `idle: stop` \
                          than fit: state `wants.memory_bytes` or --request-memory";

/// Returns why a bot with `idle: stop` keeps running, as words that follow "because".
pub(super) fn why_running(spec: &AgentSpec) -> Option<String> {
    let bot = spec.bot.as_deref().filter(|_| spec.idle == Some(Idle::Stop))?;
    fleet_definition::bots::why_awake(&bots::bot(bot))
}

impl Api {
    /// Returns one sentence for each missing part and cause, and for each gap that no part closes.
    /// Each agent comes with the settings of its fleet.
    pub(crate) fn tuning_warnings<'a>(
        &self,
        state: &State,
        agents: impl Iterator<Item = (AgentId, &'a AgentSpec, &'a FleetDefaults)>,
    ) -> Vec<String> {
        let mut affected: BTreeMap<String, (AgentId, usize)> = BTreeMap::new();
        let mut running: BTreeMap<String, (AgentId, usize)> = BTreeMap::new();
        // Agents share few versions, and a cluster may have many nodes.
        let mut causes: BTreeMap<(&str, Option<&str>, &str), Option<String>> = BTreeMap::new();
        for (id, spec, fleet) in agents {
            if let Some(why) = why_running(spec) {
                running.entry(why).or_insert_with(|| (id.clone(), 0)).1 += 1;
            }
            if spec.stops_when_idle() && spec.wants.requests.memory_bytes == 0 {
                affected.entry(NO_REQUEST.to_owned()).or_insert_with(|| (id.clone(), 0)).1 += 1;
            }
            let Some(runtime) = self.runtimes.get(&spec.runtime) else { continue };
            let Some(tuning) = &runtime.tuning else { continue };
            let mut variables = spec.environment.iter().chain(&fleet.environment);
            let stated: Option<&str> =
                variables.find(|(name, _)| *name == tuning.variable).map(|(_, it)| it.as_str());
            let wanted: PartNames = tuning.wanted(stated);
            let config: Value = self.merged_config(&fleet.config, spec);
            let channels: Vec<&str> =
                runtime.channels.iter().flat_map(|table| table.stated_in(&config)).collect();
            for gap in self.open_gaps(&config, spec) {
                affected.entry(gap.lacks.clone()).or_insert_with(|| (id.clone(), 0)).1 += 1;
            }
            let mode: IdleMode = runtime.idle.mode(idle(spec.idle));
            // An agent keeps its version unless the request states another one.
            let kept = || state.agent(&id)?.wanted().wants.version.as_ref();
            let version: Option<&str> =
                spec.wants.version.as_ref().or_else(kept).map(|version| version.as_str());
            for (name, part) in
                tuning.parts.iter().filter(|it| it.1.is_needed(mode, &channels, &spec.model))
            {
                if part.bot && spec.bot.is_none() {
                    continue;
                }
                let of_nodes = || {
                    let nodes: String = self.nodes_without(state, &runtime.name, version, name)?;
                    Some(format!("{nodes} no such part for this version; {}", tuning.advice))
                };
                let cause: Option<String> = if wanted.contains(name) {
                    causes.entry((&runtime.name, version, name)).or_insert_with(of_nodes).clone()
                } else {
                    Some(tuning.switched_off())
                };
                let Some(cause) = cause else { continue };
                let text: String = format!("the tuning {name}: {} ({cause})", part.without);
                affected.entry(text).or_insert_with(|| (id.clone(), 0)).1 += 1;
            }
        }
        let sentence = |(text, (first, count)): (String, (AgentId, usize))| match count - 1 {
            0 => format!("agent {first} lacks {text}"),
            more => format!("agent {first} and {more} more lack {text}"),
        };
        let of_running = |(why, (first, count)): (String, (AgentId, usize))| {
            let more: String =
                if count > 1 { format!(", like {} more", count - 1) } else { String::new() };
            format!("agent {first} keeps running despite `idle: stop`{more}, because {why}")
        };
        affected.into_iter().map(sentence).chain(running.into_iter().map(of_running)).collect()
    }

    /// Returns words like "node n1 has" for the nodes that lack a part. All nodes count, because a
    /// failover may take the agent to any node.
    fn nodes_without(
        &self,
        state: &State,
        runtime: &str,
        version: Option<&str>,
        part: &str,
    ) -> Option<String> {
        let lacking: Vec<NodeId> = self.observed.nodes_without_tuning(runtime, version, part);
        let mut nodes = lacking.iter().filter_map(|node| state.nodes().get(node));
        let first: &str = nodes.next()?.name.as_str();
        Some(match nodes.count() {
            0 => format!("node {first} has"),
            more => format!("node {first} and {more} more have"),
        })
    }
}
