//! Limits the addresses to which the processes of a control group can connect and send.
//!
//! # Problem
//! Routing rules do not cover the addresses of the machine itself, and the kernel ignores a rule
//! that forbids a route if the socket is bound to an interface.
//!
//! # Choice
//! eBPF programs check the address of each `connect`, and of each datagram with an address. A
//! refused call fails with `EPERM` at once. A further program allows only sockets for TCP and UDP,
//! because other protocols lack these checks.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
};

use crate::{
    Group,
    bpf::{Hook, Instruction, answer, instruction},
};

/// The hooks for `connect` and `sendmsg` of IPv4.
const HOOKS_V4: [Hook; 2] = [Hook { kind: 18, attached: 10 }, Hook { kind: 18, attached: 14 }];
/// The same for IPv6.
const HOOKS_V6: [Hook; 2] = [Hook { kind: 18, attached: 11 }, Hook { kind: 18, attached: 15 }];
/// The hook for new sockets.
const NEW_SOCKET: Hook = Hook { kind: 9, attached: 2 };
const NAME: [u8; 16] = *b"fleet_network\0\0\0";

/// Offsets of fields in the kernel's `bpf_sock_addr` and `bpf_sock`.
const ADDRESS_V4: i16 = 4;
const ADDRESS_V6: i16 = 8;
const PORT: i16 = 24;
const PROTOCOL: i16 = 12;

/// Operations on 32 bits, with a constant.
const LOAD: u8 = 0x61;
const AND: u8 = 0x54;
const FROM_BIG_ENDIAN: u8 = 0xdc;
const SKIP_IF_EQUAL: u8 = 0x16;
const SKIP_IF_OTHER: u8 = 0x56;
const SKIP_IF_LESS: u8 = 0xa6;
const SKIP_IF_MORE: u8 = 0x26;

/// Length of the prefix with which IPv6 writes the addresses of IPv4, in bits.
const MAPPED_BITS: u32 = 96;

/// A decision about some addresses and ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressRule {
    /// First address. Addresses of IPv4 have the form `::ffff:a.b.c.d`.
    first: Ipv6Addr,
    /// Length of the prefix, in bits.
    bits: u32,
    ports: RangeInclusive<u16>,
    is_allowed: bool,
}

impl AddressRule {
    /// Allows all ports of the addresses with a prefix of this many bits.
    pub fn allow(first: impl Into<IpAddr>, bits: u32) -> Self {
        let (first, bits) = match first.into() {
            IpAddr::V4(first) => (first.to_ipv6_mapped(), MAPPED_BITS + bits.min(32)),
            IpAddr::V6(first) => (first, bits.min(128)),
        };
        Self { first, bits, ports: 0..=u16::MAX, is_allowed: true }
    }

    /// Refuses all ports of the addresses with a prefix of this many bits.
    pub fn refuse(first: impl Into<IpAddr>, bits: u32) -> Self {
        Self { is_allowed: false, ..Self::allow(first, bits) }
    }

    /// Limits the rule to some ports.
    #[must_use]
    pub fn ports(self, ports: RangeInclusive<u16>) -> Self {
        Self { ports, ..self }
    }

    fn mask(&self) -> u128 {
        u128::MAX.checked_shl(128 - self.bits).unwrap_or(0)
    }

    /// Returns the decision about an address and a port; none if the rule does not cover them.
    pub fn decide(&self, address: IpAddr, port: u16) -> Option<bool> {
        let differing = Self::allow(address, 128).first.to_bits() ^ self.first.to_bits();
        (differing & self.mask() == 0 && self.ports.contains(&port)).then_some(self.is_allowed)
    }

    fn covers_v4(&self) -> bool {
        let differing = Ipv4Addr::UNSPECIFIED.to_ipv6_mapped().to_bits() ^ self.first.to_bits();
        (differing & self.mask()) >> 32 == 0
    }

