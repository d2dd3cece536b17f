//! Compares the reference pages of reasons, events and limits with the code.
//!
//! Reasons are string literals at the places that raise them, so these tests read the source files.
#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use fleet_types::limits::*;

/// Files and folders whose errors can reach a caller of the public API.
const PUBLIC_ERRORS: &[&str] = &[
    "crates/kernel/core/src",
    "crates/kernel/proto/src",
    "crates/kernel/host/src/access",
    "crates/kernel/host/src/backup",
    "crates/kernel/host/src/host/points.rs",
    "crates/kernel/host/src/homes/restored.rs",
    "crates/programs/server/src/access",
    "crates/kernel/api/src",
    "crates/platform/tasks/src",
    "crates/platform/models/src",
    "crates/platform/bots/src",
    "crates/kernel/manifest/src/apply",
    "crates/kernel/manifest/src/plan",
    "crates/kernel/manifest/src/refusal.rs",
    "crates/kernel/control/src/auth",
    "crates/kernel/control/src/network",
    "crates/kernel/control/src/leader/cluster/keys.rs",
    "crates/kernel/client/src/task_files.rs",
    "crates/kernel/client/src/wait/mod.rs",
    "crates/kernel/control/src/proposer.rs",
];
/// Reasons in [`PUBLIC_ERRORS`] that only commands of the cluster itself can get.
const INTERNAL_REASONS: &[&str] = &["CLUSTER_EXISTS", "NOT_STOPPING", "STALE_GENERATION"];
/// Files in [`PUBLIC_ERRORS`] whose upper-case texts are no reasons of errors.
const OTHER_CODES: &[&str] = &[
    "crates/kernel/core/src/model/tasks/schedule.rs",
    "crates/kernel/api/src/status/notifier/endings.rs",
    "crates/kernel/api/src/status/notifier/held.rs",
    "crates/kernel/api/src/status/notifier/lifecycle.rs",
    "crates/kernel/api/src/status/notifier/outages.rs",
    "crates/kernel/api/src/status/notifier/message.rs",
    "crates/platform/tasks/src/results.rs",
    "crates/kernel/api/src/agent/explain.rs",
];
/// The file that names the events. Its other codes are reasons of errors.
const EVENTS: &str = "crates/kernel/proto/src/convert/placement.rs";
/// The part of [`EVENTS`] about events begins with this text.
const EVENTS_START: &str = "fn about_home(";

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}

fn read(path: &str) -> String {
    fs::read_to_string(in_repository(path)).unwrap()
}

/// Returns a source file without its tests.
fn without_tests(source: &str) -> &str {
    source.split("#[cfg(test)]\nmod tests {").next().unwrap()
}

/// Returns the code of [`PUBLIC_ERRORS`], without tests, generated code and events.
fn code_with_errors() -> String {
    let mut code = String::new();
    let mut paths: Vec<String> = PUBLIC_ERRORS.iter().map(ToString::to_string).collect();
    while let Some(path) = paths.pop() {
        if path.contains("tests") || path.ends_with("/gen") || OTHER_CODES.contains(&&*path) {
            continue;
        }
        if in_repository(&path).is_dir() {
            let entries = fs::read_dir(in_repository(&path)).unwrap();
            paths.extend(entries.map(|it| format!("{path}/{}", it.unwrap().file_name().display())));
        } else if path == EVENTS {
            code += read(&path).split_once(EVENTS_START).unwrap().0;
        } else if path.ends_with(".rs") {
            code += without_tests(&read(&path));
        }
    }
    code
}

/// Returns whether a word looks like `NO_LEADER`.
fn is_code(word: &str) -> bool {
    word.len() > 1
        && word.starts_with(|c: char| c.is_ascii_uppercase())
        && word.chars().all(|c| c.is_ascii_uppercase() || c == '_')
}

/// Returns the codes that stand between two `quote` characters.
fn codes(text: &str, quote: char) -> BTreeSet<&str> {
    text.split(quote).filter(|word| is_code(word)).collect()
}

