//! Turns the picture into the lines of the terminal.
//!
//! Every text passes `line`, which makes control characters visible. Ratatui cuts a line at the
//! edge.

use fleet_proto::{
    problems::{fold, folding_key},
    resource::shortened,
    v1::{AgentSummary, Node, Problem, Role, node, problem::Severity, task},
};
use prost_types::Timestamp;
use ratatui::{style::Style, text::Line};

use super::picture::{Order, Picture};
use crate::{
    commands::{schedule, task::show},
    lookup::display_agent,
    output::{cores, escape::visible, passed, short, size},
};

const PLAIN: Style = Style::new();
const BOLD: Style = Style::new().bold();
const DIM: Style = Style::new().dim();
const BAD: Style = Style::new().red();
const WARNING: Style = Style::new().yellow();

/// Number of lines above the content.
const HEAD_LINES: usize = 3;

/// The screens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Screen {
    #[default]
    Cluster,
    Agents,
    /// A text about one agent, of which the end is shown.
    Text {
        title: String,
        text: String,
    },
}

/// The choices of the user.
#[derive(Default)]
pub(super) struct View {
    pub(super) screen: Screen,
    pub(super) query: String,
    pub(super) is_typing: bool,
    pub(super) order: Order,
    /// Resource name of the selected agent; the first agent is selected if the list lacks it.
    pub(super) selected: String,
}

fn line(text: impl AsRef<str>, style: Style) -> Line<'static> {
    Line::styled(visible(text.as_ref()).replace(['\r', '\n', '\t'], " "), style)
}

/// Returns a text of exactly `width` characters.
fn fit(text: &str, width: usize) -> String {
    match text.chars().count() > width {
        true => text.chars().take(width.saturating_sub(1)).chain(['…']).collect(),
        false => format!("{text:width$}"),
    }
}

/// Returns the time of day in UTC.
fn clock(at: Timestamp) -> String {
    let seconds = at.seconds.rem_euclid(24 * 3_600);
    format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60)
}

fn age(picture: &Picture, at: Option<Timestamp>) -> String {
    let seconds = at.map(|at| u64::try_from(picture.time.seconds - at.seconds).unwrap_or(0));
    seconds.map_or_else(|| "-".into(), passed)
}

fn serious(picture: &Picture) -> Vec<&Problem> {
    let problems = picture.status.problems.iter().filter(|it| it.severity() != Severity::Hint);
    let mut problems: Vec<&Problem> = problems.collect();
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    problems
}

fn head(picture: &Picture, width: usize) -> [Line<'static>; HEAD_LINES] {
    let time = clock(picture.time);
    let (verdict, style) = match (&picture.failure, fold(serious(picture), folding_key).len()) {
        (Some(_), _) => (format!("No answer since {time} UTC"), BAD.bold()),
        (None, 0) if picture.status.nodes.iter().any(|node| node.lease_age.is_some()) => {
            ("A node is silent".into(), WARNING.bold())
        }
        // Only a grant for the whole cluster gets the state of the backups, and the problems of
        // nodes.
        (None, 0) if picture.status.backups.is_none() => ("Your fleets are well".into(), BOLD),
        (None, 0) => ("All is well".into(), BOLD),
        (None, 1) => ("1 thing needs you".into(), BOLD),
        (None, count) => (format!("{count} things need you"), BOLD),
    };
    let link = match picture.failure {
        Some(_) => String::new(),
        None => format!("{} leads  {time} UTC", picture.node_name(&picture.status.leader)),
    };
    let voters = picture.status.nodes.iter().filter(|node| node.role() == Role::Voter);
    let up = voters.clone().filter(|node| node.state() == node::State::Active).count();
    let Picture { ready, wanted, .. } = picture;
    let counts =
        format!("{ready} of {wanted} agents run, {up} of {} voters are up", voters.count());
    let first =
        format!("{}{link}", fit(&verdict, width.saturating_sub(link.len()).max(verdict.len() + 1)));
    [line(first, style), line(picture.failure.as_ref().unwrap_or(&counts), PLAIN), Line::default()]
}

/// Returns at most `count` lines. The last line counts the items that have no room.
fn limited(mut lines: Vec<Line<'static>>, count: usize, things: &str) -> Vec<Line<'static>> {
    if lines.len() > count {
        let more = lines.len() + 1 - count;
        lines.truncate(count.saturating_sub(1));
        lines.push(line(format!("  and {more} more {things}"), DIM));
    }
    lines
}

fn problem_line(
    picture: &Picture,
    problem: &Problem,
    others: usize,
    width: usize,
) -> Line<'static> {
    let (mark, style) =
        if problem.severity() == Severity::Critical { ('!', BAD) } else { ('~', WARNING) };
    let command = problem.command.trim_start_matches("fleet-cluster ");
    let more: String = if others == 0 { String::new() } else { format!(" (+{others})") };
    let text = format!("{mark} {}{more}: {command}", problem.title);
    line(
        format!("{}{:>5}", fit(&text, width.saturating_sub(5)), age(picture, problem.start_time)),
        style,
    )
}

