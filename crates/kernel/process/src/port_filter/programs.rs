//! The instructions of the port filter.
//!
//! A call takes its arguments in the registers 1 and 2, returns register 0, and preserves only the
//! registers 6 to 9. Register 1 has the program's context at the start.

use std::{mem::offset_of, ops::RangeInclusive, os::fd::RawFd};

use fleet_types::limits::PORT_BLOCK_MAX;

use super::{Audience, PortRules};
use crate::bpf::{Instruction, answer, instruction};

/// Operations on 64 bits.
const COPY: u8 = 0xbf;
const SET: u8 = 0xb7;
const ADD: u8 = 0x07;
const ADD_REGISTER: u8 = 0x0f;
const SUBTRACT_REGISTER: u8 = 0x1f;
const SET_WIDE: u8 = 0x18;
const CALL: u8 = 0x85;
/// Operations on 32 bits.
const AND: u8 = 0x54;
const XOR: u8 = 0xa4;
const SHIFT_LEFT: u8 = 0x64;
const OR_REGISTER: u8 = 0x4c;
const FROM_BIG_ENDIAN: u8 = 0xdc;
/// Accesses to memory, by their bits.
const LOAD_8: u8 = 0x71;
const LOAD_16: u8 = 0x69;
const LOAD_32: u8 = 0x61;
const LOAD_64: u8 = 0x79;
const STORE_32: u8 = 0x63;
/// Unsigned comparisons with a constant, and the flag for a register in place of the constant.
const EQUAL: u8 = 0x15;
const OTHER: u8 = 0x55;
const LESS: u8 = 0xa5;
const AT_LEAST: u8 = 0x35;
const WITH_REGISTER: u8 = 0x08;

/// The register that points behind the stack.
const STACK: u8 = 10;
/// Marks the constant of an instruction as the descriptor of a map.
const MAP: u8 = 1;

/// Functions of the kernel, from `linux/bpf.h`.
const MAP_LOOKUP_ELEM: i32 = 1;
const GET_CURRENT_UID_GID: i32 = 15;
const GET_SOCKET_UID: i32 = 47;
const SET_RETVAL: i32 = 187;

/// Offsets of fields in the kernel's `__sk_buff`, `bpf_sock` and `bpf_sock_addr`.
const PACKET_TYPE: usize = 4;
const PACKET_PRIORITY: usize = 32;
const PACKET_SOCKET: usize = 168;
const SOCKET_PORT: usize = 44;
const SOCKET_STATE: usize = 72;
const BIND_PORT: usize = 24;
const BIND_TYPE: usize = 32;

/// The states in which a socket accepts packets of any sender.
const UNCONNECTED: i32 = 7;
const LISTENING: i32 = 10;

/// Type of the copy that a machine gets of its own broadcast or multicast.
const LOOPED_BACK: i32 = 5;

/// The lowest bits of a packet's priority choose its queue, so the tag leaves them alone.
const QUEUE_BITS: i32 = 4;
const QUEUE_MASK: i32 = (1 << QUEUE_BITS) - 1;

/// Returns the tag of an agent, which is also its key in the table.
///
/// The uids of a cluster differ in their lower 28 bits. The inversion keeps the first agent from
/// getting 0, which the packets of all other programs have.
pub(super) const fn tag(uid: u32) -> u32 {
    !uid << QUEUE_BITS
}

/// Target of a jump.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Label {
    Listener,
    KnownAudience,
    Refuse,
    Fail,
    Allow,
}

/// A program under construction. All jumps lead forward.
#[derive(Default)]
struct Program {
    instructions: Vec<Instruction>,
    /// Position and target of each jump.
    jumps: Vec<(usize, Label)>,
}

fn short(number: usize) -> i16 {
    i16::try_from(number).expect("programs and structs are small")
}

impl Program {
    fn constant(&mut self, code: u8, to: u8, constant: i32) {
        self.instructions.push(instruction(code, to, 0, 0, constant));
    }

    fn registers(&mut self, code: u8, to: u8, from: u8) {
        self.memory(code, to, from, 0);
    }

