// The first screen: the verdict, the problems, a square for each agent, and what has happened.
// @ts-nocheck: this file is older than the type check.

import { cluster } from "./cluster.js";
import { count, element, refill, section, since } from "./dom.js";
import { lossWords } from "./loss.js";
import {
  LOOKS, agentLink, agentList, happeningList, lookOf, nodeLink, nodeState, problemList, seriousProblems, square,
} from "./parts.js";
import { may, read } from "./server.js";

// From this number of agents on, the squares are smaller.
const MANY_AGENTS = 1500;
// Up to this number of agents, the screen also lists them by name.
const FEW_AGENTS = 24;
// Most lost nodes whose agents the screen sums up.
const LOSSES_MAX = 3;
const POLL_MS = 2000;
// Most tasks and most schedules that the screen lists.
const WORK_ROWS = 8;
// The looks of tasks, by state.
const TASK_LOOKS = { waiting: "waiting", running: "starting", succeeded: "ready", failed: "parked", cancelled: "stopped" };

export function verdict() {
  const problems = seriousProblems().length;
  const silent = cluster.status.nodes.find((node) => nodeState(node).startsWith("silent"));
  // Only a grant for the whole cluster gets the state of the backups, and the problems of nodes.
  const well = cluster.status.backups ? "All is well" : "Your fleets are well";
  if (problems === 0) return silent ? `${silent.displayName} is silent` : well;
  return `${count(problems, "thing")} ${problems === 1 ? "needs" : "need"} you`;
}

function figures(looks) {
  const { nodes, headroom } = cluster.status;
  const isUp = (node) => node.state === "STATE_ACTIVE";
  const voters = nodes.filter((node) => node.role === "ROLE_VOTER");
  const spare = voters.filter(isUp).length - Math.floor(voters.length / 2) - 1;
  const room = Math.min(...headroom.filter((it) => it.has > 0).map((it) => it.left / it.has));
  const figure = (name, number, rest) => element("div", element("dt", name), element("dd", element("b", number), rest));
  return [
    figure("Agents ready", looks.ready.toLocaleString("en"), ` of ${(cluster.agents.size - looks.stopped).toLocaleString("en")}`),
    figure("Nodes up", nodes.filter(isUp).length, ` of ${nodes.length}`),
    figure("Voters that may fail", Math.max(0, spare), ` of ${voters.length}`),
    Number.isFinite(room) && figure("Room after a loss", Math.floor(100 * room), " %"),
  ];
}

/** @type {() => Api.Node[]} */
function lostNodes() {
  return cluster.status.nodes.filter((node) => node.state === "STATE_FENCED");
}

// Returns sentences about the agents. `losses` has the current losses by node.
function story(looks, losses) {
  if (cluster.agents.size === 0) {
    const way = may("CopyFleet") ? element("a.address", { href: "#new-fleet" }, "Create a fleet with a bot") : "Create one with fleet-cluster agent create";
    return ["There are no agents yet. ", way, "."];
  }
  const lost = lostNodes().filter((node) => losses.get(node.name)?.isCurrent);
  if (lost.length > 0) return lost.map(({ name, displayName }) => element("span.loss", `${displayName} is lost. `, lossWords(name, losses.get(name))));
  const down = looks.parked + looks.waiting;
  // An agent that keeps crashing may serve just now.
  const rest = [down > 0 && `${down} out of service`, looks.unwell > 0 && `${looks.unwell} in trouble`, looks.starting > 0 && `${looks.starting} starting`];
  return `${[`${count(looks.ready, "agent")} ${looks.ready === 1 ? "is" : "are"} ready`, ...rest].filter(Boolean).join(", ")}.`;
}

// The squares of all agents, by node. A change touches only the squares of the changed agents.
class NodeMap {
  element = element("div.map");
  #squares = new Map();
  #rows = new Map();

