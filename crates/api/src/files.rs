//! Receives the files and variables in a call, and returns stored files.
//!
//! A call first takes the contents out of its request, which leaves only digests there. Right
//! before its own command, the call stores the contents. A dry run stores nothing.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use fleet_control::proposer::AUDIT;
use fleet_core::{
    Operation, State, commands::StoreBundles, model::Bundle, rules::RULES_OF_BUNDLES,
};
use fleet_proto::{
    convert::{api::agent_spec, files},
    error::{Part, invalid_field, status},
    resource,
    v1::{Agent, AgentSpec, CreateAgentRequest, FileSet, Fleet, GetFilesRequest},
};
use fleet_types::FleetName;
use tonic::{Code, Status};

use super::Api;

/// Contents that a call states for one fleet, by their digests.
type Contents = BTreeMap<String, Bundle>;

/// An agent of a call: its name in the fleet, and the specification with its files.
pub(super) type AgentFiles<'a> = (&'a str, &'a mut AgentSpec);

/// Returns the files of agents that a call creates.
pub(super) fn of_requests(requests: &mut [CreateAgentRequest]) -> Vec<AgentFiles<'_>> {
    let files = requests.iter_mut().filter_map(|request| {
        Some((request.agent_id.as_str(), request.agent.as_mut()?.spec.as_mut()?))
    });
    files.collect()
}

/// Returns the files of agents that a call changes.
pub(super) fn of_agents(agents: &mut [Agent]) -> Vec<AgentFiles<'_>> {
    let files = agents
        .iter_mut()
        .filter_map(|agent| Some((agent.name.rsplit('/').next()?, agent.spec.as_mut()?)));
    files.collect()
}

/// Returns the digests of an agent's files and of its skills.
fn digests_of(spec: &AgentSpec) -> [&str; 2] {
    [spec.files.as_ref(), spec.skills()].map(files::digest_of)
}

/// Checks the files that a fleet and its agents have after a call.
///
/// `of_fleet` is the digest that the call states for the fleet, and `of_agents` has those for
/// the files and the skills of agents.
fn check_together(
    state: &State,
    name: &FleetName,
    contents: &Contents,
    of_fleet: Option<&str>,
    of_agents: &BTreeMap<&str, [&str; 2]>,
) -> Result<(), String> {
    let present = state.fleets().get(name).map(|fleet| fleet.shared.files.as_str());
    let of_fleet = of_fleet.or(present).unwrap_or_default();
    let others =
        state.fleet_agents(name).filter(|it| !of_agents.contains_key(it.id.agent.as_str()));
    let others = others.map(|agent| [&*agent.wanted().files, agent.wanted().skills()]);
    let pairs = of_agents.values().copied().chain(others).chain([[of_fleet, ""]]);
    let (digests, skills): (BTreeSet<&str>, BTreeSet<&str>) = pairs.map(<(_, _)>::from).unzip();
    let files_of = |digest: &str| match contents.get(digest).or_else(|| state.bundle(name, digest))
    {
        Some(bundle) => Ok(&*bundle.files),
        None if digest.is_empty() => Ok(&[][..]),
        None => Err(format!("fleet {name} has no files with digest {digest:.40}: state the files")),
    };
    let shared = files_of(of_fleet)?;
    let (mut count, mut bytes) = (0, 0);
    for digest in digests.union(&skills) {
        let own = files_of(digest)?;
        count += own.len();
        bytes += own.iter().map(|file| file.content.len()).sum::<usize>();
        files::check_total(count, bytes)?;
        if digests.contains(digest) {
            let paths = shared.iter().chain(own).map(|file| file.path.as_str());
            files::check_nesting(&paths.collect())?;
        }
    }
    Ok(())
}

