//! Admits calls within the budgets of their agent and fleet.
//!
//! # Problem
//! The size of a call is known only at its end, and other nodes learn of the call seconds later.
//!
//! # Choice
//! An open call reserves its limit of output, or else a multiple of its agent's recent answers.
//! A new call begins while the open calls leave anything of a budget, and otherwise waits. So only
//! the last call can exceed the budget, as long as calls stay within their reservations. If
//! several nodes serve a fleet, each node keeps its open and recent calls within an equal share of
//! the rest of the fleet's budget. A call stays recent until the leader has polled its usage, so
//! the share also holds without a leader.
//!
//! A single reservation can cover a whole modest budget. One silent call is therefore left out, so
//! that a hung call does not stop its fleet. If that call recovers, it can exceed the budget, too.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_core::model::{Prices, TokenCounts};
use fleet_proto::{
    convert::usage::parse_prices,
    host::{Allowance, FleetRoutes, Reserved, SetRoutesRequest},
};
use fleet_types::{AgentId, Day, FleetName, Money};
use http::StatusCode;
use tokio::{
    sync::{Notify, futures::Notified, watch},
    time::{Instant, timeout},
};

use super::{answer::Refusal, counters::Counters, request::Facts};
use crate::backend::BookUsage;

/// Longest time for which a call waits for open calls.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Pause after which a waiting call looks for news from the leader.
const RECHECK: Duration = Duration::from_millis(500);

/// Time in which other nodes learn of a call, and this node of the calls that they began meanwhile.
const NEWS_TIME: Duration = Duration::from_secs(4);

/// Time without output after which a call may be hung. OpenClaw waits 120 s for an answer.
const SILENT_AFTER: Duration = Duration::from_secs(30);

/// Time for which an answer counts as recent.
const ANSWER_REMEMBERED: Duration = Duration::from_secs(3_600);

/// Number of guests who can spend a daily budget together.
const GUEST_SHARES_OF_DAY: u64 = 5;

/// The same for a monthly budget. A month has fewer days, so one guest never spends all of it.
const GUEST_SHARES_OF_MONTH: u64 = 50;

const MINUTE: Duration = Duration::from_secs(60);

type Routes = watch::Receiver<Option<Arc<SetRoutesRequest>>>;

/// One budget of an agent or a fleet.
struct Budget {
    is_fleet: bool,
    is_monthly: bool,
    is_money: bool,
    limit: u64,
    used: u64,
}

/// The most that an open call may use.
struct Reservation {
    agent: AgentId,
    amount: Reserved,
    /// Time of the call's latest output, or else of its admission.
    active_at: Instant,
}

/// The calls of one fleet on this node.
#[derive(Default)]
struct Calls {
    /// The reservations of open calls, by the id of the permit.
    open: BTreeMap<u64, Reservation>,
    /// The usage of the calls that have ended since the leader's latest poll.
    unpolled: Reserved,
    /// The usage that the leader has polled within [`NEWS_TIME`].
    recent: VecDeque<(Instant, Reserved)>,
    /// The beginnings of the last minute's calls, for agents with a limit.
    begun: BTreeMap<AgentId, VecDeque<Instant>>,
    /// Wakes the waiting calls when an open call ends.
    ended: Arc<Notify>,
}

/// The tokens of each agent's largest answer, in the current period and in the period before.
#[derive(Default)]
struct LargestAnswers {
    periods: [BTreeMap<AgentId, u64>; 2],
    began: Option<Instant>,
}

impl LargestAnswers {
    fn of(&self, agent: &AgentId) -> u64 {
        self.periods.iter().filter_map(|it| it.get(agent).copied()).max().unwrap_or(0)
    }

    fn note(&mut self, agent: &AgentId, tokens: u64) {
        if self.began.is_none_or(|it| it.elapsed() >= ANSWER_REMEMBERED) {
            self.periods[1] = std::mem::take(&mut self.periods[0]);
            self.began = Some(Instant::now());
        }
        let largest = self.periods[0].entry(agent.clone()).or_default();
        *largest = tokens.max(*largest);
    }
}

