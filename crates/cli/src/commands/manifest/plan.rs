//! The command `plan`: shows what `apply` would change.
//!
//! Both commands first ask the cluster for a dry run of the whole manifest, and report all its
//! faults together.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
};

use anyhow::Result;
use fleet_client::{Client, Link};
use fleet_proto::v1::{
    Agent, CreateAgentRequest, PlanAgentsRequest, PlannedFleet, Refusal,
    agent_service_client::AgentServiceClient,
};
use fleet_types::limits::{AGENTS_PER_CALL_MAX, AGENTS_PER_PLAN_MAX, MESSAGE_BYTES_MAX};
use prost::Message as _;
use tonic::{Code, Status};

use super::{
    Manifest,
    diff::{Compared, compare},
    limits,
    lines::{Line, placed, show},
    load, prune, schedules, update,
};
use crate::{
    args::Global,
    client::client,
    commands::{plain_secret::name_plain, secret::name_missing, task::explain_older},
    exit,
    keys::key_of,
    lookup::display_agent,
    output::last,
};

/// Most bytes by which a message grows for each part, beside the part itself.
const BESIDE: usize = 8;
/// Most faults to print. A generated file may have the same fault a thousand times.
const FAULTS_SHOWN_MAX: usize = 100;

/// Something in a manifest that the cluster refuses.
struct Fault {
    text: String,
    exit: u8,
}

