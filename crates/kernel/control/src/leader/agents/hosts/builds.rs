//! Names the builds of agents, and exchanges orders and reports on builds with one host.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_core::{Agent, AgentSpec, State, model::Build, model::BundleFile};
use fleet_proto::{
    convert::{
        api::{agent_spec, exact_version},
        build::covers,
        files::digest,
        host::agent_key,
    },
    host::{
        Addressee, BuildOrder, SyncBuildsRequest, agent_host_service_client::AgentHostServiceClient,
    },
    v1,
};
use fleet_types::{FleetName, NodeId, SecretName, limits::BUILD_BYTES_MAX};
use tokio::time::{sleep, timeout};
use tonic::{Code, transport::Channel};

use crate::{
    auth::sealing::open,
    leader::{Leader, homes::builds::Need},
};

/// Pauses between two calls while builds are under way, and at other times.
const BUSY_PAUSE: Duration = Duration::from_millis(200);
const IDLE_PAUSE: Duration = Duration::from_secs(5);
/// Time after which a host counts as silent.
const CALL_MAX: Duration = Duration::from_secs(15);
/// Most entries in the cache of digests.
const DIGESTS_MAX: usize = 16_384;

/// Returns the files that a build gets. A `once` file belongs to the agent, and is no input.
fn files<'a>(
    state: &'a State,
    fleet: &FleetName,
    spec: &AgentSpec,
    build: &Build,
) -> Vec<&'a BundleFile> {
    let bundles = [&spec.shared.files, &spec.files].map(|digest| state.bundle(fleet, digest));
    let mut files: BTreeMap<&String, &BundleFile> = BTreeMap::new();
    files.extend(bundles.into_iter().flatten().flat_map(|it| &*it.files).map(|it| (&it.path, it)));
    let is_input = |file: &&BundleFile| build.inputs.iter().any(|it| covers(it, &file.path));
    files.into_values().filter(|file| !file.once).filter(is_input).collect()
}

/// Returns the digest of [`files`]. The cache spares thousands of agents the same megabyte.
fn digest_of_files(state: &State, fleet: &FleetName, spec: &AgentSpec, build: &Build) -> String {
    static KNOWN: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());
    let sets: [&String; 2] = [&spec.shared.files, &spec.files];
    // The digest of a set that the state lacks must not enter the key.
    let sets = sets.map(|it| state.bundle(fleet, it).map_or("", |bundle| &bundle.digest));
    let inputs = build.inputs.iter().map(String::as_str);
    let key: String = digest(sets.into_iter().chain(inputs).map(str::as_bytes));
    let mut known = KNOWN.lock().expect("no holder panics");
    if known.len() >= DIGESTS_MAX {
        known.clear();
    }
    let compute = || {
        digest(files(state, fleet, spec, build).into_iter().flat_map(|file| {
            let mode: &str = if file.executable { "x" } else { "" };
            [file.path.as_bytes(), mode.as_bytes(), file.content.as_slice()]
        }))
    };
    known.entry(key).or_insert_with(compute).clone()
}

/// Returns the variables that a build gets: those with values, and those with names of secrets.
fn variables<'a>(
    state: &'a State,
    fleet: &FleetName,
    spec: &'a AgentSpec,
    build: &Build,
) -> (BTreeMap<String, String>, BTreeMap<&'a String, &'a SecretName>) {
    let secrets = spec.secret_environment.iter().filter(|it| build.variables.contains(&it.0));
    let secrets: BTreeMap<&String, &SecretName> = secrets.map(|(name, it)| (name, it)).collect();
    let shared = state.bundle(fleet, &spec.shared.environment);
    let all = shared.into_iter().flat_map(|it| &it.environment).chain(&spec.environment);
    let mut plain: BTreeMap<String, String> = BTreeMap::new();
    let stated = all.filter(|it| build.variables.contains(&it.0) && !secrets.contains_key(&it.0));
    plain.extend(stated.cloned());
    (plain, secrets)
}

/// Returns the name of the build in a specification; none if it has no build.
///
/// `key` keeps others from guessing the name, and the time of creation keeps a later fleet of the
/// same name apart. The values of secrets are left out, so that a new key needs no build.
pub(super) fn name(key: &[u8], state: &State, agent: &Agent, spec: &AgentSpec) -> Option<String> {
    let (build, fleet) = (spec.build.as_deref()?, state.fleets().get(&agent.id.fleet)?);
    let (plain, secrets) = variables(state, &fleet.name, spec, build);
    let secrets: Vec<[&str; 2]> = secrets.iter().map(|it| [it.0.as_str(), it.1.as_str()]).collect();
    let texts = serde_json::json!([
        [
            fleet.name.as_str(),
            &build.step.command,
            &digest_of_files(state, &fleet.name, spec, build)
        ],
        fleet.created.0,
        [spec.runtime.as_str(), &exact_version(spec)],
        [&build.inputs, &build.variables],
        plain,
        secrets,
    ]);
    Some(format!("{}/{}", fleet.name, digest([key, texts.to_string().as_bytes()])))
}

