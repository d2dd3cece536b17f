//! Names the keys and the files in definitions that a runtime would refuse or ignore.
//!
//! Such a mistake refuses a bot. Other agents get a warning, because releases have accepted their
//! definitions. `schemas.rs` fetches the schemas from the nodes. `references.rs` finds
//! references to variables that nothing fills, and `routes.rs` routes without a fit server.

mod builds;
mod references;
pub(crate) mod routes;
mod sandbox;
mod schemas;
mod sockets;

use std::collections::{BTreeMap, btree_map::Entry};

use fleet_core::{
    AgentSpec, ChangeFleet, Desired, HomeMode, Lifecycle, State,
    model::{Bundle, BundleFile},
};
use fleet_definition::{bots::skills, config_merge, directives};
use fleet_proto::error::{Part, invalid_field};
use fleet_types::{AgentId, RuntimeName};
use tonic::Status;

use self::schemas::Lookup;
pub use self::schemas::Schemas;
use crate::{Api, fleet::FleetDefaults};

/// Most warnings of one call.
const WARNINGS_MAX: usize = 100;
/// Most mistakes in one refusal, which travels in a header.
const MISTAKES_MAX: usize = 8;

/// An agent of a call, with the settings of its fleet.
pub(crate) struct Stated<'a> {
    pub(crate) id: AgentId,
    pub(crate) spec: &'a AgentSpec,
    pub(crate) fleet: &'a FleetDefaults,
    /// The fleet's files that the state may lack.
    pub(crate) bundles: &'a [Bundle],
}

impl Stated<'_> {
    fn files<'a>(&'a self, state: &'a State, digest: &str) -> &'a [BundleFile] {
        let stated = self.bundles.iter().find(|it| it.digest == digest);
        stated.or_else(|| state.bundle(&self.id.fleet, digest)).map_or(&[], |it| &it.files)
    }

    fn paths<'a>(&'a self, state: &'a State) -> Vec<&'a str> {
        let digests = [&self.fleet.shared.files, &self.spec.files].into_iter();
        digests.flat_map(|it| self.files(state, it)).map(|file| file.path.as_str()).collect()
    }
}

/// The findings about the agents of a call.
#[derive(Default)]
pub(crate) struct Review {
    /// The first agent and the number of agents, by the text of their warning.
    warnings: BTreeMap<String, (AgentId, usize)>,
    /// The schemas by runtime and stated version, because a search visits all nodes.
    schemas: BTreeMap<(RuntimeName, Option<String>), Lookup>,
    /// The bots with mistakes. One bot stands for all that are alike.
    pub(crate) refusals: Vec<(AgentId, Status)>,
}

