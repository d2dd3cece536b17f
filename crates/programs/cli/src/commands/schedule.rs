//! The `schedule` commands.

use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use clap::{Parser, Subcommand, value_parser};
use fleet_client::Client;
use fleet_manifest::schedule::{delete, list, pause, recipient, set, span, warn};
use fleet_proto::{
    resource::{self, shortened},
    v1::{
        self, RunScheduleRequest, SetScheduleRequest, SetScheduleResponse,
        schedule_service_client::ScheduleServiceClient,
    },
};
use fleet_types::{
    FleetName, ScheduleName,
    limits::{SCHEDULE_TEXT_BYTES_MAX, TASK_ATTEMPTS_MAX},
};

use crate::{
    args::{Global, seconds},
    client::{call, client, request_id},
    commands::task::{
        Prompt,
        show::{distance, indented, moment},
        wait::{self, Outcome},
    },
    exit::{NOT_FOUND, Refused},
    output::{self, columns, print},
};

/// The `schedule` commands.
#[derive(Subcommand)]
pub enum Schedule {
    /// Create a schedule, and print its next three times
    ///
    /// Example: `fleet-cluster schedule create shop/digest boss --cron '0 8 * * 1-5' "sum up"`
    #[command(alias = "add")]
    Create(Box<Create>),
    /// List the schedules
    #[command(alias = "ls")]
    List {
        /// List only the schedules of this fleet
        fleet: Option<String>,
        /// The fleet as an option, because other commands take it so.
        #[arg(long = "fleet", value_name = "FLEET", hide = true, conflicts_with = "fleet")]
        named: Option<String>,
    },
    /// Show one schedule with its prompt, and what became of its latest time
    #[command(aliases = ["describe", "show", "status", "inspect"])]
    Get(Named),
    /// Let a schedule submit no tasks until `schedule resume`
    Pause(Named),
    /// Let a paused schedule go on with its next time; the times in the pause do not fire
    Resume(Named),
    /// Submit the task of a schedule now, beside its times, and print the name of the task
    Run {
        /// The schedule.
        #[command(flatten)]
        named: Named,
        /// Waiting for the result.
        #[command(flatten)]
        outcome: Outcome,
    },
    /// Delete a schedule; the tasks that it has submitted go on
    #[command(aliases = ["rm", "remove", "del"])]
    Delete(Named),
}

/// The name of a schedule.
#[derive(Parser)]
pub struct Named {
    /// Name of the schedule, like shop/digest
    #[arg(value_name = "FLEET/NAME")]
    name: String,
}

/// Arguments of `schedule create`.
#[derive(Parser)]
pub struct Create {
    /// Name of the schedule, like shop/digest
    #[arg(value_name = "FLEET/NAME")]
    name: String,
    /// An agent of the same fleet, like boss or shop/boss, or a group, like 'web-*'
    agent: String,
    /// The prompt.
    #[command(flatten)]
    prompt: Prompt,
    /// Minute, hour, day of the month, month and day of the week, in quotes, like '0 8 * * 1-5'
    #[arg(long, value_name = "LINE")]
    cron: String,
    /// Time zone of the cron line, like Europe/Madrid
    #[arg(long, aliases = ["timezone", "time-zone", "tz"], default_value = "UTC")]
    zone: String,
    /// Name of the conversation that the tasks continue [default: a conversation for each task]
    #[arg(long, value_name = "NAME")]
    session: Option<String>,
    /// Submit a task even while the task of the previous time is open
    #[arg(long)]
    allow_overlap: bool,
    #[command(flatten)]
    tell: super::task::tell::TellOptions,
    /// Longest delay with which a missed time still fires, from 1m to 7d [default: 1h]
    #[arg(long, value_parser = seconds, value_name = "TIME")]
    catch_up: Option<u64>,
    /// Most attempts of each task that may fail; with 1, no task runs twice [default: 3]
    #[arg(long, value_parser = value_parser!(u32).range(1..=i64::from(TASK_ATTEMPTS_MAX)))]
    #[arg(value_name = "COUNT")]
    attempts: Option<u32>,
    /// Longest time for one attempt, like 2h [default: 1h]
    #[arg(long, value_parser = seconds, value_name = "TIME")]
    attempt_timeout: Option<u64>,
    /// Replace the schedule of this name, if there is one
    #[arg(long)]
    replace: bool,
    /// Create nothing; only check the schedule and show its next times
    #[arg(long)]
    dry_run: bool,
}