/// Returns the line of a node, and whether the node has trouble.
fn node_line(picture: &Picture, node: &Node) -> (bool, Line<'static>) {
    let (starting, unwell) = picture.troubles.get(&node.name).copied().unwrap_or_default();
    let (state, style) = match (node.state(), node.lease_age, node.schedulable()) {
        (node::State::Fenced, ..) => ("LOST".into(), BAD),
        (node::State::Active, Some(age), _) => (format!("silent {}s", age.seconds), WARNING),
        (node::State::Active, None, node::Schedulable::Open) => ("up".into(), PLAIN),
        (node::State::Active, None, closed) => (short(closed.as_str_name()), PLAIN),
        (other, ..) => (short(other.as_str_name()), WARNING),
    };
    let name =
        format!("{}{}", node.display_name, if node.role() == Role::Voter { "*" } else { "" });
    let Node { agents, load_percent, .. } = node;
    let text = format!(
        "{} {state:<11}{agents:>6}{starting:>9}{unwell:>9}{load_percent:>6}%",
        fit(&name, 15)
    );
    (style != PLAIN || unwell > 0, line(text, style))
}

/// Returns the numbers of tasks, the newest `count` tasks and the next schedule, if any exist.
fn work(picture: &Picture, count: usize) -> Vec<Line<'static>> {
    let status = &picture.status;
    let counts = show::counts(status.task_counts.values());
    let mut lines = Vec::new();
    if !counts.is_empty() {
        lines.push(line(format!("tasks: {counts}"), PLAIN));
    }
    lines.extend(status.newest_tasks.iter().take(count).map(|task| {
        let (name, agent) = (shortened(&task.name), shortened(&task.agent));
        let age = age(picture, task.create_time);
        let text = format!("  {name}  {:<10}{age:>5}  {agent}", show::state(task));
        line(text, if task.state() == task::State::Failed { BAD } else { PLAIN })
    }));
    lines.extend(status.next_schedules.first().filter(|it| !it.paused).map(|next| {
        line(format!("next schedule: {} {}", shortened(&next.name), schedule::next(next)), PLAIN)
    }));
    if !lines.is_empty() {
        lines.push(Line::default());
    }
    lines
}

fn cluster(picture: &Picture, width: usize, height: usize) -> Vec<Line<'static>> {
    let problems = fold(serious(picture), folding_key)
        .into_iter()
        .map(|(it, others)| problem_line(picture, it, others.len(), width));
    let mut lines = limited(problems.collect(), (height / 3).max(1), "problems");
    if !lines.is_empty() {
        lines.push(Line::default());
    }
    lines.push(line("NODE            STATE      AGENTS STARTING NOT WELL   FULL", DIM));
    let mut nodes: Vec<_> = picture.status.nodes.iter().map(|it| node_line(picture, it)).collect();
    nodes.sort_by_key(|(has_trouble, _)| !has_trouble);
    let room = height.saturating_sub(lines.len() + height / 5).max(2);
    lines.extend(limited(nodes.into_iter().map(|(_, line)| line).collect(), room, "nodes"));
    lines.push(Line::default());
    lines.extend(work(picture, height.saturating_sub(lines.len()) / 4));
    lines.extend(picture.happenings.iter().take(height).map(|happening| {
        let event = happening.event.clone().unwrap_or_default();
        let subject = if event.agent.is_empty() && event.node.is_empty() {
            "all nodes".into()
        } else if event.agent.is_empty() {
            event.node_display_name
        } else {
            display_agent(&event.agent)
        };
        let more = if happening.event_count > 1 && !event.agent.is_empty() {
            format!(" +{}", happening.event_count - 1)
        } else {
            String::new()
        };
        let time = clock(event.event_time.unwrap_or_default());
        line(fit(&format!("{time}  {subject}{more}: {}", event.message), width), DIM)
    }));
    lines
}

