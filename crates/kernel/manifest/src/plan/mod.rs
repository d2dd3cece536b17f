//! Finds out what `apply` would change.
//!
//! [`plan`] asks the cluster for a dry run of the whole manifest, and collects all faults.

mod at_stake;
pub(crate) mod bounds;
pub(crate) mod claims;
pub(crate) mod diff;
pub(crate) mod lines;
pub mod prune;
mod review;
pub mod schedules;
pub(crate) mod sets;
mod unstated;
pub(crate) mod update;

use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet},
};

use anyhow::{Result, ensure};
use fleet_client::{Client, Link, is_unanswered, lookup::display_agent};
use fleet_proto::v1::{
    self, Agent, CreateAgentRequest, ManifestStep, PlanAgentsRequest, PlannedFleet,
    agent_service_client::AgentServiceClient, manifest_step::Kind,
};
use fleet_text::words::last;
use fleet_types::limits::{
    AGENTS_MAX, AGENTS_PER_CALL_MAX, AGENTS_PER_PLAN_MAX, CALL_UNPACKED_BYTES_MAX, FLEETS_MAX,
    MESSAGE_BYTES_MAX,
};
use prost::Message as _;
use tonic::Code;

use self::{
    claims::Digests,
    diff::{Compared, compare},
    lines::placed,
};
pub use self::{diff::forget_ignored_environment, lines::Line, review::ReviewedPlan};
use crate::{
    format::Contents,
    keys::key_of,
    refusal::{Refusal, why},
    runtimes,
    session::Session,
    words::{
        limits::terms,
        placement,
        secrets::{name_missing, name_plain, named_secrets},
    },
};

/// Most bytes by which a message grows for each part, beside the part itself.
const BESIDE: usize = 8;
/// Most faults to print. A generated file may have the same fault a thousand times.
const FAULTS_SHOWN_MAX: usize = 100;

/// The options that `plan` and `apply` share.
#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent")]
pub struct Options {
    /// True if agents are created even if not all would fit after the loss of the largest node.
    pub allow_overcommit: bool,
    /// Number of the agents and schedules to delete, because the manifests do not name them.
    pub prune: Option<usize>,
    /// True if values that the manifests do not state return to their defaults.
    pub reset: bool,
    /// True if stopped changes are resumed, and parked agents restarted.
    pub retry: bool,
    /// True if new fleets take over the remains of deleted fleets of their names.
    pub adopt: bool,
    /// True if the manifests may only create their fleets.
    pub if_absent: bool,
}

/// Result of the dry run.
pub(crate) struct Rehearsal {
    pub(crate) options: Options,
    pub(crate) compared: Vec<Compared>,
    /// Lines for the agents that would be created.
    pub(crate) agents: Vec<Line>,
    faults: Vec<Refusal>,
    /// The loss whose starts would take longest, in words.
    slowest_loss: Option<String>,
}

fn request((id, agent): &(String, Agent)) -> CreateAgentRequest {
    CreateAgentRequest {
        agent_id: id.clone(),
        agent: Some(Box::new(agent.clone())),
        ..CreateAgentRequest::default()
    }
}

/// Returns the service with a larger limit for answers, because these repeat the specs of the
/// agents.
pub(crate) fn service(channel: Link) -> AgentServiceClient<Link> {
    AgentServiceClient::new(channel).max_decoding_message_size(4 * MESSAGE_BYTES_MAX)
}

pub(crate) fn count_agents(fleets: &[PlannedFleet]) -> usize {
    fleets.iter().map(|fleet| fleet.requests.len()).sum()
}

