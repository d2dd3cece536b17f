//! Improves the parser's error messages with the usage of the typed command and a better
//! suggestion.

use std::collections::BTreeSet;

use clap::{
    Command, Error,
    builder::StyledStr,
    error::{ContextKind, ContextValue, ErrorKind},
};

/// Options of other tools, the command to which the tip applies (empty for all commands), and the
/// tip.
const FOREIGN: [(&[&str], &str, &str); 7] = [
    (
        &["--timestamps", "-t", "--until"],
        "logs",
        "logs have no times: use --since TIME or --lines COUNT, or `agent events`",
    ),
    (
        &["--force", "-f", "--yes", "-y", "--now"],
        "",
        "commands act without asking: leave this option out",
    ),
    (&["--namespace", "-n"], "", "name the fleet without an option: `agent list FLEET`"),
    (
        &["--replicas", "--count"],
        "create",
        "create each agent by its name, or write `count: 20` into a file and `apply` it",
    ),
    (&["--image"], "create", "agents are not containers: write the command after `--`"),
    (&["--restart"], "create", "agents that end are always restarted, until you stop them"),
    (&["--json"], "", "use -o json"),
];

/// The last tip for each unknown command or option.
const AFTER_UPGRADE: &str = "if this worked before an upgrade, CHANGELOG.md says what to write now \
                             (the package has it in /usr/share/doc/fleet-cluster)";

/// Returns the innermost command that the words of a command line name.
fn named<'a>(cli: &'a mut Command, words: &[String]) -> &'a mut Command {
    let mut command = cli;
    for word in words {
        if command.find_subcommand(word).is_some() {
            command = command.find_subcommand_mut(word).expect("the command was just found");
        }
    }
    command
}

/// Returns a suggestion for an option or word that the command does not know.
fn instead(command: &Command, argument: &str) -> Option<String> {
    let option = argument.split('=').next().unwrap_or(argument);
    let fits = |of: &str| of.is_empty() || of == command.get_name();
    let known = FOREIGN.iter().find(|(options, of, _)| options.contains(&option) && fits(of));
    if let Some((.., tip)) = known {
        return Some((*tip).into());
    }
    // For a misspelt long option, the parser knows a better tip.
    let takes_prompt =
        ["text", "file"].iter().all(|id| command.get_arguments().any(|it| it.get_id() == id));
    if takes_prompt && (!argument.starts_with("--") || argument.contains(char::is_whitespace)) {
        return Some("write `--` before a prompt that begins with `-`, after all options".into());
    }
    let takes_command = command.get_arguments().any(clap::Arg::is_last_set);
    takes_command.then(|| format!("write the command to run after `--`: `-- {argument} ...`"))
}

/// Returns a parser error with the complete usage and with better suggestions.
///
/// The parser's own usage line lists the typed options as if they were required.
pub fn corrected(mut cli: Command, words: &[String], mut refusal: Error) -> Error {
    cli.build();
    let command = named(&mut cli, words);
    if let Some(ContextValue::Strings(names)) = refusal.get(ContextKind::SuggestedSubcommand) {
        // The parser also suggests hidden names. Suggest the visible name instead, so that people
        // learn only one word for each command.
        let shown = |name: &String| match command.find_subcommand(name) {
            Some(found) => found.get_name().to_owned(),
            None => name.clone(),
        };
        let names: BTreeSet<String> = names.iter().map(shown).collect();
        let names = ContextValue::Strings(names.into_iter().collect());
        refusal.insert(ContextKind::SuggestedSubcommand, names);
    }
    if refusal.get(ContextKind::Usage).is_some() {
        let usage = ContextValue::StyledStr(command.render_usage());
        refusal.insert(ContextKind::Usage, usage);
    }
    let mut tips: Vec<StyledStr> = Vec::new();
    if refusal.kind() == ErrorKind::UnknownArgument
        && let Some(ContextValue::String(argument)) = refusal.get(ContextKind::InvalidArg)
        && let Some(tip) = instead(command, argument)
    {
        refusal.remove(ContextKind::SuggestedArg);
        tips.push(tip.into());
    }
    if matches!(refusal.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand) {
        tips.push(AFTER_UPGRADE.into());
        refusal.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    refusal
}
