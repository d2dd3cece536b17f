//! The fields of an agent's specification, each with the cost of changing it.

use self::FieldCost::{Fixed, Free, Reload, Restart};
use crate::model::{AgentSpec, Wants};

/// Cost of a new value of one field, if the agent can stay on its node.
///
/// The scheduler decides separately whether the node still suits the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldCost {
    /// The agent's process does not notice the change.
    Free,
    /// The agent must read its configuration again. That takes a restart, unless the runtime can
    /// apply the difference to a running agent.
    Reload,
    /// The agent needs a new process.
    Restart,
    /// The field cannot change. `apply` refuses a new value, so making an existing field fixed or
    /// changeable needs a new version of the apply rules.
    Fixed,
}

impl AgentSpec {
    /// Returns whether a field with this cost has another value in `new`.
    pub(crate) fn differs_at(&self, new: &Self, cost: FieldCost) -> bool {
        self.differences(new).any(|(_, of_field)| of_field == cost)
    }

    /// Returns whether the agent's process notices a difference to `new`.
    pub(crate) fn concerns_process(&self, new: &Self) -> bool {
        self.differs_at(new, FieldCost::Reload) || self.differs_at(new, FieldCost::Restart)
    }

    /// Returns the API name and the cost of each field that has another value in `new`.
    #[deny(unused_variables, reason = "each field needs a row")]
    #[expect(clippy::too_many_lines, reason = "one row a field")]
    pub(crate) fn differences(
        &self,
        new: &Self,
    ) -> impl Iterator<Item = (&'static str, FieldCost)> {
        // These patterns have no `..`, so that a new field does not compile until it has a row.
        let Self {
            runtime,
            config,
            command,
            environment,
            secret_environment,
            secrets,
            files,
            shared,
            public_paths,
            stored_paths,
            limit_senders,
            public_sockets,
            host_names,
            open_ports,
            ports,
            labels,
            limits,
            class,
            priority,
            wants,
            model,
            tokens_per_day,
            quota,
            network,
            allowed_hosts,
            idle,
            idle_after_seconds,
            description,
            bot,
            setup,
            build,
        } = self;
        let Wants {
            requests,
            node_labels,
            runtime_version,
            version,
            distinct_nodes,
            spread_by,
            home,
        } = wants;
        // A process gets the variables of the proxy at its start.
        let of_hosts =
            if allowed_hosts.is_some() == new.allowed_hosts.is_some() { Free } else { Restart };
        let bots = bot.as_deref().zip(new.bot.as_deref());
        // Persona and skills are inputs of a setup, which runs only before a start.
        let is_edit: bool = setup.is_none() && bots.is_some_and(|(old, new)| old.runs_like(new));
        let fields = [
            ("runtime", Fixed, *runtime != new.runtime),
            ("class", Fixed, *class != new.class),
            ("ports", Fixed, *ports != new.ports),
            ("config_json", Reload, *config != new.config),
            ("command", Restart, *command != new.command),
            ("environment", Restart, *environment != new.environment),
            ("secret_environment", Restart, *secret_environment != new.secret_environment),
            ("secrets", Reload, *secrets != new.secrets),
            ("files", Restart, *files != new.files),
            ("fleet.files", Restart, shared.files != new.shared.files),
            ("fleet.environment", Restart, shared.environment != new.shared.environment),
            ("public_paths", Free, *public_paths != new.public_paths),
            ("stored_paths", Free, *stored_paths != new.stored_paths),
            ("limit_senders", Free, *limit_senders != new.limit_senders),
            ("public_sockets", Free, *public_sockets != new.public_sockets),
            ("host_names", Free, *host_names != new.host_names),
            ("open_ports", Free, *open_ports != new.open_ports),
            ("limits", Restart, *limits != new.limits),
            ("labels", Free, *labels != new.labels),
            ("priority", Free, *priority != new.priority),
            ("requests", Free, *requests != new.wants.requests),
            ("node_labels", Free, *node_labels != new.wants.node_labels),
            ("runtime_version", Free, *runtime_version != new.wants.runtime_version),
            ("apart", Free, *distinct_nodes != new.wants.distinct_nodes),
            ("spread_by", Free, *spread_by != new.wants.spread_by),
            ("home", Free, *home != new.wants.home),
            ("version", Restart, *version != new.wants.version),
            ("model", Restart, *model != new.model),
            ("tokens_per_day", Free, *tokens_per_day != new.tokens_per_day),
            ("tokens_per_month", Free, quota.tokens_per_month != new.quota.tokens_per_month),
            ("cost_per_day", Free, quota.cost_per_day != new.quota.cost_per_day),
            ("cost_per_month", Free, quota.cost_per_month != new.quota.cost_per_month),
            ("calls_per_minute", Free, quota.calls_per_minute != new.quota.calls_per_minute),
            ("network", Restart, *network != new.network),
            ("allowed_hosts", of_hosts, *allowed_hosts != new.allowed_hosts),
            ("idle", Restart, *idle != new.idle),
            ("idle_after_seconds", Restart, *idle_after_seconds != new.idle_after_seconds),
            ("description", Free, *description != new.description),
            ("bot", if is_edit { Reload } else { Restart }, *bot != new.bot),
            ("setup", Restart, *setup != new.setup),
            ("build", Restart, *build != new.build),
        ];
        fields.into_iter().filter_map(|(name, cost, differs)| differs.then_some((name, cost)))
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::{AgentClass, Labels};

    use super::*;
    use crate::model::{Bot, BotTest, HomeMode, Setup};

    type Edit = fn(&mut AgentSpec);

    fn labels() -> Labels {
        Labels::new([("a".to_owned(), "b".to_owned())]).unwrap()
    }

    #[test]
    fn only_persona_skills_and_tests_of_a_bot_without_a_setup_need_no_new_process() {
        let cost = |setup: Option<Setup>, bot: Option<Bot>| {
            let old = AgentSpec {
                bot: Some(Bot::default().into()),
                setup: setup.map(Into::into),
                ..AgentSpec::new("nanobot".parse().unwrap(), 1)
            };
            old.differences(&AgentSpec { bot: bot.map(Into::into), ..old.clone() }).next()
        };
        let edited = Bot {
            persona: "Be brief.".into(),
            skills: "1".into(),
            tests: [BotTest::default()].into(),
            ..Bot::default()
        };
        assert_eq!(cost(None, Some(edited.clone())), Some(("bot", Reload)));
        let setup = Setup { command: "make".into(), timeout_seconds: 0 };
        assert_eq!(cost(Some(setup), Some(edited.clone())), Some(("bot", Restart)));
        let apologetic = Bot { apology: "Sorry.".into(), ..edited };
        assert_eq!(cost(None, Some(apologetic)), Some(("bot", Restart)));
        assert_eq!(cost(None, None), Some(("bot", Restart)));
    }

    #[test]
    fn each_field_differs_alone_and_has_its_cost() {
        let edits: [(&str, FieldCost, Edit); 26] = [
            ("runtime", Fixed, |it| it.runtime = "other".parse().unwrap()),
            ("class", Fixed, |it| it.class = AgentClass::Pinned),
            ("ports", Fixed, |it| it.ports = 2),
            ("config_json", Reload, |it| it.config = "{}".into()),
            ("command", Restart, |it| it.command.push("true".into())),
            ("environment", Restart, |it| it.environment = [("A".into(), "b".into())].into()),
            ("secret_environment", Restart, |it| {
                it.secret_environment = [("A".into(), "b".parse().unwrap())].into();
            }),
            ("secrets", Reload, |it| it.secrets = ["b".parse().unwrap()].into()),
            ("files", Restart, |it| it.files = "1".into()),
            ("fleet.files", Restart, |it| it.shared.files = "1".into()),
            ("fleet.environment", Restart, |it| it.shared.environment = "1".into()),
            ("public_paths", Free, |it| it.public_paths = [("/in".into(), 0)].into()),
            ("stored_paths", Free, |it| it.stored_paths = ["/in".into()].into()),
            ("limit_senders", Free, |it| it.limit_senders = true),
            ("public_sockets", Free, |it| it.public_sockets = [("/".into(), 0)].into()),
            ("host_names", Free, |it| it.host_names = [("a.test".into(), 0)].into()),
            ("limits", Restart, |it| it.limits.processes = 9),
            ("labels", Free, |it| it.labels = labels()),
            ("priority", Free, |it| it.priority = 1),
            ("requests", Free, |it| it.wants.requests.cpu_millis = 1),
            ("node_labels", Free, |it| it.wants.node_labels = labels()),
            ("runtime_version", Free, |it| it.wants.runtime_version = "1".parse().ok()),
            ("apart", Free, |it| it.wants.distinct_nodes = true),
            ("spread_by", Free, |it| it.wants.spread_by = Some("rack".into())),
            ("home", Free, |it| it.wants.home.mode = Some(HomeMode::Exact)),
            ("version", Restart, |it| it.wants.version = "1.2.3".parse().ok()),
        ];
        let old = AgentSpec::new("exec".parse().unwrap(), 1);
        for (name, cost, edit) in edits {
            let mut new = old.clone();
            edit(&mut new);
            assert_eq!(old.differences(&new).collect::<Vec<_>>(), [(name, cost)]);
        }
    }
}
