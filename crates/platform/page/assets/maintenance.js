// Begins and ends the drain of a node, and shows its progress. The node's problem says when its machine may stop.

import { askFirst, button, command, count, element, refill, section } from "./dom.js";
import { outcomeLine, report } from "./forms.js";
import { withCode } from "./parts.js";
import { change, may } from "./server.js";

// Number of agents with which a drain begins, as with `node drain`.
const PACE = 8;

/** @type {(node: Api.Node) => import("./dom.js").Child} */
function progressOf({ drain, schedulable }) {
  if (schedulable === "SCHEDULABLE_CORDONED") return element("p", "It takes no new agents.");
  if (!drain) return element("p.dim", "Drain the node before you work on its machine.");
  const { agentsLeft, agentsLeaving, homesLeft, obstacle, waitsFor } = drain;
  if (agentsLeft + homesLeft === 0) return element("p", "No agent is left. The node stays empty until you take it back.");
  return [
    element("p", `${count(agentsLeft, "agent")} left, ${agentsLeaving} moving. ${count(homesLeft, "HOME")} to hand over.`),
    obstacle && element("p.bad", withCode(obstacle)),
    waitsFor.map((it) => element("p.dim", it)),
  ];
}

/** @type {(name: string) => {card: HTMLElement, update: (node: Api.Node) => void}} */
export function maintenanceCard(name) {
  const [progress, commands, outcome] = [element("div", { role: "status" }), element("div.commands"), outcomeLine()];
  let title = "";
  const drain = button("Drain", () => report(outcome, async () => {
    const effect = "Its agents move to other nodes, a few at a time. Each restarts once, when it is idle.";
    if (!await askFirst(`Drain ${title}?`, effect, "Drain now")) return;
    await change("NodeService/DrainNode", { name, movesAtOnce: PACE, speedUp: true });
  }));
  const open = button("Take it back", () => report(outcome, async () => {
    await change("NodeService/UncordonNode", { name });
  }), true);
  return {
    card: section("Maintenance", progress, element("div.actions", drain, open), commands, outcome),
    update(node) {
      title = node.displayName;
      const [canDrain, isClosed] = [!node.drain && node.state === "STATE_ACTIVE", node.schedulable !== "SCHEDULABLE_OPEN"];
      refill(progress, progressOf(node));
      drain.hidden = !canDrain || !may("DrainNode");
      open.hidden = !isClosed || !may("UncordonNode");
      const verbs = [canDrain && drain.hidden && "drain", isClosed && open.hidden && "uncordon"];
      refill(commands, verbs.map((verb) => verb && command(`fleet-cluster node ${verb} ${title}`)));
      this.card.hidden = !canDrain && !isClosed;
    },
  };
}
