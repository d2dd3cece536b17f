//! Takes from a guest's command all rights of its agent but those of an [`Order`].

use std::{env, fs, io, path::Path};

use landlock::{
    Access, AccessFs, AccessNet, CompatLevel, Compatible, Ruleset, RulesetAttr, RulesetCreated,
    Scope,
};
use nix::{
    sys::{
        prctl,
        resource::{Resource, getrlimit, setrlimit},
        signal::Signal,
        stat::{Mode, umask},
    },
    unistd::{dup2_stderr, dup2_stdin},
};
use seccompiler::BpfProgram;

use super::{Order, calls};
use crate::{
    launch::{self, bound},
    memory_watch::FIRST_VICTIM,
    sandbox::{LANDLOCK, allow},
    seccomp,
};

/// Most open files of each process. Pipes take memory that no measurement shows.
const OPEN_FILES_MAX: u32 = 128;
/// Most processes of the agent's user while a command forks, so that the gateway can still fork.
const USER_PROCESSES_MAX: u64 = 512;
const DEVICES: [&str; 3] = ["/dev/zero", "/dev/random", "/dev/urandom"];
const NULL: &str = "/dev/null";

/// The restrictions of one command.
pub(super) struct Rights {
    ruleset: RulesetCreated,
    filters: Vec<BpfProgram>,
}

impl Rights {
    /// Fails on a kernel that lacks a rule.
    pub(super) fn new(order: &Order) -> io::Result<Self> {
        let ruleset = Ruleset::default()
            .set_compatibility(CompatLevel::HardRequirement)
            .handle_access(AccessFs::from_all(LANDLOCK))
            .and_then(|it| it.handle_access(AccessNet::BindTcp | AccessNet::ConnectTcp))
            .and_then(|it| it.scope(Scope::from_all(LANDLOCK)))
            .and_then(Ruleset::create)
            .map_err(|why| io::Error::other(format!("needs Linux 6.12 with Landlock: {why}")))?;
        let read = AccessFs::from_read(LANDLOCK);
        let write = AccessFs::WriteFile | AccessFs::Truncate;
        let make = AccessFs::MakeReg | AccessFs::MakeDir | AccessFs::Refer;
        // Without links and pipes, nothing in the folder can mislead or block the gateway.
        let own = read | write | make | AccessFs::RemoveFile | AccessFs::RemoveDir;
        let readable = order.readable.iter().map(|it| it.as_path()).chain(DEVICES.map(Path::new));
        let writable = [(order.folder.as_path(), own), (Path::new(NULL), read | write)];
        let ruleset = allow(ruleset, readable.map(|path| (path, read)).chain(writable))?;
        Ok(Self { ruleset, filters: calls::filters()? })
    }

    /// Restricts this process, and makes it the leader of a process group.
    pub(super) fn take(self, order: &Order) -> io::Result<()> {
        dup2_stdin(fs::File::open(NULL)?)?;
        dup2_stderr(io::stdout())?;
        launch::detach()?;
        prctl::set_pdeathsig(Signal::SIGKILL)?;
        fs::write("/proc/self/oom_score_adj", FIRST_VICTIM)?;
        rustix::process::nice(order.niceness.into())?;
        env::set_current_dir(&order.folder)?;
        umask(Mode::from_bits_truncate(0o077));
        // An agent has no capabilities, but a gateway outside a node may have some.
        for set in [caps::CapSet::Effective, caps::CapSet::Permitted] {
            caps::clear(None, set).map_err(io::Error::other)?;
        }
        self.ruleset.restrict_self().map_err(io::Error::other)?;
        let processes: u64 = USER_PROCESSES_MAX.min(getrlimit(Resource::RLIMIT_NPROC)?.1 / 2);
        setrlimit(Resource::RLIMIT_NPROC, processes, processes)?;
        setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
        bound(Resource::RLIMIT_NOFILE, OPEN_FILES_MAX)?;
        bound(Resource::RLIMIT_DATA, order.memory_bytes)?;
        bound(Resource::RLIMIT_FSIZE, order.disk_bytes)?;
        // This ends a busy process even if somebody has killed the watcher.
        bound(Resource::RLIMIT_CPU, order.seconds.saturating_mul(2))?;
        seccomp::deny(&self.filters)
    }
}
