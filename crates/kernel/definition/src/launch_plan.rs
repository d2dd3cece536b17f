//! Turns an assignment into everything that the launch of the agent needs.

use std::{
    collections::BTreeMap,
    fs,
    io::{
        self,
        ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull},
    },
    os::unix::fs::{MetadataExt, PermissionsExt, lchown},
    path::{Path, PathBuf},
    time::Duration,
};

use fleet_process::{Confinement, LaunchFile, LaunchSpec, LeaseCheck, walk};
use fleet_proto::{
    convert::{
        api::{home, limits},
        host::{secrets_directory, secrets_file},
    },
    host::Assignment,
    v1,
    v1::agent_spec::Network,
};
use fleet_supervision::Fault;
use fleet_types::{AgentId, ClusterId, NodeId, NodeName, PortBlock, PortRange, ResourceLimits};
use serde_json::Value;
use walkdir::WalkDir;

use crate::{
    config_merge,
    definition::{ConfigFile, Definition, Probe},
    directives::{self, Directives},
    expand,
    idle::IdleMode,
    models, own_place,
    own_settings::{Rewrite, SharedFile},
    registry::Runtimes,
    runner,
    template::Variables,
    versions::Installed,
};

/// `PATH` of agents, and the directories in which the host looks for programs without a slash in
/// their name.
pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Least limit for the size of one file of an agent whose HOME is limited, in bytes.
const FILE_BYTES_MIN: u64 = 1 << 30;

/// Reason why an agent cannot be started.
#[derive(Debug)]
pub struct Refusal {
    /// The reason in words.
    pub why: String,
    /// Party that can remove the reason. It decides when the host tries again.
    pub fault: Fault,
    /// Ports of the agent on which another process listens.
    pub ports_taken: Option<PortBlock>,
}

impl Refusal {
    /// Refuses a start because of `fault`.
    pub fn new(fault: Fault, why: impl Into<String>) -> Self {
        Self { why: why.into(), fault, ports_taken: None }
    }
}

fn fatal(why: impl Into<String>) -> Refusal {
    Refusal::new(Fault::Lasting, why)
}

/// Properties of this node that are the same for all its agents.
pub struct NodeContext {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Number of this node.
    pub node: NodeId,
    /// Name of this node.
    pub node_name: NodeName,
    /// The runtime definitions of this node.
    pub runtimes: Runtimes,
    /// Directories to which every agent may write.
    pub writable: Vec<PathBuf>,
    /// Fleets and agents that are members of a group of the machine, by the group's name.
    pub device_groups: BTreeMap<String, Vec<String>>,
    /// Directories that no agent may read.
    pub hidden: Vec<PathBuf>,
    /// Size of the log of an agent without a limit of its own, in bytes.
    pub log_bytes_max: u64,
    /// Port on loopback at which agents call models.
    pub entry_port: u16,
    /// Ports that the node gives its agents.
    pub agent_ports: PortRange,
    /// True if the node had swap for idle agents when the daemon started.
    pub has_swap: bool,
    /// True if the kernel has accepted the port filter.
    pub has_port_filter: bool,
}

/// An agent that is ready to be launched.
pub struct Prepared {
    /// The process to start.
    pub launch: LaunchSpec,
    /// Command of the repair, if the runtime has one.
    pub repair: Option<Vec<String>>,
    /// Check of the agent's state by a newer version, if the runtime has one.
    pub preflight: Option<Preflight>,
    /// Dotted keys whose edits the launch undoes because the agent refuses them.
    pub refused_edits: Vec<String>,
    /// True if the launch is known to change no key of the configuration file.
    pub has_same_config: bool,
    /// Settings for the time in which the agent runs.
    pub plan: Plan,
}

/// Check of an agent's state by the version with which the agent starts.
pub struct Preflight {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Longest time for which the check may run.
    pub timeout: Duration,
    /// Version of the runtime that makes the check.
    pub version: String,
}

