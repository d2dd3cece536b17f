// The screen of one agent of a fleet, with the actions that the visitor's grant allows.

import { actionsCard } from "./action-log.js";
import { approvalList } from "./approvals.js";
import { channelRow, peopleCard } from "./channels.js";
import { chatWith } from "./chat.js";
import { askFirst, button, element, refill, section } from "./dom.js";
import { Figures } from "./figures.js";
import { problemWords, problemsOf, standingOf } from "./health.js";
import { fleetNotices, suspensionWords } from "./obstacles.js";
import { botLinks, headline, offers } from "./screen.js";
import { act, explain, may, pause, read, stream, visitor } from "./server.js";

// Most characters of a log that the page holds.
const LOG_MAX = 200000;
const RETRY_MS = 3000;

/** @type {Record<string, string>} The warning before each order that interrupts an agent. */
const WARNINGS = {
  Restart: "The agent gets up to 150 seconds to finish its work. Then it answers nobody until it is back. It keeps its files.",
  Stop: "Guests get no answers until you start the agent again. It keeps its files.",
};

/** @type {(agent: string, log: HTMLElement, note: HTMLElement, signal: AbortSignal) => Promise<void>} */
async function followLog(agent, log, note, signal) {
  while (!signal.aborted) {
    let lines = "";
    refill(note);
    try {
      for await (const { text } of stream(`data/tail/${agent}`, signal)) {
        const isAtEnd = log.scrollTop + log.clientHeight >= log.scrollHeight - 4;
        lines = (lines + text).slice(-LOG_MAX);
        log.textContent = lines;
        if (isAtEnd) log.scrollTop = log.scrollHeight;
      }
    } catch (error) {
      if (!signal.aborted) refill(note, explain(error));
    }
    await pause(RETRY_MS);
  }
}

/** @type {(agent: string, left: AbortSignal) => HTMLElement} Follows the log only while the card is open. */
function logCard(agent, left) {
  const log = element("pre.log", { tabindex: 0 }, "No lines yet.");
  const note = element("p.bad");
  const details = element("details", element("summary.entry", element("b", "Technical log")), log, note);
  let closed = new AbortController();
  left.addEventListener("abort", () => closed.abort());
  details.addEventListener("toggle", () => {
    closed.abort();
    closed = new AbortController();
    if (details.open && !left.aborted) followLog(agent, log, note, closed.signal);
  });
  return element("section.slim", details);
}

/** @type {(agent: import("./health.js").Agent) => string} Says why a message would get no answer. */
function chatObstacle({ shouldRun, reason }) {
  if (!shouldRun || reason === "parked") return "You can write once the agent runs.";
  if (reason === "price-missing") return "You can write once the AI model has a price.";
  return reason === "budget-spent" ? "You can write once there is budget again." : "";
}

/** @type {(resource: string, left: AbortSignal) => import("./screen.js").View} `left` aborts with the screen. */
export function memberScreen(resource, left) {
  const [, fleet, , title] = resource.split("/");
  const { head, say, sayFailure } = headline(element("a", { href: `#fleets/${fleet}` }, fleet), title);
  const [problems, channels, orders] = ["ul", "ul", "div.actions"].map((it) => element(it));
  const outcome = element("p.bad", { role: "alert" });
  const people = peopleCard(resource);
  const connections = element("div.stack", section("Channels", channels), people);
  const links = element("div.actions");
  const chat = chatWith(resource);
  const approvals = approvalList(resource);
  const figures = new Figures();
  const body = element("div.stack", { hidden: "" }, problems, approvals.card, links, approvals.decided, connections, chat.card, figures.card,
    visitor.readsLogs && [actionsCard(resource, left), logCard(resource, left)],
    visitor.seesCluster && element("p.lead", element("a", { href: `#agents/${fleet}/${title}` }, "Node, history and copies")));
  head.append(orders, outcome);

  /** @type {(error: unknown) => void} */
  const fail = (error) => {
    sayFailure(error);
    [problems, orders].forEach((it) => refill(it));
    connections.hidden = true;
  };
  let latestOrder = new AbortController();
  /** @type {(verb: string) => Promise<void>} */
  const order = async (verb) => {
    if (WARNINGS[verb] && !await askFirst(`${verb} ${title}?`, WARNINGS[verb], `${verb} now`)) return;
    // A restart that still waits would undo a later stop.
    latestOrder.abort();
    latestOrder = new AbortController();
    const { signal } = latestOrder;
    refill(outcome, verb === "Restart" && "Waiting until the agent is idle. Keep this page open.");
    await act(resource, { method: `${verb}Agent` }, signal)
      .then(() => refill(outcome), (error) => signal.aborted || refill(outcome, explain(error)));
    await poll().catch(fail);
  };
  const poll = async () => {
    const [{ agent, health, summary, usage }] = await Promise.all([read("member", resource), approvals.update()]);
    const { look, words } = standingOf(agent, health);
    if (summary?.suspendTime) say("waiting", "Suspended", suspensionWords(summary));
    else say(look, words);
    const untold = problemsOf(agent, health).filter((it) => problemWords(it) !== words);
    const budgets = usage?.budgets.filter((it) => !it.agent || it.agent === title) ?? [];
    refill(problems, fleetNotices(untold, budgets, summary));
    refill(links, botLinks(agent));
    figures.update([agent], null);
    const accounts = figures.accountsOf(resource);
    refill(channels, agent.channels.map((it) => channelRow(agent, it, accounts[it.name])));
    people.hidden = !agent.shouldRun || !offers(agent, "admit");
    chat.card.hidden = !offers(agent, "chat");
    chat.setObstacle(chatObstacle(agent));
    const verbs = (agent.shouldRun ? ["Restart", "Stop"] : ["Start"])
      .filter((verb) => may(`${verb}Agent`) && !summary?.suspendTime);
    // A busy button stays, so that nobody gives its order twice.
    if (orders.textContent !== verbs.join("")) refill(orders, verbs.map((verb) => button(verb, () => order(verb), verb === "Start")));
    connections.hidden = agent.channels.length === 0;
    body.hidden = false;
  };
  return { screen: element("div.fleet", head, body), title, poll, fail };
}
