//! Starts one process of an agent.

use std::{
    collections::BTreeMap,
    io::ErrorKind::NotFound,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use fleet_definition::{
    expand,
    launch_plan::{Plan, Prepared, Refusal, block, overlay},
    versions::Installed,
};
use fleet_home::CopyLabel;
use fleet_process::{
    Child, Group, GroupError, LaunchSpec, LeaseCheck, LogFile, holders, signal_or_code,
};
use fleet_proto::{convert::api::home, host::Assignment, v1::File};
use fleet_supervision::{Fault, SetupRun};
use fleet_types::{AgentId, ResourceLimits};

use crate::{
    agent::{
        bot_files,
        context::{ClassContext, NodeState},
        erasures::{self, Question},
        memory::{limit_swap, with_default_limit},
        preflight,
        rest_note::RestNote,
        setup,
        start_key::StartKey,
    },
    homes::{arrival::on_disk, marks::Mark},
    lease::{egress::keep_from_metadata, network},
    node::{home_files, log_watch::last_words},
};

/// Longest preparation of an agent's HOME. A change of owner takes one second for 190,000 files
/// whose metadata is cached (ext4).
const PREPARING_MAX: Duration = Duration::from_secs(300);
/// Command of a launch that only writes files, which the launcher does before it runs the command.
const ONLY_WRITE: &str = "/bin/true";

/// Kills the processes of a control group until it is empty or no longer exists.
pub(crate) async fn kill_until_empty(group: &Group) {
    while !group.is_empty().is_ok_and(|empty| empty) {
        let result = match group.kill() {
            Ok(()) => group.emptied().await,
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => return,
            Err(GroupError::Io { source, .. }) if source.kind() == NotFound => return,
            Err(error) => {
                tracing::error!(%error, "cannot empty a control group; retrying");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Does `work` on an agent's HOME in another thread, and gives up when the agent's lease ends. A
/// file system that hangs thus blocks neither a new lease of the node nor the start of other
/// agents.
pub(crate) async fn until_lease_ends<T: Send + 'static>(
    class: &ClassContext,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    within_lease(class, on_disk(move || Ok(work()))).await
}

/// Like [`until_lease_ends`], for `work` in several steps.
pub(super) async fn within_lease<T>(
    class: &ClassContext,
    work: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    let refused = |why: String, fault| Refusal::new(fault, why);
    let mut lease = class.guard.watch();
    let over = async {
        // The guard announces a new lease a moment after it is in force.
        if class.guard.current().is_some() {
            let _ = lease.wait_for(Option::is_some).await;
        }
        let _ = lease.wait_for(Option::is_none).await;
    };
    tokio::select! {
        done = work => done,
        // Do not retry automatically, because every attempt that hangs occupies a thread.
        () = tokio::time::sleep(PREPARING_MAX) => {
            let seconds = PREPARING_MAX.as_secs();
            Err(refused(format!("its HOME could not be prepared within {seconds} s"), Fault::Lasting))
        }
        () = over => Err(refused("its lease is over".into(), Fault::Node)),
    }
}

/// A start of an agent or of its repair.
pub(crate) struct Start {
    pub(crate) id: AgentId,
    pub(crate) assignment: Arc<Assignment>,
    /// Number of this start since the agent was assigned to the node, from 1.
    pub(crate) number: u32,
    /// Number of recent ends that the agent itself has caused.
    pub(crate) crashes: usize,
    /// True if the agent has refused its state, and asks for its repair.
    pub(crate) repair: bool,
    pub(crate) group: Group,
    /// Limits that the control group has already.
    pub(crate) limited: Option<Limited>,
    pub(crate) log: LogFile,
    /// Version of the runtime that the agent ran last; none if it is unknown.
    pub(crate) used_version: Option<String>,
    /// Reason why the agent's build has failed; empty if it has not.
    pub(crate) build_failure: String,
    /// The result of a fetch of the HOME that has preceded this start.
    pub(crate) fetched: Fetched,
}

/// The label of the copy that a fetch has brought; none without a fetch.
pub(crate) type Fetched = Result<Option<CopyLabel>, Refusal>;

/// Limits in force for an agent's control groups.
pub(crate) struct Limited {
    limits: ResourceLimits,
    /// Paths of the control groups of version 1.
    groups: Vec<PathBuf>,
}

/// Result of a successful start.
pub(crate) struct Launched {
    pub(crate) child: Child,
    /// Assignment that the process was started with.
    pub(crate) assignment: Arc<Assignment>,
    pub(crate) plan: Arc<Plan>,
    pub(crate) limited: Limited,
    /// Memory kills in this control group before the start.
    pub(crate) memory_kills: u64,
    /// Version of the runtime.
    pub(crate) version: String,
    /// Dotted keys whose edits the launch has undone because the agent refuses them.
    pub(crate) refused_edits: Vec<String>,
    /// Set if the process is the agent's setup.
    pub(crate) setup: Option<SetupRun>,
}

/// Limits an agent's empty control group and its groups of version 1. `before` holds the limits in
/// force.
fn limit(
    class: &ClassContext,
    name: &str,
    group: &Group,
    before: Option<Limited>,
    limits: ResourceLimits,
) -> Result<Limited, Refusal> {
    let refused = |why: String| Refusal::new(Fault::Agent, why);
    match before {
        Some(before) if before.limits == limits => return Ok(before),
        None => {}
        // Recreate the group; otherwise a removed limit would stay in force.
        Some(_) => {
            class.limiter.remove(name);
            let renewed = group.remove().and_then(|()| group.renew());
            renewed.map_err(|e| refused(format!("making its control group: {e}")))?;
        }
    }
    let groups = class.limiter.set(name, &limits);
    let groups = groups.map_err(|e| refused(format!("limiting it: {e}")))?;
    Ok(Limited { limits, groups })
}

/// Returns the environment variables of an agent that have the values of secrets.
fn secret_environment(
    node: &NodeState,
    assignment: &Assignment,
) -> Result<Vec<(String, String)>, Refusal> {
    let names = assignment.spec.iter().flat_map(|spec| &spec.secret_environment);
    let value = |(variable, name): (&String, &String)| {
        let value = node.secrets.value(assignment.uid, name).ok_or_else(|| Refusal {
            why: format!("secret {name} for {variable} has no value yet: set it"),
            fault: Fault::Node,
            ports_taken: None,
        })?;
        let bot = assignment.spec.as_ref().and_then(|spec| spec.bot.as_ref());
        Ok((variable.clone(), fleet_definition::bots::value_of_variable(bot, variable, value)))
    };
    names.map(value).collect()
}

/// Returns the files that the owner states for the agent's HOME, by their paths. This blocks.
pub(super) fn stated_files(
    node: &NodeState,
    assignment: &Assignment,
) -> Result<BTreeMap<String, File>, Refusal> {
    node.context.home_files(assignment, |digests| {
        let files = node.file_sets.read(digests);
        files.map_err(|e| Refusal::new(Fault::Node, format!("reading its files: {e}")))
    })
}

/// Writes the files that the owner states into the agent's HOME.
fn give_files(
    node: &NodeState,
    files: &BTreeMap<String, File>,
    assignment: &Assignment,
    home: &Path,
) -> Result<(), Refusal> {
    use std::io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    let written = home_files::write(home, assignment.uid, files);
    let noted = written.and_then(|()| bot_files::write_note(node, assignment, home));
    noted.map_err(|error| match error.kind() {
        StorageFull | QuotaExceeded | ReadOnlyFilesystem => {
            Refusal::new(Fault::Node, format!("cannot write its file {error}"))
        }
        _ => {
            let why = format!(
                "cannot write its file {error}; state another path, or leave the file out of `files` \
                 until `agent exec` has removed the obstacle"
            );
            Refusal::new(Fault::Lasting, why)
        }
    })
}

/// Refuses an agent of a fleet with bounds on a node that would leave other fleets open to it.
pub(crate) fn check_confinement(
    is_bounded: bool,
    has_landlock: bool,
    separates: bool,
) -> Result<(), Refusal> {
    let lack: &str = match (has_landlock, separates) {
        (false, _) if is_bounded => "Landlock",
        (_, false) if is_bounded => "the separation of fleets",
        _ => return Ok(()),
    };
    let why = format!(
        "its fleet has bounds, and this node lacks {lack}: mend the node as `fleet-cluster doctor` \
         says there, or drain it"
    );
    Err(Refusal::new(Fault::Node, why))
}

/// Prepares a HOME that has arrived, and returns the launch of the agent or of its setup.
fn prepare(
    node: &NodeState,
    id: &AgentId,
    assignment: &Assignment,
    installed: &Installed,
    repair: bool,
    crashes: usize,
) -> Result<(Prepared, Option<SetupRun>), Refusal> {
    let has_landlock: bool = fleet_process::landlock_version() > 0;
    check_confinement(assignment.is_bounded, has_landlock, node.separation.is_ok())?;
    RestNote::remove(Path::new(&home(id)), assignment.uid).map_err(|error| {
        Refusal::new(Fault::Node, format!("cannot remove the note of its rest: {error}"))
    })?;
    let needs_check = node.fit_home(id, assignment, &installed.version)?;
    let files = stated_files(node, assignment)?;
    let (mut prepared, setup) = setup::prepare(node, id, assignment, installed, &files, repair)?;
    prepared.launch.environment.extend(secret_environment(node, assignment)?);
    expand::add(&overlay(assignment), &mut prepared.launch.environment)
        .map_err(|why| Refusal::new(Fault::Lasting, format!("config: {why}")))?;
    if node.context.definition(assignment)?.tuning.is_some() {
        super::tuning::prepare(&mut prepared.launch, crashes);
    }
    prepared.preflight = prepared.preflight.filter(|_| needs_check);
    give_files(node, &files, assignment, &prepared.plan.home)?;
    Ok((prepared, setup))
}

/// Takes the last steps of a preparation. This blocks.
fn conclude(node: &NodeState, id: &AgentId, assignment: &Assignment) -> Result<(), Refusal> {
    super::build::note_start(id, assignment);
    node.homes.note_start(id, assignment)?;
    check_ports(assignment)
}

/// Brings the HOME and prepares it. Returns the launch, and the version of the runtime.
async fn bring_and_prepare(
    node: Arc<NodeState>,
    start: &mut Start,
) -> Result<((Prepared, Option<SetupRun>), String), Refusal> {
    let (id, assignment) = (start.id.clone(), start.assignment.clone());
    let missing = assignment.secrets.as_ref().and_then(|_| node.secrets.missing(assignment.uid));
    if let Some(why) = missing {
        return Err(Refusal::new(Fault::Node, why));
    }
    let fetched: Option<CopyLabel> = std::mem::replace(&mut start.fetched, Ok(None))?;
    node.homes.arrive(&id, &assignment, fetched).await?;
    let (used_version, repair, crashes) = (start.used_version.take(), start.repair, start.crashes);
    let (state, agent, given) = (node.clone(), id.clone(), assignment.clone());
    let build_failure: String = std::mem::take(&mut start.build_failure);
    let (prepared, question) = on_disk(move || {
        keep_from_metadata(given.uid);
        super::build::check(&agent, &given, &build_failure)?;
        let installed = state.installed(&agent, &given, used_version)?;
        let prepared = prepare(&state, &agent, &given, &installed, repair, crashes)?;
        let question: Option<Question> = erasures::prepare(&state, &agent, &given)?;
        if question.is_none() {
            conclude(&state, &agent, &given)?;
        }
        Ok(((prepared, installed.version), question))
    })
    .await?;
    if let Some(question) = question {
        question.settle(&node).await?;
        on_disk(move || conclude(&node, &id, &assignment)).await?;
    }
    Ok(prepared)
}

/// Prepares an agent and starts its process.
pub(crate) async fn launch(
    node: Arc<NodeState>,
    class: Arc<ClassContext>,
    mut start: Start,
) -> Result<Launched, Refusal> {
    let (id, given) = (start.id.clone(), start.assignment.clone());
    let of_node = |why: String| Refusal::new(Fault::Node, why);
    let _starting: Mark<'_> = node.homes.starting.mark(&id);
    let renewed: bool = empty_and_renew(&start.group)
        .await
        .map_err(|e| of_node(format!("making its control group: {e}")))?;
    let key = StartKey {
        agent: id.clone(),
        generation: given.generation,
        restarts: given.restarts,
        start: start.number,
        salt: rand::random(),
        uid: given.uid,
        log: Some(std::fs::metadata(start.log.path()).map_or(0, |about| about.len())),
    };
    let preparing = Box::pin(bring_and_prepare(node.clone(), &mut start));
    let ((prepared, setup), version) = within_lease(&class, preparing).await?;
    let Start { number, repair, group, limited, log, .. } = start;
    // With the key of a helper, a new daemon never takes the setup for the agent.
    let key = StartKey { start: if setup.is_some() { 0 } else { number }, ..key };
    let Prepared { mut launch, repair: command, preflight, refused_edits, plan, .. } = prepared;
    if let Some(command) = command.filter(|_| repair) {
        // A file without the refused edits is the repair, and the runtime's own would change more.
        launch.command = if refused_edits.is_empty() { command } else { vec![ONLY_WRITE.into()] };
    }
    let covered: std::io::Result<()> =
        node.separation.iter().try_for_each(|it| it.cover(&class.group));
    covered.map_err(|error| of_node(format!("separating its fleet: {error}")))?;
    let plan: Plan = with_default_limit(&node, &given, plan);
    let mut limited = limited.filter(|_| !renewed);
    if let Some(preflight) = preflight {
        confine(&class, &key, &group, limited, &plan, &mut launch)?;
        limit_network(&node, &given, &group, renewed)?;
        limit_swap(&node, &class, &key.agent, &given, &plan)?;
        preflight::run(&class, &node.homes, (&key, &given), &launch, preflight, &log, &group)
            .await?;
        group.renew().map_err(|e| of_node(format!("making its control group: {e}")))?;
        limited = None;
    }
    let limited = confine(&class, &key, &group, limited, &plan, &mut launch)?;
    limit_network(&node, &given, &group, renewed)?;
    limit_swap(&node, &class, &key.agent, &given, &plan)?;
    let memory_kills = class.limiter.memory_kills(&class.group_name(&key.agent));
    let child = class.launcher.launch(&key.to_string(), &launch, &log, &group).await;
    let child = child.map_err(|e| of_node(format!("starting failed: {e}")))?;
    let plan = Arc::new(plan);
    let assignment = given;
    Ok(Launched { child, assignment, plan, limited, memory_kills, version, refused_edits, setup })
}

/// Works like [`Group::renew`], also if the group still has processes.
async fn empty_and_renew(group: &Group) -> Result<bool, fleet_process::GroupError> {
    // The group is usually empty and can be recreated at once.
    if let Ok(renewed) = group.renew() {
        return Ok(renewed);
    }
    kill_until_empty(group).await;
    group.renew()
}

/// Limits the addresses that the next process in the agent's control group can reach.
fn limit_network(
    node: &NodeState,
    assignment: &Assignment,
    group: &Group,
    is_new: bool,
) -> Result<(), Refusal> {
    network::limit(&node.context, assignment, group, is_new).map_err(|error| {
        let why = format!(
            "cannot limit its network ({error}): run a kernel with CONFIG_CGROUP_BPF on node {}",
            node.context.node_name
        );
        Refusal::new(Fault::Node, why)
    })
}

/// Puts the agent's limits and the lease of its class in force for the next process in its control
/// group.
fn confine(
    class: &ClassContext,
    key: &StartKey,
    group: &Group,
    limited: Option<Limited>,
    plan: &Plan,
    launch: &mut LaunchSpec,
) -> Result<Limited, Refusal> {
    let of_node = |why: String| Refusal::new(Fault::Node, why);
    let limited = limit(class, &class.group_name(&key.agent), group, limited, plan.limits)?;
    let lease = class.guard.cover(group);
    let lease = lease.map_err(|e| of_node(format!("leasing what it sends: {e}")))?;
    let Some(lease) = lease else {
        return Err(of_node("there is no lease for its class here".into()));
    };
    launch.groups.clone_from(&limited.groups);
    launch.lease = LeaseCheck { status: class.guard.status_file(), epoch: lease.epoch.0 };
    Ok(limited)
}

/// Writes the files of a running agent anew. Returns whether the configuration stays the same.
///
/// A short process does that as the agent's user, so that nothing in HOME, such as a symbolic link,
/// can make root write elsewhere. The process ends together with the agent.
pub(super) async fn write_files(
    node: Arc<NodeState>,
    class: Arc<ClassContext>,
    start: Start,
) -> Result<bool, String> {
    let Start { id, assignment, repair, group, log, used_version, .. } = start;
    let key = StartKey::of_helper(&id, &assignment);
    let given = assignment.clone();
    let preparing = until_lease_ends(&class, move || {
        let installed = node.installed(&id, &assignment, used_version)?;
        node.context.prepare(&id, &assignment, &installed, repair)
    });
    let prepared = preparing.await.and_then(|prepared| prepared).map_err(|refusal| refusal.why)?;
    let lease = class.guard.current().ok_or("there is no lease for its class here")?;
    let mut launch = prepared.launch;
    launch.lease = LeaseCheck { status: class.guard.status_file(), epoch: lease.epoch.0 };
    launch.command = vec![ONLY_WRITE.into()];
    let child = class.launcher.launch(&key.to_string(), &launch, &log, &group).await;
    let mut child = child.map_err(|error| format!("writing its configuration failed: {error}"))?;
    let exit = signal_or_code(child.wait().await);
    class.launcher.forget(&child);
    match exit {
        Err(0) => Ok(prepared.has_same_config),
        _ => {
            let last = last_words(&log, &given);
            Err(format!("its configuration could not be written: {last}"))
        }
    }
}

/// Refuses a start while another program listens on a port of the agent.
fn check_ports(assignment: &Assignment) -> Result<(), Refusal> {
    let block = block(assignment);
    let unknown = |e| Refusal::new(Fault::Node, format!("looking who listens on its ports: {e}"));
    let holders = holders(block).map_err(unknown)?;
    match holders.first() {
        Some(holder) => {
            Err(Refusal { why: holder.to_string(), fault: Fault::Node, ports_taken: Some(block) })
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fleet_with_bounds_needs_landlock_and_separation() {
        let lack = |has_landlock, separates| check_confinement(true, has_landlock, separates).err();
        assert!(lack(false, true).unwrap().why.contains("lacks Landlock"));
        assert!(lack(true, false).unwrap().why.contains("lacks the separation"));
        assert!(lack(true, true).is_none() && check_confinement(false, false, false).is_ok());
    }
}