/// Parses the name of a schedule that people write as `FLEET/NAME`.
fn parse(typed: &str) -> Result<(FleetName, ScheduleName)> {
    let name = resource::lengthened("schedules", typed);
    let Some((fleet, name)) =
        name.strip_prefix("fleets/").and_then(|it| it.split_once("/schedules/"))
    else {
        bail!(
            "{typed:?} is not the name of a schedule: write FLEET/NAME, like shop/digest; \
             `schedule list` shows all schedules"
        );
    };
    Ok((fleet.parse()?, name.parse()?))
}

impl Named {
    fn resource(&self) -> Result<String> {
        parse(&self.name).map(|(fleet, name)| resource::schedule(&fleet, &name))
    }
}

async fn find(client: &Client, typed: &str) -> Result<v1::Schedule> {
    let (fleet, id) = parse(typed)?;
    let name = resource::schedule(&fleet, &id);
    let all = list(client, Some(fleet.as_str())).await?.schedules;
    all.into_iter().find(|it| it.name == name).ok_or_else(|| {
        let text = format!(
            "no schedule {fleet}/{id}; `fleet-cluster schedule list` shows them \
             [SCHEDULE_NOT_FOUND]"
        );
        Refused { text, exit: NOT_FOUND }.into()
    })
}

/// Returns the distance to the next time, or that the schedule is paused.
pub fn next(schedule: &v1::Schedule) -> String {
    schedule.next_time.as_ref().map_or_else(|| "paused".into(), distance)
}

/// Returns what became of the latest time of a schedule.
fn outcome(schedule: &v1::Schedule) -> String {
    let task = shortened(&schedule.last_task);
    match schedule.skip_reason.as_str() {
        "" if schedule.late => format!("{task} (late)"),
        "" => task,
        "MISSED" => {
            "no task: the cluster missed the time by more than the catch-up, or was restored".into()
        }
        "OVERLAP" => format!("no task: the previous task {task} was still open"),
        reason => format!("no task: the cluster refused it [{reason}]"),
    }
}

fn table(schedules: &[v1::Schedule]) -> String {
    let row = |schedule: &v1::Schedule| {
        vec![
            shortened(&schedule.name),
            schedule.recipient.clone(),
            schedule.cron.clone(),
            schedule.zone.clone(),
            next(schedule),
            schedule.last_time.as_ref().map_or_else(|| "-".into(), distance),
            outcome(schedule),
        ]
    };
    let header = ["SCHEDULE", "AGENT", "CRON", "ZONE", "NEXT", "LAST", "LAST TASK"];
    columns(&header, schedules.iter().map(row))
}

/// Returns a line for each known fact about a schedule.
fn sheet(schedule: &v1::Schedule) -> String {
    let catch_up = schedule.catch_up.and_then(|it| u64::try_from(it.seconds).ok());
    let timeout: Option<u64> = schedule.attempt_timeout.and_then(|it| it.seconds.try_into().ok());
    let attempts: Option<String> =
        timeout.map(|it| format!("{}, of at most {}", schedule.attempts_max, output::duration(it)));
    let prompt = match schedule.text_hidden {
        true => "hidden; it needs the role deployer".into(),
        false => indented(&schedule.text),
    };
    output::sheet(&[
        ("schedule", shortened(&schedule.name)),
        ("agent", schedule.recipient.clone()),
        ("cron", schedule.cron.clone()),
        ("warning", schedule.warnings.join("; ")),
        ("zone", schedule.zone.clone()),
        ("state", if schedule.paused { "paused" } else { "active" }.into()),
        ("next", moment(schedule.next_time.as_ref())),
        ("last", moment(schedule.last_time.as_ref())),
        ("last task", outcome(schedule)),
        ("session", schedule.session.clone()),
        ("tell", super::task::tell::words(schedule.tell.as_ref())),
        ("overlap", if schedule.allow_overlap { "allowed".into() } else { String::new() }),
        ("catch up", catch_up.map(output::duration).unwrap_or_default()),
        ("attempts", attempts.unwrap_or_default()),
        ("prompt", prompt),
    ])
}