fn agents(picture: &Picture, view: &View, width: usize, height: usize) -> Vec<Line<'static>> {
    let found = picture.find(&view.query, view.order);
    let selected = found.iter().position(|agent| agent.name == view.selected).unwrap_or(0);
    let row = |[name, state, node, since, memory, processor]: [&str; 6]| {
        let name = fit(name, width.saturating_sub(44).max(8));
        format!("{name} {state:<14}{} {since:>5}{memory:>8}{processor:>7}", fit(node, 8))
    };
    let of_agent = |(position, agent): (usize, &&AgentSummary)| {
        let load = agent.load.map(|it| [size(it.memory_bytes), cores(it.cpu_millis.into())]);
        let [memory, processor] = load.unwrap_or_else(|| ["-".into(), "-".into()]);
        let state = short(agent.state().as_str_name());
        let since = age(picture, agent.state_time);
        let text = row([
            &display_agent(&agent.name),
            &state,
            picture.node_name(&agent.node),
            &since,
            &memory,
            &processor,
        ]);
        let style = if agent.problem.is_empty() { PLAIN } else { BAD };
        line(text, if position == selected { style.reversed() } else { style })
    };
    let rows = height.saturating_sub(1).max(1);
    let shown = found.iter().enumerate().skip(selected / rows * rows).take(rows).map(of_agent);
    let header = line(row(["AGENT", "STATE", "NODE", "FOR", "MEMORY", "CORES"]), DIM);
    [header].into_iter().chain(shown).collect()
}

fn text(title: &str, text: &str, width: usize, height: usize) -> Vec<Line<'static>> {
    let wrapped = |one: &str| {
        let letters: Vec<char> = visible(one).chars().collect();
        let parts = letters.chunks(width.max(1)).map(|part| line(String::from_iter(part), PLAIN));
        parts.collect::<Vec<_>>()
    };
    let lines: Vec<Line<'static>> = text.lines().flat_map(wrapped).collect();
    let hidden = (lines.len() + 1).saturating_sub(height);
    [line(title, BOLD)].into_iter().chain(lines.into_iter().skip(hidden)).collect()
}

/// Returns paragraphs with their lines broken between words.
fn paragraphs(texts: &[String], width: usize) -> Vec<Line<'static>> {
    let mut lines: Vec<Line<'static>> = Vec::new();
    for text in texts {
        let mut current: String = String::new();
        for word in text.split_inclusive(' ') {
            if current.len() + word.len() > width {
                lines.push(line(std::mem::take(&mut current), PLAIN));
            }
            current.push_str(word);
        }
        lines.extend([line(current, PLAIN), Line::default()]);
    }
    lines
}

fn keys(view: &View) -> String {
    match view.screen {
        Screen::Cluster => "a agents  / find  p problems  q quit   * votes".into(),
        Screen::Agents if view.is_typing => format!("find: {}_", view.query),
        Screen::Agents => {
            format!("/ find  Enter explain  l log  s sort  Esc back  q quit  {}", view.query)
        }
        Screen::Text { .. } => "Esc back  q quit".into(),
    }
}

/// Returns the lines of a terminal of this size. The last line lists the keys.
pub(super) fn lines(
    picture: &Picture,
    view: &View,
    width: usize,
    height: usize,
) -> Vec<Line<'static>> {
    let room = height.saturating_sub(HEAD_LINES + 1);
    let mut content = match &view.screen {
        // The last picture would show agents as ready that have stopped.
        _ if picture.failure.is_some() => paragraphs(&picture.explanation, width),
        Screen::Cluster => cluster(picture, width, room),
        Screen::Agents => agents(picture, view, width, room),
        Screen::Text { title, text: whole } => text(title, whole, width, room),
    };
    content.resize(room, Line::default());
    head(picture, width).into_iter().chain(content).chain([line(keys(view), DIM)]).collect()
}

/// Returns all problems with their descriptions and commands.
pub(super) fn problems(picture: &Picture) -> Screen {
    let describe = |it: &&Problem| format!("{}\n  {}\n", it.message, it.command);
    // The end of a text is shown, so the most urgent problem comes last.
    let text = serious(picture).iter().rev().map(describe).collect();
    Screen::Text { title: "Problems, the most urgent last".into(), text }
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::{WatchResponse, agent::State};

    use super::*;

    #[test]
    fn no_screen_calls_an_agent_ready_while_no_leader_answers() {
        let mut picture = Picture::default();
        let agents = vec![AgentSummary { state: State::Ready.into(), ..Default::default() }];
        picture.apply(WatchResponse { agents, ..Default::default() });
        picture.failure = Some("no leader".into());
        picture.explanation = vec!["Strict agents have stopped.".into()];
        for screen in [Screen::Cluster, Screen::Agents] {
            let shown = lines(&picture, &View { screen, ..View::default() }, 20, 24);
            let text = String::from_iter(shown.iter().map(|it| format!("{it}\n"))).to_lowercase();
            assert!(text.contains("agents have \nstopped"), "{text}");
            assert!(!text.contains("ready") && !text.contains("well"), "{text}");
        }
    }
}
