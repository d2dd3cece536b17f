// Says whether customers are served, in words for a person who is no engineer.

import { count, element } from "./dom.js";
import { square } from "./parts.js";

/**
 * @typedef {{name: string, state: string, message: string}} Channel
 * @typedef {{name: string, state: string, shouldRun: boolean, channels: Channel[]}} Agent
 * @typedef {{reason: string, subject: string, severity: string}} Problem
 * @typedef {{problems: Problem[], isComplete: boolean}} Health
 * @typedef {{look: string, words: string}} Standing
 */

/** @type {Record<string, string>} Other problems appear only if they are critical, in general words. */
const PROBLEMS = {
  AGENT_CHANNEL_DOWN: "A channel is not connected",
  AGENT_CRASH_LOOPING: "Stopped after repeated crashes",
  AGENT_NOT_SERVING: "Out of service",
  AGENT_PENDING: "Waiting for room to run",
  AGENT_RUNS_TWICE: "The account is also in use elsewhere",
  AGENT_UNREADY: "Not answering",
  BUDGET_LOW: "The budget is nearly used up",
  BUDGET_SPENT: "The budget is used up",
  CHANGE_STOPPED: "An update has not been completed",
  MODEL_CALLS_FAILING: "Requests to the AI model keep failing",
  PRICE_MISSING: "The AI model is blocked until it has a price",
  ROUTE_BROKEN: "An AI model does not answer",
  SCHEDULE_FAILING: "A scheduled task did not start",
  SECRET_MISSING: "A password or key is missing",
  SCHEDULE_TASK_FAILED: "A scheduled task has failed",
  TASKS_FAILED: "A task has failed",
  TASKS_FAILING: "Tasks keep failing",
  TASKS_WAITING: "Tasks are waiting for too long",
  WEBHOOKS_FAILING: "Incoming messages keep failing",
  WEBHOOKS_LOST: "Some incoming messages were lost",
  WEBHOOKS_WAITING: "Incoming messages are waiting",
};
// Problems with which a ready agent answers nobody, and warnings with which it may answer nobody.
const BLOCKING = ["BUDGET_SPENT", "PRICE_MISSING", "AGENT_NOT_SERVING"];
const DOUBTFUL = ["MODEL_CALLS_FAILING", "WEBHOOKS_FAILING", "WEBHOOKS_WAITING"];

/** @type {Record<string, [string, string]>} Look and words for an agent that should run and is not ready. */
const STATES = {
  "backing-off": ["parked", "Crashed, and starting again"],
  "crash-looping": ["parked", PROBLEMS.AGENT_CRASH_LOOPING],
  fenced: ["parked", PROBLEMS.AGENT_NOT_SERVING],
  pending: ["parked", PROBLEMS.AGENT_PENDING],
  stopping: ["starting", "Restarting"],
  unknown: ["starting", "Waiting for news"],
  unready: ["parked", PROBLEMS.AGENT_UNREADY],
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
  const title = service === "whatsapp" ? "WhatsApp" : service.replace(/^./, (first) => first.toUpperCase());
  return account ? `${title} (${account})` : title;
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
  const problems = problemsOf(agent, health);
  const blocking = problems.find((it) => BLOCKING.includes(it.reason));
  const [look, words] = STATES[agent.state] ?? ["starting", "Starting"];
  if (blocking && look !== "parked") return { look: "parked", words: problemWords(blocking) };
  if (agent.state !== "ready") return { look, words };
  const channels = agent.channels.filter((it) => it.state !== "off");
  const down = channels.filter((it) => ["failing", "not-linked"].includes(it.state));
  if (down.length > 0) {
    const words = `${channelTitle(down[0].name)} is ${channelStanding(down[0]).words}`;
    return { look: down.length === channels.length ? "parked" : "unwell", words };
  }
  const doubt = problems.find((it) => it.severity === "critical" || DOUBTFUL.includes(it.reason));
  if (doubt) return { look: "unwell", words: problemWords(doubt) };
  if (channels.some((it) => it.state === "connecting")) return { look: "starting", words: "Connecting" };
  const serves = health.isComplete && channels.length > 0 && channels.every((it) => it.state === "connected");
  return { look: "ready", words: serves ? "Serving customers" : "Running", serves };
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
  if (active.length === 0) return verdict("stopped", "Customers are not served");
  if (number("parked") === active.length) return verdict("parked", "Customers are not served");
  if (number("parked") + number("unwell") > 0) return verdict("unwell", "Some customers may get no answer");
  if (number("starting") > 0) return verdict("starting", "Getting ready");
  if (isUnwatched) return verdict("ready", "Up and running", "A channel is not watched, so send a message there to be sure.");
  return verdict("ready", active.some((it) => it.serves) ? "Customers are served" : "Up and running");
}

/** @type {(problems: Problem[]) => HTMLElement[]} Returns a notice for each kind of problem. */
export function notices(problems) {
  const kinds = new Set(problems.map(problemWords).filter(Boolean));
  return [...kinds].map((words) => element("li.notice", square("unwell"), `${words}.`));
}
