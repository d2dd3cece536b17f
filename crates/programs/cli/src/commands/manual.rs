//! `manual`: the reference of all commands, made from the definitions that also parse them.
//!
//! `docs/reference/cli.md` is this command's output. A test compares the two, so that the page
//! always describes the program that it comes with.

use std::{collections::BTreeMap, fmt::Write as _, fs, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result};
use clap::{Arg, Command, Subcommand};

use crate::args::GLOBAL;

/// Formats of the reference.
#[derive(Subcommand)]
pub enum Manual {
    /// Print all commands as one Markdown page
    Markdown,
    /// Write a man page for each command
    Man {
        /// Directory for the pages, like /usr/local/share/man/man1; created if it is missing
        #[arg(long, value_name = "DIR")]
        into: PathBuf,
    },
    /// Replace the tables that come from lists in the code
    #[cfg(feature = "server")]
    Tables {
        /// Directory with the pages, like docs/reference
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}

/// Returns the definitions with usage lines, and without subcommands that only repeat `--help`.
fn definitions(root: Command) -> Command {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    root
}

/// Returns a list item for an argument: its names, its help, and its default value.
fn argument(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let help = argument.get_long_help().or(argument.get_help());
    let help = help.map(ToString::to_string).unwrap_or_default();
    let (summary, details) = help.split_once("\n\n").unwrap_or((&help, ""));
    let mut text = format!("- `{short}{argument}`: {summary}");
    let values: Vec<String> = argument
        .get_possible_values()
        .iter()
        .filter(|value| !value.is_hide_set())
        .map(|value| match value.get_help() {
            Some(help) => format!("\n  - `{}`: {help}", value.get_name()),
            None => format!("\n  - `{}`", value.get_name()),
        })
        .collect();
    let defaults = argument.get_default_values().iter().map(|value| value.to_string_lossy());
    let default = defaults.collect::<Vec<_>>().join(",");
    let is_flag = !argument.get_action().takes_values();
    if !is_flag && !default.is_empty() && !argument.is_hide_default_value_set() {
        let _ = write!(text, " [default: `{default}`]");
    }
    if let Some(variable) = argument.get_env() {
        let _ = write!(text, " [environment: `{}`]", variable.to_string_lossy());
    }
    if !is_flag {
        text.push_str(&values.concat());
    }
    if !details.is_empty() {
        let _ = write!(text, "\n\n  {}", details.replace("\n\n", "\n\n  "));
    }
    text.push('\n');
    text
}

/// The list items of options, each with the first command that has the item.
type Described = BTreeMap<String, String>;

/// Returns the items of the options below one heading.
///
/// Options that an earlier command describes in the same words get a link to that command.
fn group(options: &[&Arg], command: &str, described: &mut Described) -> String {
    let mut list: String = String::new();
    let mut repeated: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for option in options {
        let item: String = argument(option);
        let first: &str = described.entry(item.clone()).or_insert_with(|| command.to_owned());
        match option.get_long().filter(|_| first != command) {
            Some(long) => repeated.entry(first.to_owned()).or_default().push(format!("`--{long}`")),
            None => list.push_str(&item),
        }
    }
    for (first, names) in repeated {
        let name: &str = first.trim_start_matches("fleet-cluster ");
        let anchor: String = first.replace(' ', "-");
        let _ = writeln!(list, "- {}: as for [`{name}`](#{anchor})", names.join(", "));
    }
    list
}

/// Returns the list of the arguments of a command that have a place in its help. Options of every
/// command are listed only if `global` asks for them.
fn arguments(command: &Command, global: bool, described: &mut Described) -> String {
    let shown = command.get_arguments().filter(|it| {
        let is_help =
            matches!(it.get_id().as_str(), "help" | "version") && !it.get_action().takes_values();
        !it.is_hide_set() && !is_help && (it.get_help_heading() == Some(GLOBAL)) == global
    });
    let shown: Vec<&Arg> = shown.collect();
    let name: &str = command.get_bin_name().unwrap_or(command.get_name());
    let mut list: String = String::new();
    for options in shown.chunk_by(|a, b| a.get_help_heading() == b.get_help_heading()) {
        if let Some(heading) = options[0].get_help_heading().filter(|it| *it != GLOBAL) {
            let _ = write!(list, "\n{heading}:\n\n{}", group(options, name, described));
        } else {
            list.extend(options.iter().copied().map(argument));
        }
    }
    list
}

fn about(command: &Command) -> String {
    let about = command.get_long_about().or(command.get_about());
    about.map(ToString::to_string).unwrap_or_default()
}

/// Appends a section for a command and for each command below it.
fn section(out: &mut String, command: &mut Command, level: usize, described: &mut Described) {
    let name = command.get_bin_name().unwrap_or(command.get_name()).to_owned();
    let usage = command.render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ");
    let _ = write!(out, "\n{} {name}\n\n{}\n", "#".repeat(level), about(command));
    if !command.is_subcommand_required_set() {
        let _ = write!(out, "\n```text\n{usage}\n```\n");
        let arguments = arguments(command, false, described);
        if !arguments.is_empty() {
            let _ = write!(out, "\n{arguments}");
        }
    }
    let below = command.get_subcommands_mut().filter(|it| !it.is_hide_set());
    below.for_each(|command| section(out, command, level + 1, described));
}

/// Returns the reference of all commands as one Markdown page.
pub fn markdown(root: Command) -> String {
    let mut root = definitions(root);
    let notes = root.get_after_long_help().or(root.get_after_help());
    let notes = notes.map(ToString::to_string).unwrap_or_default();
    let mut described: Described = Described::new();
    let mut out = format!(
        "# Commands\n\n<!-- Written by `fleet-cluster manual markdown`. Change the texts in \
         crates/programs/cli/src instead. -->\n\n{}\n\n{notes}\n\n## {GLOBAL}\n\n{}",
        about(&root),
        arguments(&root, true, &mut described)
    );
    let below = root.get_subcommands_mut().filter(|it| !it.is_hide_set());
    below.for_each(|command| section(&mut out, command, 2, &mut described));
    out
}

/// Carries out a `manual` command.
pub fn run(command: Manual, root: Command) -> Result<ExitCode> {
    match command {
        Manual::Markdown => print!("{}", markdown(root)),
        Manual::Man { into } => {
            let writing = || format!("writing man pages into {}", into.display());
            fs::create_dir_all(&into).with_context(writing)?;
            let root = root.disable_help_subcommand(true);
            clap_mangen::generate_to(root, &into).with_context(writing)?;
        }
        #[cfg(feature = "server")]
        Manual::Tables { folder } => super::manual_tables::renew(&folder)?,
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::Args;

    /// Renews the committed page.
    const RENEW: &str = "cargo run -p fleet-cluster -- manual markdown >docs/reference/cli.md";

    #[test]
    fn the_committed_reference_describes_this_program() {
        let page = std::env::var("CARGO_MANIFEST_DIR").unwrap() + "/../../../docs/reference/cli.md";
        let committed = fs::read_to_string(page).unwrap_or_default();
        assert!(
            committed == markdown(Args::documented()),
            "docs/reference/cli.md is outdated. Renew it: {RENEW}"
        );
    }

    #[test]
    fn hidden_names_have_no_place_in_the_reference() {
        let page = markdown(Args::documented());
        assert!(page.contains("### fleet-cluster agent create") && page.contains("`--runtime"));
        assert!(!page.contains("fleet-cluster manual\n") && !page.contains("[aliases"), "{page}");
    }

    #[test]
    fn each_command_has_a_man_page() {
        let directory = tempfile::tempdir().unwrap();
        let code = run(Manual::Man { into: directory.path().join("man1") }, Args::documented());
        assert_eq!(code.unwrap(), ExitCode::SUCCESS);
        let page = directory.path().join("man1/fleet-cluster-agent-create.1");
        assert!(fs::read_to_string(page).unwrap().contains("runtime"));
    }
}
