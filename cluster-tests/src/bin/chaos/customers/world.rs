//! Drives the stand-ins outside the cluster, and records their reports and the cluster's status.
//!
//! `agents/customers/world.mjs` describes the lines that both sides exchange.

use std::{
    fs::File,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, ChildStdin, ChildStdout},
    sync::{Arc, Mutex, MutexGuard, OnceLock, Weak},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use cluster_tests::{Cluster, nanobots::start_world};
use fleet_proto::v1::{ClusterStatus, Problem, problem::Severity};
use serde_json::{Value, json};

use super::record::{Channel, Conversation, Record, StatusSample};

const STATUS_PAUSE: Duration = Duration::from_millis(500);
/// Time after which the command `status` reports that no node answers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// A number that no recorded message or customer reaches.
pub const FIRST_UNRECORDED: u32 = 100_000_000;

pub struct World {
    began: Instant,
    record: Mutex<Record>,
    /// All reports, faults and changes of the status, for the diagnosis of a failed run.
    timeline: Mutex<String>,
    /// A file that gets each line of the timeline at once.
    timeline_file: OnceLock<File>,
    /// If set, this many customers of each channel take turns, whichever customer a caller names.
    rotation: OnceLock<u64>,
    /// The stand-ins end when this pipe closes.
    orders: Mutex<ChildStdin>,
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread of the judge panics")
}

/// Returns whether a problem could tell an operator why a channel does not serve.
fn concerns(problem: &Problem, channel: Channel) -> bool {
    let agent: Option<&str> = problem.subject.split_once("/agents/").map(|(_, agent)| agent);
    // A warning about a repaired copy stays for a week, and would explain every later outage.
    problem.reason != "NODE_DISK_DAMAGE"
        && problem.severity() != Severity::Hint
        && agent.is_none_or(|agent| agent == channel.name())
}

