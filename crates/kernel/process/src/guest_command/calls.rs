//! Denies a guest's command the system calls that Landlock does not check.
//!
//! The command has the gateway's uid. So it could change the gateway's limits and the modes of the
//! bot's files, watch the bot's folders, and hide its own memory and files from the watcher.

use std::{collections::BTreeMap, io};

use seccompiler::{
    BpfProgram, SeccompCmpArgLen,
    SeccompCmpOp::{self, Eq, Gt, Lt, MaskedEq, Ne},
    SeccompCondition, SeccompRule,
};

use crate::seccomp::{self, filter, unknown, when};

type Calls = BTreeMap<i64, Vec<SeccompRule>>;

/// The calls from this number on came with Linux 5.1 or later, and programs work without them.
/// All are denied, so that no new kernel adds a way out.
const FIRST_NEW: u32 = 424;

const DENIED: &[i64] = &[
    libc::SYS_bind,
    libc::SYS_connect,
    libc::SYS_fanotify_init,
    libc::SYS_inotify_add_watch,
    libc::SYS_memfd_create,
    libc::SYS_mknodat,
    libc::SYS_mq_open,
    libc::SYS_mq_unlink,
    libc::SYS_msgctl,
    libc::SYS_msgget,
    libc::SYS_msgrcv,
    libc::SYS_msgsnd,
    libc::SYS_semctl,
    libc::SYS_semget,
    libc::SYS_semop,
    libc::SYS_semtimedop,
    libc::SYS_shmat,
    libc::SYS_shmctl,
    libc::SYS_shmget,
    libc::SYS_socket,
];

/// Programs have another way if a file system lacks one of these calls.
const UNSUPPORTED: &[i64] = &[
    libc::SYS_fallocate,
    libc::SYS_fremovexattr,
    libc::SYS_fsetxattr,
    libc::SYS_lremovexattr,
    libc::SYS_lsetxattr,
    libc::SYS_removexattr,
    libc::SYS_setxattr,
];

/// These calls succeed without an effect, because `tar` and `shutil.copy` fail with their errors.
const IGNORED: &[i64] = &[
    libc::SYS_fchmod,
    libc::SYS_fchmodat,
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_ioprio_set,
    libc::SYS_sched_setaffinity,
    libc::SYS_sched_setattr,
    libc::SYS_sched_setparam,
    libc::SYS_sched_setscheduler,
    libc::SYS_setpgid,
    libc::SYS_setpriority,
    libc::SYS_setsid,
    libc::SYS_setsockopt,
    libc::SYS_sync,
    libc::SYS_syncfs,
    libc::SYS_utimensat,
];

/// From `linux/fcntl.h`.
const F_NOTIFY: i32 = 1026;
/// The requests of `ioctl` for terminals, pipes and descriptors. Others change file systems.
const PLAIN_REQUESTS: (i32, i32) = (0x5400, 0x54ff);
/// The bit of `O_TMPFILE` that `O_DIRECTORY` lacks.
const UNNAMED: i32 = libc::O_TMPFILE & !libc::O_DIRECTORY;
/// The bits of a mode for the owner: read, write and execute.
const OF_OWNER: [i32; 3] = [0o400, 0o200, 0o100];

fn always(calls: &[i64]) -> Calls {
    calls.iter().map(|call| (*call, Vec::new())).collect()
}

fn bits(mask: i32) -> SeccompCmpOp {
    MaskedEq(u64::from(mask.cast_unsigned()))
}

/// Matches the creation of a file that its owner cannot read. The mode follows the `flags`.
/// `/proc` would hide the process of such a program.
fn unreadable_file(flags: u8) -> Result<Vec<SeccompRule>, seccompiler::Error> {
    let rule = |flag: i32| -> Result<SeccompRule, seccompiler::Error> {
        let (size, value) = (SeccompCmpArgLen::Dword, u64::from(flag.cast_unsigned()));
        let creates = SeccompCondition::new(flags, size.clone(), bits(flag), value)?;
        let closes = SeccompCondition::new(flags + 1, size, bits(OF_OWNER[0]), 0)?;
        Ok(SeccompRule::new(vec![creates, closes])?)
    };
    [libc::O_CREAT, UNNAMED].into_iter().map(rule).collect()
}

/// Matches the creation of a folder that its owner cannot measure or empty.
fn closed_folder(mode: u8) -> Result<Vec<SeccompRule>, seccompiler::Error> {
    OF_OWNER.into_iter().map(|bit| when(mode, bits(bit), 0)).collect()
}

fn build() -> Result<[BpfProgram; 3], seccompiler::Error> {
    let [mut denied, mut unsupported, mut ignored] = [DENIED, UNSUPPORTED, IGNORED].map(always);
    denied.insert(libc::SYS_openat, unreadable_file(2)?);
    denied.insert(libc::SYS_mkdirat, closed_folder(2)?);
    denied.insert(libc::SYS_prlimit64, vec![when(0, Ne, 0)?]);
    denied.insert(libc::SYS_fcntl, vec![when(1, Eq, libc::F_SETLEASE)?, when(1, Eq, F_NOTIFY)?]);
    // Shared memory can outlast its pages in every process.
    let shared: i32 = libc::MAP_SHARED | libc::MAP_ANONYMOUS;
    denied.insert(libc::SYS_mmap, vec![when(3, bits(shared), shared)?]);
    // A pair for datagrams can send to any path. The mask matches `SOCK_RAW`, too.
    let datagrams = when(1, bits(libc::SOCK_DGRAM), libc::SOCK_DGRAM)?;
    denied.insert(libc::SYS_socketpair, vec![when(0, Ne, libc::AF_UNIX)?, datagrams]);
    let (first, last) = PLAIN_REQUESTS;
    unsupported.insert(libc::SYS_ioctl, vec![when(1, Lt, first)?, when(1, Gt, last)?]);
    ignored.insert(libc::SYS_prctl, vec![when(0, Eq, libc::PR_SET_DUMPABLE)?]);
    let closing = OF_OWNER.into_iter().map(|bit| when(0, bits(bit), bit));
    ignored.insert(libc::SYS_umask, closing.collect::<Result<_, _>>()?);
    // Later architectures lack these older forms.
    #[cfg(target_arch = "x86_64")]
    {
        denied.insert(libc::SYS_open, unreadable_file(1)?);
        denied.insert(libc::SYS_creat, vec![when(1, bits(OF_OWNER[0]), 0)?]);
        denied.insert(libc::SYS_mkdir, closed_folder(1)?);
        denied.insert(libc::SYS_mknod, Vec::new());
        ignored.extend(always(&[libc::SYS_chmod, libc::SYS_chown, libc::SYS_lchown]));
        ignored.extend(always(&[libc::SYS_utime, libc::SYS_utimes, libc::SYS_futimesat]));
    }
    Ok([filter(denied, libc::EPERM)?, filter(unsupported, libc::EOPNOTSUPP)?, filter(ignored, 0)?])
}

/// Builds the filters for a command, with those of its agent.
pub(super) fn filters() -> io::Result<Vec<BpfProgram>> {
    let [denied, unsupported, ignored] = build().map_err(io::Error::other)?;
    let [of_agent] = seccomp::denied()?;
    Ok(vec![of_agent, [unknown(FIRST_NEW)?, denied].concat(), unsupported, ignored])
}