/// Result of the dry run.
pub(super) struct Rehearsal {
    pub(super) compared: Vec<Compared>,
    /// Lines for the agents that would be created.
    pub(super) agents: Vec<Line>,
    faults: Vec<Fault>,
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
pub(super) fn service(channel: Link) -> AgentServiceClient<Link> {
    AgentServiceClient::new(channel).max_decoding_message_size(4 * MESSAGE_BYTES_MAX)
}

/// Divides the missing fleets and agents into as few calls as possible, each of at most `bytes_max`
/// bytes. A fleet whose agents do not fit into one call is in several calls.
pub(super) fn calls(all: &[Compared], bytes_max: usize) -> Vec<Vec<PlannedFleet>> {
    // Keep 1 KiB for the other fields of the call.
    let bytes_max = bytes_max - 1_024;
    let mut calls: Vec<Vec<PlannedFleet>> = vec![Vec::new()];
    let (mut agents, mut bytes): (usize, usize) = (0, 0);
    for compared in all.iter().filter(|it| !it.exists || !it.missing.is_empty()) {
        let empty = PlannedFleet {
            fleet_id: compared.name.clone(),
            fleet: Some(compared.fleet.clone()),
            requests: Vec::new(),
        };
        let fleet_bytes = empty.encoded_len() + 2 * compared.sets.bytes() + BESIDE;
        let mut is_begun = false;
        let mut requests = compared.missing.iter().map(request).peekable();
        while !is_begun || requests.peek().is_some() {
            let agent_bytes = requests.peek().map_or(0, |next| next.encoded_len() + BESIDE);
            let more_bytes = agent_bytes + if is_begun { 0 } else { fleet_bytes };
            let call = calls.last_mut().expect("there is a call from the start");
            let has_room = agents < AGENTS_PER_PLAN_MAX
                && bytes + more_bytes <= bytes_max
                && (is_begun || call.len() < AGENTS_PER_CALL_MAX);
            if !has_room && !call.is_empty() {
                calls.push(Vec::new());
                (agents, bytes, is_begun) = (0, 0, false);
                continue;
            }
            if !is_begun {
                call.push(empty.clone());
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

impl Fault {
    /// Returns the fault for a refusal by the cluster. `fleets` contains the fleets by name.
    fn refused(refusal: &Refusal, fleets: &BTreeMap<&str, &Compared>) -> Self {
        let Refusal { fleet_id, agent_id, code, reason, message, field } = refusal;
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
        let status = Status::new(Code::from_i32(*code), "");
        Self { text, exit: exit::code_of(&status.into()) }
    }
}

/// Asks the cluster what would change of the fleets and agents that exist, and returns all faults.
async fn rehearse_updates(client: &Client, compared: &mut [Compared]) -> Result<Vec<Fault>> {
    let mut faults = Vec::new();
    for it in compared {
        for (id, why) in &it.wrong {
            let text = format!("{}: {}/{id}: {why}", it.place(id), it.name);
            faults.push(Fault { text, exit: 1 });
        }
        if !it.exists {
            continue;
        }
        match update::rehearse(client, it).await {
            Ok(update) => it.update = update,
            Err(status) if exit::is_unanswered(&status) => return Err(status.into()),
            Err(status) => {
                let text = format!("{}: {}", it.file, update::why(&status));
                faults.push(Fault { text, exit: exit::code_of(&status.into()) });
            }
        }
    }
    Ok(faults)
}

/// Asks the cluster for a dry run of creating all missing fleets and agents. Adds the refusals to
/// `faults`.
async fn rehearse(
    client: &Client,
    compared: Vec<Compared>,
    mut faults: Vec<Fault>,
    allow_overcommit: bool,
) -> Result<Rehearsal> {
    let by_name = compared.iter().map(|it| (it.name.as_str(), it)).collect();
    let mut agents = Vec::new();
    let mut slowest_loss = None;
    let calls = calls(&compared, 4 * MESSAGE_BYTES_MAX);
    let is_whole = calls.len() == 1;
    limits::check_room(client, &compared, calls.len()).await?;
    for (number, fleets) in calls.into_iter().enumerate() {
        let request = PlanAgentsRequest { fleets, allow_overcommit, list_refusals: true };
        let answer = client
            .call(|channel| {
                let request = request.clone();
                async move { service(channel).plan_agents(request).await }
            })
            .await?;
        crate::output::warn(&answer.warnings);
        faults.extend(answer.refusals.iter().map(|refusal| Fault::refused(refusal, &by_name)));
        slowest_loss = answer
            .slowest_loss
            .as_ref()
            .filter(|_| is_whole)
            .map(crate::commands::idle::slowest_loss);
        let planned = answer.agents.into_iter();
        if number == 0 {
            agents.extend(planned.map(placed));
        } else {
            // The dry run of a later call does not know the agents of the first call, so that its
            // nodes would be wrong.
            let detail = "node not planned, because the manifest is too large for one call";
            let line =
                |it: Agent| Line::new("create agent", display_agent(&it.name), detail.into());
            agents.extend(planned.map(line));
        }
    }
    Ok(Rehearsal { compared, agents, faults, slowest_loss })
}

/// Returns the names of all secrets of a fleet and its agents.
///
/// Warns of an agent's own secret that its neighbours get from the fleet.
fn secret_names(fleet: &Compared) -> Vec<String> {
    let mut names = BTreeSet::new();
    for (id, spec) in fleet.specs() {
        for name in spec.secrets.iter().filter(|name| names.insert(*name)) {
            if fleet.fleet.secrets.contains(name) {
                eprintln!(
                    "shared secret {0}/{name}: agent {id} names it, but all agents get it, because \
                     fleet {0} names it, too; state the fleet's `secrets` without it",
                    fleet.name
                );
            }
        }
    }
    let of_fleet = crate::commands::fleet::named_secrets(&fleet.fleet);
    names.extend(&of_fleet);
    names.into_iter().cloned().collect()
}

/// Reads the manifests of a command, compares them with the cluster, and asks for the dry run.
pub(super) async fn rehearse_all(client: &Client, manifest: &Manifest) -> Result<Rehearsal> {
    let stated = load(manifest.manifests.paths())?;
    let mut compared = compare(client, &stated).await?;
    let runtimes: Vec<fleet_proto::v1::Runtime> = crate::commands::runtimes::list(client).await?;
    for fleet in &compared {
        name_missing(client, &fleet.name, &secret_names(fleet)).await?;
        let existing = fleet.existing.iter().map(|agent| (last(&agent.name), agent));
        let new = fleet.missing.iter().map(|(id, agent)| (id.as_str(), agent));
        name_plain(&runtimes, &fleet.name, &fleet.fleet.config_json, existing.chain(new));
    }
    let mut of_schedules = Vec::new();
    for (stated, fleet) in stated.iter().zip(&mut compared) {
        let rehearsed = schedules::rehearse(client, stated, fleet, manifest.prune.is_some()).await;
        let (schedules, refusals) = rehearsed.map_err(explain_older)?;
        fleet.schedules = schedules;
        of_schedules.extend(refusals.into_iter().map(|it| Fault { text: it.text, exit: it.exit }));
    }
    prune::check(&compared, manifest.prune)?;
    let mut faults = rehearse_updates(client, &mut compared).await?;
    faults.extend(of_schedules);
    rehearse(client, compared, faults, manifest.allow_overcommit).await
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

impl Rehearsal {
    /// Returns all reasons why the manifests cannot be applied, as one error.
    pub(super) fn refusal(&self) -> Option<exit::Refused> {
        let differences = self.compared.iter().flat_map(|it| {
            it.refused().map(|line| {
                let Line { what, name, detail, .. } = line;
                Fault { text: format!("{}: {what} {name}: {detail}", it.file), exit: 1 }
            })
        });
        let differences: Vec<Fault> = differences.collect();
        let all: Vec<&Fault> = self.faults.iter().chain(&differences).collect();
        let first = all.first()?;
        let mut lines = joined(all.iter().map(|fault| fault.text.as_str()));
        if lines.len() > FAULTS_SHOWN_MAX {
            let more = lines.split_off(FAULTS_SHOWN_MAX).len();
            lines.push(format!("and {more} more"));
        }
        Some(exit::Refused { text: lines.join("\n"), exit: first.exit })
    }

    /// Returns the lines of the plan. `is_pruned` says whether agents are deleted that the
    /// manifests do not name.
    pub(super) fn into_lines(self, is_pruned: bool) -> Vec<Line> {
        let Self { compared, agents, .. } = self;
        let new = compared.iter().filter(|it| !it.exists);
        let new = new.map(|it| Line::new("create fleet", it.name.clone(), String::new()));
        let updates = compared.iter().flat_map(Compared::updates);
        let refused = compared.iter().flat_map(Compared::refused);
        let all = prune::count(&compared);
        let unstated = compared.iter().flat_map(|it| it.unstated(is_pruned, all));
        let schedules = compared.iter().flat_map(|it| it.schedules.lines());
        new.chain(agents).chain(updates).chain(schedules).chain(refused).chain(unstated).collect()
    }

    /// Returns whether everything is as the manifests say, apart from agents that they do not name.
    pub(super) fn is_empty(&self) -> bool {
        let is_same = |it: &Compared| {
            it.update.is_empty() && it.switched.is_empty() && it.schedules.is_empty()
        };
        self.missing().is_empty() && self.compared.iter().all(is_same)
    }

    /// Returns the number of missing fleets and agents in words.
    pub(super) fn missing(&self) -> String {
        let fleets = self.compared.iter().filter(|it| !it.exists).count();
        let agents: usize = self.compared.iter().map(|it| it.missing.len()).sum();
        counted(fleets, agents)
    }
}

/// Returns `2 fleets and 1 agent`.
pub(super) fn counted(fleets: usize, agents: usize) -> String {
    let count = |count: usize, what: &str| match count {
        0 => None,
        1 => Some(format!("1 {what}")),
        count => Some(format!("{count} {what}s")),
    };
    let parts = [count(fleets, "fleet"), count(agents, "agent")];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" and ")
}

/// Returns the lines of the plan.
///
/// # Errors
/// When the cluster refuses something in the manifests.
pub(super) async fn lines(client: &Client, manifest: &Manifest) -> Result<Vec<Line>> {
    let rehearsal = rehearse_all(client, manifest).await?;
    if !rehearsal.faults.is_empty()
        && let Some(refusal) = rehearsal.refusal()
    {
        return Err(refusal.into());
    }
    if let Some(loss) = &rehearsal.slowest_loss {
        eprintln!("{loss}");
    }
    let mut files: Vec<Line> = Vec::new();
    for fleet in &rehearsal.compared {
        files.extend(fleet.sets.lines(client, &fleet.name).await?);
    }
    files.sort_by(|a, b| (a.order(), &a.detail).cmp(&(b.order(), &b.detail)));
    let mut lines = rehearsal.into_lines(manifest.prune.is_some());
    for alike in lines.chunk_by_mut(|a, b| a.what == b.what) {
        alike.sort_by(|a, b| a.order().cmp(&b.order()));
    }
    Ok(lines.into_iter().chain(files).collect())
}

/// Carries out `plan`.
pub async fn plan(global: &Global, manifest: Manifest) -> Result<ExitCode> {
    let planned = async {
        let lines = lines(&client(global)?, &manifest).await?;
        show(global, &lines)?;
        Ok(ExitCode::from(u8::from(lines.iter().any(Line::is_change))))
    };
    Ok(match planned.await {
        // `plan` uses 1 to report changes, so that a failure needs another code.
        Err(error) if exit::code_of(&error) == 1 => {
            exit::code(Err(error));
            ExitCode::from(2)
        }
        other => exit::code(other),
    })
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::{AgentSpec, CreateFleetsAndAgentsRequest, Fleet};

    use super::*;
    use crate::client::request_id;

    #[test]
    fn lines_are_ordered_by_fleet_name_and_number() {
        let names = ["f-b/a", "f/b", "f/a-10", "f/a-2", "f"];
        let mut lines = names.map(|name| Line::new("", name.into(), String::new()));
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
            let refusal = Refusal {
                fleet_id: fleet.into(),
                agent_id: agent.into(),
                code: Code::InvalidArgument.into(),
                reason: "R".into(),
                message: "is wrong".into(),
                field: field.into(),
            };
            Fault::refused(&refusal, &fleets).text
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
