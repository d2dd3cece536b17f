// The screen of one fleet, and the list of fleets. Neither knows anything about nodes.

import { actionsCard } from "./action-log.js";
import { approvalList } from "./approvals.js";
import { count, element, refill, section } from "./dom.js";
import { Figures, costOf, hasCost } from "./figures.js";
import {
  channelStanding, channelTitle, idOf, problemWords, standingOf, summaryStanding, verdictOf,
  waitingWords,
} from "./health.js";
import { fleetNotices, suspensionWords } from "./obstacles.js";
import { LOOKS, square } from "./parts.js";
import { botLinks, headline, linkButton, offers } from "./screen.js";
import { may, read, visitor } from "./server.js";
import { TaskList } from "./tasks.js";
import { usagePanel } from "./usage.js";

/** @import { Agent, Health } from "./health.js" */
/** @import { View } from "./screen.js" */
/** @typedef {{href: string, name: string, look: string, lines: string[]}} Entry */

// Most entries of a list, and the number of entries from which the list has a filter.
const LISTED_MAX = 200;
const FILTERED_MIN = 13;
// Order of the looks in a list. A fleet whose state is unknown has the look "blank".
const ORDER = [...LOOKS, "blank"];
const NAMES = new Intl.Collator("en", { numeric: true });

/** @type {(label: string) => {parts: HTMLElement[], update: (entries: Entry[]) => void}} Lists the urgent first. */
function entryList(label) {
  const filter = element("input.field", { type: "search", placeholder: label, "aria-label": label, maxlength: 100, hidden: "" });
  const list = element("div");
  /** @type {(entry: Entry) => HTMLElement} */
  const row = ({ href, name, look, lines }) =>
    element("a.entry", { href }, square(look), element("div", element("b", name), lines.filter(Boolean).map((it) => element("p.dim", it))));
  /** @type {(entries: Entry[]) => void} */
  const update = (entries) => {
    filter.oninput = () => update(entries);
    filter.hidden = entries.length < FILTERED_MIN && !filter.value;
    const found = entries.filter((it) => it.name.includes(filter.value.trim().toLowerCase()));
    found.sort((a, b) => ORDER.indexOf(a.look) - ORDER.indexOf(b.look) || NAMES.compare(a.name, b.name));
    refill(list, found.slice(0, LISTED_MAX).map(row), found.length > LISTED_MAX && element("p.dim", `And ${found.length - LISTED_MAX} more.`));
  };
  return { parts: [filter, list], update };
}

/** @type {(agent: Agent, health: Health, accounts: Record<string, string>) => Entry} */
function agentEntry(agent, health, accounts) {
  const { look, words } = standingOf(agent, health);
  const channels = agent.channels.map((it) => {
    const title = [channelTitle(it.name), accounts[it.name]].filter(Boolean).join(" ");
    return `${title} is ${channelStanding(it).words}`;
  });
  const waiting = waitingWords(agent.waitingGuests);
  const lines = [waiting, words, channels.filter((it) => it !== words).join(" · ")];
  return { href: `#${agent.name}`, name: idOf(agent.name), look: waiting && look === "ready" ? "unwell" : look, lines };
}