/// Settings that the agent's task needs while the agent runs.
pub struct Plan {
    /// Path of the agent's HOME.
    pub home: PathBuf,
    /// Treatment of the agent while it has nothing to do.
    pub idle: IdleMode,
    /// Limits of the agent's resources.
    pub limits: ResourceLimits,
    /// Readiness probe.
    pub probe: Probe,
    /// Liveness probe, if the runtime or the agent states one.
    pub liveness: Option<Probe>,
    /// Texts in the log that reveal another live copy of the agent's session.
    pub double_run: Vec<String>,
    /// Texts in the log that reveal a temporary obstacle to the start.
    pub blocked: Vec<String>,
    /// Lines of the log that say that the running agent needs a restart.
    pub stuck: Vec<Vec<String>>,
    /// Texts in the log that say that the running agent has taken a new configuration.
    pub taken: Vec<String>,
    /// Texts in the log that say that the running agent refuses a new configuration.
    pub refused: Vec<String>,
    /// Texts in the log that say that the running agent takes a new configuration later.
    pub deferred: Vec<String>,
    /// Texts in the log that say that the running agent must get a new configuration again.
    pub busy: Vec<String>,
    /// The configuration file, if the agent may write keys of its own into it.
    pub shared_file: Option<SharedFile>,
    /// Conversation that makes the running agent read its secrets again.
    pub reload: Option<Probe>,
}

/// Settings of one agent, read from its assignment.
struct AgentSettings<'a> {
    definition: &'a Definition,
    spec: v1::AgentSpec,
    variables: Variables,
    /// The agent's own configuration.
    overlay: Value,
    plan: Plan,
}

/// Inputs of an agent's configuration file that change without a new revision of the agent.
#[derive(Debug, PartialEq, Eq)]
pub struct Surroundings {
    may_delegate: bool,
    model_provider_url: String,
}

impl Surroundings {
    /// Reads the inputs from an assignment.
    pub fn of(assignment: &Assignment) -> Self {
        let model_provider_url: String = assignment.model_provider_url.clone();
        Self { may_delegate: assignment.may_delegate, model_provider_url }
    }
}

/// Converts a port block of the API.
pub fn port_block(block: v1::PortBlock) -> PortBlock {
    let narrow = |n: u32| u16::try_from(n).unwrap_or(0);
    PortBlock { base: narrow(block.base), size: narrow(block.size) }
}

/// Returns the ports of an assignment.
pub fn block(assignment: &Assignment) -> PortBlock {
    port_block(assignment.block.unwrap_or_default())
}

/// Returns the configuration of an agent and of its fleet.
pub fn overlay(assignment: &Assignment) -> Value {
    let texts = assignment.spec.iter().map(|spec| spec.config_json.as_str());
    config_merge::combine(texts).unwrap_or_default()
}

impl NodeContext {
    /// Returns the definition of the agent's runtime.
    pub fn definition(&self, assignment: &Assignment) -> Result<&Definition, Refusal> {
        let name = assignment.spec.as_ref().map(|spec| spec.runtime.as_str()).unwrap_or_default();
        let found = name.parse().ok().and_then(|name| self.runtimes.get(&name));
        found.ok_or_else(|| {
            fatal(format!("node {} has no definition of runtime {name:?}", self.node_name))
        })
    }

    /// Returns the installed version of its runtime with which an agent starts.
    ///
    /// `used` is the version that an agent without a stated version used last; none for a new
    /// agent, which gets the newest version.
    pub fn installed(
        &self,
        assignment: &Assignment,
        used: Option<&str>,
    ) -> Result<Installed, Refusal> {
        let definition = self.definition(assignment)?;
        let (mut installed, missing) = self.runtimes.installed(definition);
        let stated = assignment.spec.as_ref().map(|spec| spec.version.as_str());
        let stated = stated.filter(|version| !version.is_empty());
        let found = match stated.or(used) {
            Some(version) => installed.iter().position(|it| it.version == version),
            None => (!installed.is_empty()).then_some(0),
        };
        if let Some(found) = found {
            return Ok(installed.swap_remove(found));
        }
        let (node, runtime) = (&self.node_name, &definition.name);
        let why = match stated.or(used) {
            Some(version) if !installed.is_empty() => {
                let others: Vec<&str> = installed.iter().map(|it| it.version.as_str()).collect();
                format!(
                    "node {node} no longer has version {version} of runtime {runtime}, only {}: install \
                     it there again, or give the agent another version",
                    others.join(", ")
                )
            }
            _ => format!("node {node} cannot run runtime {runtime}: {}", missing.join("; ")),
        };
        Err(Refusal { fault: Fault::Node, ..fatal(why) })
    }

