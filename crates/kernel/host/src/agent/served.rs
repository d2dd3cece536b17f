//! Remembers with which settings an agent last served its customers, and through which channels.
//!
//! The record lies in HOME. A host that gets the agent with other settings therefore knows which
//! channels must come back, also after a move, a failover or a restart of the daemon.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use fleet_definition::launch_plan::overlay;
use fleet_proto::{convert::files::digest, host::Assignment};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::node::home_files;

/// Name of the record in HOME.
const RECORD: &str = ".fleet-served.json";
/// Largest record that is read, in bytes.
const RECORD_BYTES_MAX: usize = 64 << 10;

/// Content of the record.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Served {
    /// Uid of the agent, because a new agent may inherit the HOME of an earlier one.
    uid: u32,
    /// Digest of the last settings that have passed their trial.
    pub(super) settings: String,
    /// Names of the channels that were connected with these settings.
    pub(super) connected: BTreeSet<String>,
    /// The channels whose logins were refused already, each with the digest of its own settings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) refused: BTreeMap<String, String>,
}

/// Returns a digest of the settings on which the agent's channels and replies may depend.
pub(super) fn settings_of(assignment: &Assignment) -> String {
    let spec = assignment.spec.as_ref();
    let program =
        spec.map(|it| (&it.version, &it.command, &it.environment, &it.secret_environment));
    let secrets = assignment.secrets.as_ref().map(|it| &it.versions);
    let all = json!([overlay(assignment), program, secrets, assignment.file_sets]);
    let persona = spec.and_then(|it| it.bot.as_ref()).map(|bot| bot.persona.as_bytes());
    let tests = spec.and_then(|it| it.bot.as_ref()).into_iter().flat_map(|bot| &bot.tests);
    let tests = Vec::from_iter(tests.map(prost::Message::encode_to_vec));
    digest(
        [all.to_string().as_bytes()]
            .into_iter()
            .chain(persona)
            .chain(tests.iter().map(Vec::as_slice)),
    )
}

impl Served {
    /// Reads the record. An agent without a record begins with `settings`. This blocks.
    pub(super) fn read(home: &Path, uid: u32, settings: String) -> Self {
        let stored = home_files::read_record(home, uid, RECORD, RECORD_BYTES_MAX);
        let stored = stored.and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        let first = Self { uid, settings, connected: BTreeSet::new(), refused: BTreeMap::new() };
        stored.filter(|stored| stored.uid == uid).unwrap_or(first)
    }

    /// Writes the record. This blocks.
    pub(super) fn write(&self, home: &Path) -> std::io::Result<()> {
        home_files::write_record(home, self.uid, RECORD, &serde_json::to_vec(self)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_record_keeps_its_format() {
        for stored in [
            r#"{"uid":7,"settings":"0f","connected":["telegram"]}"#,
            r#"{"uid":7,"settings":"0f","connected":[],"refused":{"email":"a1"}}"#,
        ] {
            let read: Served = serde_json::from_str(stored).unwrap();
            assert_eq!(serde_json::to_string(&read).unwrap(), stored);
        }
    }
}
