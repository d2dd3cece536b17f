//! Compares the key `schedules` of fleets with the cluster, and carries the differences out.
//!
//! A fleet without this key keeps its schedules, and the commands do not ask the cluster for them.

use std::collections::BTreeMap;

use anyhow::Result;
use fleet_client::{is_unanswered, request_id};
use fleet_proto::{
    later_fields::API_VERSION,
    resource::shortened,
    v1::{ManifestStep, Schedule, SetScheduleRequest, SetScheduleResponse, manifest_step::Kind},
};
use fleet_text::words::last;
use tonic::{Code, Status};

use super::{diff::Compared, lines::Line, unstated};
use crate::{
    format::{FleetEntry, Stated, schedules::ScheduleEntry},
    refusal::{Refusal, why},
    schedule::{self, recipient, span},
    session::Session,
};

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
    /// The schedules that stay paused although the manifest does not say so.
    pub unstated_values: Vec<ManifestStep>,
}

async fn set(
    session: &Session<'_>,
    schedule: &Schedule,
    validate_only: bool,
) -> Result<SetScheduleResponse, Status> {
    let schedule = Some(schedule.clone());
    let request = SetScheduleRequest {
        schedule,
        validate_only,
        only_new: false,
        request_id: request_id(),
        api_version: API_VERSION,
    };
    schedule::set(session.client, request).await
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
        ("tell", stated.tell != there.tell),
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
    session: &'a Session<'a>,
    fleet: &'a str,
    /// Names of the agents that the fleet will have.
    agents: Vec<&'a str>,
    /// The schedules in the cluster that no entry has named yet, by their names in the fleet.
    there: BTreeMap<String, Schedule>,
    reset: bool,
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
            tell: entry.tell.clone().map(Into::into),
            catch_up: entry.catch_up.map(span),
            attempts_max: entry.attempts.unwrap_or_default(),
            attempt_timeout: entry.attempt_timeout.map(span),
            ..Schedule::default()
        };
        let answer = set(self.session, &schedule, true).await?;
        schedule::warn(self.session.note, self.fleet, id, &answer);
        // The dry run cannot know the agents that the manifest creates and deletes.
        if !self.agents.iter().any(|name| name.parse().is_ok_and(|name| group.contains(&name))) {
            let text = format!(
                "agent: the fleet will have no agent {}: name one of its agents, or a group like \
                 web-* for agents with a `count`",
                group.pattern()
            );
            anyhow::ensure!(!answer.changed, text);
            self.session.note(format!("warning: schedule {}/{id}: {text}", self.fleet));
        }
        let is_paused = there.as_ref().is_some_and(|there| there.paused);
        let paused = entry.paused.or(self.reset.then_some(false));
        if is_paused && paused.is_none() {
            self.result.unstated_values.push(unstated::step(
                shortened(&schedule.name),
                &["paused"],
                "--reset resumes the schedule",
            ));
        }
        if let Some(paused) = paused.filter(|paused| *paused != is_paused) {
            self.result.switched.push((schedule.name.clone(), paused));
        }
        if answer.changed {
            let what = match &there {
                Some(there) => differences(&schedule, there),
                None => format!("for {}", schedule.recipient),
            };
            let next = answer.next_times.first().filter(|_| !paused.unwrap_or(is_paused));
            let detail = next.map_or(what.clone(), |next| format!("{what}; next at {next}"));
            self.result.changed.push(Changed { schedule, existed: answer.existed, detail });
        }
        Ok(())
    }
}

