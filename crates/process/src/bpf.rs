//! Loads small eBPF programs, and attaches them to control groups.
#![allow(unsafe_code, reason = "no library loads a program that is not in a file of its own")]

use std::{
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd},
};

use crate::Group;

/// Commands from `linux/bpf.h`.
const PROG_LOAD: libc::c_int = 5;
const PROG_ATTACH: libc::c_int = 8;
const PROG_DETACH: libc::c_int = 9;

/// One eBPF instruction. <https://docs.kernel.org/bpf/standardization/instruction-set.html>
#[repr(C)]
pub(crate) struct Instruction {
    code: u8,
    /// Destination register in the lower half and source register in the upper half, as
    /// little-endian machines expect them. A big-endian kernel refuses the program.
    registers: u8,
    offset: i16,
    constant: i32,
}

pub(crate) const fn instruction(
    code: u8,
    to: u8,
    from: u8,
    offset: i16,
    constant: i32,
) -> Instruction {
    Instruction { code, registers: to | from << 4, offset, constant }
}

/// Arguments of the commands. Each struct has the first fields of the kernel's `bpf_attr` union.
#[repr(C)]
struct ProgLoad {
    kind: u32,
    instructions: u32,
    at: u64,
    license: u64,
    log: [u32; 4],
    kernel: u32,
    flags: u32,
    name: [u8; 16],
    interface: u32,
    attached: u32,
}

#[repr(C)]
struct ProgAttach {
    group: u32,
    program: u32,
    attached: u32,
    flags: u32,
}

/// Makes the system call `bpf`.
///
/// # Safety
/// `Given` must have the layout that `command` expects, and the addresses in it must stay valid
/// during the call.
pub(crate) unsafe fn bpf<Given>(command: libc::c_int, given: &Given) -> io::Result<RawFd> {
    // SAFETY: the caller guarantees layout and addresses. The kernel reads only as many bytes as we
    // name.
    let answer = unsafe {
        libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(given), size_of::<Given>())
    };
    if answer < 0 {
        return Err(io::Error::last_os_error());
    }
    RawFd::try_from(answer).map_err(io::Error::other)
}

pub(crate) fn number(fd: impl AsFd) -> u32 {
    fd.as_fd().as_raw_fd().cast_unsigned()
}

/// A place at which the kernel runs a program of a control group.
#[derive(Clone, Copy)]
pub(crate) struct Hook {
    /// Type of the program, from `linux/bpf.h`.
    pub(crate) kind: u32,
    /// Type of the attachment, from `linux/bpf.h`.
    pub(crate) attached: u32,
}

impl Hook {
    /// Loads a program for this hook.
    pub(crate) fn load(self, name: [u8; 16], instructions: &[Instruction]) -> io::Result<OwnedFd> {
        let load = ProgLoad {
            kind: self.kind,
            instructions: u32::try_from(instructions.len()).map_err(io::Error::other)?,
            at: instructions.as_ptr() as u64,
            license: c"Apache-2.0".as_ptr() as u64,
            log: [0; 4],
            kernel: 0,
            flags: 0,
            name,
            interface: 0,
            attached: self.attached,
        };
        // SAFETY: the struct has the kernel's layout. Instructions and license outlive the call,
        // and nobody else owns the new descriptor.
        Ok(unsafe { OwnedFd::from_raw_fd(bpf(PROG_LOAD, &load)?) })
    }

    fn command(self, command: libc::c_int, group: &Group, program: u32) -> io::Result<()> {
        let group = File::open(group.path())?;
        let given =
            ProgAttach { group: number(&group), program, attached: self.attached, flags: 0 };
        // SAFETY: the struct has the kernel's layout.
        unsafe { bpf(command, &given) }.map(drop)
    }

    /// Attaches a program to a group, in place of the group's previous program at this hook.
    pub(crate) fn attach(self, program: &OwnedFd, group: &Group) -> io::Result<()> {
        self.command(PROG_ATTACH, group, number(program))
    }

    /// Removes the program of a group at this hook. A group without a program is no error.
    pub(crate) fn detach(self, group: &Group) -> io::Result<()> {
        // The kernel ignores the program's number and detaches the only program of the group.
        match self.command(PROG_DETACH, group, u32::MAX) {
            // The group has no program, or the kernel does not support such programs.
            Err(e)
                if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::EINVAL | libc::ENOSYS)) =>
            {
                Ok(())
            }
            done => done,
        }
    }
}