    /// Returns the version of its runtime that an agent's process runs, if that is clear.
    pub fn running_version(&self, assignment: &Assignment, process: u32) -> Option<String> {
        let stated = assignment.spec.as_ref().map(|spec| spec.version.clone());
        let stated = stated.filter(|version| !version.is_empty());
        stated.or_else(|| self.runtimes.running(self.definition(assignment).ok()?, process))
    }

    /// Returns the values for the templates of an agent's runtime.
    pub fn variables(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        home: &Path,
        installed: Option<&Installed>,
    ) -> Variables {
        let block = block(assignment);
        Variables::node(installed.map_or(self.runtimes.variables(), |it| &it.variables))
            .with("home", home.display().to_string())
            .with("fleet", id.fleet.as_str())
            .with("agent", id.agent.as_str())
            .with("token", &assignment.token)
            .with("entry_url", format!("http://127.0.0.1:{}", self.entry_port))
            .with("entry_key", models::entry_key(assignment))
            .with("secrets", secrets_file(assignment.uid))
            .with("node_name", self.node_name.as_str())
            .with_number("port", block.base.into())
            .with_number("port_last", block.last().into())
    }

    /// Reads the agent's settings from its assignment. Without an installed version, paths of the
    /// runtime may be missing.
    fn settings(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        installed: Option<&Installed>,
    ) -> Result<AgentSettings<'_>, Refusal> {
        let definition = self.definition(assignment)?;
        let spec = assignment.spec.clone().unwrap_or_default();
        let home = PathBuf::from(home(id));
        let variables = self.variables(id, assignment, &home, installed);
        let overlay = config_merge::combine([spec.config_json.as_str()])
            .map_err(|e| fatal(format!("config: {e}")))?;
        self.runtimes
            .check_overlay(&spec.runtime.parse().map_err(|_| fatal("no runtime"))?, &overlay)
            .map_err(|why| fatal(format!("config: {why}")))?;
        let (probe, liveness) = definition.probes(&overlay, &variables).map_err(fatal)?;
        let limits = limits(spec.limits).or(definition.limits.limits());
        let (double_run, blocked) = (definition.double_run.clone(), definition.blocked.clone());
        let texts = definition.config.as_ref().map(|it| (it.taken.clone(), it.refused.clone()));
        let (taken, refused) = texts.unwrap_or_default();
        let reload = definition.reload().map(|reload| reload.filled(&variables));
        let reload = reload.transpose().map_err(fatal)?;
        let stuck = definition.stuck.clone();
        let config = definition.config.as_ref();
        let is_locked = Directives::of(&overlay).is_ok_and(|it| it.locked);
        let shared_file = config.and_then(|config| {
            let (home, path, table) = (home.clone(), config.path.clone(), config.own.clone()?);
            Some(SharedFile {
                home,
                uid: assignment.uid,
                path,
                format: config.format,
                table,
                is_locked,
            })
        });
        let plan = Plan {
            deferred: config.map(|config| config.deferred.clone()).unwrap_or_default(),
            busy: config.map(|config| config.busy.clone()).unwrap_or_default(),
            shared_file,
            idle: definition.idle_mode(assignment),
            home,
            limits,
            probe,
            liveness,
            double_run,
            blocked,
            stuck,
            taken,
            refused,
            reload,
        };
        Ok(AgentSettings { definition, spec, variables, overlay, plan })
    }

    /// Returns the settings for a running agent. Unlike [`NodeContext::prepare`], this does not
    /// need the disk.
    pub fn plan(&self, id: &AgentId, assignment: &Assignment) -> Result<Plan, Refusal> {
        Ok(self.settings(id, assignment, None)?.plan)
    }

    /// Returns the files and ports that an agent may use beside its HOME.
    fn confinement(&self, assignment: &Assignment) -> Confinement {
        let secrets = assignment.secrets.iter().map(|_| secrets_directory(assignment.uid).into());
        let network = assignment.spec.as_ref().map_or(0, |spec| spec.network);
        Confinement {
            writable: self.writable.clone(),
            hidden: self.hidden.clone(),
            readable: secrets.chain(crate::build_plan::result(assignment)).collect(),
            ports: (block(assignment).base, block(assignment).last()),
            has_port_filter: self.has_port_filter,
            hides_sockets: !matches!(network.try_into(), Ok(Network::Unspecified | Network::All)),
        }
    }

    /// Returns the limit for the size of one file, in bytes; 0 means no limit.
    ///
    /// The agent writes its log directly, and the host shortens the log only once the log has
    /// reached its limit. The limit for files must therefore be larger.
    fn file_bytes(&self, limits: &ResourceLimits) -> u64 {
        let log_bytes = if limits.log_bytes > 0 { limits.log_bytes } else { self.log_bytes_max };
        match limits.home_bytes {
            0 => 0,
            home_bytes => home_bytes.max(FILE_BYTES_MIN).max(2 * log_bytes),
        }
    }

    /// Returns a launch with the agent's user, limits and confinement. The caller adds the program,
    /// the control groups and the lease.
    pub fn rights(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        limits: &ResourceLimits,
    ) -> LaunchSpec {
        LaunchSpec {
            groups: Vec::new(),
            processes: limits.processes,
            open_files: limits.open_files,
            file_bytes: self.file_bytes(limits),
            lease: LeaseCheck::default(),
            uid: assignment.uid,
            device_groups: self.groups_for(id),
            memory_bytes: limits.memory_bytes,
            // The name must be the same on every node, because OpenClaw's owner lease contains it.
            hostname: format!("agent-{}", assignment.uid),
            home: home(id).into(),
            directories: Vec::new(),
            files: Vec::new(),
            command: Vec::new(),
            environment: BTreeMap::new(),
            confinement: self.confinement(assignment),
            is_beside: false,
        }
    }

    /// Prepares the launch of an agent and creates its HOME. `is_refused` says that the agent
    /// refuses its present configuration file.
    pub fn prepare(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        installed: &Installed,
        is_refused: bool,
    ) -> Result<Prepared, Refusal> {
        let AgentSettings { definition, spec, variables, overlay, plan } =
            self.settings(id, assignment, Some(installed))?;
        self.check_bot(&spec, installed)?;
        let (home, limits) = (&plan.home, &plan.limits);
        let variables = variables.with("script", &definition.script);
        let fill = |text: &String| variables.fill(text).map_err(fatal);
        let mut command = if definition.command.is_empty() {
            spec.command.clone()
        } else {
            definition.filled_command(assignment, &variables, self.entry_port).map_err(fatal)?
        };
        let own_variables: BTreeMap<String, String> = spec.environment;
        let mut environment =
            self.full_environment(id, assignment, definition, &variables, own_variables)?;
        let locked = plan.shared_file.iter().filter(|file| file.is_locked);
        environment.extend(locked.flat_map(|file| file.table.locked_environment.clone()));
        if plan.idle != IdleMode::Stay {
            environment.insert("FLEET_IDLE".into(), plan.idle.as_str().into());
        }
        if plan.idle != IdleMode::Stay && self.has_swap && !command.is_empty() {
            command.splice(1..1, definition.idle.arguments.iter().cloned());
        }
        let program =
            command.first_mut().ok_or_else(|| fatal("the agent's spec has no command"))?;
        // The operator names the program of a runtime, and the agent's owner that of an agent.
        let own_path: String = expand::path(&overlay, &environment);
        let path: &str = if definition.command.is_empty() { &own_path } else { PATH };
        *program = find_program(program, path).ok_or_else(|| {
            let why = no_program(program, &self.node_name);
            // The program of a runtime may be missing only for a moment, while somebody updates it.
            let fault = if definition.command.is_empty() { Fault::Lasting } else { Fault::Node };
            Refusal { fault, ..fatal(why) }
        })?;
        command.splice(..0, runner::words(definition, &variables).map_err(fatal)?);
        make_home(home, assignment.uid).map_err(|error| home_failed(home, &error))?;
        let Rewrite { mut files, refused: refused_edits, is_same: has_same_config } =
            config_files(self, definition, &overlay, &variables, assignment, &plan, is_refused)?;
        files.extend(installed.note());
        let launch = LaunchSpec {
            directories: definition.directories.clone(),
            files,
            command,
            environment,
            ..self.rights(id, assignment, limits)
        };
        let repair = definition.repair.as_ref();
        let repair = repair.map(|repair| repair.command.iter().map(fill).collect()).transpose()?;
        let preflight = preflight(definition, &variables, installed)?;
        Ok(Prepared { launch, repair, preflight, refused_edits, has_same_config, plan })
    }

    /// Returns an agent's whole environment: what the host, its runtime and its owner set.
    fn full_environment(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        definition: &Definition,
        variables: &Variables,
        own: BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, Refusal> {
        let mut environment = self.environment(id, assignment, Path::new(&home(id)));
        for (key, value) in &definition.environment {
            own_place::add(&mut environment, key.clone(), variables.fill(value).map_err(fatal)?);
        }
        let left_out = own_place::add_own(&mut environment, own, definition);
        crate::build_plan::add_result(&mut environment, assignment);
        own_place::add_for_setup(&mut environment, assignment, &home(id));
        if !left_out.is_empty() {
            tracing::warn!(agent = %id, ?left_out, "the host sets these variables itself");
        }
        environment.extend(definition.proxy_environment(assignment, self.entry_port));
        for (key, value) in &definition.reserved_environment {
            environment.insert(key.clone(), variables.fill(value).map_err(fatal)?);
        }
        if let Some(model) = self.model_settings(assignment, variables).map_err(fatal)? {
            environment.extend(model.environment().map_err(fatal)?);
        }
        Ok(environment)
    }

    fn environment(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        home: &Path,
    ) -> BTreeMap<String, String> {
        let block = block(assignment);
        let user = format!("agent-{}", assignment.uid);
        let secrets = assignment.secrets.as_ref();
        let secrets = secrets.map(|_| ("FLEET_SECRETS", secrets_file(assignment.uid)));
        [
            ("PATH", PATH.to_owned()),
            ("HOME", home.display().to_string()),
            ("USER", user.clone()),
            ("LOGNAME", user),
            // Set only `LC_CTYPE`. `LANG` would load all locale categories, which takes a fifth of
            // a small program's start time.
            ("LC_CTYPE", "C.UTF-8".to_owned()),
            // Python would hold back 8 KiB of its output, because the log is no terminal.
            ("PYTHONUNBUFFERED", "1".to_owned()),
            ("FLEET_CLUSTER", self.cluster.to_string()),
            ("FLEET_NODE", self.node.to_string()),
            ("FLEET_NODE_NAME", self.node_name.to_string()),
            ("FLEET_NAME", id.fleet.to_string()),
            ("FLEET_AGENT", id.agent.to_string()),
            ("FLEET_GENERATION", assignment.generation.to_string()),
            ("FLEET_TOKEN", assignment.token.clone()),
            ("PORT_BASE", block.base.to_string()),
            ("PORT_COUNT", block.size.to_string()),
        ]
        .into_iter()
        .chain(secrets)
        .chain(models::environment(assignment, self.entry_port))
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
    }
}

