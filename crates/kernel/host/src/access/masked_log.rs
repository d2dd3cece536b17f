//! Masks the parts of an agent's log for a reader who may not see the agent's secrets.

use fleet_definition::masking::Lines;
use fleet_process::READ_BYTES_MAX;

use crate::node::log_masks::Maskable;

/// Stands for the lines before the part that the node can mask.
const HIDDEN: &str = "--- earlier lines are hidden, because the node lacks their secrets ---\n";

/// One reader's place in a log.
pub(super) struct MaskedLog {
    /// The state of the log from before the next read.
    before: Maskable,
    lines: Lines,
    /// Position after the last part; none before the first part.
    position: Option<u64>,
}

impl MaskedLog {
    pub(super) fn new(before: Maskable) -> Self {
        Self { before, lines: Lines::default(), position: None }
    }

    /// Returns true if the log may begin inside a line, so that a reader loses its first line.
    pub(super) fn was_cut(&self) -> bool {
        self.before.cuts > 0
    }

    /// Notes that the first part begins with a whole line, at this position.
    pub(super) fn begin_at(&mut self, position: u64) {
        self.position = Some(position);
    }

    /// Returns the whole lines of a part that ends at the position `end`, masked. `after` is the
    /// state of the log from after the read, so that its masks fit all that the part has.
    pub(super) fn pass(&mut self, mut part: &[u8], end: u64, after: Maskable) -> String {
        let length: u64 = part.len() as u64;
        let is_just_cut: bool = self.before.cuts != after.cuts;
        let lacks_beginning: bool = match self.position.replace(end) {
            // Positions in the older file lie before 0.
            Some(position) => position.wrapping_add(length) != end,
            None => self.was_cut() || length >= READ_BYTES_MAX,
        };
        if lacks_beginning || is_just_cut {
            self.lines = Lines::after_cut();
        }
        // The read may have come before or after a cut, so the later position counts.
        let start = if is_just_cut { after.start.max(self.before.start) } else { after.start };
        let maskable: u64 = start.map_or(length, |start| end.saturating_sub(start));
        let mut shown: String = String::new();
        if maskable < length {
            part = &part[usize::try_from(length - maskable).unwrap_or(part.len())..];
            // A process began here, unless a cut has removed its first lines.
            let is_whole: bool = start != Some(0) || after.cuts == 0;
            self.lines = if is_whole { Lines::default() } else { Lines::after_cut() };
            shown += HIDDEN;
        }
        shown += &after.masks.apply(&self.lines.push(part));
        self.before = after;
        shown
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, io::Write};

    use fleet_process::{LogFile, read_from};
    use fleet_proto::host::Assignment;

    use super::*;
    use crate::node::log_masks::{LogMasks, cap};

    struct Agent {
        log: LogFile,
        node: LogMasks,
        _folder: tempfile::TempDir,
    }

    fn with_secret(token: &str) -> Assignment {
        Assignment { token: token.into(), ..Assignment::default() }
    }

    impl Agent {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let log = LogFile::new(folder.path().join("a.log"), 8_192);
            Self { log, node: LogMasks::default(), _folder: folder }
        }

        fn start(&self, secret: &str, output: &str) {
            self.node.note(&self.log, &with_secret(secret), true);
            self.print(output);
        }

        fn print(&self, output: &str) {
            self.log.open().unwrap().write_all(output.as_bytes()).unwrap();
        }

        fn restart_daemon(&self, secret: &str) {
            self.node.keep_only(&BTreeSet::new());
            self.node.note_found(&self.log, &with_secret(secret), false);
        }

        fn open(&self) -> Option<(MaskedLog, String)> {
            let mut reader = MaskedLog::new(self.node.maskable(&self.log, 0)?);
            let (part, end) = self.log.tail(10_000).unwrap();
            let shown: String = reader.pass(&part, end, self.node.maskable(&self.log, 0)?);
            Some((reader, shown))
        }

        fn tail(&self) -> Option<String> {
            self.open().map(|(_, shown)| shown)
        }

        fn follow(&self, reader: &mut MaskedLog) -> String {
            let (part, end) = read_from(self.log.path(), reader.position.unwrap()).unwrap();
            reader.pass(&part, end, self.node.maskable(&self.log, 0).unwrap())
        }
    }

    #[test]
    fn a_replaced_secret_is_masked_while_the_node_has_it_and_hides_its_lines_afterwards() {
        let agent = Agent::new();
        agent.start("swordfish", "one swordfish\n");
        agent.start("marlin-77", "two marlin-77\n");
        assert_eq!(agent.tail().unwrap(), "one ***\ntwo ***\n");
        agent.restart_daemon("marlin-77");
        assert_eq!(agent.tail().unwrap(), format!("{HIDDEN}two ***\n"));
    }

    #[test]
    fn a_process_that_has_a_forgotten_secret_shows_nothing_until_its_restart() {
        let agent = Agent::new();
        agent.start("swordfish", "");
        agent.node.note(&agent.log, &with_secret("marlin-77"), false);
        agent.print("swordfish, marlin-77\n");
        assert_eq!(agent.tail().unwrap(), "***, ***\n");
        agent.restart_daemon("marlin-77");
        assert_eq!(agent.tail(), None);
        agent.start("marlin-77", "anew\n");
        assert_eq!(agent.tail().unwrap(), format!("{HIDDEN}anew\n"));
    }

    #[test]
    fn the_lines_of_an_earlier_release_stay_hidden() {
        let agent = Agent::new();
        agent.print("swordfish\n");
        assert_eq!(agent.tail(), None);
        agent.restart_daemon("marlin-77");
        agent.print("marlin-77\n");
        assert_eq!(agent.tail().unwrap(), format!("{HIDDEN}***\n"));
    }

    #[test]
    fn a_follower_gets_no_half_of_a_secret_and_no_secret_that_came_later() {
        let agent = Agent::new();
        agent.start("swordfish", "one\ntwo sword");
        let (mut reader, shown) = agent.open().unwrap();
        assert_eq!(shown, "one\n");
        agent.print("fish\n");
        agent.start("marlin-77", "marlin-77\n");
        assert_eq!(agent.follow(&mut reader), "two ***\n***\n");
        agent.start("haddock-3", "haddock-3\n");
        agent.node.keep_only(&BTreeSet::new());
        agent.start("mackerel", "mackerel\n");
        assert_eq!(agent.follow(&mut reader), format!("{HIDDEN}***\n"));
    }

    #[test]
    fn a_cut_shows_no_rest_of_a_secret() {
        for earlier in ["", "marlin-77\n"] {
            let agent = Agent::new();
            agent.print(earlier);
            agent.start("swordfish", &"swordfish\n".repeat(2_001));
            assert!(cap(&agent.log, true).unwrap().is_some());
            agent.print("cut\nend\n");
            let shown: String = agent.tail().unwrap().replace(HIDDEN, "").replace("***\n", "");
            assert!(["cut\nend\n", "end\n"].contains(&shown.as_str()), "{shown}");
        }
    }

    #[test]
    fn a_note_of_release_0_8_is_read() {
        let agent = Agent::new();
        agent.print("swordfish\nend\n");
        let period = r#"{"secrets":"ec4cffcf38a9dc70302a9ba92724167f","start":10}"#;
        let note: String = format!(r#"{{"periods":[{{"secrets":""}},{period}],"cuts":0}}"#);
        std::fs::write(agent.log.path().with_extension("log.masks"), note).unwrap();
        agent.restart_daemon("marlin-77");
        assert_eq!(agent.tail().unwrap(), format!("{HIDDEN}end\n"));
    }
}
