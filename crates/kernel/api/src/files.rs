//! Receives the files and variables in a call, and returns stored files.
//!
//! A call first takes the contents out of its request, which leaves only digests there. Right
//! before its own command, the call stores the contents. A dry run stores nothing.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use fleet_control::proposer::AUDIT;
use fleet_core::{Operation, State, commands::StoreBundles, model::Bundle};
use fleet_proto::{
    convert::{api::agent_spec, compressed_files, files},
    error::{Part, invalid_field, status},
    resource,
    v1::{Agent, AgentSpec, CreateAgentRequest, File, FileSet, Fleet, GetFilesRequest},
};
use fleet_types::{FleetName, limits::CALL_UNPACKED_BYTES_MAX};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};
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
/// the files and the skills of agents. Returns all bundles with these files.
fn check_together(
    state: &State,
    name: &FleetName,
    contents: &Contents,
    of_fleet: Option<&str>,
    of_agents: &BTreeMap<&str, [&str; 2]>,
) -> Result<Vec<Bundle>, String> {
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
    let find = |digest: &&str| state.bundle(name, digest).or_else(|| contents.get(*digest));
    Ok(digests.union(&skills).filter_map(find).cloned().collect())
}

/// Runs long work, while another thread takes over the other calls of this one.
fn aside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => block_in_place(work),
        _ => work(),
    }
}

/// Returns the files that a request states in a set, in either form.
fn stated_files(set: FileSet, unpacked_left: &mut usize) -> Result<Vec<File>, String> {
    if set.compressed.is_empty() {
        return Ok(set.files);
    }
    if !set.files.is_empty() {
        return Err("has `files` and `compressed`: state one of them".into());
    }
    let files: Vec<File> = aside(|| compressed_files::unpack(&set.compressed, unpacked_left))?;
    if files.is_empty() { Err("`compressed` has no files: leave it out".into()) } else { Ok(files) }
}

/// Compresses the bundles in `to_store`, and checks the compressed size of `all` bundles of their
/// fleet.
///
/// A bundle that is stored already stays as it is, but counts with its compressed size, so that
/// the order of calls does not decide what fits.
fn compress(all: &[Bundle], to_store: &mut [Bundle]) -> Result<(), String> {
    let mut total: usize = 0;
    for bundle in all {
        let compressed: Arc<[u8]> = match &bundle.compressed {
            Some(compressed) => compressed.clone(),
            None => compressed_files::compress(files::contents(bundle).files)?.into(),
        };
        total += compressed.len();
        compressed_files::check_total(total)?;
        if let Some(new) = to_store.iter_mut().find(|it| it.digest == bundle.digest) {
            new.compressed = Some(compressed);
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
        unpacked_left: &mut usize,
    ) -> Result<(), String> {
        let has_contents = |set: &mut FileSet| !(set.files.is_empty() && set.compressed.is_empty());
        let Some(stated) = slot.take_if(has_contents) else { return Ok(()) };
        let Some(set) = files::file_set(stated_files(stated, unpacked_left)?)? else {
            return Ok(());
        };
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
        fleet: Option<&mut Fleet>,
        agents: Vec<AgentFiles<'_>>,
    ) -> Result<Vec<Bundle>, Status> {
        let mut unpacked_left: usize = CALL_UNPACKED_BYTES_MAX;
        self.receive_files_within(name, fleet, agents, &mut unpacked_left)
    }

    /// Like [`Self::receive_files`], for a call whose fleets share `unpacked_left`: the bytes to
    /// which their compressed files may still unpack.
    pub(super) fn receive_files_within(
        &self,
        name: &FleetName,
        mut fleet: Option<&mut Fleet>,
        mut agents: Vec<AgentFiles<'_>>,
        unpacked_left: &mut usize,
    ) -> Result<Vec<Bundle>, Status> {
        let mut contents = Contents::new();
        let environment =
            fleet.as_ref().and_then(|fleet| files::environment_bundle(name, &fleet.environment));
        let has_files = fleet.as_ref().is_some_and(|fleet| fleet.files.is_some())
            || agents.iter().any(|(_, spec)| spec.files.is_some() || spec.bot.is_some());
        if !has_files && environment.is_none() {
            return Ok(Vec::new());
        }
        let invalid = |field, why: String| invalid_field("FILES_INVALID", field, "", why);
        if let Some(fleet) = &mut fleet {
            let taken = self.take_contents(name, &mut fleet.files, &mut contents, unpacked_left);
            taken.map_err(|why| invalid("fleet.files", why))?;
        }
        for (agent, spec) in &mut agents {
            let taken = self.take_contents(name, &mut spec.files, &mut contents, unpacked_left);
            taken.map_err(|why| invalid("agent.spec.files", format!("of {agent:.60}: {why}")))?;
            let Some(bot) = &mut spec.bot else { continue };
            let taken = self.take_contents(name, &mut bot.skills, &mut contents, unpacked_left);
            taken.map_err(|why| {
                invalid("agent.spec.bot.skills", format!("of {agent:.60}: {why}"))
            })?;
        }
        let of_fleet = fleet.as_ref().map(|fleet| files::digest_of(fleet.files.as_ref()));
        let of_agents = agents.iter().map(|(agent, spec)| (*agent, digests_of(spec)));
        let of_agents: BTreeMap<&str, [&str; 2]> = of_agents.collect();
        let (all, mut to_store) = self.raft.read(|state| {
            let checked = check_together(state, name, &contents, of_fleet, &of_agents);
            let all: Vec<Bundle> = checked.map_err(|why| invalid("files", why))?;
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
            // Only the last set of an agent that a call names twice has passed the limits.
            let counted: BTreeSet<&String> = all.iter().map(|it| &it.digest).collect();
            let stated = contents.values().filter(|it| counted.contains(&it.digest)).cloned();
            let stated = stated.chain(known).chain(environment);
            let to_store: Vec<Bundle> = stated.filter(|bundle| !is_safe(bundle)).collect();
            Ok::<_, Status>((all, to_store))
        })?;
        let sizes = all.iter().flat_map(|it| it.files.iter()).map(|file| file.content.len());
        // The compression takes time, so it runs without the lock of the state.
        if compressed_files::is_needed(sizes.sum()) {
            aside(|| compress(&all, &mut to_store)).map_err(|why| invalid("files", why))?;
        }
        Ok(to_store)
    }

    /// Stores the bundles to which the next command of a call refers.
    pub(super) async fn store_bundles(&self, bundles: Vec<Bundle>) -> Result<(), Status> {
        if bundles.is_empty() {
            return Ok(());
        }
        let bytes = bundles.iter().map(Bundle::stored_bytes).sum();
        let store = Operation::StoreBundles(StoreBundles { bundles });
        let stored = self.proposer.commit(None, bytes, Box::new(move |_| Ok(store)));
        // The entry of the audit belongs to the next command, which may still be refused.
        AUDIT.scope(RefCell::new(None), stored).await.map(drop)
    }

    /// Returns stored files with their contents.
    pub(super) async fn stored_files(&self, request: GetFilesRequest) -> Result<FileSet, Status> {
        let name = resource::parse_fleet("fleet", &request.fleet)?;
        let found =
            self.store.read(|state| state.bundle(&name, &request.digest).map(files::contents));
        found.await?.ok_or_else(|| {
            let why = format!(
                "fleet {name} has no files with digest {:.40}: read the fleet or the agent again",
                request.digest
            );
            status(Code::NotFound, "FILES_NOT_FOUND", why, &[("subject", name.as_str())])
        })
    }
}
