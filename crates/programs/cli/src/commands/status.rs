//! The command `status`.

use std::{collections::BTreeSet, fmt::Write, io::IsTerminal, process::ExitCode, time::Duration};

use anyhow::Result;
use clap::Parser;
use fleet_client::Client;
use fleet_proto::{
    problems::{ProblemKind, by_cause, fleet_of, fold, folding_key, likewise, reasons},
    v1::{ClusterStatus, Node, Problem, problem::Severity},
};

use crate::{
    args::{Format, Global},
    client::client,
    commands::{backup, idle, node, placement, task},
    exit,
    lookup::cluster_status,
    output::{age, last, print, short},
};

/// Arguments of `status`.
#[derive(Parser)]
pub struct Status {
    /// Ignore these problems for the exit status, like NODE_HELD,NODE_DRAINING
    #[arg(long, value_name = "REASONS", value_delimiter = ',', value_parser = known_reason)]
    pub ignore: Vec<String>,
    /// Exit with 6 for hints, too, such as a missing kernel feature of a machine that runs agents
    #[arg(long)]
    pub strict: bool,
    /// Keep running and show the status every two seconds
    #[arg(short, long, alias = "follow", short_alias = 'f')]
    pub watch: bool,
}

/// Pause between updates with `--watch`.
const WATCHING: Duration = Duration::from_secs(2);

/// Most waiting moves that are shown without `-o wide`.
const MOVES_SHOWN: usize = 3;

/// Most entries for the agents with one problem, beyond which their fleets share an entry.
const ENTRIES_MAX: usize = 5;

/// Moves a terminal's cursor to the top and clears what is below.
const CLEAR: &str = "\x1b[H\x1b[J";

/// Returns whether a problem only names a weakness, although agents run and backups are sound.
fn is_hint(problem: &Problem) -> bool {
    ProblemKind::of(&problem.reason).is_some_and(|kind| kind.severity == Severity::Hint)
}

fn leader(status: &ClusterStatus) -> String {
    let node: Option<&Node> = status.nodes.iter().find(|node| node.name == status.leader);
    node.map_or_else(|| "none".into(), |n| format!("{} ({})", last(&n.name), n.display_name))
}

/// Returns the hints. Nodes with the same hint share a line, and the next line says what to do.
fn hints(status: &ClusterStatus) -> String {
    // Names of the nodes, the hint, and the problem with its action.
    let mut causes: Vec<(Vec<&str>, &str, &Problem)> = Vec::new();
    for problem in status.problems.iter().filter(|problem| is_hint(problem)) {
        let about = status.nodes.iter().find_map(|node| {
            let called = format!("node {} ({}) ", last(&node.name), node.display_name);
            let rest = problem.message.strip_prefix(&called)?;
            Some((node.display_name.as_str(), rest))
        });
        let (node, said) = about.unwrap_or(("", &problem.message));
        match causes.iter_mut().find(|(_, known, _)| *known == said) {
            Some((nodes, ..)) => nodes.push(node),
            None => causes.push((vec![node], said, problem)),
        }
    }
    let line = |(nodes, said, problem): &(Vec<&str>, &str, &Problem)| {
        let nodes = match nodes.len() {
            count if count > 3 && count == status.nodes.len() => format!("all {count} nodes"),
            count if count > 5 => format!("{} and {} more nodes", nodes[..3].join(", "), count - 3),
            _ => nodes.join(", "),
        };
        let line = format!("hint: {nodes} {said} [{}]", problem.reason).replace("  ", " ");
        format!("\n{line}\n  {}{}", problem.action, manual(problem, "  "))
    };
    causes.iter().map(line).collect()
}

/// Returns the line about the target of the backups, if there is a target.
fn backups(status: &ClusterStatus) -> Option<String> {
    let backups = status.backups.as_ref()?;
    let location = &backups.target.as_ref()?.location;
    Some(format!("latest backup to {location}: {}", backup::summary(backups)))
}

/// Returns the hint that the HOMEs are in no backup, or an empty text.
///
/// The hint is no problem even with `--strict`, because the cluster itself raises `BACKUP_OLD`.
fn backup_hint(status: &ClusterStatus) -> &'static str {
    const HINT: &str =
        "\nhint: no backup has the HOMEs\n  set a target with `fleet-cluster backup to LOCATION`";
    let lacks_target = status.backups.as_ref().is_some_and(|backups| backups.target.is_none());
    let is_problem: bool = status.problems.iter().any(|it| it.reason == reasons::BACKUP_OLD);
    if lacks_target && !is_problem && status.agents > 0 { HINT } else { "" }
}