    fn memory(&mut self, code: u8, to: u8, from: u8, offset: usize) {
        self.instructions.push(instruction(code, to, from, short(offset), 0));
    }

    fn jump_if(&mut self, register: u8, comparison: u8, constant: i32, target: Label) {
        self.jumps.push((self.instructions.len(), target));
        self.constant(comparison, register, constant);
    }

    fn jump_if_registers(&mut self, left: u8, comparison: u8, right: u8, target: Label) {
        self.jumps.push((self.instructions.len(), target));
        self.registers(comparison | WITH_REGISTER, left, right);
    }

    fn label(&mut self, label: Label) {
        let here: usize = self.instructions.len();
        for (position, _) in self.jumps.iter().filter(|(_, target)| *target == label) {
            self.instructions[*position].offset = short(here - position - 1);
        }
    }

    /// Calls a function that returns a uid, and leaves its [`tag`] in register 0.
    fn tag_from(&mut self, function: i32) {
        self.constant(CALL, 0, function);
        self.constant(XOR, 0, -1);
        self.constant(SHIFT_LEFT, 0, QUEUE_BITS);
    }

    /// Points register `to` at the rules for the tag in register 0. Allows a tag of no agent.
    fn look_up(&mut self, table: RawFd, to: u8) {
        self.registers(COPY, 2, STACK);
        self.constant(ADD, 2, -4);
        self.memory(STORE_32, 2, 0, 0);
        let address: [Instruction; 2] =
            [instruction(SET_WIDE, 1, MAP, 0, table), instruction(0, 0, 0, 0, 0)];
        self.instructions.extend(address);
        self.constant(CALL, 0, MAP_LOOKUP_ELEM);
        self.jump_if(0, EQUAL, 0, Label::Allow);
        self.registers(COPY, to, 0);
    }

    /// Turns a port into its number within the block. A lower port becomes a huge number.
    fn number_in_block(&mut self, port: u8, rules: u8) {
        self.memory(LOAD_16, 1, rules, offset_of!(PortRules, first_port));
        self.registers(SUBTRACT_REGISTER, port, 1);
    }

    /// Ends the program with a refusal for all paths that have not jumped to [`Label::Allow`].
    fn refuse_the_rest(mut self) -> Vec<Instruction> {
        self.instructions.extend(answer(false));
        self.label(Label::Allow);
        self.instructions.extend(answer(true));
        self.instructions
    }
}

/// Writes the sender's tag into the priority of an outgoing packet. The field stays in the kernel,
/// and survives a delivery on the same machine.
pub(super) fn tag_packet() -> Vec<Instruction> {
    const PACKET: u8 = 6;
    let mut program: Program = Program::default();
    program.registers(COPY, PACKET, 1);
    program.tag_from(GET_SOCKET_UID);
    program.memory(LOAD_32, 1, PACKET, PACKET_PRIORITY);
    program.constant(AND, 1, QUEUE_MASK);
    program.registers(OR_REGISTER, 0, 1);
    program.memory(STORE_32, PACKET, 0, PACKET_PRIORITY);
    program.instructions.extend(answer(true));
    program.instructions
}