/// The budgets of this node's agents.
pub(super) struct Budgets {
    counters: Arc<Counters>,
    routes: Routes,
    calls: Mutex<BTreeMap<FleetName, Calls>>,
    answers: Mutex<LargestAnswers>,
}

/// The right to make one call, with its fallbacks. The reservation ends when the permit is dropped.
pub(super) struct Permit {
    budgets: Arc<Budgets>,
    id: u64,
    pub(super) agent: AgentId,
    pub(super) facts: Facts,
    prices: Prices,
    /// True under a budget in money.
    needs_price: bool,
    book_usage: BookUsage,
}

fn too_many(why: String, pause: Duration) -> Refusal {
    let why: String = format!("rate limit reached; {why}");
    Refusal::new(StatusCode::TOO_MANY_REQUESTS, "too_many_calls", why).retry_after(pause)
}

impl Budget {
    /// Adds amounts up in the unit of this budget.
    fn sum<'a>(&self, amounts: impl Iterator<Item = &'a Reserved>) -> u64 {
        amounts
            .map(|it| if self.is_money { it.cost } else { it.tokens })
            .fold(0, u64::saturating_add)
    }

    /// Returns the refusal for a spent budget.
    ///
    /// OpenClaw takes other words for an unpaid bill, and then gives the route up for long. The
    /// word "subscription" has that effect even inside a name.
    fn refusal(&self, agent: &AgentId) -> Refusal {
        let (kind, name): (&str, String) = match self.is_fleet {
            true => ("fleet", agent.fleet.to_string()),
            false => ("agent", agent.to_string()),
        };
        let name: &str = if name.contains("subscription") { "NAME" } else { &name };
        let (adjective, period, date): (&str, &str, &str) = match self.is_monthly {
            true => ("monthly", "month", " on the first of the next month"),
            false => ("daily", "day", ""),
        };
        let (unit, amounts): (&str, String) = match self.is_money {
            true => ("cost", format!("{} of {}", Money(self.used), Money(self.limit))),
            false => ("tokens", format!("{} of {} tokens", self.used, self.limit)),
        };
        let why: String = format!(
            "{adjective} usage limit reached; the budget of {kind} {name} is spent: {amounts}. \
             Try again at 00:00 UTC{date}, or raise it with \
             `fleet-cluster {kind} update {name} --{unit}-per-{period}`"
        );
        Refusal::new(StatusCode::PAYMENT_REQUIRED, "budget_spent", why)
    }
}

impl Calls {
    fn note_poll(&mut self) {
        if self.unpolled != Reserved::default() {
            self.recent.push_back((Instant::now(), std::mem::take(&mut self.unpolled)));
        }
        self.forget_old();
    }

    fn forget_old(&mut self) {
        let now: Instant = Instant::now();
        self.recent.drain(..self.recent.partition_point(|(at, _)| now - *at >= NEWS_TIME));
        self.begun.retain(|_, times| {
            times.drain(..times.partition_point(|at| now - *at >= MINUTE));
            !times.is_empty()
        });
    }

    /// Returns the reservations of an agent or of the whole fleet, without the oldest silent call.
    fn binding(&self, agent: Option<&AgentId>) -> impl Iterator<Item = &Reserved> {
        let open = self.open.iter().filter(move |(_, it)| agent.is_none_or(|id| *id == it.agent));
        let silent: Option<u64> =
            open.clone().find(|(_, it)| it.active_at.elapsed() >= SILENT_AFTER).map(|(id, _)| *id);
        open.filter(move |(id, _)| Some(**id) != silent).map(|(_, it)| &it.amount)
    }