/// Returns what a problem has in common with those of other fleets; none unless its subject is a
/// part of a fleet.
fn shared_key(problem: &Problem) -> Option<&str> {
    (problem.subject.matches('/').count() > 1).then(|| folding_key(problem).0)
}

/// Returns each problem with those that it stands for. Many agents of a fleet share an entry, and
/// so do many fleets, unless `wide`.
fn entries(problems: Vec<&Problem>, wide: bool) -> Vec<(&Problem, Vec<&Problem>)> {
    if wide {
        return problems.into_iter().map(|it| (it, Vec::new())).collect();
    }
    let by_fleet: Vec<(&Problem, Vec<&Problem>)> = fold(problems, folding_key);
    let keys: Vec<&str> = by_fleet.iter().filter_map(|it| shared_key(it.0)).collect();
    let mut shown: Vec<(&Problem, Vec<&Problem>)> = Vec::new();
    for (problem, others) in by_fleet {
        let key: Option<&str> = shared_key(problem);
        let is_common: bool = keys.iter().filter(|it| Some(**it) == key).count() > ENTRIES_MAX;
        match shown.iter_mut().find(|it| is_common && shared_key(it.0) == key) {
            Some((_, known)) => known.extend(std::iter::once(problem).chain(others)),
            None => shown.push((problem, others)),
        }
    }
    shown
}

/// Returns the lines of a problem. An effect does not repeat the advice of its `cause`.
fn entry(problem: &Problem, others: &[&Problem], cause: Option<&Problem>) -> String {
    let Problem { message, reason, action, .. } = problem;
    let (mark, indent) = if cause.is_some() { ("  - ", "    ") } else { ("! ", "  ") };
    let mut text: String = format!("\n{mark}{message} [{reason}]");
    // Writing to a string cannot fail.
    if !others.is_empty() {
        let mut fleets: BTreeSet<&str> = others.iter().map(|it| fleet_of(&it.subject)).collect();
        fleets.insert(fleet_of(&problem.subject));
        // Name every fleet, so that no customer hides another.
        let names: String = match Vec::from_iter(fleets).as_slice() {
            [_] => likewise(others.iter().map(|it| &it.subject)),
            all => format!("likewise {} more, in the fleets {}", others.len(), all.join(", ")),
        };
        let _ = write!(text, "\n{indent}{names}; `-o wide` shows each");
    }
    if cause.is_none_or(|cause| !action.ends_with(&cause.action)) {
        let _ = write!(text, "\n{indent}{action}{}", manual(problem, indent));
    }
    text
}

/// Returns the line with a problem's section of the manual. Some problems have none.
fn manual(problem: &Problem, indent: &str) -> String {
    match problem.manual.as_str() {
        "" => String::new(),
        section => format!("\n{indent}manual: {section}"),
    }
}

/// Returns the problems without the hints, each cause with its effects under it.
fn problems(status: &ClusterStatus, wide: bool) -> String {
    let serious: Vec<&Problem> = status.problems.iter().filter(|it| !is_hint(it)).collect();
    let (causes, lone): (Vec<_>, Vec<_>) =
        by_cause(&serious).into_iter().partition(|(_, effects)| !effects.is_empty());
    let mut text: String = String::new();
    for (cause, effects) in causes {
        text += &entry(cause, &[], None);
        for (effect, others) in entries(effects, wide) {
            text += &entry(effect, &others, Some(cause));
        }
    }
    for (problem, others) in entries(lone.into_iter().map(|(it, _)| it).collect(), wide) {
        text += &entry(problem, &others, None);
    }
    for (reason, count) in &status.unlisted_problems {
        let _ = write!(text, "\nnot listed: {count} more [{reason}]");
    }
    text
}

/// Returns a line for each of the first moves that wait.
fn waiting_moves(status: &ClusterStatus, wide: bool) -> String {
    let shown = status.waiting_moves.iter().take(if wide { usize::MAX } else { MOVES_SHOWN });
    let more: usize = (status.waiting_move_count as usize).saturating_sub(shown.len());
    let lines = shown.map(|it| {
        let agent: String = it.agent.trim_start_matches("fleets/").replacen("/agents/", "/", 1);
        format!("move: {agent} {} ({})\n", it.message, it.cause)
    });
    lines.chain((more > 0).then(|| format!("move: {more} more wait\n"))).collect()
}