/// Divides the missing fleets and agents into as few calls as possible, each of at most `bytes_max`
/// bytes. A fleet whose agents do not fit into one call is in several calls.
pub(crate) fn calls(all: &[impl Borrow<Compared>], bytes_max: usize) -> Vec<Vec<PlannedFleet>> {
    // Keep 1 KiB for the other fields of the call.
    let bytes_max = bytes_max - 1_024;
    let all: Vec<&Compared> = all.iter().map(Borrow::borrow).collect();
    let mut calls: Vec<Vec<PlannedFleet>> = vec![Vec::new()];
    let (mut agents, mut bytes): (usize, usize) = (0, 0);
    let mut unpacked: usize = 0;
    for compared in all.iter().filter(|it| !it.exists || !it.missing.is_empty()) {
        let empty = PlannedFleet {
            fleet_id: compared.name.clone(),
            fleet: Some(bounds::for_new_agents(compared)),
            requests: Vec::new(),
            adopt: compared.options.adopt,
        };
        let fleet_bytes = empty.encoded_len() + 2 * compared.sets.bytes() + BESIDE;
        let fleet_unpacked: usize = 2 * compared.sets.unpacked_bytes();
        let mut is_begun = false;
        let mut requests = compared.missing.iter().map(request).peekable();
        while !is_begun || requests.peek().is_some() {
            let agent_bytes = requests.peek().map_or(0, |next| next.encoded_len() + BESIDE);
            let more_bytes = agent_bytes + if is_begun { 0 } else { fleet_bytes };
            let call = calls.last_mut().expect("there is a call from the start");
            let has_room = agents < AGENTS_PER_PLAN_MAX
                && bytes + more_bytes <= bytes_max
                && (is_begun || unpacked + fleet_unpacked <= CALL_UNPACKED_BYTES_MAX)
                && (is_begun || call.len() < AGENTS_PER_CALL_MAX);
            if !has_room && !call.is_empty() {
                calls.push(Vec::new());
                (agents, bytes, unpacked, is_begun) = (0, 0, 0, false);
                continue;
            }
            if !is_begun {
                call.push(empty.clone());
                unpacked += fleet_unpacked;
                is_begun = true;
            }
            bytes += more_bytes;
            if let (Some(fleet), Some(next)) = (call.last_mut(), requests.next()) {
                fleet.requests.push(next);
                agents += 1;
            }
        }
    }
    calls.retain(|call| !call.is_empty());
    let sets: BTreeMap<&str, _> = all.iter().map(|it| (it.name.as_str(), &it.sets)).collect();
    for planned in calls.iter_mut().flatten() {
        // `apply` leaves out a fleet that exists, so the agents state their files in any case.
        let agents = planned.requests.iter_mut().filter_map(|request| request.agent.as_deref_mut());
        sets[planned.fleet_id.as_str()].attach(None, agents);
        sets[planned.fleet_id.as_str()].attach(planned.fleet.as_mut(), std::iter::empty());
    }
    calls
}

impl Refusal {
    /// Returns the fault for a refusal by the cluster. `fleets` contains the fleets by name.
    fn refused(refusal: &v1::Refusal, fleets: &BTreeMap<&str, &Compared>) -> Self {
        let v1::Refusal { fleet_id, agent_id, code, reason, message, field } = refusal;
        let key = if message.starts_with(field.as_str()) { String::new() } else { key_of(field) };
        let file = fleets.get(fleet_id.as_str()).map(|it| it.place(agent_id)).unwrap_or_default();
        let at = match (fleet_id.as_str(), agent_id.as_str()) {
            ("", _) => String::new(),
            (fleet, "") => format!("fleet {fleet}"),
            (fleet, agent) => format!("{fleet}/{agent}"),
        };
        let parts = [file.as_str(), &at, &key, message].into_iter();
        let parts = parts.filter(|part| !part.is_empty());
        let text = format!("{} [{reason}]", parts.collect::<Vec<_>>().join(": "));
        let subject = if agent_id.is_empty() { fleet_id.clone() } else { at };
        Self::new(Code::from_i32(*code), reason, text)
            .with("subject", subject)
            .with("field", field.clone())
    }
}

/// Asks the cluster what would change of the fleets and agents that exist, and returns all faults.
async fn rehearse_updates(
    session: &Session<'_>,
    compared: &mut [Compared],
) -> Result<Vec<Refusal>> {
    let mut faults = Vec::new();
    for it in compared {
        it.find_unknown_runtimes(session).await?;
        for (id, why) in &it.wrong {
            let text = format!("{}: {}/{id}: {why}", it.place(id), it.name);
            faults.push(Refusal::invalid(text));
        }
        if !it.exists {
            continue;
        }
        match bounds::rehearse(session, it).await {
            Ok(update) => {
                // The change restarts these agents itself.
                it.retried.retain(|name| {
                    update
                        .effects
                        .get(name)
                        .is_none_or(|it| it.cost() == v1::change_effect::Cost::None)
                });
                it.update = update;
            }
            Err(status) if is_unanswered(&status) => return Err(status.into()),
            Err(status) => {
                let text = format!("{}: {}", it.file, why(&status));
                faults.push(Refusal::after(&status, text));
            }
        }
    }
    Ok(faults)
}

