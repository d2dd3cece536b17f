//! The key `schedules` of fleets.
//!
//! A fleet without this key keeps its schedules, and the commands do not ask the cluster for them.

use std::collections::BTreeMap;

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::{
    resource::shortened,
    v1::{Schedule, SetScheduleRequest, SetScheduleResponse},
};
use fleet_text::amount;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tonic::{Code, Status};

use super::{
    Stated, diff::Compared, file::FleetEntry, lines::Line, parts::is_default, update::why,
};
use crate::{
    client::request_id,
    commands::schedule::{self, recipient, span},
    exit::{REFUSED, Refused, code_of, is_unanswered},
    output::{duration, last},
};

/// Longest delay of a missed time unless a schedule states one, in seconds.
const CATCH_UP_S: u64 = 3_600;
/// Most attempts unless a schedule states a number.
const ATTEMPTS: u32 = 3;
/// Longest time for one attempt unless a schedule states a time, in seconds.
const ATTEMPT_S: u64 = 3_600;

/// A schedule in a manifest.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduleEntry {
    /// An agent of the fleet, or a group.
    agent: String,
    cron: String,
    #[serde(default, skip_serializing_if = "is_default")]
    zone: String,
    text: String,
    #[serde(default, skip_serializing_if = "is_default")]
    session: String,
    #[serde(default, skip_serializing_if = "is_default")]
    allow_overlap: bool,
    #[serde(default, deserialize_with = "stated_seconds", serialize_with = "written_seconds")]
    #[serde(skip_serializing_if = "is_default")]
    catch_up: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    attempts: Option<u32>,
    #[serde(default, deserialize_with = "stated_seconds", serialize_with = "written_seconds")]
    #[serde(skip_serializing_if = "is_default")]
    attempt_timeout: Option<u64>,
    /// Absent if the manifest does not say whether the schedule should fire.
    #[serde(default, skip_serializing_if = "is_default")]
    paused: Option<bool>,
    /// Line of the schedule in the file.
    #[serde(skip)]
    pub(super) line: Option<usize>,
}

fn stated_seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    amount::seconds(from).map(Some)
}

#[allow(clippy::ref_option, reason = "serde passes a reference to the field")]
fn written_seconds<S: Serializer>(seconds: &Option<u64>, to: S) -> Result<S::Ok, S::Error> {
    seconds.map(duration).serialize(to)
}

impl From<Schedule> for ScheduleEntry {
    fn from(schedule: Schedule) -> Self {
        let catch_up = schedule.catch_up.and_then(|it| u64::try_from(it.seconds).ok());
        Self {
            agent: schedule.recipient,
            cron: schedule.cron,
            zone: schedule.zone,
            text: schedule.text,
            session: schedule.session,
            allow_overlap: schedule.allow_overlap,
            catch_up: catch_up.filter(|seconds| *seconds != CATCH_UP_S),
            attempts: Some(schedule.attempts_max).filter(|it| ![0, ATTEMPTS].contains(it)),
            attempt_timeout: schedule
                .attempt_timeout
                .and_then(|it| u64::try_from(it.seconds).ok())
                .filter(|seconds| *seconds != ATTEMPT_S),
            paused: schedule.paused.then_some(true),
            line: None,
        }
    }
}

/// A schedule that is new, or that differs from the schedule in the cluster.
struct Changed {
    schedule: Schedule,
    existed: bool,
    detail: String,
}

/// The schedules of a fleet in a manifest, compared with those in the cluster.
#[derive(Default)]
pub struct Schedules {
    changed: Vec<Changed>,
    /// Names of the schedules that the manifest wants paused (true) or resumed, unlike now.
    switched: Vec<(String, bool)>,
    /// Names of the schedules that exist and that the manifest does not state.
    pub unstated: Vec<String>,
}

async fn set(
    client: &Client,
    schedule: &Schedule,
    validate_only: bool,
) -> Result<SetScheduleResponse, Status> {
    let schedule = Some(schedule.clone());
    let request =
        SetScheduleRequest { schedule, validate_only, only_new: false, request_id: request_id() };
    schedule::set(client, request).await
}

/// Returns the keys in which two schedules differ.
fn differences(stated: &Schedule, there: &Schedule) -> String {
    let [stated, there] = [stated, there].map(|it| ScheduleEntry::from(it.clone()));
    let zone = Some(stated.zone.trim()).filter(|zone| !zone.is_empty()).unwrap_or("UTC");
    let keys = [
        ("agent", stated.agent != there.agent),
        ("cron", !stated.cron.split_whitespace().eq(there.cron.split_whitespace())),
        ("zone", zone != there.zone),
        ("text", stated.text != there.text),
        ("session", stated.session != there.session),
        ("allow_overlap", stated.allow_overlap != there.allow_overlap),
        ("catch_up", stated.catch_up != there.catch_up),
        ("attempts", stated.attempts != there.attempts),
        ("attempt_timeout", stated.attempt_timeout != there.attempt_timeout),
    ];
    let keys: Vec<&str> =
        keys.iter().filter(|(_, differs)| *differs).map(|(key, _)| *key).collect();
    keys.join(", ")
}

