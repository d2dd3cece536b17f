//! Orders the help: puts long lists of commands and options under headings, with daily work first.
//!
//! The tables are separate from the definitions, because clap has no groups of commands, and
//! because one struct of options feeds several headings. The tests keep both in agreement.

use std::fmt::Write as _;

use clap::{Arg, Command, Id, builder::styling::Style};

/// A heading, and the names of its commands or options with spaces between them.
type Group = (&'static str, &'static str);

/// Returns the groups of the commands below the command at `path`, which is empty for the program.
fn command_groups(path: &str) -> &'static [Group] {
    match path {
        "" => &[
            ("Daily work", "status agent conversation knowledge task schedule fleet secret"),
            ("Manifests and changes", "plan apply change export delete skill"),
            ("Monitoring", "top web events usage audit notify"),
            ("Nodes and placement", "node placement rebalance failover port"),
            ("Access", "access domain context mcp"),
            ("Setup of machines", "setup init token join doctor set-address run"),
            ("Backup and recovery", "backup recover restore"),
            ("This program", "version completion"),
        ],
        "agent" => &[
            ("Inspect", "list get logs actions events explain"),
            ("Use", "send web-chat exec connect tools test login admit"),
            ("Run", "start stop restart move"),
            ("Define", "create update edit-bot import delete"),
            ("Stored data", "home webhooks reset-config"),
        ],
        "conversation" => &[
            ("Read", "list read export activity"),
            ("Answer in person", "take-over answer hand-back say"),
            ("Guests", "block unblock link unlink erase"),
        ],
        "task" => &[
            ("Run", "submit wait cancel retry"),
            ("Inspect", "list get logs"),
            ("Approvals", "approve decline"),
        ],
        "fleet" => &[
            ("Inspect", "list get summary export"),
            ("Run", "restart suspend resume"),
            ("Define", "create copy update delete"),
        ],
        "node" => &[
            ("Inspect", "list get plan-loss last-loss wait-ready"),
            ("Maintenance", "may-stop drain cordon uncordon hold release"),
            ("Membership", "promote demote remove confirm-dead"),
        ],
        "backup" => &[
            ("State and HOMEs, at a target", "status list now check restore delete to off"),
            ("State without HOMEs, in a file", "export-state code"),
        ],
        _ => &[],
    }
}

const WAITING: Group = ("Waiting", "wait no-wait timeout");
const TELLING: (&str, &str) = ("Place for the result", "tell tell-bot tell-notifier");
const THIS_NODE: Group = ("This node", "advertise name listen config no-start timeout");
const CREDENTIALS: Group = ("Credentials", "password-file ca ssh-key ssh-known-hosts");

/// Groups of the options that define agents and fleets. Each command has only some of the options.
const DEFINITION: &[Group] = &[
    ("Configuration", "config config-file version setup setup-timeout"),
    ("Build", "build build-input build-variable build-timeout"),
    ("Bot", "persona persona-file skill channel apology remove-channel remove-skills remove-bot"),
    (
        "Guests of a bot",
        "audience allow guest-messages-per-day forget-after link-guests remove-allow",
    ),
    (
        "Messages to a bot",
        "time-zone history-tokens transcription notice knowledge embeddings call-person",
    ),
    ("Environment and secrets", "env secret secret-env remove-env remove-secret"),
    ("Models", "model route remove-route"),
    (
        "Budgets and prices",
        "tokens-per-day tokens-per-month cost-per-day cost-per-month calls-per-minute price \
         remove-price currency",
    ),
    ("Outgoing connections", "network allow-host remove-host"),
    ("Ports and callers", "ports open-port caller remove-open-port remove-caller"),
    (
        "Public paths",
        "public-path stored-path limit-senders public-socket remove-public-path \
         remove-stored-path remove-public-socket",
    ),
    ("Host names", "host-name remove-host-name"),
    ("Placement", "node-label distinct-nodes spread-by min-version priority remove-node-label"),
    ("Reservations", "request-memory request-resting-memory request-cpus idle allow-overcommit"),
    ("Limits", "memory cpus processes open-files home-size log-size"),
    (
        "Bounds, for admins",
        "max-agents max-memory max-cpus max-disk max-priority max-waiting-tasks remove-bounds",
    ),
    ("Bounds of the network, for admins", "max-network max-hosts max-host-names"),
    ("Page", "contact"),
    ("Failover", "class home home-copy-age chat-repeats may-lose-messages"),
    ("Rollout", "dry-run at-once trial trials-ignore-chats no-wait timeout"),
];

const NAMES: Group = ("Names that were used before", "adopt if-absent");

/// Returns the groups of the options of the command at `path`. Options without a group come first.
fn option_groups(path: &str) -> &'static [Group] {
    match path {
        "agent create" | "agent update" | "agent import" | "fleet create" | "fleet update" => {
            DEFINITION
        }
        "access grant" => &[
            ("Way to log in", "token page reusable email group save"),
            (
                "Reach of a provisioner",
                "fleet-prefix max-fleets provider max-network max-hosts max-host-names",
            ),
            (
                "Widest bounds of a provisioner's fleets",
                "max-agents max-memory max-cpus max-disk max-priority max-waiting-tasks max-shares",
            ),
        ],
        "task submit" => &[
            ("Files", "file clean-workspace keep-result save overwrite print"),
            ("Order and batches", "priority after even-if-failed each at-once"),
            ("Limits", "attempts attempt-timeout deadline"),
            TELLING,
            WAITING,
        ],
        "schedule create" => &[
            ("Times", "cron zone catch-up allow-overlap"),
            ("Limits", "attempts attempt-timeout"),
            TELLING,
        ],
        "agent edit-bot" => &[("Channel", "channel credential invite uninvite"), WAITING],
        "apply" => &[("Pipelines", "plan key results reset retry prune-each-fleet"), NAMES],
        "plan" => &[NAMES],
        "backup check" => &[CREDENTIALS],
        "backup to" => {
            &[("Retention", "keep-last keep-hourly keep-daily keep-weekly"), CREDENTIALS, WAITING]
        }
        "setup" => &[
            ("Model", "provider key-file workspace model"),
            ("Bot", "persona time-zone channel token-file audience telegram-server"),
            (
                "Slack and WhatsApp",
                "app-token-file may-lose-messages app-secret-file verify-token-file account \
                 channel-server",
            ),
            ("Cluster", "advertise backup"),
        ],
        "init" | "join" => &[THIS_NODE],
        "restore" => &[CREDENTIALS, THIS_NODE],
        _ => &[],
    }
}