    /// Returns whether the open calls leave anything of a budget.
    fn leave_room(&self, budget: &Budget, fleet: &FleetRoutes, agent: &AgentId) -> bool {
        let reserved: u64 = budget.sum(self.binding((!budget.is_fleet).then_some(agent)));
        let rest: u64 = budget.limit.saturating_sub(budget.used);
        if !budget.is_fleet || fleet.nodes <= 1 {
            return reserved < rest;
        }
        let free: u64 = rest.saturating_sub(budget.sum(fleet.reserved_elsewhere.iter()));
        let recent: u64 =
            budget.sum(self.recent.iter().map(|(_, amount)| amount).chain([&self.unpolled]));
        reserved.saturating_add(recent) < free.div_ceil(fleet.nodes.into())
    }

    /// Counts a call towards the agent's calls a minute, or refuses the call.
    fn begin(&mut self, agent: &AgentId, limit: u32) -> Result<(), Refusal> {
        if limit == 0 {
            return Ok(());
        }
        let times: &mut VecDeque<Instant> = self.begun.entry(agent.clone()).or_default();
        if let Some(oldest) = times.iter().nth_back(limit as usize - 1) {
            let seconds: u64 = MINUTE.as_secs().saturating_sub(oldest.elapsed().as_secs());
            let why: String = format!(
                "the agent's `calls_per_minute` is {limit}. Try again in {seconds} s, or raise it"
            );
            return Err(too_many(why, Duration::from_secs(seconds)));
        }
        times.push_back(Instant::now());
        Ok(())
    }

    /// Returns the reservations without the largest one, so that a single long call does not stop
    /// the other nodes. That call is the one by which this node may exceed a budget.
    fn reserved(&self) -> Reserved {
        let sum = |unit: fn(&Reserved) -> u64| {
            let mut amounts: Vec<u64> = self.binding(None).map(unit).collect();
            amounts.sort_unstable();
            amounts.into_iter().rev().skip(1).fold(0, u64::saturating_add)
        };
        Reserved { tokens: sum(|it| it.tokens), cost: sum(|it| it.cost) }
    }
}

impl Budgets {
    /// Creates the budgets, which follow the leader's latest `routes`.
    pub(super) fn new(counters: Arc<Counters>, routes: Routes) -> Arc<Self> {
        Arc::new(Self { counters, routes, calls: Mutex::default(), answers: Mutex::default() })
    }