fn table(status: &ClusterStatus, wide: bool) -> String {
    let mut text = format!(
        "cluster {}  leader {}  term {}  profile {}  age {}\n\n{}\n\n",
        status.cluster_id,
        leader(status),
        status.term,
        status.profile,
        age(status.create_time.as_ref()),
        node::table(&status.nodes, wide)
            + &idle::memory_table(status.nodes.iter().filter(|it| idle::has_rest(it))),
    );
    // The status for an owner has no nodes.
    if status.nodes.is_empty() {
        text.clear();
    }
    let states: Vec<String> =
        status.agents_by_state.iter().map(|(state, n)| format!("{n} {}", short(state))).collect();
    let states = if states.is_empty() { String::new() } else { format!(": {}", states.join(", ")) };
    // Writing to a string cannot fail.
    let _ = writeln!(text, "agents: {}{states}", status.agents);
    let tasks = task::show::counts(status.task_counts.values());
    if !tasks.is_empty() {
        let _ = writeln!(text, "tasks: {tasks}");
    }
    let room: Vec<String> = status.headroom.iter().map(placement::left).collect();
    if !room.is_empty() {
        let _ = writeln!(text, "room if the largest node is lost: {}", room.join(", "));
    }
    if status.move_policy.is_some_and(|policy| policy.heal == Some(false)) {
        let _ = writeln!(text, "healing is off, so agents stay on sick nodes");
    }
    text.push_str(&waiting_moves(status, wide));
    if let Some(line) = backups(status) {
        let _ = writeln!(text, "{line}");
    }
    if status.problems.iter().all(is_hint) {
        text.push_str(&all_clear(status));
    }
    text.push_str(&problems(status, wide));
    let hints = hints(status) + backup_hint(status);
    if hints.is_empty() { text } else { format!("{text}\n{hints}") }
}

/// Returns the verdict on a cluster without problems. Only a long absence is a problem.
fn all_clear(status: &ClusterStatus) -> String {
    let is_absent = |state: &str| !["STATE_READY", "STATE_STOPPED"].contains(&state);
    let absent = status.agents_by_state.iter().filter(|(state, _)| is_absent(state));
    match absent.map(|(_, count)| count).sum::<u32>() {
        0 => "\nnothing is wrong".into(),
        count => format!("\nno problem is known yet, but agents are not ready ({count})"),
    }
}

/// Returns a reason in the spelling of the server: `NODE_HELD` for `node-held`.
fn spelled(reason: &str) -> String {
    reason.trim().to_uppercase().replace('-', "_")
}

/// Returns whether the command ignores all problems.
fn is_healthy(problems: &[Problem], args: &Status) -> bool {
    let ignored: BTreeSet<String> = args.ignore.iter().map(|reason| spelled(reason)).collect();
    // An upgrade must change no exit status, and existing agents can cause these two hints.
    let overlooked = |problem: &Problem| {
        ignored.contains(&problem.reason)
            || (is_hint(problem) && !args.strict)
            || matches!(
                problem.reason.as_str(),
                reasons::GUESTS_WAITING | reasons::OWNER_UNREACHABLE
            )
            || problem.reason == reasons::NODES_UNEVEN
    };
    problems.iter().all(overlooked)
}

/// Refuses an unknown reason, because a health check with a misspelt one would ignore nothing.
fn known_reason(typed: &str) -> Result<String, &'static str> {
    if typed.trim().is_empty() || ProblemKind::of(&spelled(typed)).is_some() {
        return Ok(typed.into());
    }
    Err("no problem of this release has that reason; docs/reference/problems.md lists them")
}

/// Shows the status every two seconds, and an error while no node answers.
async fn watch(global: &Global, client: &Client) -> Result<ExitCode> {
    let clears = std::io::stdout().is_terminal() && global.output != Format::Json;
    let mut answer = cluster_status(client).await;
    loop {
        if clears {
            std::print!("{CLEAR}");
        }
        match &answer {
            Ok(answer) => {
                let status = answer.status.clone().unwrap_or_default();
                print(global.output, "GetClusterStatusResponse", answer, |wide| {
                    table(&status, wide)
                })?;
            }
            Err(error) => eprintln!("error: {}", exit::describe(error)),
        }
        tokio::time::sleep(WATCHING).await;
        answer = cluster_status(client).await;
    }
}

/// Carries out `status`. Exits with 6 when something is wrong that the command does not ignore.
pub async fn run(global: &Global, args: &Status) -> Result<ExitCode> {
    let client = client(global)?;
    if args.watch {
        return watch(global, &client).await;
    }
    let answer = match cluster_status(&client).await {
        Err(error) if error.downcast_ref().is_some_and(exit::is_unanswered) => {
            eprintln!("{}", crate::client::known_nodes(global)?.explain(&client).await.join("\n"));
            return Err(error);
        }
        answer => answer?,
    };
    let status = answer.status.clone().unwrap_or_default();
    print(global.output, "GetClusterStatusResponse", &answer, |wide| table(&status, wide))?;
    let healthy = is_healthy(&status.problems, args);
    Ok(if healthy { ExitCode::SUCCESS } else { ExitCode::from(exit::UNHEALTHY) })
}