/// Returns the check of an agent's state by an installed version.
fn preflight(
    definition: &Definition,
    variables: &Variables,
    installed: &Installed,
) -> Result<Option<Preflight>, Refusal> {
    let Some(preflight) = &definition.preflight else { return Ok(None) };
    let variables = variables.clone().with("script", &preflight.script);
    let words = preflight.command.iter().map(|word| variables.fill(word).map_err(fatal));
    Ok(Some(Preflight {
        command: words.collect::<Result<_, _>>()?,
        timeout: Duration::from_secs(preflight.timeout_s),
        version: installed.version.clone(),
    }))
}

/// Returns the refusal for an error of the file system in HOME.
fn home_failed(home: &Path, error: &io::Error) -> Refusal {
    let is_full = matches!(error.kind(), StorageFull | QuotaExceeded | ReadOnlyFilesystem);
    let fault = if is_full { Fault::Node } else { Fault::Agent };
    Refusal::new(fault, format!("HOME {}: {error}", home.display()))
}

/// Returns the agent's configuration file, and the note that belongs to the file. This blocks.
fn config_files(
    node: &NodeContext,
    definition: &Definition,
    overlay: &Value,
    variables: &Variables,
    assignment: &Assignment,
    plan: &Plan,
    is_refused: bool,
) -> Result<Rewrite, Refusal> {
    let Some(config) = &definition.config else { return Ok(Rewrite::default()) };
    let (block, has_secrets) = (block(assignment), assignment.secrets.is_some());
    let mut stated = configuration(config, overlay, variables, block, has_secrets)?;
    if let Some(model) = node.model_settings(assignment, variables).map_err(fatal)? {
        model.write(&mut stated).map_err(fatal)?;
    }
    if assignment.may_delegate {
        let server = variables.fill_json(&config.delegation).map_err(fatal)?;
        config_merge::merge(&mut stated, &server);
    }
    config.format.fit(&mut stated);
    match &plan.shared_file {
        Some(file) => file
            .rewrite(config, &stated, block, is_refused)
            .map_err(|e| home_failed(&plan.home, &e)),
        None => {
            let content: String = config.format.write(&stated).map_err(fatal)?;
            let file = LaunchFile { path: config.path.clone(), content };
            Ok(Rewrite { files: vec![file], ..Rewrite::default() })
        }
    }
}

