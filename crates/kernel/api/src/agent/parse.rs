//! Reads requests for new agents, and checks everything that can be checked without the state.

use fleet_core::{AgentSpec, Desired, model::Bundle};
use fleet_definition::config_merge;
use fleet_proto::{
    convert::api as convert,
    error::{Part, invalid_field},
    v1::{self, Agent, CreateAgentRequest},
};
use fleet_types::{AgentId, AgentName, FleetName, RuntimeName};
use tonic::Status;

use super::{check_variable_count, collect_exactly};
use crate::{Api, fleet::FleetDefaults, review::Stated};

/// An agent to be created, checked as far as possible without the state.
pub(super) struct ParsedAgent {
    pub(super) name: AgentName,
    pub(super) spec: AgentSpec,
    pub(super) desired: Desired,
}

impl ParsedAgent {
    /// Returns the agent for a review.
    pub(super) fn stated<'a>(
        &'a self,
        name: &FleetName,
        fleet: &'a FleetDefaults,
        bundles: &'a [Bundle],
    ) -> Stated<'a> {
        let id = AgentId { fleet: name.clone(), agent: self.name.clone() };
        Stated { id, spec: &self.spec, fleet, bundles }
    }
}

impl Api {
    /// Reads specifications of agents of one fleet, as [`Api::parse_all`] does.
    pub(crate) fn parse_specs(
        &self,
        path: &str,
        fleet: &FleetName,
        requests: &[CreateAgentRequest],
        defaults: &FleetDefaults,
    ) -> Result<Vec<(AgentName, AgentSpec)>, Status> {
        let parsed = self.parse_all(path, fleet, requests, defaults)?;
        Ok(parsed.into_iter().map(|agent| (agent.name, agent.spec)).collect())
    }

    /// Reads the requests of a call for agents of one fleet.
    ///
    /// `path` is where the requests lie in the call, such as `requests`; it is empty for a call
    /// that is a request itself. A refusal names the agent, and the field with its place in the
    /// call.
    pub(super) fn parse_all(
        &self,
        path: &str,
        fleet: &FleetName,
        requests: &[CreateAgentRequest],
        defaults: &FleetDefaults,
    ) -> Result<Vec<ParsedAgent>, Status> {
        let parse = |(index, one): (usize, &CreateAgentRequest)| {
            self.parse_one(Some(fleet), one, defaults).map_err(|refusal| {
                let place =
                    if path.is_empty() { String::new() } else { format!("{path}[{index}]") };
                let subject = format!("{fleet}/{:.60}", one.agent_id);
                Part { kind: "agent", subject: &subject, path: &place }.refused(&refusal)
            })
        };
        collect_exactly(requests.iter().enumerate().map(parse))
    }

    /// Reads one request of a call, and checks its configuration together with that of its fleet.
    pub(super) fn parse_one(
        &self,
        fleet: Option<&FleetName>,
        request: &CreateAgentRequest,
        defaults: &FleetDefaults,
    ) -> Result<ParsedAgent, Status> {
        let wanted = self.parse(request, defaults)?;
        self.check_bot(&wanted.spec, defaults)?;
        if wanted.spec.build.is_some() {
            self.check_node_rules(fleet_core::rules::RULES_OF_BUILDS)?;
        }
        self.check_overlay(&defaults.config, &wanted)?;
        self.check_serving(&defaults.config, &wanted.spec, &defaults.secrets, &defaults.variables)?;
        let id = fleet.map(|fleet| AgentId { fleet: fleet.clone(), agent: wanted.name.clone() });
        self.check_sharing(id.as_ref(), &defaults.config, &wanted.spec)?;
        self.check_losses(id.as_ref(), &defaults.config, &wanted.spec)?;
        Ok(wanted)
    }