    fn calls(&self) -> MutexGuard<'_, BTreeMap<FleetName, Calls>> {
        self.calls.lock().expect("no holder panics")
    }

    /// Answers the leader's poll with the reservations that other nodes must respect, by fleet.
    /// Forgets idle fleets.
    pub(super) fn reserved(&self) -> BTreeMap<String, Reserved> {
        let mut all: MutexGuard<'_, BTreeMap<FleetName, Calls>> = self.calls();
        all.values_mut().for_each(Calls::note_poll);
        all.retain(|_, it| !(it.open.is_empty() && it.recent.is_empty() && it.begun.is_empty()));
        let busy = all.iter().filter(|(_, calls)| calls.open.len() > 1);
        busy.map(|(fleet, calls)| (fleet.to_string(), calls.reserved())).collect()
    }

    /// Returns the budgets in an allowance that the leader has sent on the day `sent`.
    fn budgets(&self, of: &Allowance, sent: Day, agent: &AgentId, is_fleet: bool) -> Vec<Budget> {
        let today: Day = self.counters.today();
        let is_counted =
            |it: &AgentId| if is_fleet { it.fleet == agent.fleet } else { it == agent };
        // The month comes first, so that a refusal names the later end.
        let all: [(bool, bool, u64, u64); 4] = [
            (true, true, of.cost_per_month, of.month_cost_elsewhere),
            (true, false, of.tokens_per_month, of.month_tokens_elsewhere),
            (false, true, of.cost_per_day, of.cost_elsewhere),
            (false, false, of.tokens_per_day, of.used_elsewhere),
        ];
        let stated = all.into_iter().filter(|(_, _, limit, _)| *limit > 0);
        let budgets = stated.map(|(is_monthly, is_money, limit, elsewhere)| {
            let first: Day = if is_monthly { today.month().first_day() } else { today };
            // The leader's sum has this node's days before `sent`, and is void in a new period.
            let own: TokenCounts = self.counters.sum(first.max(sent.min(today)), is_counted);
            let own: u64 = if is_money { own.cost } else { own.tokens() };
            let used: u64 = own.saturating_add(if sent >= first { elsewhere } else { 0 });
            Budget { is_fleet, is_monthly, is_money, limit, used }
        });
        budgets.collect()
    }

    /// Returns whether the usage of one guest on one day has reached the share of any budget.
    ///
    /// A spent budget silences nobody, because each refused turn gets the bot's apology.
    pub(super) fn is_guest_share_spent(
        &self,
        agent: &AgentId,
        model: &str,
        used: TokenCounts,
    ) -> bool {
        let routes = self.routes.borrow().clone().unwrap_or_default();
        let Some(fleet) = routes.fleets.get(agent.fleet.as_str()) else { return false };
        let Some(own) = fleet.agents.get(agent.agent.as_str()) else { return false };
        let sent = Day(routes.day);
        let mut budgets = self.budgets(own, sent, agent, false);
        budgets.extend(fleet.allowance.iter().flat_map(|it| self.budgets(it, sent, agent, true)));
        let prices = parse_prices(&fleet.prices).unwrap_or_default();
        let costs = fleet.routes.keys().map(|route| used.priced(prices.of(route, model)).cost);
        let cost = costs.max().unwrap_or(0);
        let is_share_spent = |it: &Budget| {
            let shares = if it.is_monthly { GUEST_SHARES_OF_MONTH } else { GUEST_SHARES_OF_DAY };
            (if it.is_money { cost } else { used.tokens() }) >= it.limit.div_ceil(shares)
        };
        budgets.iter().all(|it| it.used < it.limit) && budgets.iter().any(is_share_spent)
    }

    /// Adds the expected size of the answer to the facts of a call.
    fn sized(&self, agent: &AgentId, facts: &Facts, has_budget: bool) -> Result<Facts, Refusal> {
        if facts.is_background && !facts.is_stream && has_budget {
            let why = "the node cannot count a background response, which a budget needs: set \
                       `stream`, or leave `background` out";
            return Err(Refusal::new(StatusCode::BAD_REQUEST, "background_not_allowed", why));
        }
        let mut facts = facts.clone();
        facts.largest_answer = self.answers.lock().expect("no holder panics").of(agent);
        // An agent that leaves such a stream must not escape its budget.
        // Without a recent answer, nothing says that the answers are short.
        if facts.is_background && facts.is_stream || facts.largest_answer == 0 {
            facts.expect_longest_answer();
        }
        Ok(facts)
    }

    /// Returns a permit; none if the call must wait.
    fn try_admit(
        self: &Arc<Self>,
        agent: &AgentId,
        facts: &Facts,
        targets: &[(&str, &str)],
        book_usage: &BookUsage,
    ) -> Result<Option<Permit>, Refusal> {
        let unavailable = |code: &'static str, why: String| {
            Refusal::new(StatusCode::SERVICE_UNAVAILABLE, code, why)
        };
        let routes: Arc<SetRoutesRequest> = self.routes.borrow().clone().unwrap_or_default();
        let gone = || unavailable("route_unavailable", format!("{agent} has no routes here now"));
        let fleet: &FleetRoutes = routes.fleets.get(agent.fleet.as_str()).ok_or_else(gone)?;
        let own: &Allowance = fleet.agents.get(agent.agent.as_str()).ok_or_else(gone)?;

        // The counters are read under this lock, so that an ending call is counted or reserved.
        let mut all: MutexGuard<'_, BTreeMap<FleetName, Calls>> = self.calls();
        let sent: Day = Day(routes.day);
        let mut budgets: Vec<Budget> = self.budgets(own, sent, agent, false);
        budgets.extend(fleet.allowance.iter().flat_map(|it| self.budgets(it, sent, agent, true)));
        let facts = self.sized(agent, facts, !budgets.is_empty())?;
        if let Some(spent) = budgets.iter().find(|it| it.used >= it.limit) {
            return Err(spent.refusal(agent));
        }
        let prices: Prices = parse_prices(&fleet.prices).unwrap_or_default();
        let needs_price: bool = budgets.iter().any(|it| it.is_money);
        if let Some((route, model)) = targets.first()
            && needs_price
            && prices.of(route, model).is_none()
        {
            let why: String = format!(
                "{route}/{model:.100} has no price, which a budget in money needs: run \
                 `fleet-cluster fleet update {} --price {route}/{model:.100},input=N,output=N`",
                agent.fleet
            );
            // The failed call lets `status` name the model.
            let failed: TokenCounts =
                TokenCounts { calls: 1, failed_calls: 1, ..TokenCounts::default() };
            self.counters.add(agent, route, model, failed.priced(None));
            return Err(unavailable("price_missing", why));
        }
        let most: TokenCounts = facts.ceiling();
        let costs = targets.iter().map(|(route, model)| most.priced(prices.of(route, model)).cost);
        let reserved: Reserved = Reserved { tokens: most.tokens(), cost: costs.max().unwrap_or(0) };
        let calls: &mut Calls = all.entry(agent.fleet.clone()).or_default();
        calls.forget_old();
        let mut affected = budgets.iter().filter(|it| !it.is_money || reserved.cost > 0);
        if !affected.all(|it| calls.leave_room(it, fleet, agent)) {
            return Ok(None);
        }
        calls.begin(agent, own.calls_per_minute)?;
        let id: u64 = calls.open.last_key_value().map_or(0, |(last, _)| last + 1);
        let active_at: Instant = Instant::now();
        calls.open.insert(id, Reservation { agent: agent.clone(), amount: reserved, active_at });
        Ok(Some(Permit {
            budgets: self.clone(),
            id,
            agent: agent.clone(),
            facts,
            prices,
            needs_price,
            book_usage: book_usage.clone(),
        }))
    }

    /// Admits a call, and waits while open calls may use the rest of a budget.
    ///
    /// `targets` has the route and the model of the call, and then those of its fallbacks.
    pub(super) async fn admit(
        self: &Arc<Self>,
        agent: &AgentId,
        facts: &Facts,
        targets: &[(&str, &str)],
        book_usage: &BookUsage,
    ) -> Result<Arc<Permit>, Refusal> {
        let began: Instant = Instant::now();
        while began.elapsed() < WAIT_MAX {
            let ended: Arc<Notify> =
                self.calls().entry(agent.fleet.clone()).or_default().ended.clone();
            let next_end: Notified<'_> = ended.notified();
            if let Some(permit) = self.try_admit(agent, facts, targets, book_usage)? {
                return Ok(Arc::new(permit));
            }
            let _ = timeout(RECHECK, next_end).await;
        }
        let why: String = format!(
            "open calls, or calls that no leader has counted, have held the rest of a budget for \
             {} s. Try again, or raise it",
            WAIT_MAX.as_secs()
        );
        Err(too_many(why, NEWS_TIME))
    }
}