/// A fleet whose schedules are compared.
struct Comparison<'a> {
    client: &'a Client,
    fleet: &'a str,
    /// Names of the agents that the fleet will have.
    agents: Vec<&'a str>,
    /// The schedules in the cluster that no entry has named yet, by their names in the fleet.
    there: BTreeMap<String, Schedule>,
    result: Schedules,
}

impl Comparison<'_> {
    async fn add(&mut self, id: &str, entry: &ScheduleEntry) -> Result<()> {
        let there = self.there.remove(id);
        let group = recipient(self.fleet, &entry.agent)?;
        // The API would read 0 as the default.
        anyhow::ensure!(entry.attempts != Some(0), "attempts is 0: state 1 for a single run");
        anyhow::ensure!(
            entry.attempt_timeout != Some(0),
            "attempt_timeout is 0: state from 1s to 7d"
        );
        let schedule = Schedule {
            name: format!("fleets/{}/schedules/{id}", self.fleet),
            recipient: group.pattern().into(),
            cron: entry.cron.clone(),
            zone: entry.zone.clone(),
            text: entry.text.clone(),
            session: entry.session.clone(),
            allow_overlap: entry.allow_overlap,
            catch_up: entry.catch_up.map(span),
            attempts_max: entry.attempts.unwrap_or_default(),
            attempt_timeout: entry.attempt_timeout.map(span),
            ..Schedule::default()
        };
        let answer = set(self.client, &schedule, true).await?;
        schedule::warn(self.fleet, id, &answer);
        // The dry run cannot know the agents that the manifest creates and deletes.
        if !self.agents.iter().any(|name| name.parse().is_ok_and(|name| group.contains(&name))) {
            let text = format!(
                "agent: the fleet will have no agent {}: name one of its agents, or a group like \
                 web-* for agents with a `count`",
                group.pattern()
            );
            anyhow::ensure!(!answer.changed, text);
            eprintln!("warning: schedule {}/{id}: {text}", self.fleet);
        }
        let is_paused = there.as_ref().is_some_and(|there| there.paused);
        if let Some(paused) = entry.paused.filter(|paused| *paused != is_paused) {
            self.result.switched.push((schedule.name.clone(), paused));
        }
        if answer.changed {
            let what = match &there {
                Some(there) => differences(&schedule, there),
                None => format!("for {}", schedule.recipient),
            };
            let next = answer.next_times.first().filter(|_| !entry.paused.unwrap_or(is_paused));
            let detail = next.map_or(what.clone(), |next| format!("{what}; next at {next}"));
            self.result.changed.push(Changed { schedule, existed: answer.existed, detail });
        }
        Ok(())
    }
}

/// Compares the schedules of a fleet with those in the cluster. Returns all refusals beside them.
pub(super) async fn rehearse(
    client: &Client,
    stated: &Stated,
    compared: &Compared,
    is_pruned: bool,
) -> Result<(Schedules, Vec<Refused>)> {
    let Some(entries) = &stated.entry.schedules else { return Ok(Default::default()) };
    let there = match compared.exists {
        true => schedule::list(client, Some(&stated.name)).await?.schedules,
        false => Vec::new(),
    };
    let kept = compared.unstated.iter().filter(|_| !is_pruned).map(|name| last(name));
    let mut comparison = Comparison {
        client,
        fleet: &stated.name,
        agents: stated.entry.agents.keys().map(String::as_str).chain(kept).collect(),
        there: there.into_iter().map(|it| (last(&it.name).to_owned(), it)).collect(),
        result: Schedules::default(),
    };
    let mut refusals = Vec::new();
    for (id, entry) in entries {
        let Err(error) = comparison.add(id, entry).await else { continue };
        let why = match error.downcast_ref::<Status>() {
            Some(status) if is_unanswered(status) || status.code() == Code::Unimplemented => {
                return Err(error);
            }
            Some(status) => why(status),
            None => error.to_string(),
        };
        let line = entry.line.map(|line| format!(", line {line}")).unwrap_or_default();
        let text = format!("{}{line}: schedule {}/{id}: {why}", stated.file, stated.name);
        refusals.push(Refused { text, exit: code_of(&error) });
    }
    let unstated = comparison.there.into_values().map(|it| it.name).collect();
    Ok((Schedules { unstated, ..comparison.result }, refusals))
}

