//! Submits tasks, and checks their results and their traces in the clerks' HOMEs.

use std::{
    collections::{BTreeSet, VecDeque},
    fs,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use fleet_client::Link;
use fleet_proto::v1::{
    ListTasksRequest, ListTasksResponse, Task, task::State, task_service_client::TaskServiceClient,
};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;

use super::desk::{Desk, Job, insist, rounds};

const CLERKS: [&str; 2] = ["office/clerk-a", "office/clerk-b"];
const PERIOD: Duration = Duration::from_secs(4);
/// Number of tasks whose results are not fetched yet, so that each result has to outlast a fault.
const UNFETCHED: usize = 15;
/// One task in this many has a file.
const TASKS_PER_FILE: u64 = 3;
const FILE_BYTES: usize = 16 << 10;

/// Returns the file that a task sends and gets back.
fn file_of(number: u64) -> Option<Vec<u8>> {
    number.is_multiple_of(TASKS_PER_FILE).then(|| {
        let mut content: Vec<u8> = vec![0; FILE_BYTES];
        ChaCha8Rng::seed_from_u64(number).fill_bytes(&mut content);
        content
    })
}

fn submit(desk: &Desk, number: u64) -> Result<Job> {
    let prompt: String = format!("T{number}");
    let folder: TempDir = TempDir::new()?;
    let file: String = format!("{}/data", folder.path().display());
    // Results must begin to expire within the first half of an hour.
    let mut args: Vec<&str> = vec!["task", "submit", "office/clerk-*", &prompt, "--keep-result=6m"];
    if let Some(content) = file_of(number) {
        fs::write(&file, content)?;
        args.extend(["--file", &file]);
    }
    Ok(Job { number, name: desk.run(&args)? })
}

fn fetch(desk: &Desk, job: Job) -> Result<()> {
    let folder: TempDir = TempDir::new()?;
    let save: String = format!("--save={}", folder.path().display());
    let reply: String = desk.run(&["task", "wait", &job.name, "--timeout=3m", &save])?;
    ensure!(reply == format!("did T{}", job.number), "{} has the result {reply:?}", job.name);
    let file: Option<Vec<u8>> = fs::read(folder.path().join("data")).ok();
    ensure!(file == file_of(job.number), "{} lacks its file, or has a wrong file", job.name);
    desk.count("tasks with the right result", 1);
    desk.count("tasks with the right file", u64::from(file.is_some()));
    desk.note_finished(job);
    Ok(())
}

/// Submits tasks until `end`, and fetches all results.
pub fn work(desk: &Desk, end: Instant) {
    let mut open: VecDeque<Job> = VecDeque::new();
    for number in rounds(PERIOD, end) {
        desk.check("tasks", submit(desk, number).map(|job| open.push_back(job)));
        let due: usize = open.len().saturating_sub(UNFETCHED);
        open.drain(..due).for_each(|job| desk.check("tasks", fetch(desk, job)));
    }
    open.into_iter().for_each(|job| desk.check("tasks", fetch(desk, job)));
}

/// Returns all tasks that the cluster remembers.
pub fn list(desk: &Desk) -> Result<Vec<Task>> {
    let mut tasks: Vec<Task> = Vec::new();
    let mut page_token: String = String::new();
    loop {
        let request: ListTasksRequest =
            ListTasksRequest { parent: "fleets/office".into(), page_token, ..Default::default() };
        let page: ListTasksResponse = desk.api.call(move |link: Link| {
            let request: ListTasksRequest = request.clone();
            async move { TaskServiceClient::new(link).list_tasks(request).await }
        })?;
        tasks.extend(page.tasks);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(tasks);
        }
    }
}

/// Returns the names of the jobs that lack their record of success, or their line in a journal.
fn lost<'a>(jobs: &'a [Job], tasks: &[Task], journals: &str) -> Vec<&'a str> {
    let lines: BTreeSet<&str> = journals.lines().collect();
    let succeeded: BTreeSet<&str> =
        tasks.iter().filter(|it| it.state() == State::Succeeded).map(|it| &*it.name).collect();
    let is_kept = |job: &Job| {
        succeeded.contains(&*format!("fleets/{}", job.name.replace('/', "/tasks/")))
            && lines.contains(&*format!("T{}", job.number))
    };
    jobs.iter().filter(|job| !is_kept(job)).map(|job| &*job.name).collect()
}

/// Fails unless the cluster and the HOMEs know all these finished jobs.
pub fn judge(desk: &Desk, jobs: &[Job]) -> Result<()> {
    let read = |clerk: &str| insist(|| desk.read_home(clerk, "journal"));
    let journals: Vec<String> = CLERKS.into_iter().map(read).collect::<Result<_>>()?;
    let lost: Vec<&str> = lost(jobs, &insist(|| list(desk))?, &journals.join("\n"));
    ensure!(lost.is_empty(), "finished tasks lack their record or their work: {lost:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_task_needs_its_record_and_its_work() {
        let jobs = [Job { number: 1, name: "office/a".into() }];
        let tasks = |state: State| {
            [Task { name: "fleets/office/tasks/a".into(), state: state.into(), ..Task::default() }]
        };
        assert!(lost(&jobs, &tasks(State::Succeeded), "T1\nT1").is_empty());
        assert_eq!(lost(&jobs, &tasks(State::Succeeded), "T11"), ["office/a"]);
        assert_eq!(lost(&jobs, &tasks(State::Waiting), "T1"), ["office/a"]);
        assert_eq!(lost(&jobs, &[], "T1"), ["office/a"]);
    }
}
