// Says whether guests are served, in words for a person who is no engineer.
// @ts-nocheck: this file is older than the type check.

import { count, element } from "./dom.js";
import { square } from "./parts.js";

/**
 * @typedef {{name: string, state: string, message: string}} Channel
 * @typedef {{name: string, state: string, reason: ?string, shouldRun: boolean, channels: Channel[],
 *   features: string[], isCounted: boolean, waitingGuests: number}} Agent
 * @typedef {{reason: string, subject: string, severity: string}} Problem
 * @typedef {{problems: Problem[], isComplete: boolean}} Health
 * @typedef {{look: string, words: string}} Standing
 */

/** @type {Record<string, string>} Other problems appear only if they are critical, in general words. */
const PROBLEMS = {
  AGENT_CHANNEL_DOWN: "A channel is not connected",
  AGENT_CRASHING: "Keeps crashing",
  AGENT_CRASH_LOOPING: "Stopped after repeated crashes",
  AGENT_MESSAGES_FAILING: "Messages keep failing",
  GUESTS_UNANSWERED: "Some guests get no answers",
  AGENT_MESSAGE_UNANSWERED: "A guest is waiting for an answer",
  AGENT_NOT_SERVING: "Out of service",
  AGENT_PENDING: "Waiting for room to run",
  AGENT_RUNS_TWICE: "The account is also in use elsewhere",
  AGENT_UNREADY: "Not answering",
  APPROVAL_IN_DOUBT: "The outcome of an approved request is unknown",
  APPROVAL_UNTOLD: "A guest may not have heard the outcome of a request",
  BUDGET_LOW: "The budget is nearly used up",
  BUDGET_SPENT: "The budget is used up",
  CHANGE_STOPPED: "An update has not been completed",
  CHANNEL_ACCOUNT_FAULT: "A chat service reports a fault of the account",
  INBOX_DAMAGED: "A stored message cannot be read",
  MODEL_CALLS_FAILING: "Requests to the AI model keep failing",
  OWNER_UNREACHABLE: "You get no message when the bot calls a person. Ask the operator for a notifier",
  PRICE_MISSING: "The AI model is blocked until it has a price",
  RESULT_UNDELIVERED: "The result of a task has not been delivered",
  ROUTE_BROKEN: "An AI model or a tool does not answer",
  SCHEDULE_FAILING: "A scheduled task did not start",
  SECRET_MISSING: "A password or key is missing",
  SCHEDULE_TASK_FAILED: "A scheduled task has failed",
  TASKS_FAILED: "A task has failed",
  TASKS_FAILING: "Tasks keep failing",
  TASKS_WAITING: "Tasks are waiting for too long",
  WEBHOOKS_FAILING: "Incoming messages keep failing",
  WEBHOOKS_KEPT: "Some incoming messages were not delivered",
  WEBHOOKS_WAITING: "Incoming messages are waiting",
};
// Warnings with which an agent may answer nobody.
const DOUBTFUL = ["AGENT_CRASHING", "MODEL_CALLS_FAILING", "WEBHOOKS_FAILING", "WEBHOOKS_WAITING"];

/** @type {Record<string, [string, string]>} Look and words for the reason of an agent's condition. */
const REASONS = {
  "budget-spent": ["parked", PROBLEMS.BUDGET_SPENT],
  "channel-connecting": ["starting", "Connecting"],
  "channel-failing": ["parked", PROBLEMS.AGENT_CHANNEL_DOWN],
  "channel-not-linked": ["parked", "A channel is not linked"],
  exited: ["parked", "Crashed, and starting again"],
  "message-unanswered": ["unwell", PROBLEMS.AGENT_MESSAGE_UNANSWERED],
  "messages-failing": ["parked", PROBLEMS.AGENT_MESSAGES_FAILING],
  "model-failing": ["parked", PROBLEMS.MODEL_CALLS_FAILING],
  moving: ["starting", "Restarting"],
  "node-silent": ["parked", PROBLEMS.AGENT_NOT_SERVING],
  parked: ["parked", PROBLEMS.AGENT_CRASH_LOOPING],
  pending: ["parked", PROBLEMS.AGENT_PENDING],
  "price-missing": ["parked", PROBLEMS.PRICE_MISSING],
  "program-failing": ["parked", PROBLEMS.AGENT_MESSAGES_FAILING],
  restarting: ["starting", "Starting"],
  serving: ["ready", "Running"],
  "start-hindered": ["parked", "Cannot start yet"],
  starting: ["starting", "Starting"],
  stopped: ["stopped", "Stopping"],
  stopping: ["starting", "Restarting"],
  "tasks-failing": ["ready", "Running"],
  unknown: ["starting", "Waiting for news"],
  unready: ["parked", PROBLEMS.AGENT_UNREADY],
  unresponsive: ["parked", PROBLEMS.AGENT_UNREADY],
  "waits-to-wake": ["parked", PROBLEMS.AGENT_NOT_SERVING],
};

/** @type {Record<string, [string, string]>} Look and words for a channel. */
const CHANNELS = {
  connected: ["ready", "connected"],
  connecting: ["starting", "connecting"],
  failing: ["parked", "not working"],
  "not-linked": ["unwell", "not linked"],
  off: ["stopped", "switched off"],
};

/** @type {(resource: string) => string} Returns the last part of a resource name. */
export function idOf(resource) {
  return resource.split("/").at(-1);
}