    /// Reads a request. Fields that the request leaves out get the defaults of its fleet, or of its
    /// runtime.
    fn parse(
        &self,
        request: &CreateAgentRequest,
        fleet: &FleetDefaults,
    ) -> Result<ParsedAgent, Status> {
        let id = &request.agent_id;
        let name = id.parse().map_err(|e| invalid_field("INVALID_NAME", "agent_id", id, e))?;
        let stated: Option<&v1::AgentSpec> = request.agent.as_ref().and_then(|it| it.spec.as_ref());
        let desired: i32 = request.agent.as_ref().map_or(0, |it| it.desired_state);
        let desired = convert::parse_desired_state("agent.desired_state", desired)?;
        let block_size = |name: &_| {
            let runtime = self.runtimes.get(name)?;
            Some(if fleet.ports > 0 { fleet.ports } else { runtime.ports })
        };
        if let Some(spec) = stated {
            self.check_runtime(&spec.runtime)?;
        }
        let states_ports = fleet.ports > 0 || stated.is_some_and(|it| it.ports > 0);
        let states_network: bool = stated.is_some_and(|it| it.network != 0);
        let mut spec = convert::parse_agent_spec(stated.cloned(), block_size)?;
        spec.shared = fleet.shared.clone();
        spec.limits = spec.limits.or(fleet.models.defaults.limits);
        if !states_network && spec.allowed_hosts.is_none() {
            spec.allowed_hosts = fleet.models.default_hosts().cloned();
            spec.network = fleet.models.network_of_new(&spec);
        }
        if spec.priority == 0 {
            spec.priority = fleet.priority;
        }
        let runtime = self.runtimes.get(&spec.runtime);
        let least = runtime.map_or(1, |runtime| runtime.ports_min);
        if spec.ports < least {
            let why = format!("runtime {} needs at least {least}", spec.runtime);
            let (field, value) = ("agent.spec.ports", spec.ports.to_string());
            return Err(invalid_field("PORT_BLOCK_SIZE_INVALID", field, &value, why));
        }
        if spec.command.is_empty() != runtime.is_some_and(|r| !r.command.is_empty()) {
            let why = match spec.command.is_empty() {
                true => "needs a command",
                false => "takes no command; runtime exec runs any command",
            };
            let why = format!("runtime {} {why}", spec.runtime);
            return Err(invalid_field("COMMAND_INVALID", "agent.spec.command", "", why));
        }
        self.check_environment(&spec)?;
        check_variable_count(&fleet.variables, &spec).map_err(|why| {
            invalid_field("LIMIT_REACHED", "agent.spec.environment", "", format!("the agent {why}"))
        })?;
        self.check_secret_environment(&spec, &fleet.secrets)?;
        self.check_agent_models(&spec, &fleet.models)?;
        self.choose_ports(&mut spec, states_ports, fleet)?;
        spec.wants = std::mem::take(&mut spec.wants).or(&fleet.wants);
        self.choose_requests(&mut spec, fleet)?;
        Ok(ParsedAgent { name, spec, desired })
    }

    /// Refuses a runtime that is not defined here, and names the runtimes that are.
    fn check_runtime(&self, name: &str) -> Result<(), Status> {
        let Ok(runtime) = name.parse::<RuntimeName>() else {
            // An invalid name is refused later, with the rule for names, when the whole spec is
            // read.
            return Ok(());
        };
        if self.runtimes.get(&runtime).is_some() {
            return Ok(());
        }
        let known: Vec<&str> = self.runtimes.names().map(RuntimeName::as_str).collect();
        let why = format!("there is no runtime {runtime}; the runtimes are: {}", known.join(", "));
        Err(invalid_field("RUNTIME_UNKNOWN", "agent.spec.runtime", name, why))
    }

    /// Refuses a configuration, of an agent or of its fleet, that changes settings which the
    /// runtime reserves.
    fn check_overlay(
        &self,
        fleet: &str,
        ParsedAgent { spec, .. }: &ParsedAgent,
    ) -> Result<(), Status> {
        if spec.config.is_empty() && fleet.is_empty() {
            return Ok(());
        }
        let check = |own: &str| {
            let merged = config_merge::combine([fleet, own]).map_err(|e| e.to_string())?;
            self.runtimes.check_overlay(&spec.runtime, &merged).map_err(|e| e.to_string())
        };
        check(&spec.config).map_err(|why| match check("") {
            Ok(()) => invalid_field("CONFIG_INVALID", "agent.spec.config_json", &spec.config, why),
            Err(why) => {
                let runtime = &spec.runtime;
                let advice = match self.runtimes.get(runtime).and_then(|it| it.config.as_ref()) {
                    Some(_) => "correct the fleet's config",
                    None => "move the keys into the agents that need them, or put the agent into another fleet",
                };
                let why =
                    format!("{why}; the fleet's config does not suit runtime {runtime}: {advice}");
                invalid_field("CONFIG_INVALID", "fleet.config_json", fleet, why)
            }
        })
    }
}

/// Clears output-only fields, so that a retry has the same fingerprint as the first request.
pub(super) fn clear_output_fields(request: &mut CreateAgentRequest) {
    if let Some(agent) = request.agent.as_deref_mut() {
        let (spec, desired_state) = (agent.spec.take(), agent.desired_state);
        *agent = Agent { spec, desired_state, ..Agent::default() };
    }
}
