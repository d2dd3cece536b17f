//! Runs the command of a build.
//!
//! # Problem
//! The previous version serves meanwhile, and the agent may even run on another node.
//!
//! # Choice
//! A build has a uid and a control group of its own, with the agent's limits and network. So it
//! takes nothing from the agent's limits, and neither can touch the files of the other. The node's
//! lease covers the build. A new daemon kills the build, and the leader orders it again.

use std::{io::Write, process::ExitStatus, time::Duration};

use fleet_definition::masking::{Lines, Masks, Secrets, shortened, without_keys};
use fleet_home::{BuildFolder, room};
use fleet_process::{
    Child, Group, LeaseCheck, LogFile, disk_usage, landlock_version, signal_or_code,
};
use fleet_proto::{
    host::{Assignment, BuildOrder},
    v1::{AgentSpec, PortBlock},
};
use fleet_runtime::shares::apart;
use fleet_supervision::{BUILD_FAILED, Exit};
use fleet_types::{
    AgentClass, AgentId,
    limits::{BUILD_UIDS, SETUP_TIMEOUT_S},
};
use tokio::{io::AsyncReadExt, net::unix::pipe, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    agent::{
        context::ClassContext,
        start::{check_confinement, kill_until_empty},
        start_key::StartKey,
    },
    host::{Host, HostOptions, points::agent_of},
    lease::network,
    node::{
        builds::{Builds, Ended},
        home_files, log_masks,
    },
};

/// Most output of one run that enters the agent's log, in bytes. The last line follows in any case.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// Pause after each read of the output, so that a flood costs the daemon little.
const OUTPUT_PAUSE: Duration = Duration::from_millis(10);
/// Longest wait for the end of the output after the end of the processes.
const OUTPUT_END_MAX: Duration = Duration::from_secs(1);
/// Pause between two looks at the free room, and the number of looks for each walk of the files.
const ROOM_PAUSE: Duration = Duration::from_millis(500);
const LOOKS_PER_WALK: u32 = 10;

/// Returns the name of a build's control group. The names of agents' groups have a dot.
fn group_name(uid: u32) -> String {
    format!("build-{uid}")
}

/// Kills the running builds of an earlier daemon, and finds its results.
pub(super) fn open(options: &HostOptions) -> Builds {
    let class: &ClassContext = &options.classes[AgentClass::Strict as usize];
    for uid in BUILD_UIDS {
        if let Err(error) = class.group.at(&group_name(uid)).kill() {
            tracing::warn!(%error, "cannot kill an earlier build");
        }
    }
    Builds::open()
}

fn with_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

/// Appends lines to a log. A full disk loses them, as it does an agent's own.
async fn append(log: &LogFile, text: String) {
    let log: LogFile = log.clone();
    let _ = apart(move || log.open()?.write_all(text.as_bytes())).await;
}

/// Copies the output of a build into the log, without the secrets. Returns the last line.
async fn copy_output(
    mut output: pipe::Receiver,
    masks: &Masks,
    log: &LogFile,
    ended: &CancellationToken,
) -> String {
    let (mut lines, mut last, mut bytes) = (Lines::default(), String::new(), 0_usize);
    let mut buffer: Vec<u8> = vec![0; 64 << 10];
    let mut late = std::pin::pin!(async {
        ended.cancelled().await;
        sleep(OUTPUT_END_MAX).await;
    });
    loop {
        let length: usize = tokio::select! {
            read = output.read(&mut buffer) => read.unwrap_or(0),
            () = &mut late => 0,
        };
        let text: String = if length == 0 { lines.end() } else { lines.push(&buffer[..length]) };
        last = text.lines().rfind(|line| !line.trim().is_empty()).map_or(last, String::from);
        bytes += text.len();
        if bytes <= OUTPUT_BYTES_MAX && !text.is_empty() {
            let masked: String = masks.apply(&text);
            append(log, masked.lines().flat_map(|line| ["build: ", line, "\n"]).collect()).await;
        }
        if length == 0 {
            break;
        }
        sleep(OUTPUT_PAUSE).await;
    }
    let last: String = masks.apply(&last);
    if bytes > OUTPUT_BYTES_MAX {
        append(log, format!("build: (further lines are left out)\nbuild: {last}\n")).await;
    }
    last
}

