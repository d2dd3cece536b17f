//! Every command and option of the last release still parses, by each of its names.
//!
//! `released.txt` has one spelling in each line. `RELEASE=1` records the present ones. A name
//! leaves the file only together with an upgrade step in the changelog.

use std::{collections::BTreeSet, env, fs};

use clap::{Command, CommandFactory, error::ErrorKind};

use super::{Args, tests::all_commands};

/// Returns all names of commands and options. An option that takes a value has the value 1.
fn spellings(root: &Command) -> BTreeSet<String> {
    let mut words: Vec<String> = Vec::new();
    for (path, command) in all_commands(root) {
        for below in command.get_subcommands() {
            let names = below.get_all_aliases().chain([below.get_name()]);
            words.extend(names.map(|name| format!("{path} {name}")));
        }
        for option in command.get_arguments() {
            let value = if option.get_action().takes_values() { "=1" } else { "" };
            let long = option.get_all_aliases().into_iter().flatten().chain(option.get_long());
            words.extend(long.map(|name| format!("{path} --{name}{value}")));
            let short = option.get_all_short_aliases().into_iter().flatten();
            words.extend(short.chain(option.get_short()).map(|it| format!("{path} -{it}{value}")));
        }
    }
    words.iter().map(|line| line.trim().to_owned()).collect()
}

/// Returns a line with the present name of each command.
fn with_present_names(mut command: &Command, line: &str) -> String {
    let mut words = Vec::new();
    for word in line.split(' ') {
        let below = command.find_subcommand(word);
        words.push(below.map_or(word, Command::get_name));
        command = below.unwrap_or(command);
    }
    words.join(" ")
}

#[test]
fn every_released_spelling_still_parses() {
    let file = env::var("CARGO_MANIFEST_DIR").unwrap() + "/src/command_line/released.txt";
    let mut root = Args::command();
    let present = spellings(&root);
    if env::var("RELEASE").is_ok_and(|it| it == "1") {
        fs::write(&file, present.iter().map(|line| line.clone() + "\n").collect::<String>())
            .unwrap();
    }
    let released: Vec<String> =
        fs::read_to_string(&file).unwrap().lines().map(Into::into).collect();
    assert!(released.len() > 500, "only {} spellings", released.len());

    // A line lacks the other arguments of its command, and not every option takes the value 1.
    let harmless = [
        ErrorKind::MissingRequiredArgument,
        ErrorKind::MissingSubcommand,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
        ErrorKind::InvalidValue,
        ErrorKind::ValueValidation,
    ];
    for line in &released {
        assert!(present.contains(&with_present_names(&root, line)), "`{line}` was released");
        let words = ["fleet-cluster"].into_iter().chain(line.split(' '));
        if let Err(refusal) = root.try_get_matches_from_mut(words) {
            assert!(harmless.contains(&refusal.kind()), "{line}: {refusal}");
        }
    }
}

#[cfg(feature = "server")]
#[test]
fn the_units_of_systemd_call_present_commands() {
    let folder = env::var("CARGO_MANIFEST_DIR").unwrap() + "/../../../scripts/systemd";
    let mut calls: usize = 0;
    for unit in fs::read_dir(folder).unwrap() {
        let text = fs::read_to_string(unit.unwrap().path()).unwrap();
        for (_, words) in text.lines().filter_map(|line| line.split_once("bin/fleet-cluster ")) {
            let words: String = words.replace("${URL}", "https://example.com");
            let all = ["fleet-cluster"].into_iter().chain(words.split(' '));
            Args::command().try_get_matches_from(all).unwrap_or_else(|it| panic!("{words}: {it}"));
            calls += 1;
        }
    }
    assert!(calls >= 3, "only {calls} calls");
}