#[cfg(test)]
mod tests {
    use fleet_proto::problems::KINDS;

    use super::*;

    fn problem(reason: &str, message: &str) -> Problem {
        Problem {
            reason: reason.into(),
            message: message.into(),
            action: "do this".into(),
            ..Problem::default()
        }
    }

    fn lacking(nodes: u32) -> ClusterStatus {
        let numbers = 1..=nodes;
        let node = |number: u32| Node {
            name: format!("nodes/{number}"),
            display_name: format!("n{number}"),
            ..Node::default()
        };
        let lacks = |number: u32| {
            problem("NODE_DEGRADED", &format!("node {number} (n{number}) lacks something"))
        };
        ClusterStatus {
            nodes: numbers.clone().map(node).collect(),
            problems: numbers.map(lacks).collect(),
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn missing_features_are_hints_at_the_end() {
        let mut status = lacking(3);
        let shown = table(&status, false);
        assert!(shown.contains("nothing is wrong"), "{shown}");
        assert!(shown.ends_with("\nhint: n1, n2, n3 lacks something [NODE_DEGRADED]\n  do this"));
        assert!(hints(&lacking(9)).contains("hint: all 9 nodes lacks"), "{shown}");
        status.problems.insert(0, problem("NODE_FENCED", "node 2 (n2) is out of reach"));
        status.problems.push(problem("NODE_DEGRADED", "of a node that is gone"));
        let shown = table(&status, false);
        assert!(!shown.contains("nothing is wrong") && shown.contains("! node 2 (n2)"), "{shown}");
        assert!(shown.contains("\nhint: of a node that is gone"), "{shown}");
    }

    #[test]
    fn agents_that_do_not_serve_rule_the_all_clear_out() {
        let states = [("STATE_READY", 20), ("STATE_STOPPED", 1), ("STATE_UNKNOWN", 10)];
        let agents_by_state = states.map(|(state, count)| (state.into(), count)).into();
        let shown = table(&ClusterStatus { agents_by_state, ..lacking(0) }, false);
        assert!(
            shown.ends_with("no problem is known yet, but agents are not ready (10)"),
            "{shown}"
        );
    }

    #[test]
    fn hints_make_no_cluster_unhealthy_unless_asked_for() {
        let args = |ignore: &str, strict| Status {
            ignore: ignore.split(',').map(str::to_owned).collect(),
            strict,
            watch: false,
        };
        let hint = [problem("NODE_DEGRADED", "")];
        assert!(is_healthy(&hint, &args("", false)) && !is_healthy(&hint, &args("", true)));
        assert!(is_healthy(&hint, &args("node-degraded", true)));
        assert!(!is_healthy(&[problem("GUESTS_NOT_SEPARATED", "")], &args("", false)));
        assert!(is_healthy(
            &[problem("GUESTS_WAITING", ""), problem("OWNER_UNREACHABLE", "")],
            &args("", true)
        ));
        assert!(is_healthy(&[problem("NODES_UNEVEN", "")], &args("", true)));
        let both = [problem("NODE_DEGRADED", ""), problem("NODE_HELD", "")];
        assert!(!is_healthy(&both, &args("", false)));
        assert!(is_healthy(&both, &args("NODE_HELD", false)));
    }

    #[test]
    fn many_agents_of_a_fleet_share_an_entry_and_hide_no_other_fleet() {
        let of = |fleet: &str, number: u32| Problem {
            subject: format!("fleets/{fleet}/agents/a{number}"),
            ..problem("AGENT_UNREADY", &format!("{fleet}/a{number}"))
        };
        let all = (0..40).map(|number| of("big", number)).chain([of("small", 0)]);
        let status = ClusterStatus { problems: all.collect(), ..ClusterStatus::default() };
        let shown = problems(&status, false);
        assert!(shown.contains("a4, a5 and 34 more") && shown.contains("! small/a0"), "{shown}");
        assert_eq!([shown, problems(&status, true)].map(|it| it.matches('!').count()), [2, 41]);
    }

    #[test]
    fn many_fleets_with_one_problem_share_an_entry_that_names_each_fleet() {
        let of = |reason: &str, number: u32| Problem {
            subject: format!("fleets/f{}/agents/a{number}", number % 20),
            ..problem(reason, "waits")
        };
        let waiting = (0..70).flat_map(|it| [of("AGENT_NOT_SERVING", it), of("HOME_UNKEPT", it)]);
        let all = waiting.chain([of("AGENT_UNREADY", 0)]);
        let mut status = ClusterStatus { problems: all.collect(), ..ClusterStatus::default() };
        let shown = problems(&status, false);
        assert_eq!(shown.matches('!').count(), 3, "{shown}");
        assert!(shown.contains("likewise 69 more, in the fleets f0, f1, f10, "), "{shown}");
        assert!(shown.contains(", f8, f9; `-o wide`"), "{shown}");
        assert_eq!(problems(&status, true).matches('!').count(), 141);

        let cause = fleet_proto::v1::problem::Cause {
            reason: "NODE_FENCED".into(),
            subject: String::new(),
        };
        status.problems.iter_mut().for_each(|it| it.cause = Some(cause.clone()));
        status.problems.push(problem("NODE_FENCED", "lost"));
        let shown = problems(&status, false);
        assert!(shown.starts_with("\n! lost") && shown.matches("\n  - ").count() == 3, "{shown}");
    }

    #[test]
    fn a_cause_comes_first_with_its_effects_under_it() {
        let effect = |reason: &str, of: &str, action: &str| Problem {
            cause: Some(fleet_proto::v1::problem::Cause {
                reason: of.into(),
                subject: String::new(),
            }),
            action: action.into(),
            ..problem(reason, "effect")
        };
        let all = vec![
            problem("BACKUP_OLD", "alone"),
            effect("NO_SPARE_VOTER", "NODE_SICK", "promote"),
            problem("NODE_SICK", "cause"),
            effect("PORT_BLOCKED", "NODE_SICK", "n3 is sick: do this"),
            effect("HOME_BEHIND", "UNLISTED", "look"),
        ];
        let expected = "
! cause [NODE_SICK]
  do this
  - effect [NO_SPARE_VOTER]
    promote
  - effect [PORT_BLOCKED]
! alone [BACKUP_OLD]
  do this
! effect [HOME_BEHIND]
  look";
        assert_eq!(problems(&ClusterStatus { problems: all, ..lacking(0) }, false), expected);
    }

    #[test]
    fn a_problem_and_a_hint_name_their_section_of_the_manual() {
        let mut all = vec![problem("CLOCKS_DIFFER", "wrong"), problem("NODES_UNEVEN", "uneven")];
        all.iter_mut().for_each(|it| fleet_proto::problems::complete(it, "n1"));
        let shown = table(&ClusterStatus { problems: all, ..lacking(0) }, false);
        let clocks = "do this\n  manual: docs/guides/troubleshooting.md#clocks-differ\n";
        assert!(shown.contains(clocks), "{shown}");
        assert!(shown.ends_with("do this\n  manual: docs/reference/moves.md#balance"), "{shown}");
    }

    #[test]
    fn every_hint_passes_without_strict() {
        let args = Status { ignore: Vec::new(), strict: false, watch: false };
        for kind in KINDS {
            let is_hint: bool = kind.severity == Severity::Hint;
            assert_eq!(is_healthy(&[problem(kind.reason, "")], &args), is_hint, "{}", kind.reason);
        }
    }

    #[test]
    fn ignore_refuses_a_reason_that_does_not_exist() {
        let parse = |typed: &str| Status::try_parse_from(["status", "--ignore", typed]);
        assert!(parse("node-held,NODE_DRAINING").is_ok() && parse("").is_ok());
        let refusal = parse("NODE_HELD,NODE_DEGRADDED").err().expect("a refusal").to_string();
        assert!(refusal.contains("NODE_DEGRADDED") && refusal.contains("problems.md"), "{refusal}");
    }

    #[test]
    fn waiting_moves_are_counted_and_are_no_problems() {
        let waiting = fleet_proto::v1::WaitingMove {
            agent: "fleets/f/agents/a".into(),
            cause: "its node is sick".into(),
            message: "waits".into(),
        };
        let status =
            ClusterStatus { waiting_moves: vec![waiting; 5], waiting_move_count: 30, ..lacking(0) };
        let end = "move: f/a waits (its node is sick)\nmove: 27 more wait\n\nnothing is wrong";
        assert!(table(&status, false).ends_with(end));
    }

    #[test]
    fn every_problem_has_a_command_that_the_command_line_takes() {
        for kind in KINDS {
            let mut problem = problem(kind.reason, "");
            fleet_proto::problems::complete(&mut problem, "name");
            let parsed = crate::command_line::Args::try_parse_from(problem.command.split(' '));
            assert!(parsed.is_ok(), "{}: {}", kind.reason, problem.command);
        }
    }
}