async fn create(global: &Global, client: &Client, args: Create) -> Result<()> {
    // One of the two names is enough to tell the fleet.
    let typed = match args.agent.split_once('/') {
        Some((fleet, _)) if !args.name.contains('/') => format!("{fleet}/{}", args.name),
        _ => args.name,
    };
    let (fleet, id) = parse(&typed)?;
    ensure!(args.attempt_timeout != Some(0), "--attempt-timeout is 0: state from 1s to 7d");
    let schedule = v1::Schedule {
        name: resource::schedule(&fleet, &id),
        recipient: recipient(fleet.as_str(), &args.agent)?.pattern().into(),
        cron: args.cron,
        zone: args.zone,
        text: args.prompt.read(SCHEDULE_TEXT_BYTES_MAX)?,
        session: args.session.unwrap_or_default(),
        allow_overlap: args.allow_overlap,
        tell: args.tell.place(),
        catch_up: args.catch_up.map(span),
        attempts_max: args.attempts.unwrap_or_default(),
        attempt_timeout: args.attempt_timeout.map(span),
        ..v1::Schedule::default()
    };
    let request = SetScheduleRequest {
        api_version: fleet_proto::later_fields::API_VERSION,
        schedule: Some(schedule),
        only_new: !args.replace,
        validate_only: args.dry_run,
        request_id: request_id(),
    };
    let answer: SetScheduleResponse = set(client, request).await?;
    warn(&output::note, fleet.as_str(), id.as_str(), &answer);
    let done = match (answer.existed, args.dry_run) {
        (true, _) if !answer.changed => "is so already",
        (true, true) => "would be replaced",
        (true, false) => "replaced",
        (false, true) => "would be created",
        (false, false) => "created",
    };
    let times = indented(&answer.next_times.join("\n"));
    let text = format!("schedule {fleet}/{id} {done}; its next times:{times}");
    print(global.output, "SetScheduleResponse", &answer, |_| text)?;
    if answer.existed && find(client, &typed).await.is_ok_and(|now| now.paused) {
        eprintln!("note: the schedule stays paused until `schedule resume {fleet}/{id}`");
    }
    Ok(())
}

async fn carry_out(global: &Global, client: &Client, command: Schedule) -> Result<()> {
    let resumes = matches!(command, Schedule::Resume(_));
    match command {
        Schedule::Create(args) => create(global, client, *args).await,
        Schedule::List { fleet, named } => {
            let all = list(client, fleet.or(named).as_deref()).await?;
            print(global.output, "ListSchedulesResponse", &all, |_| table(&all.schedules))
        }
        Schedule::Get(named) => {
            let schedule = find(client, &named.name).await?;
            print(global.output, "Schedule", &schedule, |_| sheet(&schedule))
        }
        Schedule::Pause(named) | Schedule::Resume(named) => {
            let name = named.resource()?;
            let answer = pause(client, &name, resumes).await?;
            let done = if resumes { "goes on with its next time" } else { "is paused" };
            let text = format!("schedule {} {done}", shortened(&name));
            print(global.output, "PauseScheduleResponse", &answer, |_| text)
        }
        Schedule::Run { named, outcome } => {
            let request = RunScheduleRequest { name: named.resource()?, request_id: request_id() };
            let answer = call!(client, ScheduleServiceClient::run_schedule, request).await?;
            if outcome.wait {
                eprintln!("task {} submitted", shortened(&answer.task));
                return wait::report(global, client, &answer.task, outcome.timeout).await;
            }
            print(global.output, "RunScheduleResponse", &answer, |_| shortened(&answer.task))
        }
        Schedule::Delete(named) => {
            let name = named.resource()?;
            let answer = delete(client, &name).await?;
            let text = format!("schedule {} deleted", shortened(&name));
            print(global.output, "DeleteScheduleResponse", &answer, |_| text)
        }
    }
}

/// Carries out a `schedule` command.
pub async fn run(global: &Global, command: Schedule) -> Result<ExitCode> {
    carry_out(global, &client(global)?, command).await?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agent_of_a_schedule_is_in_its_fleet() {
        for typed in ["web-*", "shop/web-*", " web-* "] {
            assert_eq!(recipient("shop", typed).unwrap().to_string(), "shop/web-*");
        }
        let said = recipient("shop", "dev/coder").unwrap_err().to_string();
        assert!(said.contains("into fleet dev"), "{said}");
        assert!(recipient("shop", "write the digest").is_err());
        assert!(parse("digest").unwrap_err().to_string().contains("FLEET/NAME"));
    }

    #[test]
    fn a_time_without_a_task_has_its_reason() {
        let skipped = |reason: &str| {
            let last_task = "fleets/f/tasks/0000000000000400".into();
            outcome(&v1::Schedule { skip_reason: reason.into(), last_task, ..Default::default() })
        };
        assert_eq!(skipped(""), "f/0000000000000400");
        assert!(skipped("OVERLAP").contains("f/0000000000000400 was still open"));
        assert!(skipped("QUEUE_FULL").ends_with("[QUEUE_FULL]"));
    }
}