/// Returns the keys that the cluster states.
fn configuration(
    config: &ConfigFile,
    overlay: &Value,
    variables: &Variables,
    block: PortBlock,
    has_secrets: bool,
) -> Result<Value, Refusal> {
    let mut content = variables.fill_json(&config.defaults).map_err(fatal)?;
    config_merge::merge(&mut content, &directives::stripped(overlay));
    config_merge::merge(&mut content, &variables.fill_json(&config.reserved).map_err(fatal)?);
    if has_secrets {
        config_merge::merge(&mut content, &variables.fill_json(&config.secrets).map_err(fatal)?);
    }
    config.assign_ports(&mut content, block).map_err(|why| fatal(format!("config: {why}")))?;
    Ok(content)
}

/// Finds a program as a shell would, in the folders of `path`.
fn find_program(program: &str, path: &str) -> Option<String> {
    let executable = |path: &Path| {
        fs::metadata(path).is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0)
    };
    if program.contains('/') {
        return executable(Path::new(program)).then(|| program.to_owned());
    }
    // The working directory of the daemon is not the agent's.
    let folders = path.split(':').map(Path::new).filter(|folder| folder.is_absolute());
    let mut candidates = folders.map(|folder| folder.join(program));
    candidates.find(|path| executable(path)).map(|path| path.display().to_string())
}