/// Returns whether a build's files exceed `bytes_max`, on the next node or on this disk. A file can
/// reserve blocks beyond its length.
fn is_too_large(folder: &BuildFolder, bytes_max: u64) -> bool {
    let used: Option<u64> = [folder.result(), folder.work()].iter().map(|it| disk_usage(it)).sum();
    used.is_none_or(|it| it > bytes_max) || folder.exceeds(bytes_max)
}

/// Returns why the files of a build take too much room; none if they fit.
async fn lack_of_room(order: &BuildOrder, with_walk: bool) -> Option<String> {
    let (folder, bytes_max) = (BuildFolder::of(&order.name), order.bytes_max);
    let look = move || match room::available(&folder.result()) {
        0 => Some("its build has no room on the disk of its node".to_owned()),
        _ => (with_walk && is_too_large(&folder, bytes_max)).then(|| {
            format!(
                "its build has more than {} MiB or a million files, with its downloads: install \
                 less, or raise `limits.home_bytes`",
                bytes_max >> 20
            )
        }),
    };
    apart(look).await.ok()?
}

/// Waits for the exit of a build. Fails with the reason why the build must be killed.
async fn supervise(order: &BuildOrder, child: &mut Child) -> Result<ExitStatus, String> {
    let build = order.spec.as_ref().and_then(|spec| spec.build.as_ref());
    let stated: Option<u32> = build.map(|it| it.timeout_seconds).filter(|it| *it > 0);
    let seconds: u64 = stated.unwrap_or(SETUP_TIMEOUT_S).into();
    let overgrown = async {
        let mut looks: u32 = 0;
        loop {
            sleep(ROOM_PAUSE).await;
            looks += 1;
            if let Some(why) = lack_of_room(order, looks.is_multiple_of(LOOKS_PER_WALK)).await {
                return why;
            }
        }
    };
    tokio::select! {
        exit = child.wait() => Ok(exit),
        why = overgrown => Err(why),
        () = sleep(Duration::from_secs(seconds)) => {
            Err(format!("its build did not end within its timeout of {seconds} s"))
        }
    }
}

impl Host {
    /// Runs a build under `uid`, and completes its result.
    pub(super) async fn run_build(
        &self,
        order: &BuildOrder,
        uid: u32,
        cancel: &CancellationToken,
    ) -> Ended {
        let Ok(id) = agent_of(order.agent.clone()) else { return Ended::Removed };
        let spec = order.spec.clone().map(|spec| AgentSpec { class: 0, ..spec });
        let assignment = Assignment {
            fleet: id.fleet.to_string(),
            agent: id.agent.to_string(),
            uid,
            // The build may listen only on ports that the kernel chooses.
            block: Some(PortBlock { base: 0, size: 1 }),
            spec,
            build: order.name.clone(),
            ..Assignment::default()
        };
        let class: &ClassContext = self.class_context(AgentClass::Strict);
        let (group, log) = (class.group.at(&group_name(uid)), self.log(&id));
        let node = &self.node().node_name;
        append(&log, format!("fleet-build: begins on {node}\n")).await;
        let ended: Ended = match self.launch_build(&id, &assignment, order, &group).await {
            Ok(launched) => self.await_build(&id, &assignment, order, launched, cancel).await,
            // The leader orders the build again under the next lease.
            Err(_) if class.guard.current().is_none() => Ended::Removed,
            Err(why) => Ended::Failed(format!("its build cannot begin on {node}: {why}")),
        };
        class.limiter.remove(&group_name(uid));
        // The next build with this uid removes a group that stays.
        let _ = group.remove();
        let words: &str = match &ended {
            Ended::Built => "done",
            Ended::Failed(why) => why,
            Ended::Removed => "was cut off",
        };
        append(&log, format!("fleet-build: {words}\n")).await;
        if self.assigned(&id).is_none() {
            // No task of the agent shortens the log on this node.
            let _ = apart(move || log_masks::cap(&log, true)).await;
        }
        ended
    }

