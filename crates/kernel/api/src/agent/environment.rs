//! The environment variables that the host sets for each agent, so that an agent's owner cannot set
//! them.

use std::collections::{BTreeMap, BTreeSet};

use fleet_core::{Agent, AgentSpec};
use fleet_definition::{definition::Definition, own_place::instead};
use fleet_proto::{error::invalid_field, v1};
use fleet_types::{SecretName, limits::COMMAND_WORDS_MAX};
use tonic::Status;

use crate::Api;

/// Returns texts as a sentence lists them.
fn listed(texts: &[String]) -> String {
    match texts {
        [rest @ .., last] if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => texts.join(""),
    }
}

/// Checks the number of an agent's variables together with those of its fleet. The error continues
/// a sentence about the agent.
pub(crate) fn check_variable_count(
    of_fleet: &BTreeSet<String>,
    spec: &AgentSpec,
) -> Result<(), String> {
    let own = spec.environment.iter().filter(|(name, _)| !of_fleet.contains(name)).count();
    let shared = of_fleet.len();
    if own + shared <= COMMAND_WORDS_MAX {
        return Ok(());
    }
    Err(format!(
        "would have {shared} variables of its fleet and {own} of its own, and at most \
         {COMMAND_WORDS_MAX} are possible together: put some of them into `files`"
    ))
}

impl Api {
    /// Refuses the environment of a new agent if it sets variables that the host sets itself, to
    /// give each agent its own place on the node.
    pub(super) fn check_environment(&self, spec: &AgentSpec) -> Result<(), Status> {
        let reserved = self.runtimes.reserved_variables(&spec.runtime, &spec.environment);
        let Some((first, _)) = reserved.first() else { return Ok(()) };
        let given: Vec<String> =
            reserved.iter().map(|(name, value)| format!("{name}={value:.60}")).collect();
        let names: Vec<String> = reserved.iter().map(|(name, _)| name.clone()).collect();
        let (given, names, instead) = (listed(&given), listed(&names), instead(first));
        let why = format!(
            "{given} cannot be set, because fleet-cluster sets {names} for each agent: leave {names} \
             out; {instead}"
        );
        Err(invalid_field("ENVIRONMENT_INVALID", "agent.spec.environment", first, why))
    }

    /// Returns whether an agent gets a variable in another way than by `expand`. `of_fleet` names
    /// the variables of its fleet.
    pub(crate) fn has_variable(
        &self,
        spec: &AgentSpec,
        of_fleet: &BTreeSet<String>,
        name: &str,
    ) -> bool {
        let is_of_bot = |bot| {
            let bot = fleet_proto::convert::bots::bot(bot);
            let settings = self.runtimes.bot_settings(spec.runtime.as_str(), &bot);
            settings.is_ok_and(|it| it.secret_environment().contains_key(name))
        };
        let is_given = |it: &Definition| {
            it.gives(name) || spec.allowed_hosts.is_some() && it.gives_for_proxy(name)
        };
        of_fleet.contains(name)
            || spec.environment.iter().any(|(own, _)| own == name)
            || spec.secret_environment.iter().any(|(own, _)| own == name)
            || self.runtimes.get(&spec.runtime).is_some_and(is_given)
            || spec.bot.as_deref().is_some_and(is_of_bot)
    }

    /// Refuses the environment of a fleet if the host sets one of its variables for some runtime,
    /// because the fleet may get agents of any runtime.
    pub(crate) fn check_shared_environment(
        &self,
        variables: &BTreeMap<String, String>,
    ) -> Result<(), Status> {
        let definitions = || self.runtimes.names().filter_map(|name| self.runtimes.get(name));
        let is_reserved = |name: &&String| definitions().any(|it| it.reserves(name));
        let Some(name) = variables.keys().find(is_reserved) else { return Ok(()) };
        let why = format!(
            "{name} cannot be set, because fleet-cluster sets it for each agent: leave it out; {}",
            instead(name)
        );
        Err(invalid_field("ENVIRONMENT_INVALID", "fleet.environment", name, why))
    }

    /// Refuses variables with secrets that the agent would not get.
    pub(crate) fn check_secret_environment(
        &self,
        spec: &AgentSpec,
        secrets: &[SecretName],
    ) -> Result<(), Status> {
        let field = "agent.spec.secret_environment";
        let definition = self.runtimes.get(&spec.runtime);
        for (variable, secret) in &spec.secret_environment {
            if definition.is_some_and(|definition| definition.reserves(variable)) {
                let why = format!(
                    "{variable} is set by fleet-cluster for each agent; {}",
                    instead(variable)
                );
                return Err(invalid_field("ENVIRONMENT_INVALID", field, variable, why));
            }
            if !secrets.contains(secret) && spec.own_secrets().all(|it| it != secret) {
                let why = format!(
                    "{variable} needs the secret {secret}, which the agent does not get: add {secret} \
                     to `secrets` of the agent or of its fleet, or pass --secret {secret}"
                );
                return Err(invalid_field("SECRET_NOT_NAMED", field, secret.as_str(), why));
            }
        }
        Ok(())
    }

    /// Says in an agent's message which of its variables have no effect. An older release took such
    /// variables.
    pub(super) fn note_ignored_environment(&self, agent: &Agent, shown: &mut v1::Agent) {
        let reserved =
            self.runtimes.reserved_variables(&agent.spec.runtime, &agent.spec.environment);
        if reserved.is_empty() {
            return;
        }
        let names: Vec<String> = reserved.iter().map(|(name, _)| name.clone()).collect();
        let message = &mut shown.state_message;
        if !message.is_empty() {
            message.push_str("; ");
        }
        let listed = listed(&names);
        message.push_str(&format!(
            "its environment is used without {listed}, which fleet-cluster sets for each agent"
        ));
        shown.ignored_environment = names;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_listed_as_in_a_sentence() {
        let texts = ["A", "B", "C"].map(str::to_owned);
        let expected = ["", "A", "A and B", "A, B and C"];
        for (count, expected) in expected.into_iter().enumerate() {
            assert_eq!(listed(&texts[..count]), expected);
        }
    }
}