  #row(node) {
    if (!this.#rows.has(node)) {
      const [label, squares, load] = ["div.label", "div.squares", "div.load"].map((it) => element(it));
      this.#rows.set(node, { label, squares, load, whole: element("div.node", label, squares, load) });
    }
    return this.#rows.get(node);
  }

  #place(name, isInOrder) {
    const agent = cluster.agents.get(name);
    let cell = this.#squares.get(name);
    if (!agent) {
      cell?.remove();
      this.#squares.delete(name);
      return;
    }
    if (!cell) {
      cell = document.createElement("a");
      cell.href = `#agents/${name}`;
      // The list of a node and the search reach every agent by keyboard, with its name.
      cell.tabIndex = -1;
      this.#squares.set(name, cell);
    }
    cell.className = `square ${lookOf(agent)}`;
    cell.title = `${name}: ${agent.state}`;
    const { squares } = this.#row(agent.node);
    if (cell.parentNode === squares) return;
    const next = isInOrder ? null : [...squares.children].find((other) => other.title > cell.title);
    squares.insertBefore(cell, next ?? null);
  }

  #describe(node) {
    const { label, load, whole } = this.#row(node.name);
    const state = nodeState(node);
    whole.classList.toggle("bad", /^(lost|down|silent)/.test(state));
    refill(label, element("b", nodeLink(node.name)), element("span.dim", state));
    const share = element("meter", { max: 100, value: node.loadPercent, "aria-hidden": "true" });
    refill(load, node.state === "STATE_ACTIVE" && [share, `${node.loadPercent} % promised`]);
    return whole;
  }

  update(changed) {
    if (!changed) {
      this.#squares.clear();
      for (const { squares } of this.#rows.values()) squares.replaceChildren();
    }
    for (const name of changed ?? cluster.agents.keys()) this.#place(name, !changed);
    const homeless = this.#row("");
    refill(homeless.label, element("b", "no node"));
    const wanted = cluster.status.nodes.map((node) => this.#describe(node));
    if (homeless.squares.firstChild) wanted.unshift(homeless.whole);
    const shown = this.element.children;
    if (wanted.length !== shown.length || wanted.some((row, index) => row !== shown[index])) {
      this.element.replaceChildren(...wanted);
    }
    this.element.classList.toggle("many", cluster.agents.size >= MANY_AGENTS);
  }
}

// Returns "shop/digest" for "fleets/shop/schedules/digest".
function shortened(resource) {
  return resource.split("/").filter((_, index) => index % 2 === 1).join("/");
}

function workRow(look, title, details, end) {
  return element("li.work", square(look), element("div", title, element("div.dim", details.filter(Boolean).join(" · "))), element("span.dim", end));
}

function taskList() {
  const { taskCounts = {}, newestTasks = [] } = cluster.status;
  const sum = (state) => Object.values(taskCounts).reduce((all, counts) => all + (counts[state] ?? 0), 0);
  const counts = Object.keys(TASK_LOOKS).filter(sum).map((state) => `${sum(state).toLocaleString("en")} ${state}`);
  const row = (task) => {
    const state = task.state.replace("STATE_", "").toLowerCase();
    const title = [agentLink(shortened(task.agent)), ` ${task.reason === "REASON_OUTCOME_UNKNOWN" ? "has an unknown outcome" : state}`];
    return workRow(TASK_LOOKS[state] ?? "stopped", title, [shortened(task.name), task.stateMessage], since(Date.parse(task.createTime)));
  };
  return newestTasks.length > 0 && [
    element("div.bar", element("h2", "Tasks"), element("span.dim", counts.join(", "))),
    element("ol", newestTasks.slice(0, WORK_ROWS).map(row)),
  ];
}

function scheduleList() {
  const { nextSchedules = [] } = cluster.status;
  const format = { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" };
  const row = (schedule) => {
    const { name, recipient, cron, zone, paused, nextTime, skipReason } = schedule;
    const details = [`for ${recipient}`, `${cron} ${zone}`, skipReason && `its latest time has no task: ${skipReason}`];
    const next = paused ? "paused" : new Date(nextTime).toLocaleString("en-GB", format);
    return workRow(paused ? "stopped" : skipReason ? "unwell" : "ready", shortened(name), details, next);
  };
  return nextSchedules.length > 0 && [element("h2", "Next schedules"), element("ol", nextSchedules.slice(0, WORK_ROWS).map(row))];
}

export function nowScreen() {
  const [heading, sentence, numbers, problems, legend, happenings, tasks, schedules] =
    ["h1", "p.lead", "dl.figures", "ul.problems", "nav.legend", "ol", "div.works", "div.works"].map((it) => element(it));
  const map = new NodeMap();
  const named = element("div.named");
  const screen = element("div.screen",
    element("div.top", element("div", heading, sentence), numbers),
    problems,
    element("div.columns",
      element("section", named, element("div.bar", element("h2", "Nodes"), legend), map.element, tasks, schedules),
      section("What happened", happenings)));
  let losses = new Map();
  const update = (changed) => {
    const looks = Object.fromEntries(LOOKS.map((look) => [look, 0]));
    for (const agent of cluster.agents.values()) looks[lookOf(agent)] += 1;
    refill(heading, verdict());
    refill(sentence, story(looks, losses));
    refill(numbers, figures(looks));
    refill(problems, problemList(seriousProblems()));
    const entry = (look) => element("a", { href: `#find/${look}` }, square(look), `${looks[look].toLocaleString("en")} ${look}`);
    refill(legend, LOOKS.filter((look) => looks[look] > 0).map(entry));
    refill(happenings, happeningList());
    refill(tasks, taskList());
    refill(schedules, scheduleList());
    const isSmall = cluster.agents.size > 0 && cluster.agents.size <= FEW_AGENTS;
    refill(named, isSmall && [element("h2", "Agents"), agentList([...cluster.agents.values()])]);
    map.update(changed);
  };
  const poll = async () => {
    const lossOf = async ({ name }) => [name, (await read("loss-counts", name).catch(() => ({}))).loss];
    const latest = lostNodes().toSorted((a, b) => b.revision - a.revision).slice(0, LOSSES_MAX);
    losses = new Map(await Promise.all(latest.map(lossOf)));
    update([]);
  };
  return { screen, update, poll, pollMs: POLL_MS };
}

/**
 * Returns the screen with all problems, for which the first screen has no room.
 * @returns {{screen: HTMLElement, update: () => void}}
 */
export function problemsScreen() {
  const heading = element("h1");
  const list = element("ul.problems");
  const rest = element("p.top.dim");
  const update = () => {
    const unlisted = Object.values(cluster.status.unlistedProblems ?? {}).reduce((sum, it) => sum + it, 0);
    refill(heading, verdict());
    refill(list, problemList(seriousProblems(), Infinity));
    refill(rest, unlisted > 0 && element("a", { href: "#find/problem" }, `Not listed: ${count(unlisted, "problem")}`));
  };
  return { screen: element("div.screen", element("div.top", heading), list, rest), update };
}

/** @type {(agent: {state: string, problem: string}) => string[]} Returns the words that describe an agent. */
function termsOf(agent) {
  const hasCrashed = ["backing-off", "crash-looping"].includes(agent.state) || agent.problem.includes("CRASH");
  const ofProblem = agent.problem ? ["problem", ...agent.problem.toLowerCase().split("_").slice(1)] : [];
  return [agent.state, lookOf(agent), ...ofProblem, ...hasCrashed ? ["crashed", "crashes", "crashing"] : []];
}

export function searchScreen(query) {
  const words = query.toLowerCase().split(/\s+/).filter(Boolean);
  const heading = element("h1");
  const list = element("div.list");
  const update = () => {
    const nodes = new Map(cluster.status.nodes.map((node) => [node.name, node.displayName]));
    const has = (agent, word) => agent.name.includes(word) || nodes.get(agent.node) === word
      || termsOf(agent).some((term) => term.startsWith(word));
    const found = [...cluster.agents.values()].filter((agent) => words.every((word) => has(agent, word)));
    refill(heading, `${count(found.length, "agent")} with “${query}”`);
    refill(list, agentList(found));
  };
  return { screen: element("div.screen", element("div.top", heading), element("section", list)), update };
}