/// Refuses new fleets and agents that do not fit beside those of the cluster.
///
/// The dry run finds that only within one call, and `calls` is the number of calls.
async fn check_room(session: &Session<'_>, compared: &[Compared], calls: usize) -> Result<()> {
    let new_fleets = compared.iter().filter(|fleet| !fleet.exists).count();
    let new_agents: usize = compared.iter().map(|fleet| fleet.missing.len()).sum();
    if calls <= 1 && new_fleets <= AGENTS_PER_CALL_MAX {
        return Ok(());
    }
    let fleets = session.list_fleets().await?;
    let agents: usize = fleets.iter().map(|fleet| fleet.agents as usize).sum();
    for (what, present, new, most) in [
        ("fleets", fleets.len(), new_fleets, FLEETS_MAX),
        ("agents", agents, new_agents, AGENTS_MAX),
    ] {
        ensure!(
            present + new <= most,
            "the cluster has {present} {what}, the manifests add {new}, and at most {most} are \
             possible; nothing was created or changed"
        );
    }
    Ok(())
}

/// Asks the cluster for a dry run of creating all missing fleets and agents. Adds the refusals to
/// `faults`.
async fn rehearse(
    session: &Session<'_>,
    compared: Vec<Compared>,
    mut faults: Vec<Refusal>,
    options: Options,
) -> Result<Rehearsal> {
    let allow_overcommit = options.allow_overcommit;
    let by_name = compared.iter().map(|it| (it.name.as_str(), it)).collect();
    let mut agents = Vec::new();
    let mut slowest_loss = None;
    let calls = calls(&compared, 4 * MESSAGE_BYTES_MAX);
    let is_whole = calls.len() == 1;
    check_room(session, &compared, calls.len()).await?;
    for (number, fleets) in calls.into_iter().enumerate() {
        let client: Client = session.client.for_agents(count_agents(&fleets));
        let request = PlanAgentsRequest { fleets, allow_overcommit, list_refusals: true };
        let answer = client
            .call(|channel| {
                let request = request.clone();
                async move { service(channel).plan_agents(request).await }
            })
            .await?;
        session.warn(&answer.warnings);
        faults.extend(answer.refusals.iter().map(|refusal| Refusal::refused(refusal, &by_name)));
        slowest_loss =
            answer.slowest_loss.as_ref().filter(|_| is_whole).map(placement::slowest_loss);
        let planned = answer.agents.into_iter();
        if number == 0 {
            agents.extend(planned.map(placed));
        } else {
            // The dry run of a later call does not know the agents of the first call, so that its
            // nodes would be wrong.
            let detail = "node not planned, because the manifest is too large for one call";
            let line =
                |it: Agent| Line::new(Kind::CreateAgent, display_agent(&it.name), detail.into());
            agents.extend(planned.map(line));
        }
    }
    Ok(Rehearsal { compared, agents, faults, slowest_loss, options })
}

/// Returns the names of all secrets of a fleet and its agents.
///
/// Warns of an agent's own secret that its neighbours get from the fleet.
fn secret_names(session: &Session<'_>, fleet: &Compared) -> Vec<String> {
    let mut names = BTreeSet::new();
    for (id, spec) in fleet.specs() {
        for name in spec.own_secrets().filter(|name| names.insert(*name)) {
            if fleet.fleet.secrets.contains(name) {
                session.note(format!(
                    "shared secret {0}/{name}: agent {id} names it, but all agents get it, because \
                     fleet {0} names it, too; state the fleet's `secrets` without it",
                    fleet.name
                ));
            }
        }
    }
    let of_fleet = named_secrets(&fleet.fleet);
    names.extend(&of_fleet);
    names.into_iter().cloned().collect()
}

fn tell_unstated(session: &Session<'_>, compared: &[Compared]) {
    let mut values = compared.iter().flat_map(|it| &it.unstated_values);
    values.by_ref().take(FAULTS_SHOWN_MAX).for_each(|it| session.note(it.detail.clone()));
    if let more @ 1.. = values.count() {
        session.note(format!("not stated: values of {more} more fleets, agents or schedules"));
    }
}

