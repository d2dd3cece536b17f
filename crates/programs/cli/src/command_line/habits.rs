//! Accepts commands in the word order of other tools: `ps`, `logs demo/a1`, `get nodes`.
//!
//! Other names of one command, such as `ls` for `list`, are hidden aliases beside that command.
//! This file holds what an alias cannot express: a verb before its noun, or a verb alone.

use std::ffi::OsString;

use clap::Command;

use crate::commands::manifest::delete::manifest_path;

/// Commands that are nouns and have verbs as subcommands.
const NOUNS: [&str; 6] = ["agent", "node", "fleet", "token", "port", "secret"];
/// Nouns whose verbs never stand alone, so that `logs` keeps meaning `agent logs`.
const STATED_NOUNS: [&str; 2] = ["task", "schedule"];
/// Verbs that list agents when they stand alone.
const LISTS: [&str; 3] = ["ps", "ls", "list"];
/// Verbs that show a thing if its name follows, and otherwise list all things of its kind.
const SHOWS: [&str; 3] = ["get", "describe", "show"];

/// Returns the position of the next word after `from` that is neither an option nor an option's
/// value.
fn next_word(cli: &Command, words: &[OsString], from: usize) -> Option<usize> {
    let takes_value = |word: &str| {
        let mut options = cli.get_arguments().filter(|it| it.get_action().takes_values());
        options.any(|option| {
            let short = option.get_short().map(|short| format!("-{short}"));
            let long = option.get_long().map(|long| format!("--{long}"));
            [short, long].iter().flatten().any(|name| name == word)
        })
    };
    let mut at = from + 1;
    while let Some(word) = words.get(at) {
        match word.to_str() {
            Some("--") => return None,
            Some(option) if option.starts_with('-') && option.len() > 1 => {
                at += 1 + usize::from(takes_value(option));
            }
            _ => return Some(at),
        }
    }
    None
}

/// Returns the command of a noun if `word` is one of its names.
fn noun<'a>(cli: &'a Command, word: &str) -> Option<&'a Command> {
    let is_noun = |name| NOUNS.contains(&name) || STATED_NOUNS.contains(&name);
    cli.find_subcommand(word).filter(|found| is_noun(found.get_name()))
}

/// Returns the noun to which a lone verb belongs. This is `agent` if the name of an agent follows,
/// and otherwise the only noun with this verb.
fn noun_of(cli: &Command, verb: &str, object: Option<&str>) -> Option<&'static str> {
    let has = |noun: &&str| {
        cli.find_subcommand(noun).is_some_and(|it| it.find_subcommand(verb).is_some())
    };
    if object.is_some_and(|object| object.contains('/')) && has(&"agent") {
        return Some("agent");
    }
    let mut nouns = NOUNS.into_iter().filter(has);
    nouns.next().filter(|_| nouns.next().is_none())
}

/// Returns the command line with its words in the order of this program. An unknown command line is
/// returned unchanged, so that the parser refuses it.
pub fn understood(cli: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let Some(first) = next_word(cli, &words, 0) else { return words };
    let Some(typed) = words[first].to_str().map(str::to_owned) else { return words };
    let second = next_word(cli, &words, first);
    let object = second.and_then(|at| words[at].to_str()).map(str::to_owned);
    // `delete -f FILE` is a command, `delete demo/a1` a verb without its noun.
    let next = words.get(first + 1).and_then(|next| next.to_str());
    let has_option = next.is_none_or(|next| next.starts_with('-'));
    if cli.find_subcommand(&typed).is_some() && (typed != "delete" || has_option) {
        let asks_help = words.iter().any(|word| word == "-h" || word == "--help");
        let is_plural = noun(cli, &typed).is_some_and(|noun| noun.get_name() != typed);
        if is_plural && second.is_none() && !asks_help {
            words.insert(first + 1, "list".into());
        }
        return words;
    }
    if let (Some(at), Some(object)) = (second, &object)
        && let Some(found) = cli.find_subcommand(object)
    {
        let shows = SHOWS.contains(&typed.as_str());
        if found.has_subcommands() {
            // `get nodes` lists them, `get node n1` shows one.
            let lists = shows && next_word(cli, &words, at).is_none();
            let verb = if lists { "list" } else { typed.as_str() };
            if found.find_subcommand(verb).is_some() {
                (words[first], words[at]) = (object.into(), verb.into());
            }
        } else if shows || LISTS.contains(&typed.as_str()) {
            // `get events`
            words.remove(first);
        }
        return words;
    }
    if typed == "delete" && object.as_deref().is_some_and(|it| manifest_path(it).is_ok()) {
        return words;
    }
    if LISTS.contains(&typed.as_str()) {
        words[first] = "list".into();
        words.insert(first, "agent".into());
    } else if let Some(noun) = noun_of(cli, &typed, object.as_deref()) {
        words.insert(first, noun.into());
    }
    words
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::command_line::Args;

    fn meant(typed: &str) -> String {
        let words = format!("fleet-cluster {typed}");
        let words = words.split(' ').map(OsString::from).collect();
        let words = understood(&Args::command(), words).into_iter().skip(1);
        words.map(|word| word.into_string().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_word_order_of_other_tools_is_understood() {
        let table = [
            ("ps", "agent list"),
            ("ls demo", "agent list demo"),
            ("ps -a", "agent list -a"),
            ("agents", "agents list"),
            ("tasks", "tasks list"),
            ("get schedules", "schedules list"),
            ("nodes -o wide", "nodes list -o wide"),
            ("-o json fleets", "-o json fleets list"),
            ("agents --help", "agents --help"),
            ("agents list demo", "agents list demo"),
            ("logs demo/a1", "agent logs demo/a1"),
            ("logs -f demo/a1", "agent logs -f demo/a1"),
            ("--connect-timeout 3 logs demo/a1", "--connect-timeout 3 agent logs demo/a1"),
            ("--connect-timeout 3 logs demo/a1", "--connect-timeout 3 agent logs demo/a1"),
            ("get agents", "agents list"),
            ("get agents -o wide", "agents list -o wide"),
            ("get agent demo/a1", "agent get demo/a1"),
            ("get demo/a1", "agent get demo/a1"),
            ("describe node n1", "node describe n1"),
            ("get events", "events"),
            ("list nodes", "nodes list"),
            ("delete demo/a1 demo/a2", "agent delete demo/a1 demo/a2"),
            ("delete src/commands", "agent delete src/commands"),
            ("delete fleet demo", "fleet delete demo"),
            ("delete -f demo.yaml", "delete -f demo.yaml"),
            ("create agent demo/a1 -- ls", "agent create demo/a1 -- ls"),
            ("stop demo/a1", "agent stop demo/a1"),
            ("update demo/a1 --priority 5", "agent update demo/a1 --priority 5"),
            ("drain n1", "node drain n1"),
            ("exec demo/a1 -- get nodes", "agent exec demo/a1 -- get nodes"),
        ];
        for (typed, expected) in table {
            assert_eq!(meant(typed), expected, "typed: {typed}");
        }
    }

    #[test]
    fn correct_and_unknown_words_stay_as_typed() {
        let commands = [
            "status",
            "agent list",
            "agent",
            "node get agents",
            "frobnicate",
            "delete n1",
            "delete demo.yaml",
            "delete fleets/demo.yaml --yes",
            "delete ./src",
            "get",
            "-- logs demo/a1",
            "--context logs status",
            "",
        ];
        for typed in commands {
            assert_eq!(meant(typed), typed);
        }
    }
}
