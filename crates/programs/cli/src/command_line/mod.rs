//! The command line: defines all commands, and parses the typed words.

mod habits;
mod help;
#[cfg(all(test, feature = "server"))]
mod released_tests;
mod tips;

use std::ffi::OsString;

use clap::{CommandFactory, Parser, Subcommand, error::ErrorKind};

use crate::{
    args::Global,
    commands::{
        access::Access,
        agent::Agent,
        audit::Audit,
        backup::Backup,
        change::Change,
        conversation::Conversation,
        domain::Domain,
        events::Events,
        failover::Failover,
        fleet::Fleet,
        knowledge::Knowledge,
        manifest::{apply::Apply, delete::Delete, export::Export, plan::Planning},
        manual::Manual,
        node::Node,
        notify::Notify,
        placement::Placement,
        port::Port,
        rebalance::Rebalance,
        schedule::Schedule,
        secret::Secret,
        skill::Skill,
        status::Status,
        task::Task,
        token::Token,
        usage::Usage,
        web::Web,
    },
    output::escape::visible,
};

/// Runs many agents on a few machines, and restarts them elsewhere when a machine fails.
#[derive(Parser)]
#[command(name = "fleet-cluster", version = crate::VERSION)]
#[command(max_term_width = 100, after_help = EXIT_CODES)]
pub struct Args {
    /// Options that every command has.
    #[command(flatten)]
    pub global: Global,
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

const EXIT_CODES: &str = "\
Exit codes:

- 0: done
- 1: failed
- 2: wrong usage
- 3: no node answers
- 4: not found
- 5: refused in the present state of the cluster
- 6: something is wrong (only `status`, `doctor`, and a `restore` that lacks HOMEs)
- 7: the result did not come in time
- 130: interrupted; the cluster may go on with what it has begun

`plan` exits with 0 when nothing would change, with 1 when something would, and with 2 or more when it failed.";

impl Args {
    /// Reads the command line. Ends the process when the command line asks for help, or is refused.
    pub fn read() -> Self {
        let args: Self =
            Self::read_from(std::env::args_os().collect()).unwrap_or_else(|refusal| refusal.exit());
        if args.global.output == crate::args::Format::Csv
            && !matches!(
                args.command,
                Command::Usage(_) | Command::Conversation(Conversation::Export(_))
            )
        {
            let why: &str =
                "only `usage` and `conversation export` write `-o csv`: use table, json or yaml\n";
            clap::Error::raw(ErrorKind::InvalidValue, why).exit();
        }
        args
    }

    /// Returns the definitions of all commands, with the groups and headings of the help.
    pub fn documented() -> clap::Command {
        help::ordered(Self::command(), "")
    }

    /// Reads the words of a command line, with the program's name as the first.
    fn read_from(typed: Vec<OsString>) -> Result<Self, clap::Error> {
        let mut cli: clap::Command = Self::command();
        let words = habits::understood(&cli, typed);
        // `try_parse_from` would define all commands a second time.
        let parsed = cli.try_get_matches_from_mut(&words).and_then(|mut matches| {
            clap::FromArgMatches::from_arg_matches_mut(&mut matches)
                .map_err(|error| error.format(&mut cli))
        });
        parsed.map_err(|refusal| {
            // Only a call that shows help spends the time to order the help.
            let refusal: clap::Error = match refusal.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                    Self::documented().try_get_matches_from(&words).err().unwrap_or(refusal)
                }
                // clap counts the variable with the context as an argument, and then shows no help.
                ErrorKind::MissingSubcommand => {
                    let cli: clap::Command =
                        Self::documented().mut_arg("context", |it| it.env(None));
                    cli.try_get_matches_from(&words).err().unwrap_or(refusal)
                }
                _ => refusal,
            };
            let words = words.iter().map(|word| word.to_string_lossy().into_owned());
            let words: Vec<String> = words.collect();
            let refusal = tips::corrected(Self::command(), &words, refusal);
            // A refusal repeats the typed words, and clap prints them past the filter.
            if !refusal.use_stderr() || words.iter().all(|word| visible(word) == *word) {
                return refusal;
            }
            let text = visible(&refusal.render().to_string());
            clap::Error::raw(refusal.kind(), text.trim_start_matches("error: "))
        })
    }
}

