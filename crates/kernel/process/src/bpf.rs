//! Loads small eBPF programs, attaches them to control groups, and fills their maps.
#![allow(unsafe_code, reason = "no library loads a program that is not in a file of its own")]

use std::{
    fs::File,
    io,
    marker::PhantomData,
    os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd},
};

use crate::Group;

/// Commands from `linux/bpf.h`.
const MAP_CREATE: libc::c_int = 0;
const MAP_UPDATE: libc::c_int = 2;
const MAP_DELETE: libc::c_int = 3;
const PROG_LOAD: libc::c_int = 5;
const PROG_ATTACH: libc::c_int = 8;
const PROG_DETACH: libc::c_int = 9;
const PROG_GET_FD_BY_ID: libc::c_int = 13;
const PROG_QUERY: libc::c_int = 16;
/// Types of maps, and flags, from `linux/bpf.h`.
const MAP_HASH: u32 = 1;
const MAP_ARRAY: u32 = 2;
const NO_PREALLOC: u32 = 1;
const ALLOW_MULTI: u32 = 2;
const REPLACE: u32 = 4;
/// Most programs that the kernel attaches to one hook of a group.
const PROGRAMS_MAX: u32 = 64;

/// Checks each packet that a socket of the group receives.
pub(crate) const INGRESS: Hook = Hook { kind: 8, attached: 0 };
/// Checks each packet that a socket of the group sends.
pub(crate) const EGRESS: Hook = Hook { kind: 8, attached: 1 };
/// The hooks for `bind` of IPv4 and IPv6.
pub(crate) const BIND_HOOKS: [Hook; 2] =
    [Hook { kind: 18, attached: 8 }, Hook { kind: 18, attached: 9 }];

/// One eBPF instruction. <https://docs.kernel.org/bpf/standardization/instruction-set.html>
#[repr(C)]
pub(crate) struct Instruction {
    code: u8,
    /// Destination register in the lower half and source register in the upper half, as
    /// little-endian machines expect them. A big-endian kernel refuses the program.
    registers: u8,
    pub(crate) offset: i16,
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

/// Returns instructions that end the program with a decision.
pub(crate) fn answer(is_allowed: bool) -> [Instruction; 2] {
    [instruction(0xb7, 0, 0, 0, is_allowed.into()), instruction(0x95, 0, 0, 0, 0)]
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
    replaced: u32,
}

#[repr(C)]
#[derive(Default)]
struct ProgQuery {
    group: u32,
    attached: u32,
    flags: [u32; 2],
    ids: u64,
    count: u32,
    /// Room for the fields that newer kernels write.
    later: [u32; 9],
}

#[repr(C)]
struct MapCreate {
    kind: u32,
    key_bytes: u32,
    value_bytes: u32,
    entries: u32,
    flags: u32,
}

#[repr(C)]
struct MapEntry {
    map: u32,
    padding: u32,
    key: u64,
    value: u64,
}

/// Makes the system call `bpf`.
///
/// # Safety
/// `Given` must have the layout that `command` expects, and the addresses in it must stay valid
/// during the call.
unsafe fn bpf<Given>(command: libc::c_int, mut given: Given) -> io::Result<RawFd> {
    // SAFETY: the caller guarantees layout and addresses. The kernel reads only as many bytes as we
    // name.
    let answer =
        unsafe { libc::syscall(libc::SYS_bpf, command, &raw mut given, size_of::<Given>()) };
    if answer < 0 {
        return Err(io::Error::last_os_error());
    }
    RawFd::try_from(answer).map_err(io::Error::other)
}

fn number(fd: impl AsFd) -> u32 {
    fd.as_fd().as_raw_fd().cast_unsigned()
}

/// A table that programs read, with numbers as keys. `Value` must have no padding.
#[derive(Debug)]
pub(crate) struct Map<Value>(OwnedFd, PhantomData<Value>);

impl<Value> Map<Value> {
    /// Creates a map whose only key is 0.
    pub(crate) fn single() -> io::Result<Self> {
        Self::new(MAP_ARRAY, 1, 0)
    }