/// Returns the cells of each row in the tables of a page, without the heads of the tables.
fn rows(page: &str) -> impl Iterator<Item = Vec<&str>> {
    let tables = page.split("---|\n").skip(1);
    let lines = tables.flat_map(|table| table.lines().take_while(|line| line.starts_with('|')));
    lines.map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
}

/// Returns the codes in the first column of a page's tables.
fn first_column(page: &str) -> BTreeSet<&str> {
    rows(page).flat_map(|row| codes(row[0], '`')).collect()
}

#[track_caller]
fn assert_same(page: &str, in_page: &BTreeSet<&str>, in_code: &BTreeSet<&str>) {
    assert!(!in_code.is_empty(), "the test finds no codes in the source files");
    let missing: Vec<_> = in_code.difference(in_page).collect();
    let stale: Vec<_> = in_page.difference(in_code).collect();
    assert!(
        missing.is_empty() && stale.is_empty(),
        "docs/reference/{page} lacks {missing:?}, and lists {stale:?} that the code lacks"
    );
}

/// Returns the two parts of the section "Reasons": the table, and the list of invalid requests.
fn reason_sections(page: &str) -> (&str, &str) {
    let (_, reasons) = page.split_once("\n## Reasons\n").unwrap();
    reasons.split_once("\n### Invalid requests\n").unwrap()
}

#[test]
fn the_page_of_the_api_lists_every_reason() {
    let page = read("docs/reference/api.md");
    let (table, invalid) = reason_sections(&page);
    let in_page = &first_column(table) | &codes(invalid, '`');
    let code = code_with_errors();
    let mut in_code = codes(&code, '"');
    for internal in INTERNAL_REASONS {
        assert!(in_code.remove(internal), "remove {internal} from INTERNAL_REASONS");
    }
    // The host sets this environment variable for commands.
    in_code.remove("TERM");
    // This is the default time zone of schedules.
    in_code.remove("UTC");
    // This is a type of chunk in PNG images.
    in_code.remove("IDAT");
    // This variable chooses the seeds of a test.
    in_code.remove("ODD_TREES");
    // These are methods of HTTP, and names of variables or their endings.
    let words = "DELETE GET HEAD OPTIONS PATCH POST PUT HOME KEY PASSWORD SECRET TOKEN TZ";
    in_code.retain(|code| !words.split(' ').any(|word| word == *code));
    assert_same("api.md", &in_page, &in_code);
}

#[test]
fn the_map_of_calls_marks_the_streams() {
    let page = read("docs/reference/api.md");
    let (map, _) = page.split_once("\n## JSON over HTTPS\n").unwrap();
    for file in fs::read_dir(in_repository("proto/fleet/v1")).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap();
        for (name, rest) in text.lines().filter_map(|it| it.strip_prefix("  rpc ")?.split_once('('))
        {
            if let Some((_, after)) = map.split_once(&format!("`{name}`")) {
                assert_eq!(after.starts_with('†'), rest.contains("stream "), "{name}");
            }
        }
    }
}

/// Checks the errors whose status code stands right before their reason in the source.
#[test]
fn the_page_of_the_api_names_the_status_codes() {
    let page = read("docs/reference/api.md");
    let (table, invalid) = reason_sections(&page);
    let code: String = code_with_errors().split_whitespace().collect();
    let code = code.replace("invalid_field(\"", "Code::InvalidArgument,\"");
    let raised = code.split("Code::").filter_map(|rest| {
        let (status, rest) = rest.split_once(",\"")?;
        let (reason, _) = rest.split_once('"')?;
        (status.chars().all(char::is_alphabetic) && is_code(reason)).then_some((reason, status))
    });
    let raised: BTreeSet<(&str, &str)> = raised.collect();
    assert!(raised.contains(&("VOTER_NEEDED", "FailedPrecondition")), "{raised:?}");
    let is_documented = |(reason, status): &&(&str, &str)| {
        let names_status = |cell: &str| cell.replace('_', "").contains(&status.to_uppercase());
        rows(table).any(|row| codes(row[0], '`').contains(reason) && names_status(row[1]))
            || *status == "InvalidArgument" && codes(invalid, '`').contains(reason)
    };
    let wrong: Vec<_> = raised.iter().filter(|it| !is_documented(it)).collect();
    assert!(wrong.is_empty(), "docs/reference/api.md lacks these status codes: {wrong:?}");
}