    /// Returns instructions that end the program if the rule covers the call. Register 2 has the
    /// port, and `words` has the offset of each 32 bits of the address that the program can read.
    fn instructions(&self, words: &[(usize, i16)]) -> Vec<Instruction> {
        let word = |bits: u128, index: usize| {
            let bytes = bits.to_be_bytes();
            i32::from_ne_bytes(std::array::from_fn(|at| bytes[4 * index + at]))
        };
        // Build from the end, because each test skips everything that follows it.
        let mut reversed: Vec<Instruction> = answer(self.is_allowed).into_iter().rev().collect();
        let rest = |reversed: &[Instruction]| i16::try_from(reversed.len()).expect("a short list");
        reversed.push(instruction(
            SKIP_IF_LESS,
            2,
            0,
            rest(&reversed),
            (*self.ports.start()).into(),
        ));
        reversed.push(instruction(SKIP_IF_MORE, 2, 0, rest(&reversed), (*self.ports.end()).into()));
        for (index, offset) in words.iter().filter(|(index, _)| word(self.mask(), *index) != 0) {
            let expected = word(self.first.to_bits() & self.mask(), *index);
            reversed.push(instruction(SKIP_IF_OTHER, 3, 0, rest(&reversed), expected));
            reversed.push(instruction(AND, 3, 0, 0, word(self.mask(), *index)));
            reversed.push(instruction(LOAD, 3, 1, *offset, 0));
        }
        reversed.reverse();
        reversed
    }
}

/// Returns a program that follows the first rule that covers a call, and refuses all other calls.
fn program<'a>(
    rules: impl Iterator<Item = &'a AddressRule>,
    words: &[(usize, i16)],
) -> Vec<Instruction> {
    let mut program =
        vec![instruction(LOAD, 2, 1, PORT, 0), instruction(FROM_BIG_ENDIAN, 2, 0, 0, 16)];
    program.extend(rules.flat_map(|rule| rule.instructions(words)));
    program.extend(answer(false));
    program
}

fn only_tcp_and_udp() -> Vec<Instruction> {
    let tests = [
        instruction(LOAD, 2, 1, PROTOCOL, 0),
        instruction(SKIP_IF_EQUAL, 2, 0, 3, libc::IPPROTO_TCP),
        instruction(SKIP_IF_EQUAL, 2, 0, 2, libc::IPPROTO_UDP),
    ];
    tests.into_iter().chain(answer(false)).chain(answer(true)).collect()
}

/// Lets the processes of a group reach only what the rules allow. The first rule that covers an
/// address decides, and addresses without a rule are refused. Replaces earlier limits.
///
/// # Errors
/// When this kernel does not support such programs.
pub fn limit_network(group: &Group, rules: &[AddressRule]) -> io::Result<()> {
    let v4 = program(rules.iter().filter(|rule| rule.covers_v4()), &[(3, ADDRESS_V4)]);
    let words = [(0, ADDRESS_V6), (1, ADDRESS_V6 + 4), (2, ADDRESS_V6 + 8), (3, ADDRESS_V6 + 12)];
    let v6 = program(rules.iter(), &words);
    let sockets = only_tcp_and_udp();
    let all = HOOKS_V4.map(|hook| (hook, &v4)).into_iter().chain(HOOKS_V6.map(|hook| (hook, &v6)));
    for (hook, program) in all.chain([(NEW_SOCKET, &sockets)]) {
        hook.attach(&hook.load(NAME, program)?, group)?;
    }
    Ok(())
}

/// Removes the limits of [`limit_network`] from a group.
///
/// # Errors
/// When the kernel refuses. A group without limits is no error.
pub fn lift_network_limits(group: &Group) -> io::Result<()> {
    HOOKS_V4.into_iter().chain(HOOKS_V6).chain([NEW_SOCKET]).try_for_each(|hook| hook.detach(group))
}

/// Returns the addresses of this machine's interfaces.
///
/// # Errors
/// When the kernel does not list them.
pub fn own_addresses() -> io::Result<Vec<IpAddr>> {
    let addresses = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|it| IpAddr::from(it.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|it| it.ip().into()))
    });
    Ok(addresses.collect())
}