/// Compares manifests with the cluster, and asks for the dry run.
///
/// # Errors
/// When the cluster does not answer, or refuses the caller.
pub(crate) async fn rehearse_all(
    session: &Session<'_>,
    stated: &[Contents],
    options: Options,
) -> Result<Rehearsal> {
    let mut compared = Vec::with_capacity(stated.len());
    for fleet in stated {
        compared.push(compare(session, fleet, options).await?);
    }

    let fleets: Vec<_> = compared.iter().map(|it| &it.fleet).collect();
    crate::older_leader::require(session.client, &fleets).await?;
    let runtimes = runtimes::list(session.client).await?;
    for fleet in &compared {
        name_missing(session.client, session.note, &fleet.name, &secret_names(session, fleet))
            .await?;
        let existing = fleet.existing.iter().map(|agent| (last(&agent.name), agent));
        let new = fleet.missing.iter().map(|(id, agent)| (id.as_str(), agent));
        name_plain(
            session.note,
            &runtimes,
            &fleet.name,
            &fleet.fleet.config_json,
            existing.chain(new),
        );
    }
    let mut of_schedules = Vec::new();
    for (Contents { stated, .. }, fleet) in stated.iter().zip(&mut compared) {
        let rehearsed = schedules::rehearse(session, stated, fleet, options.prune.is_some()).await;
        let (mut schedules, refusals) = rehearsed?;
        fleet.unstated_values.append(&mut schedules.unstated_values);
        fleet.schedules = schedules;
        of_schedules.extend(refusals);
    }
    tell_unstated(session, &compared);
    let mut faults = rehearse_updates(session, &mut compared).await?;
    faults.extend(of_schedules);
    rehearse(session, compared, faults, options).await
}

/// Returns the texts of faults, with one line for the agents of a `count` that share a mistake.
fn joined<'a>(faults: impl Iterator<Item = &'a str>) -> Vec<String> {
    // A fault names its agent as `FLEET/NAME-NUMBER`.
    let without_number = |word: &'a str| match word.trim_end_matches([':', ',']).rsplit_once('-') {
        Some((name, number)) if number.parse::<u32>().is_ok() => name,
        _ => word,
    };
    let mut lines: Vec<(&str, usize)> = Vec::new();
    let mut known: BTreeMap<Vec<&str>, usize> = BTreeMap::new();
    for fault in faults {
        let index =
            *known.entry(fault.split(' ').map(without_number).collect()).or_insert(lines.len());
        match lines.get_mut(index) {
            Some((_, more)) => *more += 1,
            None => lines.push((fault, 0)),
        }
    }
    let line = |(fault, more): (&str, usize)| match more {
        0 => fault.to_owned(),
        more => format!("{fault} (and {more} more agents alike)"),
    };
    lines.into_iter().map(line).collect()
}

/// Returns the refusal for an apply that may only create the fleet `name`.
pub(crate) fn name_taken(name: &str) -> Refusal {
    let text = format!(
        "fleet {name} exists or is being created, and this apply may only create fleets: choose \
         another name [FLEET_EXISTS]"
    );
    Refusal::new(Code::AlreadyExists, "FLEET_EXISTS", text).with("subject", name.into())
}

impl Rehearsal {
    /// Returns the number of agents and schedules that the manifests do not name.
    pub fn unstated_count(&self) -> usize {
        prune::count(&self.compared)
    }

    /// Fails if the manifests may only create fleets, and a fleet exists that is not their own.
    pub(crate) fn check_absent(&self, is_own: impl Fn(&str) -> bool) -> Result<(), Refusal> {
        let taken = self.compared.iter().find(|it| it.exists && !is_own(&it.name));
        let Some(Compared { name, .. }) = taken.filter(|_| self.options.if_absent) else {
            return Ok(());
        };
        Err(name_taken(name))
    }

