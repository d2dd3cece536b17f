//! Launches the setup of an agent in place of its program, if the setup is due.
//!
//! Each run fills an empty folder, so that a success shows that the next node can do the same. The
//! result before it stays, so that a change is put back without a download. That holds only for
//! setups that write nowhere else in HOME, because a swap of folders cannot undo such writes.
//!
//! | path in HOME | content | copied |
//! |---|---|---|
//! | `.fleet-setup/current`, `previous` | results, each with a stamp once it is complete | no |
//! | `.fleet-setup/cache` | downloads that all runs share | no |
//! | `.fleet-setup/began` | nothing; its time is the start of the last run | no |
//! | `.fleet-setup/unfinished` | digest of the inputs of a run, until the run succeeds | no |
//! | `.fleet-setup-inputs` | digests of the inputs of the last 16 successes, on any node | yes |
//!
//! The daemon only reads here. `setup.sh` writes, under the agent's confinement. A new daemon
//! adopts no setup, but runs it again.

use std::{collections::BTreeMap, path::Path};

use fleet_definition::{
    launch_plan::{Prepared, Refusal},
    masking::masked,
    versions::Installed,
};
use fleet_process::{HomeFolder, LogFile};
use fleet_proto::{
    convert::{
        api::home,
        files::digest,
        setup::{FOLDER, parse},
    },
    host::Assignment,
    v1::{AgentSpec, File},
};
use fleet_supervision::{Event, Exit, Fault, SetupRun};
use fleet_types::AgentId;

use crate::{agent::context::NodeState, node::log_watch::words_in};

const SHELL: &str = "/bin/sh";
const SCRIPT: &str = include_str!("setup.sh");
/// Name of the script, with which its own lines in the log begin.
const SCRIPT_NAME: &str = "fleet-setup";
const STAMP_FILE: &str = ".fleet-done";
const INPUTS_FILE: &str = ".fleet-setup-inputs";
const UNFINISHED_FILE: &str = "unfinished";
/// Largest content of these three files that is read, in bytes.
const DIGESTS_BYTES_MAX: u64 = 1_024;
/// The run that removes the files of a failed setup, for an agent that has no setup any more.
const CLEANUP: SetupRun = SetupRun { timeout_ms: 300_000, has_succeeded: true };

/// Returns the digest of everything whose change makes the setup run again.
///
/// The values of secrets are left out, so that a new key needs no server of packages. So are files
/// that are written once, because they belong to the agent.
fn digest_of_inputs(spec: &AgentSpec, files: &BTreeMap<String, File>, build: &str) -> String {
    let command = spec.setup.as_ref().map(|setup| &setup.command);
    let texts = serde_json::json!([command, spec.version, spec.environment]).to_string();
    let files = files.iter().filter(|(_, file)| !file.once).flat_map(|(path, file)| {
        let mode = if file.executable { "x" } else { "" };
        [path.as_bytes(), mode.as_bytes(), file.content.as_slice()]
    });
    digest(files.chain([texts.as_bytes()]).chain((!build.is_empty()).then_some(build.as_bytes())))
}

/// Prepares the launch of an agent, or of its setup if a run is returned. This blocks.
pub(super) fn prepare(
    node: &NodeState,
    id: &AgentId,
    assignment: &Assignment,
    installed: &Installed,
    files: &BTreeMap<String, File>,
    is_repair: bool,
) -> Result<(Prepared, Option<SetupRun>), Refusal> {
    let prepare = |it: &Assignment| node.context.prepare(id, it, installed, is_repair);
    let Some(spec) = &assignment.spec else { return Ok((prepare(assignment)?, None)) };
    let prepare_script = |arguments: &[&str]| -> Result<Prepared, Refusal> {
        // The agent's own program may exist only after the setup.
        let spec = AgentSpec { command: vec![SHELL.into()], ..spec.clone() };
        let mut prepared = prepare(&Assignment { spec: Some(spec), ..assignment.clone() })?;
        let words = [SHELL, "-c", SCRIPT, SCRIPT_NAME].iter().chain(arguments);
        prepared.launch.command = words.copied().map(String::from).collect();
        prepared.repair = None;
        Ok(prepared)
    };
    let home = home(id);
    let read = |folder: &str, name: &str| {
        let folder = HomeFolder::open(Path::new(&home), Path::new(folder), assignment.uid);
        folder.and_then(|folder| folder.read(name, DIGESTS_BYTES_MAX)).ok().flatten()
    };
    let holds = |folder: &str, name: &str, expected: &str| {
        read(folder, name).is_some_and(|text| text.lines().any(|line| line == expected))
    };
    let Some(setup) = &spec.setup else {
        return Ok(match read(FOLDER, UNFINISHED_FILE) {
            Some(_) => (prepare_script(&[])?, Some(CLEANUP)),
            None => (prepare(assignment)?, None),
        });
    };
    let setup = parse(setup.clone()).map_err(|it| Refusal::new(Fault::Lasting, it.message()))?;
    let inputs = digest_of_inputs(spec, files, &assignment.build);
    let place = format!("{} {} {}", node.context.cluster, node.context.node, assignment.uid);
    let stamp = digest([inputs.as_bytes(), place.as_bytes()]);
    if holds(&format!("{FOLDER}/current"), STAMP_FILE, &stamp) {
        return Ok((prepare(assignment)?, None));
    }
    let prepared = prepare_script(&[&inputs, &stamp, &setup.command])?;
    let has_succeeded = holds("", INPUTS_FILE, &inputs);
    Ok((prepared, Some(SetupRun { timeout_ms: setup.seconds_max() * 1_000, has_succeeded })))
}

/// Returns the event for the end of a setup. A failure quotes the setup's last output.
pub(super) fn ended(exit: Exit, log: &LogFile, assignment: &Assignment) -> Event {
    if !matches!(exit, Exit::Code(1..)) {
        return Event::Exited(exit);
    }
    let tail = log.tail(4).map(|(bytes, _)| bytes).unwrap_or_default();
    let tail = String::from_utf8_lossy(&tail);
    match tail.lines().rfind(|line| !line.trim().is_empty()) {
        Some(line) if !line.starts_with(SCRIPT_NAME) => {
            // A setup may also print a key that it has fetched, or that was replaced meanwhile.
            let words: String = masked(&words_in(line, assignment), assignment);
            Event::SetupFailed { why: format!("{exit}: {words}") }
        }
        _ => Event::Exited(exit),
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::Setup;

    use super::*;

    #[test]
    fn the_digest_of_inputs_stays_the_same_so_that_an_upgrade_repeats_no_setup() {
        let spec = AgentSpec {
            setup: Some(Setup { command: "make".into(), timeout_seconds: 5 }),
            environment: [("A".into(), "b".into())].into(),
            ..AgentSpec::default()
        };
        let file = |once| File { content: b"text".into(), once, ..File::default() };
        let files = [("code".into(), file(false)), ("notes".into(), file(true))].into();
        assert_eq!(digest_of_inputs(&spec, &files, ""), "6baad5bc6534d7410f712e25e4702d6e");
    }
}