/// Returns each name of the groups with its heading.
fn members(groups: &[Group]) -> impl Iterator<Item = (&'static str, &'static str)> {
    groups.iter().flat_map(|&(heading, names)| names.split(' ').map(move |name| (heading, name)))
}

fn with_headings(mut command: Command, groups: &[Group]) -> Command {
    for (order, (heading, name)) in members(groups).enumerate() {
        let option: Option<&Arg> = command.get_arguments().find(|it| it.get_long() == Some(name));
        let id: Option<Id> = option.map(|it| it.get_id().clone());
        if let Some(id) = id {
            // `mut_arg` moves the option to the end, so the headings get the order of the table.
            command = command.mut_arg(id, |it| it.help_heading(heading).display_order(order));
        }
    }
    command
}

fn with_groups(mut command: Command, groups: &[Group]) -> Command {
    let Some(width) = members(groups).map(|(_, name)| name.len()).max() else { return command };
    let header: Style = *command.get_styles().get_header();
    let literal: Style = *command.get_styles().get_literal();
    let mut template: String = "{about-with-newline}\n{usage-heading} {usage}\n".into();
    let mut previous: &str = "";
    for (order, (heading, name)) in members(groups).enumerate() {
        // A build without the feature `server` lacks some commands.
        let Some(member) = command.find_subcommand(name) else { continue };
        if heading != previous {
            let _ = writeln!(template, "\n{header}{heading}:{header:#}");
            previous = heading;
        }
        let about: String = member.get_about().map(ToString::to_string).unwrap_or_default();
        let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        // The reference and the man pages follow this order, too.
        command = command.mut_subcommand(name, |it| it.display_order(order));
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

/// Returns the command at `path`, with ordered help for the command and for all commands below.
pub(super) fn ordered(command: Command, path: &str) -> Command {
    let command: Command = command.mut_subcommands(|below| {
        let path: String = format!("{path} {}", below.get_name());
        ordered(below, path.trim_start())
    });
    with_groups(with_headings(command, option_groups(path)), command_groups(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::{
        Args,
        tests::{all_commands, refusal},
    };

    /// Most commands or options under one heading.
    const LIST_MAX: usize = 8;

    #[test]
    #[cfg(feature = "server")]
    fn each_command_of_a_long_list_has_one_group() {
        for (path, command) in all_commands(&Args::documented()) {
            let shown = command.get_subcommands().filter(|it| !it.is_hide_set());
            let mut shown: Vec<&str> = shown.map(Command::get_name).collect();
            let mut grouped: Vec<&str> = members(command_groups(&path)).map(|it| it.1).collect();
            shown.sort_unstable();
            grouped.sort_unstable();
            if shown.len() > LIST_MAX || !grouped.is_empty() {
                assert_eq!(shown, grouped, "correct `command_groups` for {path:?}");
            }
        }
    }

    #[test]
    fn a_long_list_of_options_has_headings() {
        for (path, command) in all_commands(&Args::documented()) {
            let shown =
                command.get_arguments().filter(|it| !it.is_hide_set() && !it.is_positional());
            let headings: Vec<Option<&str>> = shown.map(Arg::get_help_heading).collect();
            for heading in &headings {
                let count = headings.iter().filter(|it| *it == heading).count();
                assert!(
                    count <= LIST_MAX,
                    "{path:?} has {count} options under {heading:?}: extend `option_groups`"
                );
            }
        }
    }

    #[test]
    fn headings_name_only_options_that_exist() {
        let root = Args::documented();
        let commands = all_commands(&root);
        let options = commands.iter().flat_map(|(_, command)| command.get_arguments());
        let placed: Vec<_> =
            options.filter_map(|it| it.get_help_heading().zip(it.get_long())).collect();
        for member in commands.iter().flat_map(|(path, _)| members(option_groups(path))) {
            assert!(placed.contains(&member), "{member:?}");
        }
    }

    #[test]
    fn every_way_to_ask_for_help_shows_the_groups() {
        let table = [
            (["", "-h", "--help", "help"], "<COMMAND>\n\nDaily work:\n  status "),
            (
                ["agent", "agent -h", "agents --help", "help agent"],
                "<COMMAND>\n\nInspect:\n  list ",
            ),
        ];
        for (ways, expected) in table {
            for typed in ways {
                let help = refusal(typed);
                assert!(help.contains(expected) && help.contains("--context"), "{typed}: {help}");
            }
        }
        assert!(refusal("-h").contains("Exit codes:"));
        let help = refusal("agent create -h");
        assert!(help.contains("\nLimits:\n"), "{help}");
    }

    #[test]
    fn a_group_without_commands_has_no_heading() {
        let backup = Command::new("backup").subcommand(Command::new("now"));
        let help = ordered(backup, "backup").render_help().to_string();
        assert!(help.contains("at a target:\n  now") && !help.contains("in a file"), "{help}");
    }
}
