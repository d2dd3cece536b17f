// The screen that lists what the loss of a node has moved.

import { agentName, nodeOf } from "./cluster.js";
import { button, clock, command, count, element, refill } from "./dom.js";
import { agentLink, nodeLink, square } from "./parts.js";
import { explain, read } from "./server.js";

/** @import { Child } from "./dom.js" */

// Number of rows at first, and after each click for more.
const ROWS = 200;

/** @type {Record<string, [look: string, words: string]>} */
const STATES = {
  STATE_WAITING: ["waiting", "waits for a node"],
  STATE_STAYING: ["waiting", "is still placed there"],
  STATE_NOT_SERVING: ["unwell", "does not serve"],
  STATE_SERVING: ["ready", "serves"],
  STATE_STOPPED: ["stopped", "is stopped"],
  STATE_DELETED: ["stopped", "was deleted"],
};

/** @type {(timestamp?: string) => string} Returns the local time to the second, with an earlier day. */
function exactTime(timestamp = "") {
  const [day, time] = [clock(Date.parse(timestamp)), new Date(timestamp).toLocaleTimeString("en-GB")];
  return day === time ? time : `${day}, ${time}`;
}

/** @type {(node: string, loss: Api.NodeLoss) => Child} Sums a loss up, and leads to its list. */
export function lossWords(node, loss) {
  return [loss.summary, " ", element("a.address", { href: `#${node}/loss` }, "See what moved")];
}

/** @type {(loss: Api.NodeLoss) => string} */
export function fenceWords({ fenceTime, isCurrent }) {
  return `It was fenced at ${exactTime(fenceTime)}${isCurrent ? "" : ", and has returned since"}. `;
}

/** @type {(agent: Api.LostAgent) => string} */
function servedWords({ serveTime, mayHaveServedEarlier, state }) {
  if (serveTime) return `${mayHaveServedEarlier ? "by " : ""}${exactTime(serveTime)}`;
  return state === "STATE_SERVING" ? "unknown" : "–";
}

/** @type {(agent: Api.LostAgent) => HTMLElement} */
function row(agent) {
  const [look, words] = STATES[agent.state] ?? ["unwell", agent.state];
  const later = agent.laterNodeDisplayName;
  return element("tr",
    element("th", { scope: "row" }, element("div.state", square(look), element("div",
      agentLink(agentName(agent.agent)),
      look !== "ready" && element("p.dim", words, agent.message && `: ${agent.message}`)))),
    element("td", agent.nodeDisplayName || "–", later && element("p.dim", `now ${later}`)),
    element("td", servedWords(agent)));
}

/** @type {(node: string) => import("./screen.js").View} */
export function lossScreen(node) {
  const name = nodeOf(node)?.displayName ?? node;
  const title = `What left ${name}`;
  const sentence = element("p.lead", "Loading…");
  const label = "Find by agent or new node";
  const filter = element("input.field", { type: "search", placeholder: label, "aria-label": label, maxlength: 100 });
  const [rows, rest] = [element("tbody"), element("span.dim")];
  const titles = ["Agent", "Went to", "Served again"].map((it) => element("th", it));
  /** @type {Api.LostAgent[]} */
  let agents = [];
  let shown = ROWS;
  const draw = () => {
    const word = filter.value.trim().toLowerCase();
    const found = agents.filter((it) => agentName(it.agent).includes(word) || it.nodeDisplayName === word);
    refill(rows, found.slice(0, shown).map(row));
    refill(rest, `${Math.min(shown, found.length).toLocaleString("en")} of ${count(found.length, "agent")} shown`);
    more.hidden = found.length <= shown;
  };
  const more = button("Show more", () => {
    shown += ROWS;
    draw();
  });
  filter.addEventListener("input", draw);
  const body = element("section.stack.moved", { hidden: "" },
    filter, element("table", element("thead", element("tr", titles)), rows),
    element("div.line", rest, more), element("div.commands", command(`fleet-cluster node last-loss ${name}`)));
  const poll = async () => {
    const { loss } = await read("loss", node);
    refill(sentence, loss ? [fenceWords(loss), loss.summary] : "The stored events have no loss of this node with agents.");
    agents = loss?.agents ?? [];
    body.hidden = !loss;
    draw();
  };
  /** @type {(error: unknown) => void} */
  const fail = (error) => {
    refill(sentence, explain(error));
    body.hidden = true;
  };
  const head = element("div.top", element("div", element("p.path", nodeLink(node)), element("h1", title), sentence));
  return { screen: element("div.screen", head, body), title, poll, fail };
}