#[test]
fn every_problem_names_a_section_that_the_manual_has() {
    for kind in fleet_proto::problems::KINDS {
        let mut problem =
            fleet_proto::v1::Problem { reason: kind.reason.into(), ..Default::default() };
        fleet_proto::problems::complete(&mut problem, "name");
        let (page, section) = problem.manual.split_once('#').expect(kind.reason);
        let anchor = |heading: &str| heading.to_lowercase().replace(',', "").replace(' ', "-");
        let page = read(page);
        let mut headings = page.lines().filter_map(|line| line.split_once("## "));
        assert!(headings.any(|(_, heading)| anchor(heading) == section), "{}", problem.manual);
    }
}

#[test]
fn every_listed_problem_is_used() {
    let code = code_with_errors();
    let is_end = |c: char| !c.is_ascii_uppercase() && c != '_';
    let used: BTreeSet<&str> =
        code.split("reasons::").skip(1).filter_map(|rest| rest.split(is_end).next()).collect();
    for kind in fleet_proto::problems::KINDS {
        assert!(used.contains(kind.reason), "nothing finds the problem {}", kind.reason);
    }
}

#[test]
fn the_page_of_events_lists_every_event() {
    let page = read("docs/reference/events.md");
    let source = read(EVENTS);
    let (_, events) = without_tests(&source).split_once(EVENTS_START).unwrap();
    assert_same("events.md", &first_column(&page), &codes(events, '"'));
}

/// Returns the numbers in a text. Sizes become bytes, and durations become seconds.
fn numbers(text: &str) -> Vec<i64> {
    let text = text.replace(',', "");
    let words: Vec<&str> = text.split_whitespace().collect();
    let number = |(index, word): (usize, &&str)| {
        let unit = match words.get(index + 1).copied() {
            Some("KiB") => 1 << 10,
            Some("MiB") => 1 << 20,
            Some("GiB") => 1 << 30,
            Some("minutes") => 60,
            Some("hour" | "hours") => 3_600,
            Some("days") => 24 * 3_600,
            _ => 1,
        };
        Some(word.parse::<i64>().ok()? * unit)
    };
    words.iter().enumerate().filter_map(number).collect()
}

fn row<T: TryInto<i64> + Copy>(subject: &str, limits: &[T]) -> (String, Vec<i64>) {
    (subject.to_owned(), limits.iter().map(|it| (*it).try_into().ok().unwrap()).collect())
}