    /// Creates an empty map that grows up to this number of entries.
    pub(crate) fn hash(entries: u32) -> io::Result<Self> {
        Self::new(MAP_HASH, entries, NO_PREALLOC)
    }

    fn new(kind: u32, entries: u32, flags: u32) -> io::Result<Self> {
        let value_bytes: u32 = u32::try_from(size_of::<Value>()).map_err(io::Error::other)?;
        let create: MapCreate = MapCreate { kind, key_bytes: 4, value_bytes, entries, flags };
        // SAFETY: the struct has the kernel's layout, and nobody else owns the new descriptor.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(bpf(MAP_CREATE, create)?) }, PhantomData))
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    pub(crate) fn set(&self, key: u32, value: &Value) -> io::Result<()> {
        self.command(MAP_UPDATE, key, Some(value))
    }

    pub(crate) fn remove(&self, key: u32) -> io::Result<()> {
        self.command(MAP_DELETE, key, None)
    }

    fn command(&self, command: libc::c_int, key: u32, value: Option<&Value>) -> io::Result<()> {
        let entry: MapEntry = MapEntry {
            map: number(&self.0),
            padding: 0,
            key: std::ptr::from_ref(&key) as u64,
            value: value.map_or(0, |value| std::ptr::from_ref(value) as u64),
        };
        // SAFETY: the struct has the kernel's layout, and key and value have the sizes that the map
        // was created with.
        unsafe { bpf(command, entry) }.map(drop)
    }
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
        Ok(unsafe { OwnedFd::from_raw_fd(bpf(PROG_LOAD, load)?) })
    }

    fn command(self, command: libc::c_int, group: &Group, program: u32) -> io::Result<()> {
        let group = File::open(group.path())?;
        let given = ProgAttach {
            group: number(&group),
            program,
            attached: self.attached,
            flags: 0,
            replaced: 0,
        };
        // SAFETY: the struct has the kernel's layout.
        unsafe { bpf(command, given) }.map(drop)
    }

    /// Attaches a program to a group, in place of the group's previous program at this hook.
    pub(crate) fn attach(self, program: &OwnedFd, group: &Group) -> io::Result<()> {
        self.command(PROG_ATTACH, group, number(program))
    }

    /// Does the same as [`Hook::attach`], but lets the groups below have programs of their own at
    /// this hook. The kernel then runs both programs.
    pub(crate) fn attach_above_others(self, program: &OwnedFd, group: &Group) -> io::Result<()> {
        let group: File = File::open(group.path())?;
        let previous: Option<OwnedFd> = self.first_program(&group)?;
        let attach: ProgAttach = ProgAttach {
            group: number(&group),
            program: number(program),
            attached: self.attached,
            flags: if previous.is_some() { ALLOW_MULTI | REPLACE } else { ALLOW_MULTI },
            replaced: previous.as_ref().map_or(0, number),
        };
        // SAFETY: the struct has the kernel's layout.
        unsafe { bpf(PROG_ATTACH, attach) }.map(drop)
    }

    fn first_program(self, group: &File) -> io::Result<Option<OwnedFd>> {
        let mut ids: Vec<u32> = vec![0; PROGRAMS_MAX as usize];
        let query: ProgQuery = ProgQuery {
            group: number(group),
            attached: self.attached,
            ids: ids.as_mut_ptr() as u64,
            count: PROGRAMS_MAX,
            ..ProgQuery::default()
        };
        // SAFETY: the struct has the kernel's layout, and `ids` has room for `count` numbers.
        unsafe { bpf(PROG_QUERY, query) }?;
        if ids[0] == 0 {
            return Ok(None);
        }
        // SAFETY: the id is the command's first field, and nobody else owns the new descriptor.
        Ok(Some(unsafe { OwnedFd::from_raw_fd(bpf(PROG_GET_FD_BY_ID, ids[0])?) }))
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