impl Permit {
    /// Returns false for a model that would escape a budget in money, because it has no price.
    pub(super) fn allows(&self, route: &str, model: &str) -> bool {
        !self.needs_price || self.prices.of(route, model).is_some()
    }

    /// Notes that the call is not hung.
    pub(super) fn note_output(&self) {
        if let Some(calls) = self.budgets.calls().get_mut(&self.agent.fleet) {
            calls.open.entry(self.id).and_modify(|it| it.active_at = Instant::now());
        }
    }

    /// Adds a call to the counters, and returns its counts with their cost.
    pub(super) fn charge(
        &self,
        route: &str,
        model: &str,
        counts: TokenCounts,
        is_cut: Option<bool>,
    ) -> TokenCounts {
        let counts: TokenCounts = counts.priced(self.prices.of(route, model));
        (self.book_usage)(counts, self.prices.of(route, model).copied(), is_cut);
        self.budgets.counters.add(&self.agent, route, model, counts);
        // The estimate for a background response follows from these sizes, and must not raise them.
        let estimated = if self.facts.is_background { 0 } else { counts.estimated_output };
        let output = counts.output.saturating_add(estimated);
        self.budgets.answers.lock().expect("no holder panics").note(&self.agent, output);
        if let Some(calls) = self.budgets.calls().get_mut(&self.agent.fleet) {
            calls.unpolled.tokens = calls.unpolled.tokens.saturating_add(counts.tokens());
            calls.unpolled.cost = calls.unpolled.cost.saturating_add(counts.cost);
        }
        counts
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(calls) = self.budgets.calls().get_mut(&self.agent.fleet) {
            calls.open.remove(&self.id);
            calls.ended.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Timestamp;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn without_a_leader_a_node_spends_only_its_share() {
        let folder = tempfile::tempdir().unwrap();
        let counters = Arc::new(Counters::open(folder.path().join("usage")));
        let fleet = FleetRoutes {
            allowance: Some(Allowance { tokens_per_day: 3_000, ..Allowance::default() }),
            nodes: 3,
            agents: [("a".into(), Allowance::default())].into(),
            ..FleetRoutes::default()
        };
        let (fleets, day) = ([("f".into(), fleet)].into(), counters.today().0);
        let routes = SetRoutesRequest { fleets, day, ..SetRoutesRequest::default() };
        let budgets = Budgets::new(counters, watch::channel(Some(Arc::new(routes))).1);
        let agent: AgentId = "f/a".parse().unwrap();
        let book: BookUsage = Arc::new(|_, _, _| {});
        let admit = || budgets.try_admit(&agent, &Facts::default(), &[], &book).ok().flatten();
        let mut spent: u64 = 0;
        while let Some(permit) = admit() {
            let counts = TokenCounts { output: 100, ..TokenCounts::default() };
            spent += permit.charge("r", "m", counts, None).tokens();
            drop(permit);
            tokio::time::advance(MINUTE).await;
        }
        assert!((700..=1_000).contains(&spent), "{spent}");

        // A leader polls again. News of the other nodes may take a moment longer.
        budgets.reserved();
        assert!(admit().is_none());
        tokio::time::advance(NEWS_TIME).await;
        assert!(admit().is_some());
    }

    #[test]
    fn days_and_months_end_without_news_from_the_leader() {
        let folder = tempfile::tempdir().unwrap();
        let counters = Arc::new(Counters::open(folder.path().join("usage")));
        let budgets = Budgets::new(counters.clone(), watch::channel(None).1);
        let agent = "subscriptions/a".parse().unwrap();
        let allowance = Allowance {
            tokens_per_day: 1,
            tokens_per_month: 1,
            used_elsewhere: 10,
            month_tokens_elsewhere: 100,
            ..Allowance::default()
        };
        // The leader's last allowance is of 30 January 1970, and includes the day before.
        let used = [28, 29, 30, 31].map(|day| {
            counters.follow_clock(Timestamp(day * 86_400_000 + 43_200_000));
            counters.add(&agent, "r", "m", TokenCounts { output: 1, ..TokenCounts::default() });
            let all = budgets.budgets(&allowance, Day(29), &agent, false);
            assert!(!all[0].refusal(&agent).why.contains("subscription"));
            (all[0].used, all[1].used)
        });
        assert_eq!(used[1..], [(101, 11), (102, 1), (1, 1)]);
    }
}
