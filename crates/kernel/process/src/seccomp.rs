//! Denies system calls to agents with seccomp filters.

use std::{collections::BTreeMap, io, mem::offset_of};

use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, apply_filter, sock_filter,
};

/// System calls that no agent needs, because they change what all processes share, inspect other
/// processes, or reach rarely used parts of the kernel. Docker's default profile denies the same
/// calls to processes without capabilities. <https://docs.docker.com/engine/security/seccomp/>
const DENIED: &[i64] = &[
    libc::SYS_acct,
    libc::SYS_add_key,
    libc::SYS_bpf,
    libc::SYS_clock_adjtime,
    libc::SYS_clock_settime,
    libc::SYS_delete_module,
    libc::SYS_finit_module,
    libc::SYS_fsconfig,
    libc::SYS_fsmount,
    libc::SYS_fsopen,
    libc::SYS_fspick,
    libc::SYS_init_module,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
    libc::SYS_io_uring_setup,
    libc::SYS_kcmp,
    libc::SYS_kexec_file_load,
    libc::SYS_kexec_load,
    libc::SYS_keyctl,
    libc::SYS_mount,
    libc::SYS_mount_setattr,
    libc::SYS_move_mount,
    libc::SYS_move_pages,
    libc::SYS_name_to_handle_at,
    libc::SYS_open_by_handle_at,
    libc::SYS_open_tree,
    libc::SYS_perf_event_open,
    libc::SYS_pivot_root,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_ptrace,
    libc::SYS_quotactl,
    libc::SYS_reboot,
    libc::SYS_request_key,
    libc::SYS_setns,
    libc::SYS_settimeofday,
    libc::SYS_swapoff,
    libc::SYS_swapon,
    libc::SYS_syslog,
    libc::SYS_umount2,
    libc::SYS_unshare,
    libc::SYS_userfaultfd,
    libc::SYS_vhangup,
];

/// Flags of `clone` that create namespaces.
const NAMESPACES: &[i32] = &[
    libc::CLONE_NEWNS,
    libc::CLONE_NEWCGROUP,
    libc::CLONE_NEWUTS,
    libc::CLONE_NEWIPC,
    libc::CLONE_NEWUSER,
    libc::CLONE_NEWPID,
    libc::CLONE_NEWNET,
];
/// Socket families that agents may not use. `AF_ALG` reaches into the kernel, and `AF_VSOCK` leaves
/// the machine without passing its network. `AF_SMC` falls back to TCP where Landlock does not
/// check it.
const FAMILIES: &[i32] = &[libc::AF_ALG, libc::AF_VSOCK, AF_SMC];
/// From `linux/socket.h`.
const AF_SMC: i32 = 43;
/// Protocols that agents may not use: multipath TCP and SMC. Landlock does not treat them as TCP
/// and would let them bind any port, although TCP clients can connect to them.
const PROTOCOLS: &[i32] = &[libc::IPPROTO_MPTCP, IPPROTO_SMC];
/// From `linux/in.h`.
const IPPROTO_SMC: i32 = 256;

pub(crate) fn when(
    argument: u8,
    operator: SeccompCmpOp,
    value: i32,
) -> Result<SeccompRule, seccompiler::Error> {
    let value = u64::from(value.cast_unsigned());
    let condition = SeccompCondition::new(argument, SeccompCmpArgLen::Dword, operator, value)?;
    Ok(SeccompRule::new(vec![condition])?)
}

/// Builds a filter that denies system calls: those without a rule always, and the others when their
/// arguments match a rule. They fail with `errno`, and seem to succeed if that is 0.
pub(crate) fn filter(
    denied: BTreeMap<i64, Vec<SeccompRule>>,
    errno: i32,
) -> Result<BpfProgram, seccompiler::Error> {
    let answer = SeccompAction::Errno(errno.cast_unsigned());
    let arch = std::env::consts::ARCH.try_into()?;
    Ok(SeccompFilter::new(denied, SeccompAction::Allow, answer, arch)?.try_into()?)
}

/// First system call number of the x32 convention, which offers the same calls under numbers of its
/// own.
const X32: u32 = 0x4000_0000;

/// Builds the start of a filter, which returns `ENOSYS` for two groups of system calls:
///
/// - `clone3`, because its flags are in memory, which a filter cannot read. Libraries fall back to
///   `clone`.
/// - All calls from the number `first` on, such as those of the x32 convention.
///
/// [`filter`] can neither return a second error nor compare ranges, so these are plain instructions
/// of the BSD packet filter. `if_so` and `if_not` are the numbers of instructions to skip.
pub(crate) fn unknown(first: u32) -> io::Result<BpfProgram> {
    let step = |code: u32, if_so, if_not, value| {
        let code = u16::try_from(code).map_err(io::Error::other)?;
        io::Result::Ok(sock_filter { code, jt: if_so, jf: if_not, k: value })
    };
    let number = u32::try_from(offset_of!(libc::seccomp_data, nr)).map_err(io::Error::other)?;
    let clone3 = u32::try_from(libc::SYS_clone3).map_err(io::Error::other)?;
    let enosys = libc::SECCOMP_RET_ERRNO | libc::ENOSYS.cast_unsigned();
    Ok(vec![
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, number)?,
        step(libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K, 1, 0, first)?,
        step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, clone3)?,
        step(libc::BPF_RET | libc::BPF_K, 0, 0, enosys)?,
    ])
}

