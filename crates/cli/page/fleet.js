// The screen of one fleet, and the list of fleets. Neither knows anything about nodes.

import { count, element, refill, section } from "./dom.js";
import { channelStanding, channelTitle, idOf, notices, problemWords, standingOf, verdictOf } from "./health.js";
import { LOOKS, square } from "./parts.js";
import { read, visitor } from "./server.js";
import { TaskList } from "./tasks.js";
import { usagePanel } from "./usage.js";

/**
 * A screen that reads its own data. `fail` hides whatever is no longer known to be true.
 * @typedef {{screen: HTMLElement, title: string, poll: () => Promise<void>, fail: (why: string) => void}} View
 * @typedef {{href: string, name: string, look: string, lines: string[]}} Entry
 */

// Most entries of a list, and the number of entries from which the list has a filter.
const LISTED_MAX = 200;
const FILTERED_MIN = 13;
// Order of the looks in a list. A fleet without problems has the look "blank".
const ORDER = [...LOOKS, "blank"];
const NAMES = new Intl.Collator("en", { numeric: true });

/** @type {(label: string) => {parts: HTMLElement[], update: (entries: Entry[]) => void}} Lists the urgent first. */
function entryList(label) {
  const filter = element("input.field", { type: "search", placeholder: label, "aria-label": label, maxlength: 100, hidden: "" });
  const list = element("div");
  const row = ({ href, name, look, lines }) =>
    element("a.entry", { href }, square(look), element("div", element("b", name), lines.filter(Boolean).map((it) => element("p.dim", it))));
  const update = (entries) => {
    filter.oninput = () => update(entries);
    filter.hidden = entries.length < FILTERED_MIN && !filter.value;
    const found = entries.filter((it) => it.name.includes(filter.value.trim().toLowerCase()));
    found.sort((a, b) => ORDER.indexOf(a.look) - ORDER.indexOf(b.look) || NAMES.compare(a.name, b.name));
    refill(list, found.slice(0, LISTED_MAX).map(row), found.length > LISTED_MAX && element("p.dim", `And ${found.length - LISTED_MAX} more.`));
  };
  return { parts: [filter, list], update };
}

/**
 * Returns the head of a screen, and the functions that fill the head.
 * @param {...(HTMLElement | string | false)} path The way back, which stands above the heading.
 * @returns {{head: HTMLElement, say: (look: string, words: string, detail: string) => void, sayUnknown: (why: string) => void}}
 */
export function headline(...path) {
  const heading = element("h1", "Loading…");
  const sentence = element("p.lead");
  const say = (look, words, detail) => {
    refill(heading, look && square(look), words);
    refill(sentence, detail);
  };
  const head = element("div.head", element("p.path", path), element("div", { "aria-live": "polite" }, heading, sentence));
  return { head, say, sayUnknown: (why) => say("waiting", "The state is unknown", `${why} This page keeps trying.`) };
}

/** @type {(agent: import("./health.js").Agent, health: import("./health.js").Health) => Entry} */
function agentEntry(agent, health) {
  const { look, words } = standingOf(agent, health);
  const channels = agent.channels.map((it) => `${channelTitle(it.name)} is ${channelStanding(it).words}`);
  return { href: `#${agent.name}`, name: idOf(agent.name), look, lines: [words, channels.filter((it) => it !== words).join(" · ")] };
}

/** @type {(schedule: {name: string, paused: boolean, next: string | null}) => HTMLElement} */
function scheduleRow({ name, paused, next }) {
  const time = next && new Date(next).toLocaleString("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });
  return element("p.bar", element("span", name), element("span.dim", paused ? "paused" : time));
}

/** @type {(resource: string) => View} */
export function fleetScreen(resource) {
  const title = idOf(resource);
  const { head, say, sayUnknown } = headline(visitor.fleets.length !== 1 && element("a", { href: "#fleets" }, "Fleets"), title);
  const [problems, usage, schedules] = ["ul", "div.stack", "div.stack"].map((it) => element(it));
  const agents = entryList("Find an agent");
  const tasks = new TaskList();
  const cards = {
    agents: section("Agents", agents.parts),
    usage: section("Usage this month", usage),
    tasks: section("Latest tasks", tasks.element),
    schedules: section("Scheduled tasks", schedules),
  };
  const body = element("div.stack", { hidden: "" }, problems, Object.values(cards));
  const poll = async () => {
    const fleet = await read("fleet", resource);
    const { look, words, detail } = verdictOf(fleet.agents, fleet.health);
    say(look, words, detail);
    refill(problems, notices(fleet.health.problems.filter((it) => !it.reason.startsWith("AGENT_"))));
    agents.update(fleet.agents.map((it) => agentEntry(it, fleet.health)));
    refill(usage, fleet.usage && usagePanel(fleet.usage));
    tasks.update(fleet.tasks);
    refill(schedules, fleet.schedules.map(scheduleRow));
    for (const [part, card] of Object.entries(cards)) card.hidden = !fleet[part] || fleet[part].length === 0;
    body.hidden = false;
  };
  const fail = (why) => {
    sayUnknown(why);
    body.hidden = true;
  };
  return { screen: element("div.fleet", head, body), title, poll, fail };
}

/** @type {() => View} */
export function fleetsScreen() {
  const { head, say, sayUnknown } = headline();
  const list = entryList("Find a fleet");
  const card = element("section", { hidden: "" }, list.parts);
  const poll = async () => {
    const { sizes, health } = await read("fleets");
    const entries = Object.entries(sizes).map(([name, agents]) => {
      const problem = health.problems.find((it) => it.subject.split("/")[1] === name && problemWords(it));
      // The list does not know the states of agents, so no fleet gets the look of a ready agent.
      const look = problem ? (problem.severity === "critical" ? "parked" : "unwell") : "blank";
      return { href: `#fleets/${name}`, name, look, lines: [count(agents, "agent"), problem && problemWords(problem)] };
    });
    const troubled = entries.filter((it) => it.look !== "blank").length;
    say("", count(entries.length, "fleet"), troubled > 0 ? `${health.isComplete ? "" : "At least "}${troubled} with problems.` : "");
    list.update(entries);
    card.hidden = entries.length === 0;
  };
  const fail = (why) => {
    sayUnknown(why);
    card.hidden = true;
  };
  return { screen: element("div.fleet", head, card), title: "Fleets", poll, fail };
}