impl Api {
    /// Checks the files of the bots in a call, and of all other bots if the fleet's files change.
    fn check_files_of_bots(
        &self,
        state: &State,
        name: &FleetName,
        contents: &Contents,
        of_fleet: Option<&str>,
        agents: &[AgentFiles<'_>],
    ) -> Result<(), Status> {
        let present = state.fleets().get(name).map_or("", |fleet| &fleet.shared.files);
        let of_fleet = of_fleet.unwrap_or(present);
        let files_of = |digest: &str| {
            let bundle = contents.get(digest).or_else(|| state.bundle(name, digest));
            bundle.map_or(&[][..], |it| &it.files)
        };
        let check = |agent: &str, spec: &AgentSpec| {
            let [own, skills] = digests_of(spec);
            self.check_bot_files(spec, [of_fleet, own, skills].map(files_of)).map_err(|refusal| {
                let subject = format!("{name}/{agent:.60}");
                Part { kind: "agent", subject: &subject, path: "" }.refused(&refusal)
            })
        };
        agents.iter().try_for_each(|(agent, spec)| check(agent, spec))?;
        if of_fleet == present {
            return Ok(());
        }
        let named: BTreeSet<&str> = agents.iter().map(|(agent, _)| *agent).collect();
        state
            .fleet_agents(name)
            .filter(|it| it.wanted().bot.is_some() && !named.contains(it.id.agent.as_str()))
            .try_for_each(|it| check(it.id.agent.as_str(), &agent_spec(it.wanted())))
    }

    /// Checks a set of files, moves its contents to `contents`, and leaves the digest in the set.
    fn take_contents(
        &self,
        name: &FleetName,
        slot: &mut Option<FileSet>,
        contents: &mut Contents,
    ) -> Result<(), String> {
        let Some(stated) = slot.take_if(|set| !set.files.is_empty()) else { return Ok(()) };
        let Some(set) = files::file_set(stated.files)? else { return Ok(()) };
        for runtime in self.runtimes.names() {
            let config = self.runtimes.get(runtime).and_then(|it| it.config.as_ref());
            let Some(path) = config.and_then(|config| config.path.to_str()) else { continue };
            if set.files.iter().any(|file| file.path == path) {
                return Err(format!(
                    "{path:?} is the configuration of runtime {runtime}, which the node writes: \
                     state its keys in `config`"
                ));
            }
        }
        *slot = files::reference(&set.digest);
        contents.insert(set.digest.clone(), files::bundle(name, set));
        Ok(())
    }

    /// Takes the contents out of a fleet and its agents, and returns the bundles to store.
    ///
    /// `fleet` is none if the call leaves the fleet as it is.
    pub(super) fn receive_files(
        &self,
        name: &FleetName,
        mut fleet: Option<&mut Fleet>,
        mut agents: Vec<AgentFiles<'_>>,
    ) -> Result<Vec<Bundle>, Status> {
        let mut contents = Contents::new();
        let environment =
            fleet.as_ref().and_then(|fleet| files::environment_bundle(name, &fleet.environment));
        let has_files = fleet.as_ref().is_some_and(|fleet| fleet.files.is_some())
            || agents.iter().any(|(_, spec)| spec.files.is_some() || spec.bot.is_some());
        if !has_files && environment.is_none() {
            return Ok(Vec::new());
        }
        self.check_node_rules(RULES_OF_BUNDLES)?;
        let invalid = |field, why: String| invalid_field("FILES_INVALID", field, "", why);
        if let Some(fleet) = &mut fleet {
            let taken = self.take_contents(name, &mut fleet.files, &mut contents);
            taken.map_err(|why| invalid("fleet.files", why))?;
        }
        for (agent, spec) in &mut agents {
            let taken = self.take_contents(name, &mut spec.files, &mut contents);
            taken.map_err(|why| invalid("agent.spec.files", format!("of {agent:.60}: {why}")))?;
            let Some(bot) = &mut spec.bot else { continue };
            let taken = self.take_contents(name, &mut bot.skills, &mut contents);
            taken.map_err(|why| {
                invalid("agent.spec.bot.skills", format!("of {agent:.60}: {why}"))
            })?;
        }
        let of_fleet = fleet.as_ref().map(|fleet| files::digest_of(fleet.files.as_ref()));
        let of_agents = agents.iter().map(|(agent, spec)| (*agent, digests_of(spec)));
        let of_agents: BTreeMap<&str, [&str; 2]> = of_agents.collect();
        self.raft.read(|state| {
            let checked = check_together(state, name, &contents, of_fleet, &of_agents);
            checked.map_err(|why| invalid("files", why))?;
            self.check_files_of_bots(state, name, &contents, of_fleet, &agents)?;
            // An unused bundle is stored again, so that it does not expire before the command.
            let used = state.used_digests(name);
            let is_safe = |it: &Bundle| {
                used.contains(it.digest.as_str()) && state.bundle(name, &it.digest).is_some()
            };
            let digests = of_agents.values().flatten().copied().chain(of_fleet);
            let unstated = digests.filter(|digest| !contents.contains_key(*digest));
            let unstated: BTreeSet<&str> = unstated.collect();
            let known = unstated.iter().filter_map(|digest| state.bundle(name, digest)).cloned();
            let all = contents.values().cloned().chain(known).chain(environment);
            Ok(all.filter(|bundle| !is_safe(bundle)).collect())
        })
    }

    /// Stores the bundles to which the next command of a call refers.
    pub(super) async fn store_bundles(&self, bundles: Vec<Bundle>) -> Result<(), Status> {
        if bundles.is_empty() {
            return Ok(());
        }
        let bytes = bundles.iter().map(Bundle::bytes).sum();
        let store = Operation::StoreBundles(StoreBundles { bundles });
        let stored = self.proposer.commit(None, bytes, Box::new(move |_| Ok(store)));
        // The entry of the audit belongs to the next command, which may still be refused.
        AUDIT.scope(RefCell::new(None), stored).await.map(drop)
    }

    /// Returns stored files with their contents.
    pub(super) async fn stored_files(&self, request: GetFilesRequest) -> Result<FileSet, Status> {
        let name = resource::parse_fleet("fleet", &request.fleet)?;
        let found = self.read(|state| state.bundle(&name, &request.digest).map(files::contents));
        found.await?.ok_or_else(|| {
            let why = format!(
                "fleet {name} has no files with digest {:.40}: read the fleet or the agent again",
                request.digest
            );
            status(Code::NotFound, "FILES_NOT_FOUND", why, &[("subject", name.as_str())])
        })
    }
}