/// Explains why a program cannot run on a node, and what to do about it.
fn no_program(program: &str, node: &NodeName) -> String {
    let path = Path::new(program);
    let named = format!("program {program:?}");
    let file: &str = program.rsplit('/').next().unwrap_or_default();
    let in_home = format!("For a file in HOME, write `env ./{file}`");
    match fs::metadata(path) {
        _ if program.contains('/') && !path.is_absolute() => {
            format!("{named} is not a whole path: write one that begins with /. {in_home}")
        }
        Ok(about) if about.is_dir() && program.contains('/') => {
            format!("{named} is a directory on node {node}")
        }
        Ok(_) if program.contains('/') => {
            format!("{named} is not executable on node {node}: `chmod +x` it there")
        }
        _ if program.contains(char::is_whitespace) => format!(
            "{named} does not exist on node {node}: write the program and each argument as a word of its \
             own, or `sh -c` before it"
        ),
        _ => format!("{named} does not exist on node {node}: it must be on every node. {in_home}"),
    }
}

/// Creates an agent's HOME, which only the agent can read. The directories above HOME belong to
/// root, so that an agent cannot redirect this with a link.
fn make_home(home: &Path, uid: u32) -> io::Result<()> {
    let above: Vec<&Path> = home.ancestors().skip(1).take(2).collect();
    for directory in above.iter().rev() {
        fs::create_dir_all(directory)?;
        allow(directory, 0o755)?;
    }
    match fs::create_dir(home) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    if !fs::symlink_metadata(home)?.is_dir() {
        return Err(io::Error::other("exists and is not a directory"));
    }
    own(home, uid)?;
    allow(home, 0o700)
}