/** @type {(schedule: import("./server.js").Schedule) => HTMLElement} */
function scheduleRow({ name, paused, next }) {
  const time = next && new Date(next).toLocaleString("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });
  return element("p.bar", element("span", name), element("span.dim", paused ? "paused" : time));
}

/** @type {(resource: string, left: AbortSignal) => View} `left` aborts with the screen. */
export function fleetScreen(resource, left) {
  const title = idOf(resource);
  const { head, say, sayFailure } = headline(visitor.fleets.length !== 1 && element("a", { href: "#fleets" }, "Fleets"), title);
  const [problems, usage, schedules] = ["ul", "div.stack", "div.stack"].map((it) => element(it));
  const agents = entryList("Find an agent");
  const tasks = new TaskList();
  const cards = {
    agents: section("Agents", agents.parts),
    usage: section("Usage this month", usage),
    tasks: section("Latest tasks", tasks.element),
    schedules: section("Scheduled tasks", schedules),
  };
  const approvals = approvalList(resource);
  const figures = new Figures();
  const links = element("div.actions");
  const body = element("div.stack", { hidden: "" },
    problems, approvals.card, links, approvals.decided, figures.card, Object.values(cards),
    visitor.readsLogs && actionsCard(resource, left));
  let showAgents = () => {};
  const poll = async () => {
    const [fleet] = await Promise.all([read("fleet", resource), approvals.update()]);
    const { health, summary } = fleet;
    const currency = summary?.currency ?? "";
    const { look, words, detail } = verdictOf(fleet.agents, health);
    if (summary?.suspendTime) say("waiting", "Suspended", suspensionWords(summary));
    else say(look, words, detail);
    refill(problems, fleetNotices(health.problems, fleet.usage?.budgets ?? [], summary));
    const bots = fleet.agents.filter((it) => offers(it, "conversations") || offers(it, "edit"));
    refill(links, bots.length === 1 && botLinks(bots[0]),
      may("SuspendFleet") && linkButton(`${resource}/manage`, "Manage"));
    showAgents = () =>
      agents.update(fleet.agents.map((it) => agentEntry(it, health, figures.accountsOf(it.name))));
    showAgents();
    // The state must not wait for the node of a bot.
    figures.update(fleet.agents, summary).then(() => showAgents());
    refill(usage, fleet.usage && usagePanel(fleet.usage, currency));
    tasks.update(fleet.tasks, currency);
    refill(schedules, fleet.schedules.map(scheduleRow));
    cards.agents.hidden = fleet.agents.length === 0;
    cards.usage.hidden = !fleet.usage;
    cards.tasks.hidden = fleet.tasks.length === 0;
    cards.schedules.hidden = fleet.schedules.length === 0;
    body.hidden = false;
  };
  /** @type {View["fail"]} */
  const fail = (error) => {
    sayFailure(error);
    body.hidden = true;
  };
  return { screen: element("div.fleet", head, body), title, poll, fail };
}

/** @type {(name: string, agents: number, health: Health, summary?: Api.FleetSummary) => Entry} */
function fleetEntry(name, agents, health, summary) {
  let { look, words } = summary ? summaryStanding(summary) : { look: "blank", words: "" };
  const problem = health.problems.find((it) => it.subject.split("/")[1] === name && problemWords(it));
  if (problem && ["ready", "starting", "blank"].includes(look)) {
    look = problem.severity === "critical" ? "parked" : "unwell";
    words = problemWords(problem);
  }
  const lines = [[words, agents > 0 && count(agents, "agent")].filter(Boolean).join(" · ")];
  if (summary && hasCost(summary)) {
    const { thisMonth, lastMonth, currency } = summary;
    lines.push(`${costOf(thisMonth, currency)} this month, ${costOf(lastMonth, currency)} last`);
  }
  return { href: `#fleets/${name}`, name, look, lines };
}

/** @type {() => View} */
export function fleetsScreen() {
  const { head, say, sayFailure } = headline();
  const list = entryList("Find a fleet");
  const [links, card] = [element("div.actions"), element("section", list.parts)];
  const body = element("div.stack", { hidden: "" }, links, card);
  const poll = async () => {
    const { sizes, summaries, health } = await read("fleets");
    const byName = new Map(summaries.map((it) => [idOf(it.name), it]));
    const entries = Object.entries(sizes)
      .map(([name, agents]) => fleetEntry(name, agents, health, byName.get(name)));
    const troubled = entries.filter((it) => ["parked", "unwell"].includes(it.look)).length;
    say("", count(entries.length, "fleet"), troubled > 0 ? `${health.isComplete ? "" : "At least "}${troubled} with problems.` : "");
    list.update(entries);
    const hasFleets = entries.length > 0;
    refill(links,
      may("CopyFleet") && [hasFleets && linkButton("new-owner", "Take an owner on", true), linkButton("new-fleet", "Create a fleet", !hasFleets)],
      (may("ListUsage") || visitor.seesCluster) && linkButton("bill", "Bill"));
    card.hidden = !hasFleets;
    body.hidden = false;
  };
  /** @type {View["fail"]} */
  const fail = (error) => {
    sayFailure(error);
    body.hidden = true;
  };
  return { screen: element("div.fleet", head, body), title: "Fleets", poll, fail };
}
