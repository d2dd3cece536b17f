//! Finds out how much work an agent lacked at each of its starts.
//!
//! The agent logs each commit and each start outside the simulated disks. A commit is known by its
//! time. This module shares no code with the tested programs.

/// A start of an agent. All times are in seconds since 1970.
#[derive(Debug, PartialEq)]
pub struct Start {
    /// Time of the start.
    pub at: f64,
    /// Time of the last commit before the start; 0 if there was none.
    pub last_commit: f64,
    /// Time from the first to the last commit that the agent lacked; none if it lacked no commit.
    pub lost: Option<f64>,
    /// True if SQLite found no damage in the database.
    pub is_sound: bool,
}

/// Returns the starts in a log with the lines `commit TIME` and `start TIME FOUND VERDICT`. FOUND
/// is the time of the newest commit in the database.
pub fn starts(log: &str) -> Vec<Start> {
    let mut commits: Vec<f64> = Vec::new();
    let mut starts = Vec::new();
    let time = |word: &str| word.parse::<f64>().expect("the agent writes whole lines");
    for line in log.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["commit", at] => commits.push(time(at)),
            ["start", at, found, verdict] => {
                let last_commit = commits.last().copied().unwrap_or(0.0);
                let lost = commits.split_off(commits.partition_point(|at| *at <= time(found)));
                let lost = lost.first().map(|first| last_commit - first);
                starts.push(Start { at: time(at), last_commit, lost, is_sound: verdict == "ok" });
            }
            _ => panic!("{line:?} is no line of the agent"),
        }
    }
    starts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_commit_counts_once_and_an_unlogged_commit_is_no_loss() {
        let log = "start 0 0 ok\ncommit 1\ncommit 2\ncommit 5\nstart 9 1 ok\nstart 10 1 ok\n\
                   commit 11\nstart 13 12 torn";
        let found = starts(log);
        let lost: Vec<_> = found.iter().map(|start| start.lost).collect();
        assert_eq!(lost, [None, Some(3.0), None, None]);
        assert!(found[2].is_sound && !found[3].is_sound);
    }
}
