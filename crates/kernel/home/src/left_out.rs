//! Names the parts of a HOME that its copy lacks.

/// Maximum number of paths that are named, and of the characters of each.
const NAMED_MAX: usize = 10;
const PATH_CHARACTERS_MAX: usize = 120;

/// Reason why a copy lacks something. The reasons that matter most come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Foreign,
    Mounted,
    TooDeep,
    Extended,
    Rights,
    Special,
    Skipped,
}

impl Reason {
    fn words(self) -> &'static str {
        match self {
            Self::Foreign => "a private file of another user that has several names",
            Self::Mounted => "another file system",
            Self::TooDeep => "paths of more than 4,095 bytes below it",
            Self::Extended => "only its extended attributes",
            Self::Rights => "only its set-id bits, access list or capabilities",
            Self::Special => "a socket, pipe or device",
            Self::Skipped => "skipped by the runtime",
        }
    }
}

/// Describes the paths that matter most, and counts the others.
pub(crate) fn describe<'a>(all: impl Iterator<Item = (&'a [u8], Reason)>) -> Vec<String> {
    let mut all: Vec<_> = all.map(|(path, reason)| (reason, path)).collect();
    let others = all.len().saturating_sub(NAMED_MAX);
    if others > 0 {
        all.select_nth_unstable(NAMED_MAX);
        all.truncate(NAMED_MAX);
    }
    all.sort_unstable();
    let named = all.into_iter().map(|(reason, path)| {
        let path = if path.is_empty() { ".".into() } else { String::from_utf8_lossy(path) };
        // The agent chooses the names, and an operator's terminal shows them.
        let shown: String = path.escape_debug().take(PATH_CHARACTERS_MAX).collect();
        format!("{shown} ({})", reason.words())
    });
    named.chain((others > 0).then(|| format!("{others} more"))).collect()
}

/// Removes from a description of left-out paths those that the runtime skips on purpose.
pub fn drop_skipped(described: &mut Vec<String>) {
    let ending: String = format!("({})", Reason::Skipped.words());
    // Skipped paths come last, so a count after one of them counts only further skipped paths.
    described.truncate(described.iter().take_while(|it| !it.ends_with(&ending)).count());
}