/// All commands.
#[derive(Subcommand)]
pub enum Command {
    /// The commands that work on the machine itself.
    #[cfg(feature = "server")]
    #[command(flatten)]
    Machine(crate::commands::machine::Machine),
    /// Back up the cluster and its HOMEs, and restore the HOME of one agent
    #[command(subcommand, alias = "backups")]
    Backup(Backup),
    /// Show the nodes, what is wrong, and what to do about each problem
    ///
    /// Exits with 6 when something is wrong, so that a monitoring system can call this command.
    ///
    /// Example: `fleet-cluster status --ignore NODE_HELD,NODE_DRAINING`
    Status(Status),
    /// Show the cluster as it changes, in the terminal
    ///
    /// The last line lists the keys. Without a terminal, the command prints one picture and ends.
    Top,
    /// Show the cluster as it changes, in a browser
    ///
    /// The command serves the page until you end it, with the rights of your context. The page only
    /// looks, unless you pass --actions or a browser logs in with the link of its own grant.
    Web(Web),
    /// Give an assistant tools for the cluster, by MCP on standard input and output
    ///
    /// The assistant can hand tasks to agents and look at the cluster, as far as the role of your
    /// context allows. It cannot change definitions or nodes.
    ///
    /// Example: `claude mcp add fleet -- fleet-cluster mcp`
    Mcp,
    /// Manage notifiers, which tell you of problems by chat or webhook
    #[command(subcommand, aliases = ["notifier", "notifiers"])]
    Notify(Notify),
    /// Serve page, webhooks and API at one name, with HTTPS and a login
    #[command(subcommand)]
    Domain(Domain),
    /// Manage join tokens, which admit new machines
    #[command(subcommand, alias = "tokens")]
    Token(Token),
    /// Give people and programs access to the cluster, and take it away
    #[command(alias = "grants")]
    Access(Access),
    /// Show who changed what, and who opened an agent or a HOME
    ///
    /// Records have the names of fields, and never values. Needs the role admin.
    ///
    /// Example: `fleet-cluster audit --by app --since 1d`
    Audit(Audit),
    /// Show the tokens and the cost of the calls that agents have made through model routes
    ///
    /// Days are counted in UTC. The usage of an agent that calls its provider itself is unknown.
    /// `-o csv` writes a line for each agent, route and model.
    ///
    /// Example: `fleet-cluster usage shop --month 2026-12 -o csv`
    Usage(Usage),
    /// Manage nodes, the machines of the cluster
    #[command(subcommand, alias = "nodes")]
    Node(Node),
    /// Show the ports that the nodes hand to agents
    #[command(subcommand, alias = "ports")]
    Port(Port),
    /// Manage fleets, named groups of agents with common settings
    #[command(subcommand, alias = "fleets")]
    Fleet(Fleet),
    /// Manage secrets, such as API keys, that the agents of a fleet get
    #[command(subcommand, alias = "secrets")]
    Secret(Secret),
    /// Manage agents, the programs that the cluster runs
    #[command(subcommand, alias = "agents")]
    Agent(Agent),
    /// Give agents tasks, which the cluster keeps until they have a result
    #[command(subcommand, alias = "tasks")]
    Task(Task),
    /// Read the conversations of a bot, take one over, and block or erase a guest
    #[command(subcommand, alias = "conversations")]
    Conversation(Conversation),
    /// Manage the files that a bot searches, such as a price list
    #[command(subcommand)]
    Knowledge(Knowledge),
    /// Find skills for bots, and pin them from Git or ClawHub
    #[command(subcommand, alias = "skills")]
    Skill(Skill),
    /// Manage schedules, which submit tasks at the times of cron lines
    #[command(subcommand, aliases = ["schedules", "cron"])]
    Schedule(Schedule),
    /// Follow, list, stop, resume or undo the changes of a fleet
    ///
    /// `apply`, `fleet update` and `agent update` change definitions. One agent gets its new
    /// definition first, and then a tenth of the fleet at a time. When an agent does not become
    /// ready, it gets its previous definition back, and the change stops.
    #[command(subcommand, aliases = ["changes", "rollout"])]
    Change(Change),
    /// Show or set when agents of lost nodes are restarted on other nodes
    ///
    /// Without a rule, the command shows the present rule and whether failover is paused now.
    ///
    /// Example: `fleet-cluster failover automatic --lost-max 30`
    Failover(Failover),
    /// Show or set how agents are placed, and show the room that is left
    #[command(subcommand)]
    Placement(Placement),
    /// Move agents to nodes with more room
    ///
    /// The leader does this by itself, a few agents at a time, unless `placement set --rebalance
    /// false` forbids it.
    Rebalance(Rebalance),
    /// Show what happened in the cluster, and why
    ///
    /// Example: `fleet-cluster events --node n2 --since 2h`
    #[command(alias = "event")]
    Events(Events),
    /// Show what `apply` would create, change and delete, and what each change costs
    ///
    /// Exits with 0 when nothing would change, with 1 when something would, and with 2 when the
    /// command failed. `-o json` prints a list of steps, which differs from the API's answer.
    Plan(Planning),
    /// Create and change fleets and agents, so that they are as a manifest says
    ///
    /// Checks everything first, and does nothing when one thing is refused. Agents that exist get
    /// their new definitions one after the other, as `fleet-cluster change` describes. Agents that
    /// the manifest does not name stay, unless you say --prune. `-o json` lists the steps as `plan`
    /// does.
    ///
    /// Example: `fleet-cluster apply fleets.yaml`
    Apply(Box<Apply>),
    /// Delete the agents that a manifest names, and its fleets if they have no other agents
    ///
    /// The HOME directories of the agents stay on disk.
    ///
    /// Example: `fleet-cluster delete -f fleets.yaml --with-agents 12`
    Delete(Delete),
    /// Print a manifest of the fleets and agents that exist
    ///
    /// Keep the output private, because it contains the environment variables of the agents.
    ///
    /// Example: `fleet-cluster export > fleets.yaml`
    Export(Export),
    /// Show the version
    Version,
    /// Print a completion script for a shell
    ///
    /// Example for Bash: `source <(fleet-cluster completion bash)`
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write the reference of all commands, for the documentation and for `man`
    #[command(subcommand, hide = true)]
    Manual(Manual),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{args::GLOBAL, commands::agent::Named};