fn order(leader: &Leader, state: &State, need: &Need<'_>, from: &[NodeId]) -> Option<BuildOrder> {
    let (spec, fleet) = (&*need.spec, state.fleets().get(&need.agent.id.fleet)?);
    let build: &Build = spec.build.as_deref()?;
    let (environment, secrets) = variables(state, &fleet.name, spec, build);
    // The newest value counts, because it may be the cure for a failed build.
    let versions = state.settings(fleet, fleet.config_revision).secrets_of(spec);
    let value = |(variable, name): (&String, &SecretName)| {
        let secret = state.secret(&fleet.name, name)?.with_version(*versions.get(name)?)?;
        Some((variable.clone(), open(&leader.secrets.sealing, &secret)?))
    };
    let file = |it: &BundleFile| v1::File {
        path: it.path.clone(),
        content: it.content.clone(),
        executable: it.executable,
        once: false,
    };
    let source = |node: &NodeId| Some((node.0, state.nodes().get(node)?.address.api.clone()));
    let v1::AgentSpec { runtime, version, limits, network, allowed_hosts, build: stated, .. } =
        agent_spec(spec);
    let rights = v1::AgentSpec { runtime, limits, network, allowed_hosts, ..Default::default() };
    let usual = leader.runtimes.get(&spec.runtime).map(|it| it.limits.limits()).unwrap_or_default();
    let home_bytes: u64 = spec.limits.or(usual).home_bytes;
    Some(BuildOrder {
        name: need.name.clone(),
        agent: Some(agent_key(&need.agent.id)),
        spec: Some(v1::AgentSpec { environment, version, build: stated, ..rights }),
        secret_values: secrets.into_iter().filter_map(value).collect(),
        files: files(state, &fleet.name, spec, build).into_iter().map(file).collect(),
        sources: from.iter().filter_map(source).collect(),
        is_bounded: fleet.bounds().is_some(),
        bytes_max: if home_bytes == 0 { BUILD_BYTES_MAX } else { home_bytes },
    })
}

/// Returns the specifications whose builds go on, and then those whose results stay for an undo.
fn specs(agent: &Agent, with_undo: bool) -> impl Iterator<Item = &Arc<AgentSpec>> {
    let earlier = agent.edits.iter().flat_map(|it| &it.undo).chain(&agent.before);
    [&agent.spec].into_iter().chain(&agent.asked).chain(earlier.filter(move |_| with_undo))
}

/// Returns the next orders for a node.
fn plan(leader: &Leader, state: &State, to: Addressee) -> SyncBuildsRequest {
    let (node, builds) = (NodeId(to.node_id), &leader.copies.builds);
    let naming =
        |agent: &Agent, spec: &AgentSpec| name(&leader.agent_token_key, state, agent, spec);
    let mut agents: Vec<&Agent> = state.placed_on(node).filter_map(|id| state.agent(id)).collect();
    agents.extend(leader.copies.kept_on(state, node));
    let needs: Vec<Need<'_>> = builds.needs(state, node, &agents, &naming);
    let needed: BTreeSet<&String> = needs.iter().map(|it| &it.name).collect();
    // A result stays while any agent of its fleet may need it, because a lost agent has no keeper.
    let is_obsolete = |(name, is_running): &(String, bool)| {
        let fleet: Option<FleetName> = name.split('/').next().and_then(|it| it.parse().ok());
        let has = |agent: &Agent| {
            !agent.is_ending()
                && specs(agent, !is_running).any(|spec| naming(agent, spec).as_ref() == Some(name))
        };
        !needed.contains(name)
            && !agents.iter().any(|it| Some(&it.id.fleet) == fleet.as_ref() && has(it))
            && !fleet.iter().flat_map(|it| state.fleet_agents(it)).any(has)
    };
    let obsolete = builds.present(node).into_iter().filter(is_obsolete).map(|it| it.0).collect();
    let begun = builds.begin(node, &needs).into_iter();
    SyncBuildsRequest {
        term: to.term,
        node_id: to.node_id,
        epoch: to.epoch,
        orders: begun.filter_map(|(need, sources)| order(leader, state, need, &sources)).collect(),
        obsolete,
    }
}

/// Notes that a host is silent when the value is dropped.
struct Called<'a>(&'a Leader, NodeId);

impl Drop for Called<'_> {
    fn drop(&mut self) {
        self.0.copies.builds.note(self.1, None);
    }
}

/// Keeps the builds of a host current. Never returns.
pub(super) async fn run(
    leader: &Leader,
    mut client: AgentHostServiceClient<Channel>,
    to: Addressee,
) -> ! {
    let (node, builds) = (NodeId(to.node_id), &leader.copies.builds);
    let (_called, called) = (Called(leader, node), builds.calls(node));
    let mut is_heard: bool = false;
    loop {
        let mut is_busy: bool = false;
        if !is_heard || !builds.is_idle(node) {
            // The first call only asks, because the leader's last report may be outdated.
            let (term, node_id, epoch) = (to.term, to.node_id, to.epoch);
            let request: SyncBuildsRequest = match is_heard {
                true => leader.raft.read(|state| plan(leader, state, to)),
                false => SyncBuildsRequest { term, node_id, epoch, ..Default::default() },
            };
            let answer = timeout(CALL_MAX, client.sync_builds(request)).await.ok();
            if matches!(&answer, Some(Err(status)) if status.code() == Code::Unimplemented) {
                // A host of release 0.7.0 has no builds. Its upgrade begins a new session.
                std::future::pending::<()>().await;
            }
            let report = answer.and_then(Result::ok).map(tonic::Response::into_inner);
            is_busy = !std::mem::replace(&mut is_heard, report.is_some()) && is_heard;
            is_busy |= builds.note(node, report);
        }
        tokio::select! {
            () = sleep(if is_busy { BUSY_PAUSE } else { IDLE_PAUSE }) => {}
            () = called.notified() => {}
        }
    }
}
