// The parts that several screens show: states, problems, events and takeovers.
// @ts-nocheck: this file is older than the type check.

import { agentName, cluster, nodeOf } from "./cluster.js";
import { clock, command, count, element, since, size } from "./dom.js";

const LISTED_MAX = 200;
const PROBLEMS_MAX = 8;
// Most problems of one reason in one fleet that are shown one by one, and most folded ones that are named.
const UNFOLDED_MAX = 3;
const NAMED_MAX = 5;
const URGENCY = ["SEVERITY_CRITICAL", "SEVERITY_WARNING", "SEVERITY_HINT"];

// The looks of agents, the most urgent first. Each has a shape of its own, besides its colour.
export const LOOKS = ["twice", "parked", "unwell", "waiting", "starting", "ready", "stopped"];

export function lookOf({ state, problem }) {
  if (problem === "AGENT_RUNS_TWICE") return "twice";
  if (state === "crash-looping") return "parked";
  if (state === "pending" || state === "fenced") return "waiting";
  if (problem) return "unwell";
  return state === "ready" || state === "stopped" ? state : "starting";
}

export function square(look) {
  return element(`i.square.${look}`);
}

/** @type {(advice: string) => import("./dom.js").Child} Shows the commands in the cluster's advice as code. */
export function withCode(advice) {
  return advice.split(/`([^`]+)`/).map((part, index) => index % 2 ? element("code", part) : part);
}

export function agentLink(name) {
  return element("a", { href: `#agents/${name}` }, name);
}

export function nodeLink(resource) {
  const node = nodeOf(resource);
  return node && element("a", { href: `#${resource}` }, node.displayName);
}

export function agentList(agents) {
  const sorted = agents.toSorted((a, b) => LOOKS.indexOf(lookOf(a)) - LOOKS.indexOf(lookOf(b)));
  const row = (agent) => element("a.row", { href: `#agents/${agent.name}` },
    square(lookOf(agent)),
    element("span.name", agent.name),
    element("span", (agent.state === "ready" && agent.rest) || agent.state),
    element("span", nodeOf(agent.node)?.displayName),
    element("span.number", agent.memory > 0 && size(agent.memory)));
  const more = agents.length - LISTED_MAX;
  return [sorted.slice(0, LISTED_MAX).map(row), more > 0 && element("p.dim", `And ${count(more, "agent")} more.`)];
}

/**
 * Folds the many agents of one fleet that have the same problem. The first gets their names as `others`.
 * @template {{reason: string, subject: string}} Problem
 * @param {Problem[]} problems
 * @returns {(Problem & {others?: string[]})[]}
 */
function fold(problems) {
  /** @type {Map<string | Problem, Problem[]>} */
  const groups = new Map();
  for (const problem of problems) {
    const [, fleet, kind] = problem.subject.split("/");
    const key = kind ? `${problem.reason} ${fleet}` : problem;
    groups.set(key, [...groups.get(key) ?? [], problem]);
  }
  return [...groups.values()].flatMap((group) => group.length <= UNFOLDED_MAX
    ? group
    : { ...group[0], others: group.slice(1).map((it) => it.subject.split("/").at(-1)) });
}

export function seriousProblems() {
  const serious = cluster.status.problems.filter((problem) => problem.severity !== "SEVERITY_HINT");
  const all = fold(serious).sort((a, b) => URGENCY.indexOf(a.severity) - URGENCY.indexOf(b.severity));
  // Each cause takes the place of its most urgent effect, and its effects follow it.
  const causeOf = (problem) =>
    all.find((it) => it.reason === problem.cause?.reason && it.subject === problem.cause.subject) ?? problem;
  const effectsOf = (cause) => all.filter((it) => it.cause && it !== cause && causeOf(it) === cause);
  const causes = [...new Set(all.map((it) => it.cause ? causeOf(it) : it))];
  return causes.flatMap((cause) => [cause, ...effectsOf(cause).map((it) => ({ ...it, isEffect: true }))]);
}

export function problemList(problems, shownMax = PROBLEMS_MAX) {
  const row = (problem) => {
    const { subject, title, message, action, severity, startTime, others = [] } = problem;
    const unnamed = others.length > NAMED_MAX && ` and ${others.length - NAMED_MAX} more`;
    const place = subject.includes("/agents/") ? `agents/${agentName(subject)}` : subject.startsWith("nodes/") && subject;
    return element(problem.isEffect ? "li.problem.effect" : "li.problem",
      square({ SEVERITY_CRITICAL: "parked", SEVERITY_WARNING: "waiting" }[severity] ?? "stopped"),
      element("div",
        element("b", place ? element("a", { href: `#${place}` }, title) : title),
        startTime && element("span.dim", " · noticed ", since(Date.parse(startTime)), " ago"),
        element("p.dim", message),
        others.length > 0 && element("p", `Likewise ${others.slice(0, NAMED_MAX).join(", ")}`, unnamed),
        element("p.dim.advice", withCode(action))),
      command(problem.command));
  };
  const more = problems.length - shownMax;
  const rest = element("li.problem", element("i"), element("a", { href: "#problems" }, `And ${more} more`));
  return [problems.slice(0, shownMax).map(row), more > 0 && rest];
}