/// Builds the filter for [`DENIED`], and for calls that only some arguments make harmful.
fn harmful() -> Result<BpfProgram, seccompiler::Error> {
    let namespaces = NAMESPACES.iter().map(|flag| {
        let bits = SeccompCmpOp::MaskedEq(u64::from(flag.cast_unsigned()));
        when(0, bits, *flag)
    });
    let families = FAMILIES.iter().map(|family| when(0, SeccompCmpOp::Eq, *family));
    let protocols = PROTOCOLS.iter().map(|protocol| when(2, SeccompCmpOp::Eq, *protocol));
    let mut denied: BTreeMap<_, _> = DENIED.iter().map(|call| (*call, Vec::new())).collect();
    denied.insert(libc::SYS_clone, namespaces.collect::<Result<_, _>>()?);
    denied.insert(libc::SYS_socket, families.chain(protocols).collect::<Result<_, _>>()?);
    filter(denied, libc::EPERM)
}

/// Builds the filter for agents. It is one program, because the kernel compiles each at every start.
pub(crate) fn denied() -> io::Result<[BpfProgram; 1]> {
    Ok([[unknown(X32)?, harmful().map_err(io::Error::other)?].concat()])
}

/// Installs filters for this process and every program it executes. A call is allowed if all
/// filters allow it.
pub(crate) fn deny(filters: &[BpfProgram]) -> io::Result<()> {
    filters.iter().try_for_each(|filter| apply_filter(filter)).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the answer of the first filter that denies a call, or that all filters allow the
    /// call.
    fn answered(filters: &[BpfProgram], number: i64, arguments: [u32; 3]) -> u32 {
        let mut answers = filters.iter().map(|filter| answer(filter, number, arguments));
        answers.find(|it| *it != libc::SECCOMP_RET_ALLOW).unwrap_or(libc::SECCOMP_RET_ALLOW)
    }

    /// Runs a filter in a small interpreter and returns its answer.
    fn answer(filter: &BpfProgram, number: i64, arguments: [u32; 3]) -> u32 {
        let arch = match std::env::consts::ARCH {
            "aarch64" => 0xc000_00b7,
            _ => 0xc000_003e,
        };
        let number = u32::try_from(number).unwrap();
        let [first, second, third] = arguments;
        // The layout of `seccomp_data`: call number, architecture, instruction pointer, arguments.
        let data = [number, arch, 0, 0, first, 0, second, 0, third, 0];
        let (mut at, mut value) = (0, 0);
        loop {
            let sock_filter { code, jt, jf, k } = filter[at];
            at += 1;
            let holds = match u32::from(code) {
                0x20 => {
                    value = data[k as usize / 4];
                    continue;
                }
                0x54 => {
                    value &= k;
                    continue;
                }
                0x05 => {
                    at += k as usize;
                    continue;
                }
                0x06 => return k,
                0x15 => value == k,
                0x25 => value > k,
                0x35 => value >= k,
                other => panic!("step {other:#x}"),
            };
            at += usize::from(if holds { jt } else { jf });
        }
    }

    #[test]
    fn every_call_of_the_list_is_denied_and_no_other() {
        let calls = denied().unwrap();
        let error = |errno: i32| libc::SECCOMP_RET_ERRNO | errno.cast_unsigned();
        let eperm = error(libc::EPERM);
        for number in 0..600 {
            let expected = match number {
                libc::SYS_clone3 => error(libc::ENOSYS),
                _ if DENIED.contains(&number) => eperm,
                _ => libc::SECCOMP_RET_ALLOW,
            };
            assert_eq!(answered(&calls, number, [0; 3]), expected, "call {number}");
        }
        let new_user = libc::CLONE_NEWUSER.cast_unsigned();
        assert_eq!(answered(&calls, libc::SYS_clone, [new_user, 0, 0]), eperm);
        assert_eq!(answered(&calls, libc::SYS_socket, [2, 1, 262]), eperm);
        assert_eq!(answered(&calls, libc::SYS_socket, [2, 1, 6]), libc::SECCOMP_RET_ALLOW);
        let x32 = i64::from(X32) + libc::SYS_getpid;
        assert_eq!(answered(&calls, x32, [0; 3]), error(libc::ENOSYS));
    }
}
