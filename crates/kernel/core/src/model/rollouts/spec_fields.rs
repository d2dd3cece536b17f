//! Compares and mixes specifications of agents, by the rows that `agents/spec.rs` lists.

use crate::model::{AgentSpec, Chooser, Parts};

/// Cost of a new value of one field, if the agent can stay on its node.
///
/// The scheduler decides separately whether the node still suits the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldCost {
    /// The agent's process does not notice the change, and no failure is blamed on the new value.
    Harmless,
    /// The agent's process does not notice the change, but the new value can make a change fail.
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

/// One field of an agent's specification.
pub(in crate::model) struct Field {
    /// Name of the field's part. Adjacent fields with the same name change together.
    pub(in crate::model) part: &'static str,
    /// Usual cost of a new value.
    pub(in crate::model) cost: FieldCost,
    /// Returns the cost of the step from the first specification to the second; none if the field
    /// is equal in both.
    pub(in crate::model) compare: fn(&AgentSpec, &AgentSpec) -> Option<FieldCost>,
    /// Does the work of [`Parts::offer`] for this field.
    pub(in crate::model) offer: fn(&mut AgentSpec, &AgentSpec, &mut Chooser<'_>),
}

/// Makes each row a [`Field`] of `AgentSpec::FIELDS`. A field does not compile until it has a row.
///
/// A row reads `field => method(part, cost)`. The method of [`Chooser`] says whether the field is
/// one part or has a part for each key. `but COST if FUNCTION` gives some steps another cost.
/// `field: Type { rows }` lists the fields of a struct.
macro_rules! fields {
    (@row $($path:ident).+ => $method:ident(
        $part:literal, $cost:ident $(, but $other_cost:ident if $applies:ident)?
    )) => {{
        use $crate::model::rollouts::spec_fields::{Field, FieldCost};
        Field {
            part: $part,
            cost: FieldCost::$cost,
            compare: |old, new| match old.$($path).+ == new.$($path).+ {
                true => None,
                $(false if $applies(old, new) => Some(FieldCost::$other_cost),)?
                false => Some(FieldCost::$cost),
            },
            offer: |own, other, chooser| {
                chooser.$method($part, &mut own.$($path).+, &other.$($path).+);
            },
        }
    }};
    ($(
        $field:ident
        $(=> $method:ident $row:tt)?
        $(: $struct:ident { $($inner:ident => $inner_method:ident $inner_row:tt,)+ })?,
    )+) => {
        impl AgentSpec {
            pub(in crate::model) const FIELDS: &[$crate::model::rollouts::spec_fields::Field] = &[$(
                $(fields!(@row $field => $method $row),)?
                $($(fields!(@row $field.$inner => $inner_method $inner_row),)+)?
            )+];
        }

        // These patterns have no `..`, so the compiler names each field that lacks a row.
        const _: fn(&AgentSpec) = |spec| {
            let AgentSpec { $($field: _),+ } = spec;
            $($(let $struct { $($inner: _),+ } = spec.$field;)?)+
        };
    };
}

pub(in crate::model) use fields;

impl Parts for AgentSpec {
    fn offer(&mut self, other: &Self, chooser: &mut Chooser<'_>) {
        for field in Self::FIELDS {
            (field.offer)(self, other, chooser);
        }
    }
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

    /// Returns the part and the cost of each field that has another value in `new`.
    pub(crate) fn differences(
        &self,
        new: &Self,
    ) -> impl Iterator<Item = (&'static str, FieldCost)> {
        Self::FIELDS.iter().filter_map(|field| Some((field.part, (field.compare)(self, new)?)))
    }

    /// Returns whether the field with this name is [`FieldCost::Harmless`].
    pub(super) fn is_harmless(name: &str) -> bool {
        Self::FIELDS.iter().any(|field| field.part == name && field.cost == FieldCost::Harmless)
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::{AgentClass, HostList, Labels};

    use super::{FieldCost::*, *};
    use crate::model::{Bot, BotTest, HomeMode, Network, Setup};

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
        assert_eq!(cost(None, Some(edited.clone())), Some(("spec.bot", Reload)));
        let setup = Setup { command: "make".into(), timeout_seconds: 0 };
        assert_eq!(cost(Some(setup), Some(edited.clone())), Some(("spec.bot", Restart)));
        let apologetic = Bot { apology: "Sorry.".into(), ..edited };
        assert_eq!(cost(None, Some(apologetic)), Some(("spec.bot", Restart)));
        assert_eq!(cost(None, None), Some(("spec.bot", Restart)));
    }

    #[test]
    fn each_field_differs_alone_and_has_its_cost() {
        let edits: [(&str, FieldCost, Edit); 26] = [
            ("spec.runtime", Fixed, |it| it.runtime = "other".parse().unwrap()),
            ("spec.class", Fixed, |it| it.class = AgentClass::Pinned),
            ("spec.ports", Fixed, |it| it.ports = 2),
            ("spec.config_json", Reload, |it| it.config = "{}".into()),
            ("spec.command", Restart, |it| it.command.push("true".into())),
            ("spec.environment", Restart, |it| it.environment = [("A".into(), "b".into())].into()),
            ("spec.secret_environment", Restart, |it| {
                it.secret_environment = [("A".into(), "b".parse().unwrap())].into();
            }),
            ("spec.secrets", Reload, |it| it.secrets = ["b".parse().unwrap()].into()),
            ("spec.files", Restart, |it| it.files = "1".into()),
            ("fleet.files", Restart, |it| it.shared.files = "1".into()),
            ("fleet.environment", Restart, |it| it.shared.environment = "1".into()),
            ("spec.public_paths", Harmless, |it| it.public_paths = [("/in".into(), 0)].into()),
            ("spec.stored_paths", Harmless, |it| it.stored_paths = ["/in".into()].into()),
            ("spec.limit_senders", Harmless, |it| it.limit_senders = true),
            ("spec.public_sockets", Harmless, |it| it.public_sockets = [("/".into(), 0)].into()),
            ("spec.host_names", Harmless, |it| it.host_names = [("a.test".into(), 0)].into()),
            ("spec.limits.processes", Restart, |it| it.limits.processes = 9),
            ("spec.labels", Harmless, |it| it.labels = labels()),
            ("spec.priority", Harmless, |it| it.priority = 1),
            ("spec.requests", Free, |it| it.wants.requests.cpu_millis = 1),
            ("spec.node_labels", Free, |it| it.wants.node_labels = labels()),
            ("spec.runtime_version", Free, |it| it.wants.runtime_version = "1".parse().ok()),
            ("spec.apart", Free, |it| it.wants.distinct_nodes = true),
            ("spec.spread_by", Free, |it| it.wants.spread_by = Some("rack".into())),
            ("spec.home", Free, |it| it.wants.home.mode = Some(HomeMode::Exact)),
            ("spec.version", Restart, |it| it.wants.version = "1.2.3".parse().ok()),
        ];
        let old = AgentSpec::new("exec".parse().unwrap(), 1);
        for (name, cost, edit) in edits {
            let mut new = old.clone();
            edit(&mut new);
            assert_eq!(old.differences(&new).collect::<Vec<_>>(), [(name, cost)]);
        }
    }

    #[test]
    fn fields_of_one_part_are_named_once_and_change_together() {
        let old = AgentSpec::new("exec".parse().unwrap(), 1);
        let allowed_hosts = Some(HostList::default());
        let new = AgentSpec { network: Network::Local, allowed_hosts, ..old.clone() };
        assert_eq!(old.differing(&new), ["spec.network"]);
        assert_eq!(old.with(&new, |part| part == "spec.network"), new);
    }
}