/// Drops an agent's packet for a listener whose owner does not admit that agent.
pub(super) fn admit_packet(table: RawFd) -> Vec<Instruction> {
    const PACKET: u8 = 6;
    const PORT: u8 = 7;
    const SENDER: u8 = 2;
    const AUDIENCE: u8 = 8;
    const OWNER: u8 = 9;
    let mut program: Program = Program::default();
    program.registers(COPY, PACKET, 1);
    program.memory(LOAD_64, 1, PACKET, PACKET_SOCKET);
    program.jump_if(1, EQUAL, 0, Label::Allow);
    program.memory(LOAD_32, PORT, 1, SOCKET_PORT);
    // A connected socket has chosen its peer, or has passed this check as a listener.
    program.memory(LOAD_32, 2, 1, SOCKET_STATE);
    program.jump_if(2, EQUAL, LISTENING, Label::Listener);
    program.jump_if(2, OTHER, UNCONNECTED, Label::Allow);

    program.label(Label::Listener);
    program.registers(COPY, 1, PACKET);
    program.tag_from(GET_SOCKET_UID);
    program.look_up(table, OWNER);
    program.number_in_block(PORT, OWNER);
    program.constant(SET, AUDIENCE, Audience::Fleet as i32);
    program.jump_if(PORT, AT_LEAST, PORT_BLOCK_MAX.into(), Label::KnownAudience);
    program.registers(COPY, 1, OWNER);
    program.registers(ADD_REGISTER, 1, PORT);
    program.memory(LOAD_8, AUDIENCE, 1, offset_of!(PortRules, audiences));

    program.label(Label::KnownAudience);
    program.jump_if(AUDIENCE, EQUAL, Audience::All as i32, Label::Allow);
    // IPv4 makes such a copy before the packet gets its tag, so any agent may be the sender.
    program.memory(LOAD_32, 1, PACKET, PACKET_TYPE);
    program.jump_if(1, EQUAL, LOOPED_BACK, Label::Refuse);
    program.memory(LOAD_32, 0, PACKET, PACKET_PRIORITY);
    program.constant(AND, 0, !QUEUE_MASK);
    program.look_up(table, SENDER);
    program.jump_if_registers(SENDER, EQUAL, OWNER, Label::Allow);
    program.jump_if(AUDIENCE, EQUAL, Audience::Nobody as i32, Label::Refuse);
    program.memory(LOAD_64, 1, SENDER, offset_of!(PortRules, fleet));
    program.memory(LOAD_64, 2, OWNER, offset_of!(PortRules, fleet));
    program.jump_if_registers(1, EQUAL, 2, Label::Allow);
    program.label(Label::Refuse);
    program.refuse_the_rest()
}

/// The facts about a node from which the allowed ports follow.
pub(super) struct BindRules {
    /// Port of the listener for models.
    pub(super) entry_port: u16,
    /// Ports that the kernel could give an agent.
    pub(super) ephemeral: Vec<RangeInclusive<u16>>,
}

/// Lets no agent bind the entry port, and each agent only its own and ephemeral ports.
///
/// With `sets_error`, TCP fails with `EACCES`, as under Landlock. UDP fails with `EADDRINUSE`, so
/// that a resolver that tries random ports can fall back to port 0.
pub(super) fn check_bind(table: RawFd, rules: &BindRules, sets_error: bool) -> Vec<Instruction> {
    const TYPE: u8 = 6;
    const PORT: u8 = 7;
    const AGENT: u8 = 8;
    let mut program: Program = Program::default();
    program.memory(LOAD_32, TYPE, 1, BIND_TYPE);
    program.memory(LOAD_32, PORT, 1, BIND_PORT);
    program.constant(FROM_BIG_ENDIAN, PORT, 16);
    program.jump_if(PORT, EQUAL, 0, Label::Allow);
    program.jump_if(PORT, EQUAL, rules.entry_port.into(), Label::Refuse);
    program.tag_from(GET_CURRENT_UID_GID);
    program.look_up(table, AGENT);
    for range in &rules.ephemeral {
        let first = i32::from(*range.start());
        program.registers(COPY, 1, PORT);
        program.constant(ADD, 1, -first);
        program.jump_if(1, LESS, i32::from(*range.end()) - first + 1, Label::Allow);
    }
    program.number_in_block(PORT, AGENT);
    program.memory(LOAD_16, 1, AGENT, offset_of!(PortRules, port_count));
    program.jump_if_registers(PORT, LESS, 1, Label::Allow);
    program.label(Label::Refuse);
    if sets_error {
        program.constant(SET, 1, -libc::EACCES);
        program.jump_if(TYPE, OTHER, libc::SOCK_DGRAM, Label::Fail);
        program.constant(SET, 1, -libc::EADDRINUSE);
        program.label(Label::Fail);
        program.constant(CALL, 0, SET_RETVAL);
    }
    program.refuse_the_rest()
}
