// The screen of one node.
// @ts-nocheck: this file is older than the type check.

import { agentName, cluster, nodeOf } from "./cluster.js";
import { command, count, element, facts, refill, section, size } from "./dom.js";
import { fenceWords, lossWords } from "./loss.js";
import { maintenanceCard } from "./maintenance.js";
import { agentLink, agentList, historyList, nodeState, problemList } from "./parts.js";
import { read } from "./server.js";

// Most agents that are named because they would find no node.
const STUCK_MAX = 5;

function lossOf({ losses, movesPaused, majorityLost }) {
  if (majorityLost) return element("p.bad", "The cluster would lose its majority, and stop.");
  if (movesPaused) return element("p.bad", "Failover would be paused, so its agents would wait.");
  if (losses.length === 0) return element("p", "No agent would be affected.");
  const stuck = losses.filter((loss) => !loss.node);
  const targets = [...new Set(losses.map((loss) => loss.nodeDisplayName))].filter(Boolean).sort();
  const seconds = losses.filter((loss) => loss.node).reduce((most, loss) => Math.max(most, parseFloat(loss.after) || 0), 0);
  const moving = `${count(losses.length - stuck.length, "agent")} would start on ${targets.join(", ")}, within ${Math.ceil(seconds)} s.`;
  return [
    targets.length > 0 && element("p", moving),
    stuck.length > 0 && element("p.bad", `${count(stuck.length, "agent")} would wait:`),
    stuck.slice(0, STUCK_MAX).map((loss) => element("p.dim", agentLink(agentName(loss.agent)), ` ${loss.message}`)),
  ];
}

function swapOf({ noSwapReason, swapBytes, swapUsedBytes, swapWrittenDayBytes, swapBudgetBytes }) {
  if (noSwapReason) return `unused, because ${noSwapReason}`;
  return `${size(swapUsedBytes)} of ${size(swapBytes)}; ${size(swapWrittenDayBytes)} of ${size(swapBudgetBytes)} written in a day`;
}

function factsOf(node, agents, memory) {
  const resting = (rest) => agents.filter((agent) => agent.rest === rest).length;
  const sum = (field) => agents.reduce((total, agent) => total + agent[field], 0);
  const { capacity, promised } = node;
  const cores = (millis) => (millis / 1000).toFixed(1);
  return facts([
    ["Address", node.apiAddress],
    ["Version", node.version],
    ["Memory", capacity && `${size(sum("memory"))} used, ${size(promised?.restingMemoryBytes ?? 0)} promised, of ${size(capacity.memoryBytes)}`],
    ["Swap", memory && swapOf(memory)],
    ["At rest", `${resting("dozing")} dozing, ${resting("asleep")} asleep`],
    ["Cores", capacity && `${cores(sum("cpuMillis"))} used, ${cores(promised?.cpuMillis ?? 0)} promised, of ${cores(capacity.cpuMillis)}`],
    ["Free ports", node.freePorts.toLocaleString("en")],
    ["Runtimes", Object.keys(node.runtimes).join(", ")],
    ["Labels", Object.entries(node.labels).map((pair) => pair.join("=")).join(" ")],
  ]);
}

export function nodeScreen(resource) {
  const [heading, sentence, problems, list, loss, known, commands, history] =
    ["h1", "p.lead", "ul.problems", "div.list", "div", "div", "div.commands", "ol"].map((it) => element(it));
  const maintenance = maintenanceCard(resource);
  const moved = element("div");
  const columns = element("div.columns",
    element("div", moved, maintenance.card, section("Agents", list)),
    element("div", loss, section("Facts", known), section("Commands", commands), section("History", history)));

  let memory;
  let forecast;

  const update = () => {
    const node = nodeOf(resource);
    refill(heading, node?.displayName ?? resource);
    columns.hidden = !node;
    if (!node) return refill(sentence, "The cluster has no such node.");
    const agents = [...cluster.agents.values()].filter((agent) => agent.node === resource);
    const state = nodeState(node);
    refill(sentence, `It ${/^(leads|votes|works)$/.test(state) ? "" : "is "}${state}, and has ${count(agents.length, "agent")}.`);
    const own = cluster.status.problems.filter((problem) => problem.subject === resource);
    refill(problems, problemList(own.toSorted((a, b) => (a.severity === "SEVERITY_HINT") - (b.severity === "SEVERITY_HINT"))));
    // A drain or a loss outdates the forecast before the next poll.
    const isCurrent = node.state === "STATE_ACTIVE" && forecast?.losses.length === agents.length;
    refill(loss, isCurrent && section("If it were lost", lossOf(forecast)));
    maintenance.update(node);
    refill(list, agents.length > 0 ? agentList(agents) : element("p.dim", "None."));
    refill(known, factsOf(node, agents, memory));
    refill(commands, ["get", "plan-loss", "may-stop"].map((verb) => command(`fleet-cluster node ${verb} ${node.displayName}`)));
  };

  const poll = async () => {
    if (!nodeOf(resource)) return;
    const [details, { loss: last }] = await Promise.all([read("node", resource), read("loss-counts", resource).catch(() => ({}))]);
    refill(moved, last && section("Its last loss", element("p", fenceWords(last), lossWords(resource, last))));
    memory = details.node?.node?.memory;
    forecast = details.loss;
    update();
    refill(history, historyList(details.history, `--node ${nodeOf(resource)?.displayName}`));
  };
  return { screen: element("div.screen", element("div.top", element("div", heading, sentence)), problems, columns), update, poll };
}