/// Sets the mode of a directory. Does not write if the mode is right already, because every start
/// calls this.
fn allow(directory: &Path, mode: u32) -> io::Result<()> {
    if fs::metadata(directory)?.mode() & 0o7777 == mode {
        return Ok(());
    }
    fs::set_permissions(directory, fs::Permissions::from_mode(mode))
}

/// Gives `home` to `uid`. If HOME belonged to a deleted agent of the same name, its files change
/// their owner, too.
///
/// HOME itself comes last, so that an interrupted change starts again.
fn own(home: &Path, uid: u32) -> io::Result<()> {
    if fs::symlink_metadata(home)?.uid() == uid {
        return Ok(());
    }
    // Change the owner of a link itself, never of its target.
    walk(home, &mut |path| lchown(path?, Some(uid), Some(uid)))
}

/// Gives all HOMEs to root. Their uids may be assigned again, and a new agent must not own an old
/// HOME. An agent with the same name gets its HOME back at its start.
pub fn disown(homes: &Path) -> io::Result<()> {
    for home in WalkDir::new(homes).min_depth(2).max_depth(2) {
        let home = home?.into_path();
        let named = |it: io::Error| io::Error::new(it.kind(), format!("{}: {it}", home.display()));
        lchown(&home, Some(0), Some(0)).map_err(named)?;
    }
    Ok(())
}

#[cfg(test)]
mod two_nodes;

#[cfg(test)]
mod tests {
    use super::*;

    fn openclaw(config: &str, size: u16) -> Result<Value, Refusal> {
        openclaw_with(config, size, false)
    }

    fn openclaw_with(config: &str, size: u16, has_secrets: bool) -> Result<Value, Refusal> {
        let variables = BTreeMap::from([
            ("node".to_owned(), "/bin/true".to_owned()),
            ("openclaw".to_owned(), "/opt/openclaw".to_owned()),
        ]);
        let runtimes = Runtimes::load(&[], &variables).unwrap();
        let definition = runtimes.get(&"openclaw".parse().unwrap()).unwrap().clone();
        let variables = Variables::node(&variables)
            .with("home", "/h")
            .with("token", "secret")
            .with("secrets", "/s")
            .with_number("port", 20_480);
        let overlay = config_merge::combine([config]).unwrap();
        let block = PortBlock { base: 20_480, size };
        configuration(&definition.config.unwrap(), &overlay, &variables, block, has_secrets)
    }