impl World {
    /// Starts the stand-ins, and waits until they listen.
    pub fn start(cluster: &Cluster, settings: &Value) -> Result<Arc<Self>> {
        let (mut child, mut orders, reports): (Child, ChildStdin, BufReader<ChildStdout>) =
            start_world(cluster)?;
        writeln!(orders, "{settings}")?;
        let world: Arc<Self> = Arc::new(Self {
            began: Instant::now(),
            record: Mutex::default(),
            timeline: Mutex::default(),
            timeline_file: OnceLock::new(),
            rotation: OnceLock::new(),
            orders: Mutex::new(orders),
        });
        let weak: Weak<Self> = Arc::downgrade(&world);
        thread::spawn(move || {
            for line in reports.lines().map_while(Result::ok) {
                let Some(world) = weak.upgrade() else { break };
                world.note(&line);
                world.take_report(&line);
            }
            child.wait()
        });
        Ok(world)
    }

    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub fn record(&self) -> MutexGuard<'_, Record> {
        lock(&self.record)
    }

    /// Writes the timeline to a file, which also gets all later lines. Only the first call counts.
    pub fn save_timeline(&self, path: &Path) -> Result<()> {
        let timeline = lock(&self.timeline);
        if self.timeline_file.get().is_none() {
            let file = File::create(path)?;
            self.timeline_file.get_or_init(|| file).write_all(timeline.as_bytes())?;
        }
        Ok(())
    }

    /// Lets [`Record::next_writer`] choose the customer of each message but a recall.
    pub fn rotate(&self, customers: u64) {
        self.rotation.get_or_init(|| customers);
    }

    /// Adds a line to the timeline.
    pub fn note(&self, line: &str) {
        let mut timeline = lock(&self.timeline);
        let line = format!("{:8.3} {line}\n", self.now().as_secs_f64());
        match self.timeline_file.get() {
            // A full disk must not end the run, whose verdict needs no timeline.
            Some(mut file) => drop(file.write_all(line.as_bytes())),
            None => timeline.push_str(&line),
        }
    }

    /// Records a report, or returns `None` if the report serves only the timeline.
    fn take_report(&self, line: &str) -> Option<()> {
        let report: Value = serde_json::from_str(line).ok()?;
        let number = || usize::try_from(report["number"].as_u64()?).ok();
        let channel = || Channel::named(report["channel"].as_str()?);
        let mut record: MutexGuard<Record> = self.record();
        match report["kind"].as_str()? {
            "acknowledged" => {
                let after: Duration = Duration::from_millis(report["ms"].as_u64()?);
                record.messages.get_mut(number()?)?.acknowledged_after = Some(after);
            }
            "given up" => record.messages.get_mut(number()?)?.is_given_up = true,
            "tally" => {
                record
                    .tallies
                    .entry(report["event"].as_str()?.into())
                    .or_default()
                    .insert(number()?);
            }
            "first provider" => record.first_provider_calls += 1,
            "model done" => {
                record.count_turns(report["content"].as_str()?, report["edition"].as_u64())
            }
            "refused" => *record.refusals.entry(channel()?).or_default() += 1,
            "breach" => drop(record.breaches.insert(report["breach"].as_str()?.to_owned())),
            "opened" => drop(record.opened.insert(channel()?, report.clone())),
            "text" => {
                let conversation: Conversation = (channel()?, report["customer"].as_u64()?);
                record.receive(conversation, report["text"].as_str()?, self.now());
            }
            _ => return None,
        }
        Some(())
    }

    /// Lets a customer write the next message, and returns its number.
    pub fn send(&self, conversation: Conversation, is_recall: bool) -> Result<usize> {
        let mut orders: MutexGuard<ChildStdin> = lock(&self.orders);
        let conversation = match self.rotation.get() {
            Some(customers) if !is_recall => self.record().next_writer(conversation.0, *customers),
            _ => conversation,
        };
        let number: usize = self.record().send(conversation, self.now());
        let (channel, customer): Conversation = conversation;
        let wish: &str = if is_recall { " recall" } else { "" };
        let text: String = format!("Q{number} C{customer}{wish}");
        let order: Value = json!({
            "channel": channel.name(), "customer": customer, "number": number, "text": text,
        });
        self.note(&order.to_string());
        orders.write_all(format!("{order}\n").as_bytes()).context("the stand-ins have ended")?;
        Ok(number)
    }

    /// Lets a new customer write and block the bot. The record expects no answer.
    pub fn send_and_block(&self, channel: Channel, count: u32) -> Result<()> {
        let number = FIRST_UNRECORDED + count;
        self.configure(&json!({
            "channel": channel.name(), "customer": number, "number": number,
            "text": format!("Q{number} C{number}"), "blocks": true,
        }))
    }

    /// Lets the first provider of the route fail in its next way, or work again.
    pub fn set_provider_failing(&self, is_failing: bool) -> Result<()> {
        self.configure(&json!({"isFailing": is_failing}))
    }

    /// Changes settings of the stand-ins.
    pub fn configure(&self, settings: &Value) -> Result<()> {
        let order = format!("{settings}\n");
        lock(&self.orders).write_all(order.as_bytes()).context("the stand-ins have ended")
    }

    /// Samples the status for as long as the world exists.
    ///
    /// The `standing` problems never count, because a missing backup explains no later outage.
    pub fn watch_status(
        self: &Arc<Self>,
        standing: Vec<Problem>,
        read: impl Fn() -> Option<ClusterStatus> + Send + 'static,
    ) {
        let weak: Weak<Self> = Arc::downgrade(self);
        let is_new = move |problem: &Problem| {
            !standing.iter().any(|it| it.reason == problem.reason && it.subject == problem.subject)
        };
        thread::spawn(move || {
            let mut answered: Instant = Instant::now();
            let mut previous: Vec<String> = Vec::new();
            while weak.strong_count() > 0 {
                let problems: Option<Vec<Problem>> = match read() {
                    Some(status) => {
                        answered = Instant::now();
                        Some(status.problems.into_iter().filter(&is_new).collect())
                    }
                    None => (answered.elapsed() > STATUS_TIMEOUT).then(|| {
                        vec![Problem { reason: "no answer".into(), ..Problem::default() }]
                    }),
                };
                if let (Some(world), Some(problems)) = (weak.upgrade(), problems) {
                    world.take_problems(&problems, &mut previous);
                }
                thread::sleep(STATUS_PAUSE);
            }
        });
    }

    fn take_problems(&self, problems: &[Problem], previous: &mut Vec<String>) {
        let mut named: Vec<Channel> = self.record().opened.keys().copied().collect();
        named.retain(|channel| problems.iter().any(|it| concerns(it, *channel)));
        self.record().samples.push(StatusSample { at: self.now(), named });
        for problem in problems.iter().filter(|it| it.severity() != Severity::Hint) {
            let key = (problem.subject.clone(), problem.reason.clone());
            self.record().first_named.entry(key).or_insert(self.now());
        }
        let may_lose = |it: &&Problem| it.is_loss || it.reason == "ANSWERS_UNCOPIED";
        let losses = problems.iter().filter(may_lose).map(|it| it.message.clone());
        self.record().losses.extend(losses);
        let reasons: Vec<String> =
            problems.iter().map(|it| format!("{} {}", it.reason, it.subject)).collect();
        if reasons != *previous {
            let messages: Vec<&str> = problems.iter().map(|it| it.message.as_str()).collect();
            self.note(&format!("status {reasons:?} {messages:?}"));
            *previous = reasons;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_and_problems_of_other_agents_explain_nothing() {
        for (subject, severity, expected) in [
            ("fleets/shop/agents/chat", Severity::Warning, true),
            ("fleets/shop/agents/polling", Severity::Critical, false),
            ("nodes/1", Severity::Warning, true),
            ("nodes/1", Severity::Hint, false),
        ] {
            let problem = Problem {
                subject: subject.into(),
                severity: severity.into(),
                ..Problem::default()
            };
            assert_eq!(concerns(&problem, Channel::Chat), expected, "{problem:?}");
        }
    }
}