/** @type {(name: string) => string} Returns "WhatsApp (sales)" for "whatsapp/sales". */
export function channelTitle(name) {
  const [service, account] = name.split("/");
  const title = service.startsWith("whatsapp") ? "WhatsApp" : service.replace(/^(sms$|.)/, (first) => first.toUpperCase());
  return account ? `${title} (${account})` : title;
}

/** @type {(guests: number) => string} */
export function waitingWords(guests) {
  return guests > 0 ? `${count(guests, "guest")} ${guests === 1 ? "waits" : "wait"} for you` : "";
}

/** @type {(channel: Channel) => Standing} */
export function channelStanding({ state }) {
  const [look, words] = CHANNELS[state] ?? ["stopped", "not watched"];
  return { look, words };
}

/** @type {(problem: Problem) => string} Returns nothing for a problem that concerns only the operator. */
export function problemWords({ reason, severity }) {
  return PROBLEMS[reason] ?? (severity === "critical" ? "A technical problem needs the operator" : "");
}

/** @type {(agent: Agent, health: Health) => Problem[]} Returns the problems of an agent and of its whole fleet. */
export function problemsOf({ name }, { problems }) {
  return problems.filter(({ subject }) => subject === name || name.startsWith(`${subject}/`));
}

/** @type {(agent: Agent, health: Health) => Standing & {serves?: boolean}} */
export function standingOf(agent, health) {
  if (!agent.shouldRun) return { look: "stopped", words: agent.state === "stopped" ? "Stopped" : "Stopping" };
  const reason = agent.reason ?? "unknown";
  const channels = agent.channels.filter((it) => it.state !== "off");
  const down = channels.filter((it) => ["failing", "not-linked"].includes(it.state));
  if (["channel-failing", "channel-not-linked"].includes(reason) && down.length > 0) {
    const words = `${channelTitle(down[0].name)} is ${channelStanding(down[0]).words}`;
    return { look: down.length === channels.length ? "parked" : "unwell", words };
  }
  const [look, words] = REASONS[reason] ?? ["parked", PROBLEMS.AGENT_NOT_SERVING];
  if (look !== "ready" && look !== "starting") return { look, words };
  const problems = problemsOf(agent, health);
  if (problems.some((it) => it.reason === "AGENT_NOT_SERVING")) return { look: "parked", words: PROBLEMS.AGENT_NOT_SERVING };
  const doubt = problems.find((it) => it.severity === "critical" || DOUBTFUL.includes(it.reason));
  if (doubt) return { look: "unwell", words: problemWords(doubt) };
  if (look !== "ready") return { look, words };
  const serves = health.isComplete && channels.length > 0 && channels.every((it) => it.state === "connected");
  return { look: "ready", words: serves ? "Serving guests" : "Running", serves };
}

/** @type {(summary: Api.FleetSummary) => Standing} Judges a fleet by its numbers. */
export function summaryStanding({ suspendTime, agents, serving, stopped, reason }) {
  if (suspendTime) return { look: "waiting", words: "Suspended" };
  if (agents === stopped) return { look: "stopped", words: agents > 0 ? "Stopped" : "No agents yet" };
  if (reason === "REASON_UNSPECIFIED") return { look: "ready", words: stopped > 0 ? `Running, ${stopped} stopped` : "Running" };
  const key = reason.replace("REASON_", "").replaceAll("_", "-").toLowerCase();
  const [look, words] = REASONS[key] ?? ["parked", PROBLEMS.AGENT_NOT_SERVING];
  return { look: look === "parked" && serving > 0 ? "unwell" : look, words };
}

/** @type {(agents: Agent[], health: Health) => Standing & {detail: string}} Judges a whole fleet. */
export function verdictOf(agents, health) {
  if (agents.length === 0) return { look: "stopped", words: "No agents yet", detail: "" };
  const active = agents.filter((it) => it.shouldRun).map((it) => standingOf(it, health));
  const number = (look) => active.filter((it) => it.look === look).length;
  const isUnwatched = agents.some((it) => it.channels.some(({ state }) => !CHANNELS[state]));
  const detail = [
    [number("parked") + number("unwell"), "in trouble"], [number("starting"), "starting"],
    [number("ready"), "running"], [agents.length - active.length, "stopped"],
  ].filter(([agents]) => agents > 0).map(([agents, words]) => `${count(agents, "agent")} ${words}`).join(", ");
  const verdict = (look, words, more = "") => ({ look, words, detail: `${detail}. ${more}` });
  if (active.length === 0) return verdict("stopped", "Guests are not served");
  if (number("parked") === active.length) return verdict("parked", "Guests are not served");
  if (number("parked") + number("unwell") > 0) return verdict("unwell", "Some guests may get no answer");
  const waiting = agents.reduce((sum, it) => sum + it.waitingGuests, 0);
  if (waiting > 0) return verdict("unwell", waitingWords(waiting));
  if (number("starting") > 0) return verdict("starting", "Getting ready");
  if (isUnwatched) return verdict("ready", "Up and running", "A channel is not watched, so send a message there to be sure.");
  return verdict("ready", active.some((it) => it.serves) ? "Guests are served" : "Up and running");
}

/** @type {(problems: Problem[]) => HTMLElement[]} Returns a notice for each kind of problem. */
export function notices(problems) {
  const kinds = new Set(problems.map(problemWords).filter(Boolean));
  return [...kinds].map((words) => element("li.notice", square("unwell"), `${words}.`));
}
