//! Describes budgets and bounds, and warns when a definition loosens them or changes a route.

use fleet_proto::{
    convert::{bounds, models::parse_route},
    v1::{self, FleetBounds},
};
use fleet_text::words::{cores, some_of};
use fleet_types::units::rounded_size;

use crate::{
    format::{
        choices::{NetworkEntry, network_name},
        routes::routes,
    },
    session::Note,
};

/// The limits of an agent or a fleet in words. Each kind of limit has a fixed position.
#[derive(PartialEq)]
pub struct Limits {
    words: [Option<String>; 5],
    has_cost: bool,
}

impl Limits {
    fn new(tokens: [u64; 2], costs: [&str; 2], calls: u32) -> Self {
        let words: [Option<String>; 5] = [
            (tokens[0] > 0).then(|| format!("{} tokens a day", tokens[0])),
            (tokens[1] > 0).then(|| format!("{} tokens a month", tokens[1])),
            (!costs[0].is_empty()).then(|| format!("{} in money a day", costs[0])),
            (!costs[1].is_empty()).then(|| format!("{} in money a month", costs[1])),
            (calls > 0).then(|| format!("{calls} calls a minute")),
        ];
        Self { words, has_cost: costs != ["", ""] }
    }

    /// Returns the limits of a fleet.
    pub fn of_fleet(fleet: &v1::Fleet) -> Self {
        let costs: [&str; 2] = [&fleet.cost_per_day, &fleet.cost_per_month];
        Self::new([fleet.tokens_per_day, fleet.tokens_per_month], costs, fleet.calls_per_minute)
    }

    /// Returns the limits of an agent.
    pub fn of_agent(spec: &v1::AgentSpec) -> Self {
        let costs: [&str; 2] = [&spec.cost_per_day, &spec.cost_per_month];
        Self::new([spec.tokens_per_day, spec.tokens_per_month], costs, spec.calls_per_minute)
    }

    /// Returns all limits in one line; empty for no limit.
    pub fn line(self) -> String {
        self.words.into_iter().flatten().collect::<Vec<String>>().join(", ")
    }

    /// Warns of each limit that `owner` is to lose, and explains a first budget in money.
    fn announce(&self, note: Note<'_>, owner: &str, stated: &Self) {
        for pair in self.words.iter().zip(&stated.words) {
            if let (Some(lost), None) = pair {
                note(format!("warning: {owner} is to lose its budget of {lost}"));
            }
        }
        if stated.has_cost && !self.has_cost {
            note(format!(
                "note: with a budget in money, {owner} can call only models with a price; earlier \
                 calls without a price do not count"
            ));
        }
    }
}

/// Returns the bounds in words, with the `used` amounts if they are known.
pub fn bounds_in_words(bounds: &FleetBounds, used: Option<&FleetBounds>) -> String {
    let part = |name: &str, of: fn(&FleetBounds) -> u64, show: fn(u64) -> String| {
        let used: String = used.map(|it| format!("{} of ", show(of(it)))).unwrap_or_default();
        (of(bounds) > 0).then(|| format!("{name} {used}{}", show(of(bounds))))
    };
    let network =
        (bounds.network != 0).then(|| format!("network {}", NetworkEntry(bounds.network).name()));
    let parts: [Option<String>; 9] = [
        part("agents", |it| it.agents.into(), |it| it.to_string()),
        part("memory", |it| it.memory_bytes, rounded_size),
        part("cpus", |it| it.cpu_millis, cores),
        part("disk", |it| it.disk_bytes, rounded_size),
        part("waiting tasks", |it| it.waiting_tasks.into(), |it| it.to_string()),
        (bounds.shares > 0).then(|| format!("shares {}", bounds.shares)),
        Some(format!("priority {}", bounds.priority)),
        bounds.allowed_hosts.as_ref().map(|it| format!("hosts {}", it.line())).or(network),
        (!bounds.host_names.is_empty())
            .then(|| format!("host names {}", bounds.host_names.join(" "))),
    ];
    parts.into_iter().flatten().collect::<Vec<String>>().join(", ")
}

/// Returns the budget and the prices of a fleet in words; none for a fleet without routes.
fn spending(fleet: &v1::Fleet) -> Option<String> {
    let budget = match Limits::of_fleet(fleet).line() {
        _ if fleet.models.is_empty() => return None,
        line if line.is_empty() => "no budget".to_owned(),
        line => format!("budget {line}"),
    };
    let price = |(name, price): (&String, &v1::ModelPrice)| {
        let amounts = [(&price.input, "in"), (&price.output, "out"), (&price.call, "a call")];
        let stated = amounts.iter().filter(|(amount, _)| !amount.is_empty());
        let words: Vec<String> = stated.map(|(amount, unit)| format!("{amount} {unit}")).collect();
        format!("{name} ({})", words.join(", "))
    };
    let prices: Vec<String> = fleet.prices.iter().map(price).collect();
    Some(if prices.is_empty() { budget } else { format!("{budget}; prices {}", some_of(&prices)) })
}

