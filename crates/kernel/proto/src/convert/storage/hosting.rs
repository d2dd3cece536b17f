//! Stored forms of bots, model routes, usage and the bounds of fleets, and of their commands.

use std::collections::BTreeMap;

use fleet_core::{
    commands::{
        ConfirmFleetPurged, ContinuePurge, EditBot, PurgeFleet, RecordErasure, RecordProtection,
        RecordUsage, SetSuspension,
    },
    model::{
        AgentDefaults, Bot, BotChannel, BotTest, BotTools, Bounds, Ending, ErasedGuest, ModelRoute,
        Models, Price, Prices, Protection, Provider, Quota, RouteOptions, Suspension, Tally,
        Tenancy, TokenCounts, Usage, UsageLine,
    },
};
use fleet_types::{HostList, HostPattern, ResourceLimits};

use super::{
    Result,
    pair::{Stored, get, ignore, put_default},
};
use crate::storage as wire;

pair!(Bot => wire::Bot {
    persona,
    skills,
    audience,
    apology,
    allow,
    time_zone,
    history_tokens,
    transcription,
    embeddings,
    tools,
    knowledge,
    call_person,
    link_guests,
    notice,
    tests,
    guest_messages_per_day,
    forget_after_s,
    channels,
});
required!(Bot => wire::Bot, "bot");
pair!(BotTools => wire::BotTools { route, tools, confirm });
pair!(BotTest => wire::BotTest { message, contains, lacks, calls, never_calls });
pair!(BotChannel => wire::BotChannel {
    token,
    app_token,
    password,
    account,
    server,
    me,
    invited,
    app_secret,
    verify_token,
    origins,
    title,
    color,
    greeting,
    forget_after_s,
    webhook,
    number,
    tenant,
    groups,
});
pair!(EditBot => wire::EditBot { agent, stated, bot, secrets, owner_digests });

pair!(Models => wire::Models {
    callers,
    routes,
    tokens_per_day,
    quota,
    bounds,
    defaults,
    prices,
    currency,
    contact,
    repeats_chats,
    trials_ignore_chats,
});
omitted_if_default!(Models => wire::Models);

pair!(ModelRoute => wire::ModelRoute {
    secret,
    api,
    options,
    (provider) => (url, agent) by (put_provider, get_provider),
});

fn put_provider(provider: &Provider) -> (String, String) {
    match provider {
        Provider::Url(url) => (url.clone(), String::new()),
        Provider::Agent(agent) => (String::new(), agent.put()),
    }
}

fn get_provider(url: String, agent: String) -> Result<Provider> {
    Ok(if url.is_empty() { Provider::Agent(get(agent)?) } else { Provider::Url(url) })
}

pair!(RouteOptions => wire::RouteOptions {
    fallback,
    timeout_seconds,
    allowed_models,
    query,
    headers,
    secret_headers,
    key_header,
    ca,
    proxy,
    allow,
    user,
    provider,
    port,
    wait_for_copy,
    idempotent,
    refusals_skip_fallbacks,
    proxy_secret,
});
omitted_if_default!(RouteOptions => wire::RouteOptions);

pair!(Quota => wire::Quota { tokens_per_month, cost_per_day, cost_per_month, calls_per_minute });
omitted_if_default!(Quota => wire::Quota);

transparent!(Prices { 0 } => BTreeMap<String, wire::Price>);
pair!(Price => wire::Price { input, cached_input, cache_write, output, call });

pair!(RecordUsage => wire::RecordUsage { usage, keeps_months });
pair!(Usage => wire::UsageRecord { day, agent, runs });
pair!(UsageLine => wire::UsageLine { route, model, counts });

// One message serves the counts of a line and the counts of a whole run.
pair!(TokenCounts => wire::RunCounts {
    input,
    cached_input,
    output,
    estimated,
    calls,
    calls_without_figures,
    failed_calls,
    cache_write,
    estimated_output,
    cost,
    priced_calls,
    () => (run) by (put_default, ignore),
    () => (lines) by (put_default, ignore),
});
optional!(TokenCounts => wire::RunCounts, TokenCounts::default());

impl Stored<wire::RunCounts> for (u64, Tally) {
    fn put(&self) -> wire::RunCounts {
        let (run, Tally { total, lines }) = self;
        let total: wire::RunCounts = total.put();
        wire::RunCounts { run: *run, lines: lines.put(), ..total }
    }

    fn get(mut stored: wire::RunCounts) -> Result<Self> {
        let (run, lines) = (stored.run, std::mem::take(&mut stored.lines));
        Ok((run, Tally { total: get(stored)?, lines: get(lines)? }))
    }
}

pair!(ResourceLimits => wire::ResourceLimits {
    memory_bytes,
    cpu_millis,
    processes,
    open_files,
    home_bytes,
    log_bytes,
});
optional!(ResourceLimits => wire::ResourceLimits, ResourceLimits::default());

impl Stored<wire::HostList> for HostList {
    fn put(&self) -> wire::HostList {
        wire::HostList { hosts: self.texts() }
    }

    fn get(stored: wire::HostList) -> Result<Self> {
        let hosts: Vec<HostPattern> = get(stored.hosts)?;
        Ok(hosts.into_iter().collect())
    }
}

pair!(AgentDefaults => wire::AgentDefaults { network, states_all, allowed_hosts, limits });
omitted_if_default!(AgentDefaults => wire::AgentDefaults);

pair!(Bounds => wire::Bounds {
    agents,
    memory_bytes,
    cpu_millis,
    disk_bytes,
    priority,
    network,
    allowed_hosts,
    host_names,
    waiting_tasks,
    shares,
});
required!(Bounds => wire::Bounds, "bounds");

pair!(Tenancy => wire::TenancyRecord {
    fleet,
    is_bounded,
    keys,
    claim,
    absent_nodes,
    erased,
    protections,
    left_by,
    is_prepared,
    endings,
    stage,
    purge,
    below_uid,
    nodes,
    suspension,
    billed_as,
});
pair!(Ending => wire::Ending { id => unique_id, revision, purge, grants, secrets });
pair!(Suspension => wire::Suspension { since => since_ms, message, stopped });

pair!(SetSuspension => wire::SetSuspension { fleet, message });
pair!(PurgeFleet => wire::PurgeFleet { fleet, agents });
transparent!(ContinuePurge { fleet } => String);
pair!(ConfirmFleetPurged => wire::ConfirmFleetPurged { node, epoch, fleet, below_uid });

pair!(RecordProtection => wire::RecordProtection { fleet, protection, is_lifted });
pair!(Protection => wire::Protection { bot as "bot", kind, number, guest, sealed });
required!(Protection => wire::Protection, "protection");

pair!(RecordErasure => wire::RecordErasure { agent, erasure, guests });
pair!(ErasedGuest => wire::ErasedGuest { bot as "bot", erasure, guest });

/// Returns the stored form of an erased guest, which hosts get, too.
pub fn put_erased(guest: &ErasedGuest) -> wire::ErasedGuest {
    guest.put()
}
