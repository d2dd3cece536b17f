//! Reads the probes that an agent states in its config, in place of those of its runtime.

use fleet_types::limits::{COMMAND_WORD_BYTES_MAX, COMMAND_WORDS_MAX};
use serde_json::Value;

use crate::{
    definition::{Definition, Probe, ProbeKind},
    template::Variables,
};

/// Keys of a config that hold a probe.
pub(crate) const KEYS: [&str; 2] = ["probe", "liveness"];

/// Least pause between two probes by command, in milliseconds. One launcher starts the processes of
/// all agents of a class.
const COMMAND_INTERVAL_MIN_MS: u64 = 100;

impl Probe {
    /// Refuses keys that do not fit together in the probe that stands at `key`.
    pub(crate) fn check(&self, key: &str) -> Result<(), String> {
        let words: &[String] = &self.command;
        let is_command: bool = self.kind == ProbeKind::Command;
        let pause_ms: u64 = self.interval_ms.min(self.starting_interval_ms);
        let is_unfit = |word: &String| word.len() > COMMAND_WORD_BYTES_MAX || word.contains('\0');
        if is_command && words.first().is_none_or(String::is_empty) {
            Err(format!("{key}.command is missing: name a program, such as [pg_isready]"))
        } else if !is_command && !words.is_empty() {
            Err(format!("{key}.command has no effect: set {key}.kind to \"command\""))
        } else if words.len() > COMMAND_WORDS_MAX || words.iter().any(is_unfit) {
            Err(format!(
                "{key}.command may have {COMMAND_WORDS_MAX} words of {COMMAND_WORD_BYTES_MAX} \
                 bytes each, without a NUL: put a long script into `files`"
            ))
        } else if is_command && pause_ms < COMMAND_INTERVAL_MIN_MS {
            Err(format!(
                "{key}: an interval of {pause_ms} ms is too short for a command: \
                 {COMMAND_INTERVAL_MIN_MS} is the least"
            ))
        } else {
            Ok(())
        }
    }
}

impl Definition {
    /// Returns the probe that a merged `config` has at `key`, if the runtime takes one.
    pub(crate) fn stated_probe(&self, config: &Value, key: &str) -> Result<Option<Probe>, String> {
        let Some(stated) = config.get(key).filter(|_| self.agent_probe) else { return Ok(None) };
        let probe: Probe = fleet_text::from_json(stated).map_err(|it| it.below(key).to_string())?;
        probe.check(key)?;
        if key == "liveness" && probe.start_timeout_s > 0 {
            return Err("liveness.start_timeout_s has no effect: move the key to probe".into());
        }
        Ok(Some(probe))
    }

    /// Returns the readiness probe and the liveness probe of an agent with a merged `config`.
    pub(crate) fn probes(
        &self,
        config: &Value,
        variables: &Variables,
    ) -> Result<(Probe, Option<Probe>), String> {
        let stated = |key| self.stated_probe(config, key).map_err(|why| format!("config: {why}"));
        let probe: Probe = stated("probe")?.unwrap_or_else(|| self.probe.clone());
        // The key of a file that the runtime writes belongs to the runtime's program.
        let liveness = if self.config.is_none() { stated("liveness")? } else { None };
        let liveness: Option<Probe> = match liveness {
            Some(stated) => Some(stated).filter(|it| it.kind != ProbeKind::None),
            None => self.liveness.clone(),
        };
        Ok((probe.filled(variables)?, liveness.map(|it| it.filled(variables)).transpose()?))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Runtimes;

    fn probes(config: &Value) -> Result<(Probe, Option<Probe>), String> {
        let runtimes = Runtimes::load(&[], &[].into()).unwrap();
        let exec = "exec".parse().unwrap();
        runtimes.check_overlay(&exec, config)?;
        runtimes.get(&exec).unwrap().probes(config, &Variables::default())
    }

    #[test]
    fn the_command_of_a_probe_keeps_its_braces() {
        let probe = json!({"kind": "command", "command": ["sh", "-c", "test -n ${HOME}"]});
        let (ready, lives) = probes(&json!({"probe": probe, "liveness": probe})).unwrap();
        assert_eq!(ready.command[2], "test -n ${HOME}");
        assert_eq!(lives, Some(ready));
        assert_eq!(probes(&json!({"liveness": {"kind": "none"}})).unwrap().1, None);
    }

    #[test]
    fn probes_that_cannot_work_are_refused_with_their_key() {
        let command = |words: Value| json!({"kind": "command", "command": words});
        for (probe, said) in [
            (json!({"kind": "command"}), "liveness.command is missing"),
            (command(json!([""])), "liveness.command is missing"),
            (command(json!(["a\0"])), "without a NUL"),
            (command(vec!["a"; COMMAND_WORDS_MAX + 1].into()), "may have 64 words"),
            (json!({"kind": "command", "command": ["a"], "interval_ms": 99}), "100 is the least"),
            (json!({"kind": "tcp", "command": ["true"]}), "set liveness.kind"),
            (json!({"kind": "tcp", "start_timeout_s": 5}), "move the key to probe"),
        ] {
            let why = probes(&json!({"liveness": probe})).unwrap_err();
            assert!(why.contains(said), "{why}");
        }
    }
}