    /// Returns all reasons why the manifests cannot be applied, as one error.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        let differences = self.compared.iter().flat_map(|it| {
            it.refused().map(|line| {
                let Line { name, detail, .. } = &line;
                Refusal::invalid(format!("{}: {} {name}: {detail}", it.file, line.what()))
            })
        });
        let differences: Vec<Refusal> = differences.collect();
        let all: Vec<&Refusal> = self.faults.iter().chain(&differences).collect();
        let first = all.first()?;
        let mut lines = joined(all.iter().map(|fault| fault.text.as_str()));
        if lines.len() > FAULTS_SHOWN_MAX {
            let more = lines.split_off(FAULTS_SHOWN_MAX).len();
            lines.push(format!("and {more} more"));
        }
        Some(Refusal { text: lines.join("\n"), ..(*first).clone() })
    }

    /// Returns the lines of the plan.
    pub(crate) fn into_lines(self) -> Vec<Line> {
        let is_pruned = self.options.prune.is_some();
        let Self { compared, agents, .. } = self;
        let new = compared.iter().filter(|it| !it.exists);
        let new = new.map(|it| Line::new(Kind::CreateFleet, it.name.clone(), terms(&it.fleet)));
        let updates = compared.iter().flat_map(Compared::updates);
        let refused = compared.iter().flat_map(Compared::refused);
        let all = prune::count(&compared);
        let unstated = compared.iter().flat_map(|it| it.unstated(is_pruned, all));
        let schedules = compared.iter().flat_map(|it| it.schedules.lines());
        new.chain(agents).chain(updates).chain(schedules).chain(refused).chain(unstated).collect()
    }

    /// Returns whether everything is as the manifests say, apart from agents that they do not name.
    pub(crate) fn is_empty(&self) -> bool {
        let is_same = |it: &Compared| {
            it.update.is_empty()
                && it.switched.is_empty()
                && it.retried.is_empty()
                && it.schedules.is_empty()
        };
        self.missing().is_empty() && self.compared.iter().all(is_same)
    }

    /// Returns the number of missing fleets and agents in words.
    pub(crate) fn missing(&self) -> String {
        let fleets = self.compared.iter().filter(|it| !it.exists).count();
        let agents: usize = self.compared.iter().map(|it| it.missing.len()).sum();
        counted(fleets, agents)
    }
}

/// Returns `2 fleets and 1 agent`.
pub(crate) fn counted(fleets: usize, agents: usize) -> String {
    let count = |count: usize, what: &str| match count {
        0 => None,
        1 => Some(format!("1 {what}")),
        count => Some(format!("{count} {what}s")),
    };
    let parts = [count(fleets, "fleet"), count(agents, "agent")];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" and ")
}

/// The result of `plan`.
pub struct Plan {
    /// The steps.
    pub lines: Vec<Line>,
    /// Number of agents and schedules that the manifests do not name.
    pub unstated_count: usize,
    /// The values that stay although the manifests do not state them.
    pub unstated_values: Vec<ManifestStep>,
    /// The permission to take these steps.
    pub reviewed: ReviewedPlan,
}

/// Returns what `apply` would do.
///
/// # Errors
/// When the cluster refuses something in the manifests, or `prune` is the wrong number.
pub async fn plan(session: &Session<'_>, stated: &[Contents], options: Options) -> Result<Plan> {
    let digests = Digests::of(stated, options.reset);
    let claims = digests.claims(session, None, "").await?;
    claims.tell(session);
    let rehearsal = Box::pin(rehearse_all(session, stated, options)).await?;
    rehearsal.check_absent(|_| false)?;
    prune::check(&rehearsal.compared, options.prune)?;
    let unstated_values =
        rehearsal.compared.iter().flat_map(|it| it.unstated_values.clone()).collect();
    Ok(Plan {
        unstated_count: rehearsal.unstated_count(),
        unstated_values,
        reviewed: ReviewedPlan::of(&rehearsal, &digests, &claims),
        lines: lines(session, rehearsal).await?,
    })
}

async fn lines(session: &Session<'_>, rehearsal: Rehearsal) -> Result<Vec<Line>> {
    if !rehearsal.faults.is_empty()
        && let Some(refusal) = rehearsal.refusal()
    {
        return Err(refusal.into());
    }
    if let Some(loss) = &rehearsal.slowest_loss {
        session.note(loss.clone());
    }
    let mut files: Vec<Line> = Vec::new();
    for fleet in &rehearsal.compared {
        files.extend(fleet.sets.lines(session, &fleet.name).await?);
    }
    files.sort_by(|a, b| (a.order(), &a.detail).cmp(&(b.order(), &b.detail)));
    let mut lines = rehearsal.into_lines();
    for alike in lines.chunk_by_mut(|a, b| a.kind == b.kind) {
        alike.sort_by(|a, b| a.order().cmp(&b.order()));
    }
    Ok(lines.into_iter().chain(files).collect())
}

#[cfg(test)]
mod tests {
    use fleet_client::request_id;
    use fleet_proto::v1::{AgentSpec, CreateFleetsAndAgentsRequest, Fleet};

