// The screen of one agent.
// @ts-nocheck: this file is older than the type check.

import { cluster } from "./cluster.js";
import { command, count, duration, element, facts, refill, section, since, size } from "./dom.js";
import { historyList, lookOf, nodeLink, problemList, square, takeoverChart } from "./parts.js";
import { linkButton } from "./screen.js";
import { may, read } from "./server.js";

function channels({ channels }) {
  const describe = ({ name, state, message }) => {
    const words = state.replace("STATE_", "").replace("_", " ").toLowerCase();
    return element(/failing|not linked/.test(words) ? "p.bad" : "p", `${name}: ${words}`, message && ` (${message})`);
  };
  return channels.map(describe);
}

function copies({ homeCopies }) {
  const describe = ({ node, ageMs, bytes, problem }) =>
    element("p", "on ", nodeLink(node), `, ${duration(ageMs)} old, ${size(bytes)}`, problem && element("span.bad", ` ${problem}`));
  return homeCopies.length > 0 ? homeCopies.map(describe) : "none on another node";
}

function backup(agent) {
  const { backups } = cluster.status;
  if (!backups) return "";
  if (!backups.target) return "no target is set";
  const complete = Date.parse(backups.completeTime);
  return complete > Date.parse(agent.createTime) ? ["the latest of all HOMEs began ", since(complete), " ago"] : "none yet";
}

function tokens(usage) {
  if (!usage?.isKnown) return "unknown without a model route";
  const budget = Number(usage.tokensPerDay);
  const today = `${Number(usage.tokensToday).toLocaleString("en")}${budget ? ` of ${budget.toLocaleString("en")}` : ""}`;
  return `${today} today, and ${count(Number(usage.total?.calls ?? 0), "call")} in 7 days`;
}

function restOf({ load, sleepObstacle }) {
  if (Number(load?.waitingSeconds) > 0) return `waiting for its turn for ${count(Number(load.waitingSeconds), "second")}`;
  const rest = { REST_DOZING: "dozing", REST_ASLEEP: "asleep" }[load?.rest];
  const obstacle = sleepObstacle ? `; it cannot sleep, because ${sleepObstacle}` : "";
  return rest && `${rest} for ${count(Math.floor(load.restSeconds / 60), "minute")}${obstacle}`;
}

function factsOf(details) {
  const { agent, runtime, model, usage } = details;
  const { load } = agent;
  const [, fleet] = agent.name.split("/");
  return facts([
    ["Fleet", element("a", { href: `#fleets/${fleet}` }, fleet)],
    ["Runtime", `${runtime} ${agent.runningVersion}`.trim() + `, ${details.class}`],
    ["Channels", channels(agent)],
    ["Rest", restOf(agent)],
    ["Uses", load && `${size(load.memoryBytes)}${load.swapBytes > 0 ? ` and ${size(load.swapBytes)} in swap` : ""}, ${(load.cpuMillis / 1000).toFixed(2)} cores`],
    ["Model", model],
    ["Tokens", tokens(usage)],
    ["Copy of HOME", copies(agent)],
    ["Backup", backup(agent)],
    ["Starts", `${agent.starts} on this node, generation ${agent.generation}`],
  ]);
}

export function agentScreen(name) {
  const resource = `fleets/${name.replace("/", "/agents/")}`;
  const [heading, sentence, problems, takeover, known, history] =
    ["h1", "p.lead", "ul.problems", "div", "div", "ol"].map((it) => element(it));
  const log = element("pre.log", { tabindex: 0 });
  const commands = ["explain", "logs", "restart", "move"].map((verb) => command(`fleet-cluster agent ${verb} ${name}`));
  const columns = element("div.columns",
    element("div", takeover, section("Log", log), section("History", history)),
    element("div", section("Facts", known), section("Commands", element("div.commands", commands))));
  let message = "";

  const update = () => {
    const agent = cluster.agents.get(name);
    refill(heading, agent && square(lookOf(agent)), name);
    columns.hidden = !agent;
    refill(problems, problemList(cluster.status.problems.filter((problem) => problem.subject === resource)));
    if (!agent) return refill(sentence, "The cluster has no such agent.");
    refill(sentence,
      `It is ${agent.state}`,
      agent.node && [" on ", nodeLink(agent.node)],
      agent.since > 0 && [" for ", since(agent.since)],
      message ? `: ${message}` : ".");
    const last = cluster.happenings.find((it) => it.takeover && Date.parse(it.event.eventTime) === agent.placed);
    refill(takeover, last && section("Its last takeover", takeoverChart(last, [agent])));
  };

  const poll = async () => {
    if (!cluster.agents.has(name)) return;
    const text = read("log", resource).catch((error) => error.message);
    const details = await read("agent", resource);
    message = details.agent.stateMessage;
    refill(known, factsOf(details));
    refill(history, historyList(details.history, `--agent ${name}`));
    const lines = (await text) || "The log is empty.";
    const isAtEnd = log.scrollTop + log.clientHeight >= log.scrollHeight - 4;
    refill(log, lines);
    if (isAtEnd) log.scrollTop = log.scrollHeight;
  };
  const controls = may("StopAgent") && linkButton(resource, "Chat and controls", true);
  return { screen: element("div.screen", element("div.top", element("div", heading, sentence), controls), problems, columns), update, poll };
}