impl Schedules {
    /// Returns whether all schedules that the manifest names are as it states them.
    pub(super) fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.switched.is_empty()
    }

    /// Returns a line for each schedule that is created, changed, paused or resumed.
    pub(super) fn lines(&self) -> impl Iterator<Item = Line> + '_ {
        let changed = self.changed.iter().map(|it| {
            let what = if it.existed { "update schedule" } else { "create schedule" };
            Line::new(what, shortened(&it.schedule.name), it.detail.clone())
        });
        changed.chain(self.switched.iter().map(|(name, paused)| {
            let what = if *paused { "pause schedule" } else { "resume schedule" };
            Line::new(what, shortened(name), "as the file states".into())
        }))
    }

    /// Makes the schedules as the manifest states them.
    pub(super) async fn carry_out(&self, client: &Client) -> Result<()> {
        let interrupted = |name: &str, status: Status| {
            let text = format!(
                "schedule {}: {}\napply again, which does only what is left",
                shortened(name),
                why(&status)
            );
            Refused { text, exit: code_of(&status.into()) }
        };
        for Changed { schedule, existed, detail } in &self.changed {
            set(client, schedule, false).await.map_err(|it| interrupted(&schedule.name, it))?;
            let done = if *existed { "changed:" } else { "created," };
            eprintln!("schedule {} {done} {detail}", shortened(&schedule.name));
        }
        for (name, paused) in &self.switched {
            schedule::pause(client, name, !paused).await.map_err(|it| interrupted(name, it))?;
            eprintln!(
                "schedule {} {}",
                shortened(name),
                if *paused { "paused" } else { "resumed" }
            );
        }
        Ok(())
    }
}

/// Deletes schedules by their resource names.
pub(super) async fn delete(client: &Client, names: impl Iterator<Item = &String>) -> Result<()> {
    for name in names {
        match schedule::delete(client, name).await {
            Ok(_) => eprintln!("schedule {} deleted", shortened(name)),
            // Somebody else has deleted the schedule meanwhile.
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(())
}

/// Returns the resource names of the schedules that exist and that a manifest states.
pub(super) async fn existing(client: &Client, stated: &Stated) -> Result<Vec<String>> {
    let Some(entries) = &stated.entry.schedules else { return Ok(Vec::new()) };
    let there = listed(client, Some(&stated.name)).await?.into_iter().map(|it| it.name);
    Ok(there.filter(|name| entries.contains_key(last(name))).collect())
}

/// Returns the schedules of all fleets or of one. A cluster of an older version has none.
async fn listed(client: &Client, fleet: Option<&str>) -> Result<Vec<Schedule>, Status> {
    match schedule::list(client, fleet).await {
        Err(status) if status.code() == Code::Unimplemented => Ok(Vec::new()),
        all => Ok(all?.schedules),
    }
}

/// Adds their schedules to the fleets of an export.
pub(super) async fn export(
    client: &Client,
    fleets: &mut BTreeMap<String, FleetEntry>,
) -> Result<()> {
    let only = fleets.keys().next().filter(|_| fleets.len() == 1);
    let all = listed(client, only.map(String::as_str)).await?;
    add_all(all, fleets)
}

fn add_all(all: Vec<Schedule>, fleets: &mut BTreeMap<String, FleetEntry>) -> Result<()> {
    for schedule in all {
        let name = shortened(&schedule.name);
        let Some((fleet, id)) = name.split_once('/') else { continue };
        let Some(fleet) = fleets.get_mut(fleet) else { continue };
        if schedule.text_hidden {
            let text = format!(
                "an export needs the role deployer, because it has the prompt of schedule {name} \
                 [NOT_ALLOWED]"
            );
            return Err(Refused { text, exit: REFUSED }.into());
        }
        fleet.schedules.get_or_insert_default().insert(id.into(), schedule.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nightly() -> Schedule {
        Schedule {
            name: "fleets/dev/schedules/nightly".into(),
            recipient: "coder".into(),
            cron: "0 3 * * *".into(),
            zone: "UTC".into(),
            text: "update".into(),
            catch_up: Some(span(CATCH_UP_S)),
            ..Schedule::default()
        }
    }

    #[test]
    fn defaults_are_no_difference() {
        let short = Schedule { zone: String::new(), catch_up: None, ..nightly() };
        assert_eq!(differences(&short, &nightly()), "");
        let other = Schedule { text: "rest".into(), catch_up: Some(span(60)), ..nightly() };
        assert_eq!(differences(&other, &nightly()), "text, catch_up");
    }

    #[test]
    fn an_export_without_a_prompt_is_refused() {
        let mut fleets = BTreeMap::from([("dev".to_owned(), FleetEntry::default())]);
        let hidden = Schedule { text: String::new(), text_hidden: true, ..nightly() };
        let said = add_all(vec![hidden], &mut fleets).unwrap_err().to_string();
        assert!(said.contains("dev/nightly") && said.contains("deployer"), "{said}");
        let paused = Schedule { paused: true, catch_up: Some(span(300)), ..nightly() };
        add_all(vec![paused], &mut fleets).unwrap();
        let written = serde_yaml_ng::to_string(&fleets).unwrap();
        assert!(written.contains("catch_up: 5m") && written.contains("paused: true"), "{written}");
    }
}