    use super::*;

    #[test]
    fn lines_are_ordered_by_fleet_name_and_number() {
        let names = ["f-b/a", "f/b", "f/a-10", "f/a-2", "f"];
        let mut lines = names.map(|name| Line::new(Kind::CreateAgent, name.into(), String::new()));
        lines.sort_by(|a, b| a.order().cmp(&b.order()));
        assert_eq!(lines.map(|line| line.name), ["f", "f/a-2", "f/a-10", "f/b", "f-b/a"]);
    }

    fn compared(name: &str, agents: usize, bytes: usize) -> Compared {
        let agent = |n| {
            let spec = AgentSpec { runtime: "r".repeat(bytes), ..AgentSpec::default() };
            (format!("a{n}"), Agent { spec: Some(spec), ..Agent::default() })
        };
        Compared {
            name: name.into(),
            fleet: Fleet::default(),
            missing: (0..agents).map(agent).collect(),
            ..Compared::default()
        }
    }

    fn lengths(all: &[Compared], bytes_max: usize) -> Vec<Vec<(String, usize)>> {
        let calls = calls(all, bytes_max);
        for fleets in &calls {
            let fleets = fleets.clone();
            let request_id = request_id();
            let request = CreateFleetsAndAgentsRequest { fleets, request_id, ..Default::default() };
            assert!(request.encoded_len() <= bytes_max);
        }
        let length = |fleet: PlannedFleet| (fleet.fleet_id, fleet.requests.len());
        calls.into_iter().map(|call| call.into_iter().map(length).collect()).collect()
    }

    #[test]
    fn a_call_has_no_more_fleets_agents_and_bytes_than_it_may() {
        let most = AGENTS_PER_PLAN_MAX;
        let all = [compared("e", 0, 1), compared("f", most - 1, 1), compared("g", 3, 1)];
        let named = |name: &str, agents| (name.to_owned(), agents);
        let expected =
            vec![vec![named("e", 0), named("f", most - 1), named("g", 1)], vec![named("g", 2)]];
        assert_eq!(lengths(&all, 4 * MESSAGE_BYTES_MAX), expected);
        let large = [compared("f", 7, 1 << 20)];
        let counts = [3, 3, 1].map(|count| vec![named("f", count)]);
        assert_eq!(lengths(&large, MESSAGE_BYTES_MAX), counts);
        let many: Vec<_> = (0..=AGENTS_PER_CALL_MAX).map(|_| compared("f", 1, 1)).collect();
        let counts: Vec<usize> = lengths(&many, MESSAGE_BYTES_MAX).iter().map(Vec::len).collect();
        assert_eq!(counts, [AGENTS_PER_CALL_MAX, 1]);
        let there = Compared { exists: true, ..compared("f", 0, 1) };
        assert!(calls(&[there], MESSAGE_BYTES_MAX).is_empty());
    }

    #[test]
    fn a_refusal_names_file_fleet_agent_and_key() {
        let lines = BTreeMap::from([("B".to_owned(), 7)]);
        let fleet = Compared { file: "two.yaml".into(), lines, ..Compared::default() };
        let fleets = BTreeMap::from([("doc-t2", &fleet)]);
        let text = |fleet: &str, agent: &str, field: &str| {
            let refusal = v1::Refusal {
                fleet_id: fleet.into(),
                agent_id: agent.into(),
                code: Code::InvalidArgument.into(),
                reason: "R".into(),
                message: "is wrong".into(),
                field: field.into(),
            };
            Refusal::refused(&refusal, &fleets).text
        };
        assert_eq!(text("doc-t2", "B", "agent_id"), "two.yaml, line 7: doc-t2/B: is wrong [R]");
        assert_eq!(
            text("doc-t2", "b", "agent.spec.requests.memory_bytes"),
            "two.yaml: doc-t2/b: wants.memory_bytes: is wrong [R]"
        );
        assert_eq!(
            text("doc-t2", "", "fleet.home.copy_age_max_seconds"),
            "two.yaml: fleet doc-t2: home.copy_age_max: is wrong [R]"
        );
        assert_eq!(
            text("doc-t2", "", "fleet.config_json"),
            "two.yaml: fleet doc-t2: config: is wrong [R]"
        );
        assert_eq!(text("", "", ""), "is wrong [R]");
    }
}