// Draws a takeover to scale: the previous copies, the gap in which none can run, and the new copies.
export function takeoverChart({ event, takeover }, agents) {
  const fenced = Date.parse(event.eventTime);
  const lease = Number(takeover.leaseMs);
  const waited = Number(takeover.waitedMs);
  const placed = agents.filter((agent) => agent.placed === fenced);
  const moved = placed.filter((agent) => agent.state !== "stopped");
  // Agents that wait, or have moved again, are missing from the picture.
  const isWhole = agents.length === 1 || placed.length === Number(takeover.agents);
  const returns = moved.filter((agent) => agent.ready).map((agent) => agent.ready - fenced + waited).sort((a, b) => a - b);
  const isUnderWay = moved.some((agent) => !agent.ready && lookOf(agent) === "starting");
  const last = isUnderWay ? cluster.now - fenced + waited : (returns.at(-1) ?? waited);
  const x = (milliseconds) => (100 * milliseconds / (1.2 * last)).toFixed(2);
  const steps = returns.map((time, index) => `H${x(time)}V${(46 - 26 * (index + 1) / moved.length).toFixed(1)}`);
  const seconds = (milliseconds) => `${(milliseconds / 1000).toFixed(1)} s`;
  let end = "";
  if (isWhole && isUnderWay) end = ` ${returns.length} of ${moved.length} are ready.`;
  else if (isWhole && returns.length > 0) end = ` The last was ready at ${seconds(last)}.`;
  const words = `By ${seconds(lease)} the lease had ended, and its agents with it. `
    + `At ${seconds(waited)} other nodes took over.${end}`;
  return element("figure.takeover",
    element("div.lanes", element("span", event.nodeDisplayName), element("span", "others")),
    element("svg", { viewBox: "0 0 100 48", preserveAspectRatio: "none", "aria-hidden": "true" },
      element("rect.ground", { x: x(waited), y: 20, width: 100, height: 26 }),
      element("rect.runs", { x: 0, y: 2, width: x(lease), height: 14 }),
      element("path.runs", { d: `M${x(waited)} 46${steps.join("")}H100V46Z` }),
      element("rect.gap", { x: x(lease), y: 0, width: x(waited - lease), height: 48 })),
    element("figcaption.dim", words));
}

function eventRow(event, others = 0, ...more) {
  const subject = event.agent ? agentLink(agentName(event.agent)) : event.node ? nodeLink(event.node) : "Outage:";
  const isBad = /FENCED|PARKED|TWICE|LOST|STOPPED|AGENT_ENDED/.test(event.reason);
  return element("li.event",
    element("span.dim", clock(Date.parse(event.eventTime))),
    element("p", element(isBad ? "b.bad" : "b", subject), others > 0 && ` and ${others} more`, " ", event.message),
    ...more);
}

function eventList(events) {
  return events.length > 0 ? events.map((event) => eventRow(event)) : element("li.dim", "Nothing has happened yet.");
}

/** @type {(history: Api.ListEventsResponse, filter: string) => import("./dom.js").Child} `filter` is that of `events`. */
export function historyList({ events, nextPageToken }, filter) {
  const all = command(`fleet-cluster events ${filter} --limit 1000`);
  return [eventList(events), nextPageToken && element("li.commands", element("p.dim", `These are the latest ${events.length} events. For earlier ones:`), all)];
}

export function happeningList() {
  const row = (happening) => {
    const { event, eventCount, takeover } = happening;
    const chart = takeover?.agents > 0 && takeoverChart(happening, [...cluster.agents.values()]);
    return eventRow(event, event.agent ? eventCount - 1 : 0, chart);
  };
  const { happenings, missedEvents } = cluster;
  const gap = missedEvents > 0 && element("li.dim", `The cluster forgot ${count(missedEvents, "event")} meanwhile.`);
  return [gap, happenings.length > 0 ? happenings.slice(0, 14).map(row) : eventList([])];
}

// Returns the state of a node in one or two words.
export function nodeState(node) {
  if (node.state === "STATE_FENCED") return node.drain ? "down" : "lost";
  if (node.state === "STATE_JOINING") return "joining";
  if (node.leaseAge) return `silent ${parseInt(node.leaseAge)} s`;
  if (node.drain?.agentsLeft === 0 && node.drain.homesLeft === 0) return "drained";
  if (node.schedulable !== "SCHEDULABLE_OPEN") return node.schedulable.replace("SCHEDULABLE_", "").toLowerCase();
  if (node.name === cluster.status.leader) return "leads";
  return node.role === "ROLE_VOTER" ? "votes" : "works";
}
