//! A schedule that must fire exactly once in each minute. Minutes count from 1970.

use std::{ops::Range, time::UNIX_EPOCH};

use anyhow::{Result, ensure};
use fleet_proto::v1::{Task, task::State};

use super::{
    desk::{Desk, insist},
    tasks,
};

const NAME: &str = "office/tick";

fn minute() -> Result<i64> {
    Ok(i64::try_from(UNIX_EPOCH.elapsed()?.as_secs() / 60)?)
}

/// Creates the schedule, and returns the first minute that must fire.
pub fn start(desk: &Desk) -> Result<i64> {
    desk.run(&[
        "schedule",
        "create",
        NAME,
        "clerk-*",
        "tick",
        "--cron=* * * * *",
        "--allow-overlap",
    ])?;
    Ok(minute()? + 1)
}

/// Returns the due minutes with no firing or with several.
fn irregular(due: Range<i64>, fired: &[i64]) -> Vec<i64> {
    due.filter(|minute| fired.iter().filter(|it| *it == minute).count() != 1).collect()
}

/// Pauses the schedule, and fails unless each whole minute has one task that succeeds.
pub fn judge(desk: &Desk, first_minute: i64) -> Result<()> {
    let due: Range<i64> = first_minute..minute()?;
    desk.run(&["schedule", "pause", NAME])?;
    let fired: Vec<i64> = insist(|| {
        let mut tasks: Vec<Task> = tasks::list(desk)?;
        tasks.retain(|task| task.submitter.starts_with("schedule:"));
        for task in &tasks {
            ensure!(task.state() == State::Succeeded, "{}: {}", task.name, task.state_message);
        }
        Ok(tasks.iter().filter_map(|task| Some(task.create_time?.seconds / 60)).collect())
    })?;
    desk.count("firings of the schedule", fired.len() as u64);
    let irregular: Vec<i64> = irregular(due, &fired);
    ensure!(irregular.is_empty(), "the minutes {irregular:?} have not fired exactly once");
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn missed_and_doubled_minutes_are_found() {
        assert_eq!(super::irregular(1..5, &[0, 1, 3, 3, 4, 5]), [2, 3]);
    }
}