    /// Prepares the folders and the confinement, and returns the process with its output.
    async fn launch_build(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        order: &BuildOrder,
        group: &Group,
    ) -> Result<(Child, pipe::Receiver), String> {
        fn text(error: impl ToString) -> String {
            error.to_string()
        }
        let (node, class) = (self.shared(), self.class_context(AgentClass::Strict));
        check_confinement(order.is_bounded, landlock_version() > 0, node.separation.is_ok())
            .map_err(|refusal| refusal.why)?;
        let (uid, name) = (assignment.uid, group_name(assignment.uid));
        kill_until_empty(group).await;
        let given = (self.node_state(), id.clone(), assignment.clone(), order.clone());
        let fill = move || {
            let (node, id, assignment, order) = given;
            let prepared = node.context.prepare_build(&id, &assignment, &order)?;
            let folder: BuildFolder = BuildFolder::of(&order.name);
            let files = order.files.into_iter().map(|file| (file.path.clone(), file)).collect();
            folder.begin(uid).map_err(|error| with_cause(&error))?;
            home_files::write(&folder.work(), uid, &files).map(|()| prepared).map_err(text)
        };
        let (mut launch, limits) = apart(fill).await.map_err(text)??;
        class.limiter.remove(&name);
        group.renew().map_err(text)?;
        launch.groups = class.limiter.set(&name, &limits).map_err(text)?;
        class.limiter.give_way(&name, true);
        if let Ok(separation) = &node.separation {
            separation.cover(&class.group).map_err(text)?;
            separation.set(&node.context, assignment).map_err(text)?;
        }
        network::limit(&node.context, assignment, group, true).map_err(text)?;
        self.proxy.admit_build(id, assignment);
        self.observed().lacking_hosts().remove(id);
        let lease = class.guard.cover(group).map_err(text)?.ok_or("the node has no lease")?;
        launch.lease = LeaseCheck { status: class.guard.status_file(), epoch: lease.epoch.0 };
        let (input, output) = pipe::pipe().map_err(text)?;
        let input = input.into_blocking_fd().map_err(text)?;
        let key: String = StartKey::of_helper(id, assignment).to_string();
        Ok((class.launcher.launch_with(&key, &launch, input, group).await.map_err(text)?, output))
    }

    /// Waits until no process of a build is left, and completes the result after a success.
    async fn await_build(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        order: &BuildOrder,
        (mut child, output): (Child, pipe::Receiver),
        cancel: &CancellationToken,
    ) -> Ended {
        let (uid, name) = (assignment.uid, group_name(assignment.uid));
        let class: &ClassContext = self.class_context(AgentClass::Strict);
        let secrets = Secrets::of_build(order.secret_values.values().cloned(), assignment);
        let (masks, log, ended) =
            (Masks::for_logs(&secrets), self.log(id), CancellationToken::new());
        let running = async {
            let exit = cancel.run_until_cancelled(supervise(order, &mut child)).await;
            kill_until_empty(&class.group.at(&name)).await;
            child.wait().await;
            ended.cancel();
            exit
        };
        let (exit, last) = tokio::join!(running, copy_output(output, &masks, &log, &ended));
        class.launcher.forget(&child);
        let lacking: Option<String> = self.observed().lacking_hosts().remove(id);
        // The guard ends a build together with the node's lease.
        let exit: Exit = match exit.filter(|_| child.was_told_of()) {
            None => return Ended::Removed,
            Some(Err(why)) => return Ended::Failed(why),
            Some(Ok(exit)) if exit.success() => Exit::Code(0),
            Some(Ok(_)) if class.limiter.memory_kills(&name) > 0 => Exit::MemoryLimit,
            Some(Ok(exit)) => signal_or_code(exit).map_or_else(Exit::Code, Exit::Signal),
        };
        if exit != Exit::Code(0) {
            let mut why: String = format!("{BUILD_FAILED} {exit}");
            why.extend(
                (!last.is_empty()).then(|| format!(": {}", without_keys(&shortened(&last)))),
            );
            why.extend(lacking.map(|it| format!("; allowed_hosts lacks {}", masks.apply(&it))));
            return Ended::Failed(why);
        }
        if let Some(why) = lack_of_room(order, true).await {
            return Ended::Failed(why);
        }
        let folder: BuildFolder = BuildFolder::of(&order.name);
        match apart(move || folder.seal(uid)).await {
            Ok(Ok(())) => Ended::Built,
            Ok(Err(error)) => {
                Ended::Failed(format!("its build leaves no usable result: {}", with_cause(&error)))
            }
            Err(_) => Ended::Removed,
        }
    }
}
