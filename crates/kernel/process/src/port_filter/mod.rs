//! Keeps agents from the listeners of other fleets, and from binding the ports of others.
//!
//! # Problem
//! An address does not name the owner of a listener, because the kernel chooses many ports.
//! Landlock checks only TCP, and only from Linux 6.7 on. It also needs a rule for each port, which
//! is too much for the 28,000 ephemeral ports that an agent may bind.
//!
//! # Choice
//! eBPF programs on the parent group of the agents share a table with an entry for each agent. The
//! first program tags each packet with its sender. The second program runs once the kernel has
//! found the receiving socket, and drops the packet unless the socket's owner admits the sender. A
//! third program checks each `bind`. ADR 0030 gives the reasons.

mod ephemeral;
mod programs;

use std::{io, os::fd::OwnedFd};

use fleet_types::{PortBlock, limits::PORT_BLOCK_MAX};

use crate::{
    Group,
    bpf::{BIND_HOOKS, EGRESS, Hook, INGRESS, Map},
};

/// Most agents in the table. Each agent of a node has at least one port.
const AGENTS_MAX: u32 = 1 << 16;
const NAME: [u8; 16] = *b"fleet_ports\0\0\0\0\0";

/// The agents that may reach a port, beside its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Audience {
    /// The owner's fleet.
    Fleet,
    /// All agents.
    All,
    /// No other agent.
    Nobody,
}

/// An agent's entry in the kernel's table.
#[repr(C)]
pub struct PortRules {
    fleet: u64,
    first_port: u16,
    port_count: u16,
    /// Makes the padding explicit, because the kernel reads all bytes of an entry.
    padding: u32,
    audiences: [Audience; PORT_BLOCK_MAX as usize],
}

impl PortRules {
    /// Describes an agent. `fleet` is a number that only the agents of one fleet share, and
    /// `audience` takes the number of a port within `block`.
    ///
    /// Ports that the kernel chooses have [`Audience::Fleet`].
    pub fn new(fleet: u64, block: PortBlock, audience: impl Fn(u16) -> Audience) -> Self {
        let mut rules: Self = Self {
            fleet,
            first_port: block.base,
            port_count: block.size,
            padding: 0,
            audiences: [Audience::Fleet; PORT_BLOCK_MAX as usize],
        };
        for (number, slot) in (0..block.size).zip(&mut rules.audiences) {
            *slot = audience(number);
        }
        rules
    }
}

/// The programs and their table. Both stay in force when this process ends.
pub struct PortFilter {
    agents: Map<PortRules>,
    tagger: OwnedFd,
    checks: Vec<(Hook, OwnedFd)>,
}

impl PortFilter {
    /// Loads the programs, with an empty table. No agent may bind `entry_port`, because that port
    /// can be free while the daemon restarts.
    ///
    /// # Errors
    /// When this kernel does not support such programs.
    pub fn new(entry_port: u16) -> io::Result<Self> {
        let agents: Map<PortRules> = Map::hash(AGENTS_MAX)?;
        let tagger: OwnedFd = EGRESS.load(NAME, &programs::tag_packet())?;
        let admit: OwnedFd = INGRESS.load(NAME, &programs::admit_packet(agents.fd()))?;
        let mut checks: Vec<(Hook, OwnedFd)> = vec![(INGRESS, admit)];
        let rules = programs::BindRules { entry_port, ephemeral: ephemeral::ports()? };
        for hook in BIND_HOOKS {
            let load = |sets_error: bool| {
                hook.load(NAME, &programs::check_bind(agents.fd(), &rules, sets_error))
            };
            // Before Linux 6.1, the program cannot choose the error, which is then `EPERM`.
            checks.push((hook, load(true).or_else(|_| load(false))?));
        }
        Ok(Self { agents, tagger, checks })
    }

    /// Applies the filter to all groups below `parent`. Replaces an earlier filter without a gap.
    ///
    /// # Errors
    /// When a program on a group above does not allow further programs.
    pub fn cover(&self, parent: &Group) -> io::Result<()> {
        // The group of each agent has the program of its lease at the same hook.
        EGRESS.attach_above_others(&self.tagger, parent)?;
        self.checks.iter().try_for_each(|(hook, program)| hook.attach(program, parent))
    }

    /// Sets the rules of the agent with this uid. A uid without rules counts as no agent.
    ///
    /// # Errors
    /// When the kernel lacks memory.
    pub fn set(&self, uid: u32, rules: &PortRules) -> io::Result<()> {
        self.agents.set(programs::tag(uid), rules)
    }

    /// Removes the rules of an agent that has ended.
    ///
    /// # Errors
    /// When the uid has no rules.
    pub fn remove(&self, uid: u32) -> io::Result<()> {
        self.agents.remove(programs::tag(uid))
    }
}
