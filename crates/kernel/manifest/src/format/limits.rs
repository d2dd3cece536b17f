//! Adds up the fleets and agents of manifests, and refuses too many before any other work.
//!
//! A short file can stand for a million agents, and `apply` may need several calls. A limit that
//! held only for each part would therefore end the command in the middle, or for lack of memory.

use fleet_proto::convert::api::parse_agent_spec;
use fleet_text::{Document, Fault, Text, TextError};
use fleet_types::limits::{
    self, AGENTS_MAX, AGENTS_PER_PLAN_MAX, COMMAND_WORD_BYTES_MAX, FLEETS_MAX, SCHEDULES_MAX,
};
use prost::Message as _;

use super::file::File;
use crate::keys::message;

/// Memory that an agent takes in a plan beside its definition, in bytes.
const AGENT_BYTES: usize = 2_048;

/// The limits of the manifests that are read together.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The reader, as messages name it.
    reader: &'static str,
    pub(super) values: usize,
    marks: Option<usize>,
    agents: usize,
    bytes: usize,
}

impl Limits {
    /// The limits of the command line.
    pub const OF_COMMAND: Self = Self {
        reader: "command",
        values: limits::VALUES_MAX,
        marks: None,
        agents: limits::MANIFEST_AGENTS_MAX,
        bytes: limits::MANIFEST_AGENTS_BYTES_MAX,
    };
    /// The limits of a call of the API.
    pub const OF_CALL: Self = Self {
        reader: "call",
        values: limits::MANIFEST_CALL_VALUES_MAX,
        marks: Some(2 * limits::MANIFEST_CALL_VALUES_MAX),
        agents: AGENTS_PER_PLAN_MAX,
        bytes: limits::MANIFEST_CALL_AGENTS_BYTES_MAX,
    };

    /// Refuses a text with too many punctuation marks. The parsers hold all parts of a list in
    /// brackets before they give the first value, which takes 700 MiB for 4 MiB of `[1,1,…]`.
    pub(super) fn check_marks(&self, text: &Text) -> Result<(), TextError> {
        let Some(most) = self.marks else { return Ok(()) };
        let halves = text.text.bytes().map(|byte| match byte {
            b',' | b':' | b'[' | b'{' | b'?' | b'&' | b'*' | b'!' | b'#' => 2,
            b'"' | b'\'' => 1,
            _ => 0,
        });
        if halves.sum::<usize>() <= 2 * most {
            return Ok(());
        }
        let why = format!(
            "the text has more than {most} punctuation marks: make a call for each fleet, and send \
             large files in the field `files`"
        );
        Err(Fault::new(why).of(&text.name))
    }
}

/// Sums over the manifests that one command has read so far.
pub(super) struct Totals {
    pub(super) limits: Limits,
    schedules: usize,
    fleets: usize,
    agents: usize,
    bytes: usize,
}

impl Totals {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, schedules: 0, fleets: 0, agents: 0, bytes: 0 }
    }

    /// Estimates the memory that a plan of the manifests takes, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes + (self.fleets + self.agents) * AGENT_BYTES
    }

    /// Adds a document whose counts are not expanded yet.
    pub(super) fn add(&mut self, document: &Document, file: &File) -> Result<(), TextError> {
        self.fleets += file.fleets.len();
        for (fleet, entry) in &file.fleets {
            let schedules = entry.schedules.iter().flatten().count();
            self.schedules += schedules;
            // Each agent and each schedule gets a copy of the fleet's name.
            self.bytes += schedules * fleet.len();
            for (name, agent) in &entry.agents {
                let fault = |why: String| {
                    let line = document.root.line_of(&["fleets", fleet, "agents", name]);
                    document.fault(Fault::new(why).at_line(line.unwrap_or_default()))
                };
                let count = agent.count.map_or(1, |count| count as usize);
                if count > AGENTS_PER_PLAN_MAX {
                    let most = AGENTS_PER_PLAN_MAX;
                    return Err(fault(format!(
                        "count of {fleet}/{name} is {count}: use at most {most}"
                    )));
                }
                let spec = match agent.agent() {
                    // The size of such an entry is unknown, so the entry must not be copied.
                    Err(why) if count > 1 => return Err(fault(format!("{fleet}/{name}: {why}"))),
                    agent => agent.ok().and_then(|agent| agent.spec).unwrap_or_default(),
                };
                let bytes = spec.encoded_len();
                // Find a value that is too long before it is copied for each agent.
                if count > 1 && bytes > COMMAND_WORD_BYTES_MAX {
                    let parsed = parse_agent_spec(Some(spec), |_| Some(u16::MAX));
                    parsed
                        .map_err(|status| fault(format!("{fleet}/{name}: {}", message(&status))))?;
                }
                self.agents += count;
                self.bytes +=
                    count * (fleet.len() + name.len() + bytes + agent.bytes_beside_spec());
            }
        }
        self.check().map_err(|why| document.fault(Fault::new(why)))
    }

    fn check(&self) -> Result<(), String> {
        let Self { limits, schedules, fleets, agents, bytes } = *self;
        let Limits { reader, agents: agents_max, bytes: bytes_max, .. } = limits;
        if fleets > FLEETS_MAX {
            Err(format!(
                "the manifests state {fleets} fleets, and a cluster has at most {FLEETS_MAX}"
            ))
        } else if schedules > SCHEDULES_MAX {
            Err(format!(
                "the manifests state {schedules} schedules; a cluster has at most {SCHEDULES_MAX}"
            ))
        } else if agents > agents_max {
            Err(format!(
                "the manifests state {agents} agents; one {reader} takes at most \
                 {agents_max}, and a cluster has at most {AGENTS_MAX}: lower the \
                 counts, or use several {reader}s"
            ))
        } else if bytes > bytes_max {
            Err(format!(
                "the definitions of all agents have {bytes} bytes, and one {reader} takes at \
                 most {bytes_max}: state what agents share in `config`, \
                 `environment` or `files` of their fleet"
            ))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(text: String) -> String {
        let text = Text::from_bytes("f".into(), text.into()).unwrap();
        File::parse(&text).err().unwrap().to_string()
    }

    #[test]
    fn sums_are_refused_before_counts_are_expanded() {
        let agents = |count: usize, keys: &str| {
            let entry = |number| format!("a{number}x: {{runtime: exec, count: 10000, {keys}}}");
            let agents: Vec<String> = (0..count).map(entry).collect();
            format!("fleets: {{f: {{agents: {{{}}}}}}}", agents.join(", "))
        };
        assert!(refusal(agents(101, "")).contains("1010000 agents"));
        let long = format!("environment: {{LONG: {}}}", "x".repeat(300_000));
        assert!(refusal(agents(1, &long)).contains("LONG has 300000 bytes"));
        let large = format!("config: {{a: {}}}", "x".repeat(60_000));
        assert!(refusal(agents(1, &large)).contains("state what agents share"));
        assert!(refusal(agents(1, "class: odd")).contains("f/a0x: class \"odd\""));
        let named = agents(1, "").replace("a0x", &format!("? {}", "a".repeat(20_000)));
        assert!(refusal(named).contains("one command takes at most"));
        let fleets: String =
            (0..=FLEETS_MAX).map(|number| format!("  f{number}: {{}}\n")).collect();
        assert!(refusal(format!("fleets:\n{fleets}")).contains("10001 fleets"));
    }
}