    #[test]
    fn openclaw_json_has_what_the_gateway_needs() {
        let json = openclaw(r#"{"logging": {"level": "debug"}, "hooks": {"enabled": true}}"#, 128)
            .unwrap();
        assert_eq!(json["gateway"]["port"], 20_480);
        assert_eq!(json["gateway"]["bind"], "loopback");
        assert_eq!(json["gateway"]["auth"]["token"], "secret");
        assert_eq!(json["logging"]["file"], "/h/logs/openclaw.log");
        assert_eq!(json["logging"]["maxFileBytes"], 5_000_000);
        assert_eq!(json["logging"]["level"], "debug", "the overlay wins over defaults");
        assert_eq!(json["logging"]["consoleStyle"], "json");
        assert_eq!(json["hooks"]["enabled"], true);
    }

    #[test]
    fn openclaw_finds_the_secrets_of_its_fleet() {
        let config = r#"{"secrets": {"providers": {"mine": {"source": "env"}}}}"#;
        let providers = |has_secrets| {
            openclaw_with(config, 128, has_secrets).unwrap()["secrets"]["providers"].clone()
        };
        let mine = serde_json::json!({"source": "env"});
        let fleet = serde_json::json!({"source": "file", "path": "/s", "mode": "json"});
        assert_eq!(providers(true), serde_json::json!({"mine": mine, "fleet": fleet}));
        assert_eq!(providers(false), serde_json::json!({"mine": mine}));
    }

    #[test]
    fn browser_ports_are_moved_into_the_agents_block() {
        let profiles = r#"{"a": {"cdpPort": 18801}, "b": {"cdpUrl": "x"}, "c": {"cdpPort": 9222}}"#;
        let config = format!(r#"{{"browser": {{"profiles": {profiles}}}}}"#);
        let json = openclaw(&config, 128).unwrap();
        let profiles = &json["browser"]["profiles"];
        assert_eq!([&profiles["a"]["cdpPort"], &profiles["c"]["cdpPort"]], [20_492, 20_493]);
        assert_eq!(profiles["b"], serde_json::json!({"cdpUrl": "x"}));
        // A block of 16 ports has four for browsers, a block of 8 has none.
        assert!(openclaw(&config, 16).is_ok());
        assert!(openclaw(&config, 8).unwrap_err().why.contains("too few"));
    }

    #[test]
    fn channels_with_a_webhook_listen_on_ports_of_the_agents_block() {
        let channels = r#"{"telegram": {"webhookUrl": "https://example.com"}, "msteams": {}}"#;
        let config = format!(r#"{{"channels": {channels}}}"#);
        let json = openclaw(&config, 128).unwrap();
        assert_eq!(json["channels"]["telegram"]["webhookPort"], 20_480 + 111);
        assert_eq!(json["channels"]["msteams"]["webhook"]["port"], 20_480 + 112);
        assert_eq!(json["channels"]["feishu"], Value::Null);
        let polling = openclaw(r#"{"channels": {"telegram": {"enabled": true}}}"#, 128).unwrap();
        assert_eq!(polling["channels"]["telegram"], serde_json::json!({"enabled": true}));
    }

    #[test]
    fn each_account_has_a_port_of_its_own_on_loopback() {
        let bot = serde_json::json!({"webhookUrl": "https://example.com", "webhookHost": "::"});
        let telegram = serde_json::json!({"accounts": {"a": bot, "b": {}, "c": bot}});
        let channels = serde_json::json!({"telegram": telegram, "nextcloud-talk": {}});
        let json = openclaw(&format!(r#"{{"channels": {channels}}}"#), 128).unwrap();
        let bots = &json["channels"]["telegram"]["accounts"];
        assert_eq!([&bots["a"]["webhookPort"], &bots["c"]["webhookPort"]], [20_591, 20_595]);
        assert_eq!(bots["b"], serde_json::json!({}));
        assert_eq!(bots["a"]["webhookHost"], "127.0.0.1");
        assert_eq!(json["channels"]["nextcloud-talk"]["webhookHost"], "127.0.0.1");
    }

    #[test]
    fn a_missing_program_is_reported_with_advice() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("run.sh");
        fs::write(&script, "#!/bin/sh\n").unwrap();
        let node: NodeName = "n2".parse().unwrap();
        let table = [
            (script.to_str().unwrap(), "not executable on node n2: `chmod +x` it"),
            (dir.path().to_str().unwrap(), "is a directory on node n2"),
            ("./run.sh", "write one that begins with /"),
            ("./run.sh", "For a file in HOME, write `env ./run.sh`"),
            ("/var/lib/fleets/f/a/run.sh", "For a file in HOME, write `env ./run.sh`"),
            ("echo hello; date", "each argument as a word of its own"),
            ("/nonexistent/program", "does not exist on node n2"),
            ("no-such-program", "does not exist on node n2"),
        ];
        for (program, expected) in table {
            assert_eq!(find_program(program, PATH), None, "{program}");
            let why = no_program(program, &node);
            assert!(why.contains(expected), "{program}: {why}");
        }
    }
}
