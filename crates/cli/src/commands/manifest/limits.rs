//! Adds up the fleets and agents of manifests, and refuses too many before any other work.
//!
//! A short file can stand for a million agents, and `apply` may need several calls. A limit that
//! held only for each part would therefore end the command in the middle, or for lack of memory.

use anyhow::{Result, ensure};
use fleet_client::Client;
use fleet_proto::convert::api::parse_agent_spec;
use fleet_text::{Document, Fault, TextError};
use fleet_types::limits::{
    AGENTS_MAX, AGENTS_PER_CALL_MAX, AGENTS_PER_PLAN_MAX, COMMAND_WORD_BYTES_MAX, FLEETS_MAX,
    MANIFEST_AGENTS_BYTES_MAX, MANIFEST_AGENTS_MAX,
};
use prost::Message as _;

use super::{diff::Compared, file::File};
use crate::{keys::message, lookup::list_fleets};

/// Sums over the manifests that one command has read so far.
#[derive(Default)]
pub(super) struct Totals {
    fleets: usize,
    agents: usize,
    bytes: usize,
}

impl Totals {
    /// Adds a document whose counts are not expanded yet.
    pub(super) fn add(&mut self, document: &Document, file: &File) -> Result<(), TextError> {
        self.fleets += file.fleets.len();
        for (fleet, entry) in &file.fleets {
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
                self.bytes += count * (name.len() + bytes);
            }
        }
        self.check().map_err(|why| document.fault(Fault::new(why)))
    }

    fn check(&self) -> Result<(), String> {
        let Self { fleets, agents, bytes } = *self;
        if fleets > FLEETS_MAX {
            Err(format!(
                "the manifests state {fleets} fleets, and a cluster has at most {FLEETS_MAX}"
            ))
        } else if agents > MANIFEST_AGENTS_MAX {
            Err(format!(
                "the manifests state {agents} agents; one command takes at most \
                 {MANIFEST_AGENTS_MAX}, and a cluster has at most {AGENTS_MAX}: lower the \
                 counts, or use several commands"
            ))
        } else if bytes > MANIFEST_AGENTS_BYTES_MAX {
            Err(format!(
                "the definitions of all agents have {bytes} bytes, and one command takes at most \
                 {MANIFEST_AGENTS_BYTES_MAX}: state what agents share in `config`, \
                 `environment` or `files` of their fleet"
            ))
        } else {
            Ok(())
        }
    }
}

/// Refuses new fleets and agents that do not fit beside those of the cluster.
///
/// The dry run finds that only within one call, and `calls` is the number of calls.
pub(super) async fn check_room(client: &Client, compared: &[Compared], calls: usize) -> Result<()> {
    let new_fleets = compared.iter().filter(|fleet| !fleet.exists).count();
    let new_agents: usize = compared.iter().map(|fleet| fleet.missing.len()).sum();
    if calls <= 1 && new_fleets <= AGENTS_PER_CALL_MAX {
        return Ok(());
    }
    let fleets = list_fleets(client).await?.fleets;
    let agents: usize = fleets.iter().map(|fleet| fleet.agents as usize).sum();
    for (what, present, new, most) in [
        ("fleets", fleets.len(), new_fleets, FLEETS_MAX),
        ("agents", agents, new_agents, AGENTS_MAX),
    ] {
        ensure!(
            present + new <= most,
            "the cluster has {present} {what}, the manifests add {new}, and at most {most} are \
             possible; nothing was created or changed"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use fleet_text::Text;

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