    fn read(typed: &str) -> Result<Args, clap::Error> {
        let words = ["fleet-cluster"].into_iter().chain(typed.split_terminator(' '));
        Args::read_from(words.map(OsString::from).collect())
    }

    /// Returns a command and all commands below, each with the words that lead there.
    pub(super) fn all_commands(root: &clap::Command) -> Vec<(String, &clap::Command)> {
        let mut all = vec![(String::new(), root)];
        for below in root.get_subcommands() {
            for (path, command) in all_commands(below) {
                all.push((format!("{} {path}", below.get_name()).trim().to_owned(), command));
            }
        }
        all
    }

    pub(super) fn refusal(typed: &str) -> String {
        let refusal = read(typed).err().expect("the command line should be refused");
        refusal.render().to_string()
    }

    #[test]
    fn a_refusal_repeats_no_control_character() {
        let said = read("agent create f/a --env \x1b[2J\u{202e}").err().unwrap().render();
        let said = said.ansi().to_string();
        assert!(!said.contains("\x1b[2J") && said.contains("\\u202e"), "{said:?}");
    }

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
        Args::documented().debug_assert();
    }

    #[test]
    fn other_names_mean_the_same_command() {
        let pairs = [
            ("agents ls demo", "agent list --fleet demo"),
            ("agent ps -A", "agent list"),
            ("agent describe demo/a1", "agent get demo/a1"),
            ("agent status demo/a1", "agent get demo/a1"),
            ("agent move demo/a1 n2", "agent move demo/a1 --to n2"),
            ("logs -n 2 demo/a1", "agent logs demo/a1 --lines 2"),
            ("logs demo/a1 --tail 2", "agent logs demo/a1 --lines 2"),
            ("agent rm demo/a1 demo/a2", "agent delete demo/a1 demo/a2"),
            ("nodes", "node list"),
            ("node rm n1", "node remove n1"),
            ("fleet rm demo", "fleet delete demo"),
            ("event -f -n 5", "events --follow --limit 5"),
            ("status -f", "status --watch"),
            ("tokens rm 0", "token revoke 0"),
            ("events demo", "events --fleet demo"),
            ("usage --fleet demo", "usage demo"),
            ("delete demo.yaml", "delete -f demo.yaml"),
        ];
        for (typed, meant) in pairs {
            let [typed_as, meant_as] = [typed, meant].map(|line| match read(line) {
                Ok(args) => std::mem::discriminant(&args.command),
                Err(refusal) => panic!("{line}: {refusal}"),
            });
            assert_eq!(typed_as, meant_as, "{typed}");
        }
    }

    #[test]
    fn values_arrive_by_each_name() {
        let Ok(Command::Agent(Agent::Logs(logs))) =
            read("logs -f demo/a1 --tail 7").map(|args| args.command)
        else {
            panic!("logs are read otherwise");
        };
        assert_eq!((logs.agent.as_str(), logs.lines, logs.follow), ("demo/a1", Some(7), true));
        let Ok(Command::Agent(Agent::Stop(Named { agents, wait }))) =
            read("stop demo/a1 demo/a2 --no-wait").map(|args| args.command)
        else {
            panic!("stop is read otherwise");
        };
        assert_eq!((agents.len(), wait.no_wait), (2, true));
        let Ok(Command::Events(events)) = read("events --since 2h").map(|args| args.command) else {
            panic!("events are read otherwise");
        };
        assert_eq!((events.latest.since, events.latest.limit), (Some(7_200), None));
    }

    #[test]
    fn refusals_say_what_to_type() {
        let table = [
            ("agent lst", "'list'"),
            ("agnts", "'agent'"),
            ("agent delete demo/a1 --force", "leave this option out"),
            ("logs demo/a1 --until 1m", "have no times"),
            ("task submit demo/a1 -x", "`--` before a prompt"),
            ("agent create demo/a1 --runtime exec sleep 5", "`-- sleep ...`"),
            ("agent get", "Usage: fleet-cluster agent get [OPTIONS] <FLEET/AGENT>"),
            ("--connect-timeout 3 fleet get", "Usage: fleet-cluster fleet get [OPTIONS] <NAME>"),
        ];
        for (typed, expected) in table {
            let said = refusal(typed);
            assert!(said.contains(expected), "{typed}: {said}");
            assert!(!said.contains("as a value"), "{typed}: {said}");
        }
        assert!(!refusal("agnts").contains("'agents'"), "a hidden name is suggested");
    }

    #[test]
    fn an_unknown_command_or_option_points_to_the_changelog() {
        for typed in ["moves", "backup create", "agent create f/a --on a=b", "status --patience 1"]
        {
            assert!(refusal(typed).contains("CHANGELOG.md"), "{}", refusal(typed));
        }
        assert!(!refusal("agent get").contains("CHANGELOG.md"));
    }

    #[test]
    fn options_of_every_command_are_last_in_its_help() {
        let help = refusal("agent create --help");
        let (own, of_all) = help.split_once(GLOBAL).expect("the heading is there");
        assert!(own.contains("--runtime") && own.contains("--timeout"), "{help}");
        assert!(of_all.contains("--context") && !of_all.contains("--runtime"), "{help}");
        assert!(!own.contains("--context"), "{help}");
    }
}