/// Compares the schedules of a fleet with those in the cluster. Returns all refusals beside them.
pub(crate) async fn rehearse(
    session: &Session<'_>,
    stated: &Stated,
    compared: &Compared,
    is_pruned: bool,
) -> Result<(Schedules, Vec<Refusal>)> {
    let Some(entries) = &stated.entry.schedules else { return Ok(Default::default()) };
    let there = match compared.exists {
        true => schedule::list(session.client, Some(&stated.name)).await?.schedules,
        false => Vec::new(),
    };
    let kept = compared.unstated.iter().filter(|_| !is_pruned).map(|name| last(name));
    let mut comparison = Comparison {
        session,
        fleet: &stated.name,
        agents: stated.entry.agents.keys().map(String::as_str).chain(kept).collect(),
        there: there.into_iter().map(|it| (last(&it.name).to_owned(), it)).collect(),
        reset: compared.options.reset,
        result: Schedules::default(),
    };
    let mut refusals = Vec::new();
    for (id, entry) in entries {
        let Err(error) = comparison.add(id, entry).await else { continue };
        let why = match error.downcast_ref::<Status>() {
            Some(status) if is_unanswered(status) => return Err(error),
            Some(status) => why(status),
            None => error.to_string(),
        };
        let line = entry.line.map(|line| format!(", line {line}")).unwrap_or_default();
        let text = format!("{}{line}: schedule {}/{id}: {why}", stated.file, stated.name);
        refusals.push(Refusal { text, ..Refusal::of(&error) });
    }
    let unstated = comparison.there.into_values().map(|it| it.name).collect();
    Ok((Schedules { unstated, ..comparison.result }, refusals))
}

impl Schedules {
    /// Returns whether all schedules that the manifest names are as it states them.
    pub(crate) fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.switched.is_empty()
    }

    /// Returns a line for each schedule that is created, changed, paused or resumed.
    pub(crate) fn lines(&self) -> impl Iterator<Item = Line> + '_ {
        let changed = self.changed.iter().map(|it| {
            let what = if it.existed { Kind::UpdateSchedule } else { Kind::CreateSchedule };
            Line::new(what, shortened(&it.schedule.name), it.detail.clone())
        });
        changed.chain(self.switched.iter().map(|(name, paused)| {
            let what = if *paused { Kind::PauseSchedule } else { Kind::ResumeSchedule };
            Line::new(what, shortened(name), "as the file states".into())
        }))
    }

    /// Makes the schedules as the manifest states them.
    pub(crate) async fn carry_out(&self, session: &Session<'_>) -> Result<()> {
        let interrupted = |name: &str, status: Status| {
            let text = format!(
                "schedule {}: {}\napply again, which does only what is left",
                shortened(name),
                why(&status)
            );
            Refusal::after(&status, text)
        };
        for Changed { schedule, existed, detail } in &self.changed {
            set(session, schedule, false).await.map_err(|it| interrupted(&schedule.name, it))?;
            let done = if *existed { "changed:" } else { "created," };
            session.progress(format!("schedule {} {done} {detail}", shortened(&schedule.name)));
        }
        for (name, paused) in &self.switched {
            schedule::pause(session.client, name, !paused)
                .await
                .map_err(|it| interrupted(name, it))?;
            session.progress(format!(
                "schedule {} {}",
                shortened(name),
                if *paused { "paused" } else { "resumed" }
            ));
        }
        Ok(())
    }
}

/// Deletes schedules by their resource names.
pub async fn delete(session: &Session<'_>, names: &[String]) -> Result<()> {
    for name in names {
        match schedule::delete(session.client, name).await {
            Ok(_) => session.progress(format!("schedule {} deleted", shortened(name))),
            // Somebody else has deleted the schedule meanwhile.
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(())
}

/// Returns the resource names of the schedules that exist and that a manifest states.
pub async fn existing(session: &Session<'_>, stated: &Stated) -> Result<Vec<String>> {
    let Some(entries) = &stated.entry.schedules else { return Ok(Vec::new()) };
    let there = listed(session, Some(&stated.name)).await?.into_iter().map(|it| it.name);
    Ok(there.filter(|name| entries.contains_key(last(name))).collect())
}

/// Returns the schedules of all fleets or of one.
async fn listed(session: &Session<'_>, fleet: Option<&str>) -> Result<Vec<Schedule>, Status> {
    Ok(schedule::list(session.client, fleet).await?.schedules)
}

/// Adds their schedules to the fleets of an export.
pub(crate) async fn export(
    session: &Session<'_>,
    fleets: &mut BTreeMap<String, FleetEntry>,
) -> Result<()> {
    let only = fleets.keys().next().filter(|_| fleets.len() == 1);
    let all = listed(session, only.map(String::as_str)).await?;
    all.iter().try_for_each(|schedule| session.count(schedule))?;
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
            return Err(Refusal::new(Code::PermissionDenied, "NOT_ALLOWED", text).into());
        }
        fleet.schedules.get_or_insert_default().insert(id.into(), schedule.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::schedules::CATCH_UP_S;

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