impl Review {
    fn warn(&mut self, alike: &[Stated<'_>], text: String) {
        if self.warnings.len() < WARNINGS_MAX || self.warnings.contains_key(&text) {
            self.warnings.entry(text).or_insert_with(|| (alike[0].id.clone(), 0)).1 += alike.len();
        }
    }

    fn add(&mut self, alike: &[Stated<'_>], reason: &str, field: &str, mistakes: &[String]) {
        let Stated { id, spec, .. } = &alike[0];
        let texts = mistakes.iter().map(|it| format!("{} {it}", spec.runtime));
        if spec.bot.is_none() {
            texts.for_each(|text| self.warn(alike, text));
        } else if !mistakes.is_empty() {
            let why = texts.take(MISTAKES_MAX).collect::<Vec<_>>().join("\n  ");
            self.refusals.push((id.clone(), invalid_field(reason, field, "", why)));
        }
    }

    fn warn_of_ended_links(&mut self, state: &State, agents: &[Stated<'_>]) {
        let links = |spec: &AgentSpec| spec.bot.as_ref().map(|it| it.link_guests);
        for agent in agents.iter().filter(|it| links(it.spec) == Some(false)) {
            if state.agent(&agent.id).is_some_and(|it| links(it.wanted()) == Some(true)) {
                let text = "removing `link_guests` ends all links between the chats of its guests";
                self.warn(std::slice::from_ref(agent), text.into());
            }
        }
    }

    /// Refuses to give up the copies of a running agent, whose next move would then lose its files.
    fn refuse_lost_copies(&mut self, state: &State, agents: &[Stated<'_>]) {
        let is_local = |spec: &AgentSpec| spec.wants.home.mode() == HomeMode::Local;
        for Stated { id, .. } in agents.iter().filter(|it| is_local(it.spec)) {
            if let Some(agent) = state.agent(id)
                && agent.desired == Desired::Running
                && !is_local(agent.wanted())
            {
                let why = "with a local HOME, the agent would start without its files after the \
                           next failover or drain. Choose `loose` if only its answers must not \
                           wait for a copy. To give the files up, stop the agent first";
                let refusal = invalid_field("HOME_MODE_INVALID", "agent.spec.home", "local", why);
                self.refusals.push((id.clone(), refusal));
            }
        }
    }

    /// Refuses a second bot with the token of another, because each would get some of the messages.
    fn refuse_shared_tokens(&mut self, agents: &[Stated<'_>]) {
        let mut users = BTreeMap::new();
        for Stated { id, spec, .. } in agents {
            for (name, channel) in spec.bot.iter().flat_map(|bot| &bot.channels) {
                if let Some(token) = &channel.token
                    && let Some(other) = users.insert(
                        (
                            &id.fleet,
                            name,
                            token,
                            (name == "whatsapp_cloud").then_some(&channel.account),
                            &channel.number,
                        ),
                        id,
                    )
                {
                    let why = format!(
                        "{other} has the token {token} for {name}, too, and two bots on one \
                         account break each other: give each bot its own token"
                    );
                    let field = "agent.spec.bot.channels";
                    let refusal = invalid_field("BOT_CONFLICT", field, token.as_str(), why);
                    return self.refusals.push((id.clone(), refusal));
                }
            }
        }
    }

    /// Returns one sentence for each warning.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let sentence = |(text, (first, count)): (&String, &(AgentId, usize))| match count - 1 {
            0 => format!("agent {first}: {text}"),
            more => format!("agent {first} and {more} more: {text}"),
        };
        self.warnings.iter().map(sentence).collect()
    }

    /// Returns the first refusal, or else the warnings.
    pub(crate) fn into_result(self) -> Result<Vec<String>, Status> {
        let Some((id, status)) = self.refusals.first() else { return Ok(self.warnings()) };
        Err(Part { kind: "agent", subject: &id.to_string(), path: "" }.refused(status))
    }
}

impl Api {
    /// Reviews agents that have the same definition, as those of a `count` do.
    async fn review_alike(&self, alike: &[Stated<'_>], review: &mut Review) {
        let agent @ Stated { id, spec, fleet, .. } = &alike[0];
        review.refusals.extend(self.refusal_of_build(agent).map(|it| (id.clone(), it)));
        let Some(runtime) = self.runtimes.get(&spec.runtime) else { return };
        if let Some(bot) = spec.bot.as_deref().map(fleet_proto::convert::bots::bot) {
            // Releases have accepted such skills, so they get only a warning.
            let files = self.raft.read(|state| agent.files(state, spec.skills()).to_vec());
            let flaws = files.iter().filter_map(|it| skills::flaw(&bot, &it.path, &it.content));
            // All scripts of a skill have the same warning.
            for text in flaws.collect::<std::collections::BTreeSet<String>>() {
                review.warn(alike, text);
            }
            let domain = || self.raft.read(|state| self.domain_host(state));
            if let Some(text) = fleet_definition::bots::foreign_webhook(&bot, domain) {
                review.warn(alike, text);
            }
        }
        // Earlier checks have refused a text that is no JSON.
        let config = config_merge::combine([&*fleet.config, &spec.config]).unwrap_or_default();
        self.unfilled_references(agent, &config).into_iter().for_each(|it| review.warn(alike, it));
        sockets::warning(spec, &config).into_iter().for_each(|it| review.warn(alike, it));
        let Some(table) = &runtime.schema else { return };
        let config = directives::stripped(&config);
        if let Some(text) =
            sandbox::warning(&config).filter(|_| spec.runtime.as_str() == "openclaw")
        {
            review.warn(alike, text);
        }
        let files = self.raft.read(|state| table.misplaced_files(&config, &agent.paths(state)));
        review.add(alike, "FILES_INVALID", "agent.spec.files", &files);
        let has_config = config.as_object().is_some_and(|it| !it.is_empty());
        let lacks_model = spec.bot.is_some() && spec.model.is_empty();
        if lacks_model && !has_config {
            let why = "cannot answer without a model: state `model`, or a provider in `config`";
            review.add(alike, "MODEL_INVALID", "agent.spec.model", &[why.into()]);
        } else if lacks_model {
            let text = "the bot has no `model`, so nobody tries whether it can answer";
            review.warn(alike, text.into());
        }
        if !has_config {
            return;
        }
        let whole = self.merged_config(&fleet.config, spec);
        let mut keys = runtime.channels.as_ref().map_or(Vec::new(), |it| it.forgotten_in(&whole));
        // An agent keeps its version unless the request states another one.
        let kept = || self.raft.read(|state| state.agent(id)?.wanted().wants.version.clone());
        let version = spec.wants.version.clone().or_else(kept);
        if !table.file.is_empty() {
            let version = version.as_ref().map(|it| it.as_str());
            let lookup = match review.schemas.entry((spec.runtime.clone(), version.map(Into::into)))
            {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(slot) => slot.insert(self.schema(&spec.runtime, version).await),
            };
            match lookup.clone() {
                Lookup::Found(schema) => keys.extend(schema.check(&config)),
                Lookup::Lacking(version) => {
                    let text = format!(
                        "its config is not checked, because no node has sent the schema of {} \
                         {version}: build that runtime again with this release of fleet-cluster",
                        spec.runtime
                    );
                    review.warn(alike, text);
                }
                Lookup::NotInstalled => {}
            }
        }
        review.add(alike, "CONFIG_INVALID", "agent.spec.config_json", &keys);
    }

    /// Reviews the agents of a call.
    pub(crate) async fn review(&self, agents: Vec<Stated<'_>>) -> Review {
        let mut review = Review::default();
        review.refuse_shared_tokens(&agents);
        self.raft.read(|state| {
            review.warn_of_ended_links(state, &agents);
            review.refuse_lost_copies(state, &agents);
        });
        let groups: Vec<&[Stated<'_>]> =
            agents.chunk_by(|a, b| a.id.fleet == b.id.fleet && a.spec == b.spec).collect();
        for alike in groups {
            Box::pin(self.review_alike(alike, &mut review)).await;
        }
        review
    }

    /// Reviews the agents that a change names, and those that get new keys or files of their fleet.
    pub(crate) async fn review_change(
        &self,
        change: &ChangeFleet,
        fleet: &FleetDefaults,
        bundles: &[Bundle],
    ) -> Result<Vec<String>, Status> {
        let mut specs = BTreeMap::new();
        self.raft.read(|state| {
            let present = state.fleets().get(&change.fleet).filter(|_| !change.agents_only);
            if present.is_some_and(|it| it.config != fleet.config || it.shared != fleet.shared) {
                let agents = state.fleet_agents(&change.fleet);
                let live = agents.filter(|it| it.lifecycle == Lifecycle::Live);
                specs.extend(live.map(|it| (it.id.agent.clone(), (**it.wanted()).clone())));
            }
        });
        for named in &change.agents {
            specs.remove(&named.name);
        }
        let mut agents = Vec::new();
        for (name, spec) in change.agents.iter().map(|it| (&it.name, &it.spec)).chain(&specs) {
            let id = AgentId { fleet: change.fleet.clone(), agent: name.clone() };
            agents.push(Stated { id, spec, fleet, bundles });
        }
        let of_routes: Vec<String> =
            self.raft.read(|state| routes::unserved(state, &change.fleet, &fleet.models, &agents));
        Ok([self.review(agents).await.into_result()?, of_routes].concat())
    }
}
