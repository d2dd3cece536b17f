//! Describes, sorts and folds the problems of `status`. `list.rs` has a row for each kind.

mod list;

use std::collections::BTreeMap;

pub use self::list::{KINDS, reasons};
use crate::v1::{Problem, problem::Severity};

/// A kind of problem. In `title` and `command`, `{}` stands for the name of the subject.
pub struct ProblemKind {
    /// The stable code.
    pub reason: &'static str,
    /// The urgency.
    pub severity: Severity,
    /// The heading under which the manual lists the problem.
    pub topic: &'static str,
    /// The text of that list, in Markdown.
    pub meaning: &'static str,
    title: &'static str,
    command: &'static str,
    /// The section that helps, below `docs`.
    section: &'static str,
}

impl ProblemKind {
    /// Returns the kind with a reason; none if this release does not know the reason.
    pub fn of(reason: &str) -> Option<&'static Self> {
        KINDS.iter().find(|kind| kind.reason == reason)
    }
}

/// Sets the fields of a problem that follow from its reason and the name of its subject.
pub fn complete(problem: &mut Problem, name: &str) {
    if let Some(kind) = ProblemKind::of(&problem.reason) {
        problem.set_severity(kind.severity);
        problem.title = kind.title.replace("{}", name);
        problem.command = format!("fleet-cluster {}", kind.command.replace("{}", name));
        problem.manual = format!("docs/{}", kind.section);
    }
}

/// Returns the id of the fleet to which a subject belongs; empty for other subjects.
pub fn fleet_of(subject: &str) -> &str {
    subject.strip_prefix("fleets/").and_then(|rest| rest.split('/').next()).unwrap_or_default()
}

/// Most problems of one reason in one fleet that a display shows one by one.
const UNFOLDED_MAX: usize = 3;

/// A reason, a fleet, and whether the subjects are parts of that fleet.
type Group<'a> = (&'a str, &'a str, bool);

/// Folds the many agents or schedules of one fleet that have the same problem, for a display.
///
/// Returns each problem to show, with the problems that it stands for besides itself. `key`
/// returns the reason and the subject. Fleets never share an entry, so that no customer hides
/// another.
pub fn fold<'a, T>(
    problems: impl IntoIterator<Item = &'a T>,
    key: impl Fn(&'a T) -> (&'a str, &'a str),
) -> Vec<(&'a T, Vec<&'a T>)> {
    let mut groups: BTreeMap<Group<'_>, Vec<(usize, &T)>> = BTreeMap::new();
    for (position, problem) in problems.into_iter().enumerate() {
        let (reason, subject) = key(problem);
        let is_in_fleet: bool = subject.matches('/').count() > 1;
        let group: Group<'_> = (reason, fleet_of(subject), is_in_fleet);
        groups.entry(group).or_default().push((position, problem));
    }
    let mut shown: BTreeMap<usize, (&T, Vec<&T>)> = BTreeMap::new();
    for ((_, _, is_in_fleet), group) in groups {
        if is_in_fleet && group.len() > UNFOLDED_MAX {
            let (position, first) = group[0];
            shown.insert(position, (first, group[1..].iter().map(|(_, it)| *it).collect()));
        } else {
            shown.extend(group.into_iter().map(|(position, it)| (position, (it, Vec::new()))));
        }
    }
    shown.into_values().collect()
}

/// Returns the reason and the subject, which identify a problem.
pub fn key(problem: &Problem) -> (&str, &str) {
    (&problem.reason, &problem.subject)
}

/// Returns the problems that follow from none of the others, each with those that follow from it.
pub fn by_cause<'a>(problems: &[&'a Problem]) -> Vec<(&'a Problem, Vec<&'a Problem>)> {
    let first = problems.iter().filter(|it| it.cause.is_none());
    let mut effects: BTreeMap<(&str, &str), Vec<&Problem>> =
        first.map(|it| (key(it), Vec::new())).collect();
    let mut causes: Vec<&Problem> = Vec::new();
    for &problem in problems {
        let cause = problem.cause.as_ref().map(|it| (it.reason.as_str(), it.subject.as_str()));
        match cause.and_then(|cause| effects.get_mut(&cause)) {
            Some(known) => known.push(problem),
            None => causes.push(problem),
        }
    }
    let mut all: Vec<(&Problem, Vec<&Problem>)> =
        causes.into_iter().map(|it| (it, effects.remove(&key(it)).unwrap_or_default())).collect();
    all.sort_by_key(|(_, effects)| effects.is_empty());
    all
}

/// The words by which a loss differs from the other problems with the reason `ANSWERS_UNCOPIED`.
pub const LOSS: &str = "may have lost messages";

/// The `problem` of a copy that differs from its digest.
pub const DAMAGED_COPY: &str = "the copy is damaged";

/// The `problem` of a backup to a folder on a voter's own disk, with the ways out.
pub const ON_OWN_DISK: &str = "the folder lies on the node's own disk, so the backups would be \
    lost together with the node: mount the folder, choose another location, or accept that with \
    --allow-own-disk (`allow_own_disk`)";

/// Returns the key for [`fold`], with which a loss never shares an entry with a mere risk.
pub fn folding_key(problem: &Problem) -> (&str, &str) {
    if problem.message.contains(LOSS) { (LOSS, &problem.subject) } else { key(problem) }
}

/// Most folded subjects that a display names.
const NAMED_MAX: usize = 5;

/// Names the subjects of folded problems, such as "likewise a, b and 7 more".
pub fn likewise<'a>(subjects: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more: usize = subjects.len().saturating_sub(NAMED_MAX);
    let names: Vec<&str> =
        subjects.take(NAMED_MAX).filter_map(|it| it.rsplit('/').next()).collect();
    let rest: String = if more == 0 { String::new() } else { format!(" and {more} more") };
    format!("likewise {}{rest}", names.join(", "))
}