/// Returns the budget, the prices and the bounds of a fleet in one line.
pub(crate) fn terms(fleet: &v1::Fleet) -> String {
    let bounds = fleet.bounds.as_ref().map(|it| format!("bounds: {}", bounds_in_words(it, None)));
    spending(fleet).into_iter().chain(bounds).collect::<Vec<_>>().join("; ")
}

/// Names a fleet's changed budget and prices, and the routes on which its bill may be too low.
pub(crate) fn name_limits(
    note: Note<'_>,
    fleet: &str,
    present: Option<&v1::Fleet>,
    stated: &v1::Fleet,
) {
    if let Some(new) = spending(stated)
        && present.is_some_and(|it| spending(it).as_ref() != Some(&new))
    {
        note(format!("fleet {fleet} is to have: {new}"));
    }
    let plain = [v1::model_route::Api::Http, v1::model_route::Api::Tcp];
    let with_models = stated.models.iter().filter(|it| !plain.contains(&it.1.api()));
    for (name, route) in with_models.filter(|_| stated.bounds.is_some()) {
        if route.allowed_models.is_empty() || route.allowed_models.iter().any(|it| it == "*") {
            note(format!(
                "warning: fleet {fleet} has bounds, but its agents and their guests may choose the \
                 provider's dearest model on route {name}: list the models in `allowed_models`"
            ));
        }
    }
}

/// Says how the bounds of a fleet are to change.
fn announce_bounds(note: Note<'_>, fleet: &str, present: &v1::Fleet, stated: &v1::Fleet) {
    // The cluster sorts the hosts, and adds the network that follows from them.
    let meaning = |fleet: &v1::Fleet| fleet.bounds.as_ref().map(|it| bounds::parse(it).ok());
    match &stated.bounds {
        _ if meaning(stated) == meaning(present) => {}
        Some(new) => {
            note(format!("fleet {fleet}: the bounds are to become {}", bounds_in_words(new, None)))
        }
        None => note(format!("warning: fleet {fleet} is to lose its bounds")),
    }
}

/// Warns if an agent is to lose its budget, or to reach more addresses than now.
pub fn warn_of_lost_limits(
    note: Note<'_>,
    agent: &str,
    fleet: &v1::Fleet,
    present: &v1::AgentSpec,
    stated: &v1::AgentSpec,
) {
    Limits::of_agent(present).announce(note, &format!("agent {agent}"), &Limits::of_agent(stated));
    let own = [(stated.network, &stated.allowed_hosts), (fleet.network, &fleet.allowed_hosts)];
    let of_bounds = fleet.bounds.as_ref().map(|it| (it.network, &it.allowed_hosts));
    let chosen = own.into_iter().chain(of_bounds).find(|it| it.0 != 0 || it.1.is_some());
    if let Some((_, Some(hosts))) = chosen {
        let before = present.allowed_hosts.clone().unwrap_or_default().parsed();
        let hosts = hosts.parsed();
        let added = hosts.entries().iter().filter(|it| !before.covers(it));
        let added: Vec<String> = added.map(ToString::to_string).collect();
        if present.network() == v1::agent_spec::Network::Local && !added.is_empty() {
            note(format!("agent {agent} is to reach further hosts: {}", some_of(&added)));
        }
        return;
    }
    let is_exposed: bool = stated.bot.is_some() || fleet.bounds.is_some();
    let new: &str = match chosen.map_or("all", |it| NetworkEntry(it.0).name()) {
        "all" if is_exposed && stated.network == 0 && fleet.network == 0 => "internet",
        name => name,
    };
    let old: &str = network_name(present.network());
    if matches!(old, "internet" | "local") && old != new && new != "local" {
        note(format!("warning: agent {agent} is to get the network {new} in place of {old}"));
    }
}

/// Says how the routes of a fleet are to change, because they decide where its keys go.
pub fn name_new_routes(note: Note<'_>, fleet: &str, present: &v1::Fleet, stated: &v1::Fleet) {
    announce_bounds(note, fleet, present, stated);
    Limits::of_fleet(present).announce(note, &format!("fleet {fleet}"), &Limits::of_fleet(stated));
    for (name, old) in
        present.models.iter().filter(|(name, old)| stated.models.get(*name) != Some(old))
    {
        let describe = |route: &v1::ModelRoute| routes(&[(name.clone(), route.clone())].into());
        // An invalid route may hold a pasted key, which must not be printed.
        let is_valid = |route: &&v1::ModelRoute| parse_route("", route).is_ok();
        match stated.models.get(name) {
            Some(new) if is_valid(&new) => note(format!(
                "fleet {fleet}: route {} is to become {}",
                describe(old),
                describe(new)
            )),
            Some(_) => {}
            None => note(format!("fleet {fleet}: route {} is to go", describe(old))),
        }
    }
}