#[test]
#[expect(clippy::too_many_lines, reason = "one row a limit")]
fn the_page_of_limits_has_the_numbers_of_the_code() {
    let tokens = [TOKENS_MAX as u64, TOKEN_USES_MAX.into(), TOKEN_TTL_MS_MAX / 1_000];
    let in_code = [
        row("nodes, fleets and agents of a cluster", &[NODES_MAX, FLEETS_MAX, AGENTS_MAX]),
        row("name of a fleet, agent, node or runtime", &[NAME_BYTES_MAX]),
        row("labels of a node, fleet or agent", &[LABELS_MAX, LABEL_BYTES_MAX]),
        row("configuration of a fleet or an agent", &[CONFIG_BYTES_MAX]),
        row("command of an agent", &[COMMAND_WORDS_MAX, COMMAND_WORD_BYTES_MAX]),
        row("setup of an agent", &[COMMAND_WORD_BYTES_MAX, START_TIMEOUT_S_MAX as usize]),
        row("inputs and variables of a build", &[fleet_types::limits::BUILD_INPUTS_MAX]),
        row(
            "builds at once on a node",
            &[fleet_types::limits::BUILDS_AT_ONCE, fleet_types::limits::BUILDS_AT_ONCE_PER_FLEET],
        ),
        row("environment of an agent", &[COMMAND_WORDS_MAX, COMMAND_WORD_BYTES_MAX]),
        row("persona and apology of a bot", &[PERSONA_BYTES_MAX, APOLOGY_BYTES_MAX]),
        row("ids in a channel of a bot", &[BOT_ENTRIES_MAX, INVITED_MAX, BOT_WORD_BYTES_MAX]),
        row("messages of a guest", &[GUEST_MESSAGES_MAX]),
        row(
            "files of a fleet and its agents",
            &[FLEET_FILES_MAX, FLEET_FILES_UNPACKED_BYTES_MAX, FILE_PATH_BYTES_MAX],
        ),
        row("these files after compression", &[FLEET_FILES_BYTES_MAX]),
        row("compressed files of one call, unpacked", &[CALL_UNPACKED_BYTES_MAX]),
        row("files of all fleets", &[BUNDLES_BYTES_MAX]),
        row(
            "agents in the manifests of one command",
            &[MANIFEST_AGENTS_MAX, MANIFEST_AGENTS_BYTES_MAX],
        ),
        row(
            "parts in the claim on a fleet, and in one call",
            &[CLAIM_PARTS_MAX, CLAIM_CALL_PARTS_MAX],
        ),
        row("manifest in a call", &[MANIFEST_CALL_BYTES_MAX, MANIFEST_CALL_VALUES_MAX]),
        row(
            "agents in the manifest of a call",
            &[AGENTS_PER_PLAN_MAX, MANIFEST_CALL_AGENTS_BYTES_MAX],
        ),
        row(
            "files beside that manifest",
            &[MANIFEST_CALL_FILES_MAX, MANIFEST_CALL_FILES_BYTES_MAX],
        ),
        row(
            "existing fleets, agents and files that such a call reads",
            &[MANIFEST_CALL_READ_BYTES_MAX],
        ),
        row(
            "open calls for manifests, and those of one fleet",
            &[MANIFEST_CALLS_MAX, MANIFEST_CALLS_PER_FLEET_MAX],
        ),
        row("ports of an agent", &[PORT_BLOCK_MAX]),
        row("priority of an agent", &[*PRIORITIES.start(), *PRIORITIES.end()]),
        row("agents that one call creates, plans or changes", &[AGENTS_PER_PLAN_MAX]),
        row("agents in `BatchCreateAgents` or `BatchDeleteAgents`", &[AGENTS_PER_CALL_MAX]),
        row("fleets that one call creates or plans", &[AGENTS_PER_CALL_MAX]),
        row("finished changes that a fleet remembers", &[FINISHED_CHANGES_MAX]),
        row("changes of a fleet that run or have stopped", &[UNFINISHED_CHANGES_MAX]),
        row("time of trial of a change", &[TRIAL_SECONDS_MAX as usize]),
        row("size of a call", &[MESSAGE_BYTES_MAX]),
        row("text of a message to an agent", &[MESSAGE_TEXT_BYTES_MAX]),
        row("files of a message, their size together", &[ATTACHMENTS_MAX, ATTACHMENTS_BYTES_MAX]),
        row("length of a request id", &[REQUEST_ID_BYTES_MAX]),
        row(
            "value of a secret, all values of a fleet",
            &[SECRET_BYTES_MAX, FLEET_SECRETS_BYTES_MAX],
        ),
        row("replacements of the key that encrypts secrets", &[SEALING_KEYS_MAX]),
        row("secrets that a fleet names, secrets of a cluster", &[FLEET_SECRETS_MAX, SECRETS_MAX]),
        row("join tokens at once, joins with one token, life of a token", &tokens),
        row("age of a copy that an agent may start with", &[HOME_AGE_S_LONGEST]),
        row("imported HOME", &[HOME_IMPORT_BYTES_MAX, HOME_ENTRIES_MAX]),
        row("length of a hold", &[HOLD_MS.start() / 1_000, HOLD_MS.end() / 1_000]),
        row("time between two backups", &[*BACKUP_INTERVALS_S.start(), *BACKUP_INTERVALS_S.end()]),
        row(
            "backups that one rule keeps, credentials of a target",
            &[BACKUPS_KEPT_MAX as usize, BACKUP_CREDENTIALS_BYTES_MAX],
        ),
        row("unique ids that a call states", &[CALL_IDS_MAX]),
        row(
            "grants, fleets of a grant, life of a grant that expires",
            &[GRANTS_MAX as u64, GRANT_FLEETS_MAX as u64, GRANT_TTL_S_MAX],
        ),
        row(
            "model routes of a fleet, address of a provider or name of a model",
            &[ROUTES_MAX, ROUTE_TEXT_BYTES_MAX],
        ),
        row(
            "fallbacks of a route, items in its other lists, all routes of a fleet",
            &[ROUTE_FALLBACKS_MAX, ROUTE_ENTRIES_MAX, ROUTES_BYTES_MAX],
        ),
        row(
            "requests to models that a node buffers for a fleet, and in all",
            &[FLEET_MODEL_BUFFER_BYTES_MAX, MODEL_BUFFER_BYTES_MAX],
        ),
        row(
            "allowed hosts in a list, refused hosts shown for an agent",
            &[ALLOWED_HOSTS_MAX, REFUSED_HOSTS_MAX],
        ),
        row(
            "proxy and TCP route connections of an agent, and of a node before only small fleets \
             get more",
            &[AGENT_PROXY_CONNECTIONS_MAX, PROXY_CONNECTIONS_MAX],
        ),
        row(
            "TCP routes of a fleet, wait of a new connection for its server",
            &[TCP_ROUTE_PORTS.count(), TCP_ROUTE_WAIT_SECONDS_MAX.try_into().unwrap()],
        ),
        row(
            "request to a model, open calls of an agent to models",
            &[MODEL_REQUEST_BYTES_MAX, MODEL_CALLS_MAX],
        ),
        row(
            "sessions of a grant with a login, and of one person",
            &[LOGIN_SESSIONS_MAX, PERSON_SESSIONS_MAX],
        ),
        row(
            "prefix of a provisioner, its addresses of providers, its grants for one fleet",
            &[FLEET_PREFIX_BYTES_MAX, PROVIDER_URLS_MAX, PROVISIONED_GRANTS_MAX],
        ),
        row("lifecycle events that wait for one notifier", &[FLEET_NEWS_MAX]),
        row("notifiers, address of a notifier", &[NOTIFIERS_MAX, NOTIFIER_URL_BYTES_MAX]),
        row(
            "notifiers of one fleet, and of all fleets",
            &[NOTIFIERS_PER_FLEET_MAX, FLEET_NOTIFIERS_MAX],
        ),
        row("contact of a fleet, message of a suspension", &[NOTICE_BYTES_MAX]),
        row("token in the form of a bot", &[CHANNEL_CREDENTIAL_BYTES_MAX]),
        row("open streams of `Watch`", &[WATCHERS_MAX]),
        row("title of a task", &[TASK_TITLE_BYTES_MAX]),
        row(
            "prompt of a task, prompt of a schedule",
            &[TASK_TEXT_BYTES_MAX, SCHEDULE_TEXT_BYTES_MAX],
        ),
        row(
            "open tasks of an agent, open tasks of a cluster",
            &[AGENT_OPEN_TASKS_MAX, OPEN_TASKS_MAX],
        ),
        row(
            "texts of the open tasks of a fleet, and of a cluster",
            &[FLEET_TASK_TEXTS_BYTES_MAX, TASK_TEXTS_BYTES_MAX],
        ),
        row("groups of a fleet with open tasks", &[FLEET_GROUP_QUEUES_MAX]),
        row("priority of a task, above or below zero", &[TASK_PRIORITY_MAX]),
        row(
            "agents of a group, tasks that a task follows, tasks that a batch follows",
            &[GROUP_MEMBERS_MAX, GROUP_MEMBERS_MAX, BATCH_PREDECESSORS_MAX],
        ),
        row(
            "failed attempts of a task, time of an attempt or until a deadline",
            &[TASK_ATTEMPTS_MAX.into(), TASK_SECONDS_MAX],
        ),
        row(
            "delegations in a chain, below one task, and in an hour outside of tasks",
            &[
                DELEGATION_DEPTH_MAX as usize,
                DELEGATED_TASKS_MAX as usize,
                DELEGATIONS_PER_HOUR_MAX,
            ],
        ),
        row("callers of a fleet, description of an agent", &[CALLERS_MAX, DESCRIPTION_BYTES_MAX]),
        row("schedules of a cluster", &[SCHEDULES_MAX]),
        row(
            "size of a stored webhook, and time for which it is repeated",
            &[WEBHOOK_BYTES_MAX as u64, WEBHOOKS_REPEATED_MS / 1_000],
        ),
        row(
            "stored webhooks of an agent, of a fleet and of a cluster",
            &[
                AGENT_WEBHOOKS_BYTES_MAX,
                FLEET_WEBHOOKS_BYTES_MAX,
                WEBHOOKS_BYTES_MAX,
                WEBHOOK_BYTES_MIN,
            ],
        ),
        row(
            "stored webhooks from one address, with [`limit_senders`](webhooks.md#floods)",
            &[SENDER_WEBHOOKS_BYTES_MAX / 1_024 * 1_024, AGENT_WEBHOOKS_RATE_MAX / 10],
        ),
        row(
            "webhooks stored in a second for an agent, and in a cluster",
            &[AGENT_WEBHOOKS_RATE_MAX, WEBHOOKS_RATE_MAX],
        ),
        row("records in a page of a list", &[PAGE_SIZE_MAX, PAGE_SIZE_DEFAULT]),
        row("request ids that the cluster remembers", &[REQUESTS_REMEMBERED_MAX]),
        row(
            "old request ids that the cluster remembers",
            &[REQUESTS_REMEMBERED_MIN as u64, REQUESTS_REMEMBERED_MS / 1_000],
        ),
        row("events that the cluster keeps", &[EVENTS_MAX]),
        row("records of the audit", &[AUDIT_ENTRIES_MAX]),
        row("time for which the cluster keeps usage", &[USAGE_DAYS * 24 * 3_600]),
        row("months for which the cluster keeps the sums of earlier usage", &[USAGE_MONTHS]),
        row(
            "models in the usage of an agent, name of such a model",
            &[USAGE_MODELS_MAX, USAGE_MODEL_BYTES_MAX],
        ),
        row("prices of a fleet", &[PRICES_MAX]),
        row(
            "ended tasks that the cluster remembers",
            &[TASKS_REMEMBERED_MAX as u64, TASKS_REMEMBERED_MS / 1_000],
        ),
        row(
            "text of a result in the log, time for which the cluster keeps texts",
            &[TASK_TEXT_BYTES_MAX as u64, TASK_TEXTS_KEPT_MS / 1_000],
        ),
        row(
            "time for which a HOME keeps a result: default and longest",
            &[TASKS_REMEMBERED_MS / 1_000, TASK_RESULT_SECONDS_MAX],
        ),
        row(
            "calls that wait for an approval: of a guest, of a bot",
            &[GUEST_HELD_CALLS_MAX as u64, BOT_HELD_CALLS_MAX as u64],
        ),
        row("arguments of such a call", &[HELD_ARGUMENTS_BYTES_MAX as u64]),
        row(
            "erased ids of guests that the cluster remembers: of a fleet, of one erasure",
            &[ERASED_GUESTS_MAX as u64, ERASED_IDS_MAX as u64],
        ),
        row(
            "blocks, and opt-outs, that the cluster remembers for a fleet",
            &[PROTECTIONS_MAX as u64],
        ),
        row("inputs of a task, and its result", &[TASK_FILES_BYTES_MAX, TASK_FILES_MAX as u64]),
        row(
            "results that a task follows, inputs of a fleet",
            &[TASK_FILES_BYTES_MAX, FLEET_TASK_INPUTS_BYTES_MAX],
        ),
    ];
    let page = read("docs/reference/limits.md");
    let in_page: Vec<_> = rows(&page).map(|cells| row(cells[0], &numbers(cells[1]))).collect();
    for (in_page, in_code) in in_page.iter().zip(&in_code) {
        assert_eq!(in_page, in_code, "docs/reference/limits.md differs from the code");
    }
    assert_eq!(in_page.len(), in_code.len(), "the page and this test have different rows");
}
