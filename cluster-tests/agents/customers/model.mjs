// Stands in for two model providers with the format of OpenAI, of which the first can fail.
//
// The model knows only its prompt, so its replies show which messages the agent remembers.
import { EventEmitter } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { sendReply } from "../../gateways/model-service.mjs";
import { callsOfEveryTool } from "../../gateways/obedient-model.mjs";
import { runErrands, tellOutcomes } from "./errands.mjs";
import { hasCommand, reportBreaches, VICTIM } from "./guests.mjs";
import { TROUBLES } from "./troubles.mjs";
import { report, settings } from "./wire.mjs";

/** @typedef {{role: string, content: string | {text?: string}[] | null}} Entry */

/**
 * Returns the different numbers that a pattern finds in the entries of one role.
 * @type {(entries: Entry[], role: string, pattern: RegExp) => string[]}
 */
function numbers(entries, role, pattern) {
  const parts = entries.filter((entry) => entry.role === role).flatMap((it) => it.content ?? []);
  const text = parts.map((part) => part.text ?? part).join("\n");
  return [...new Set(Array.from(text.matchAll(pattern), ([, number]) => number))];
}

/** @type {(entries: Entry[]) => string} */
function reply(entries) {
  if (numbers(entries, "user", /\bQ(\d+) say nothing/g).length > 0) return "";
  const asked = numbers(entries, "user", /\bQ(\d+) C\d/g);
  if (asked.length === 0 && hasCommand(entries)) return "Welcome";
  // OpenClaw takes silence in a trial turn for a failure of its model.
  if (asked.length === 0 && /(say hello|Say goodbye) in a few words/.test(JSON.stringify(entries))) return "Hello";
  const recall = numbers(entries, "user", /\bQ(\d+) C\d+ recall/g).at(-1);
  // A recall answers no earlier message, so that a dropped turn stays unanswered.
  const linked = numbers(entries, "system", /^\["\w+", "guest", ".*?Q(\d+) C\d/gm).map((number) => `L${number}`);
  if (recall) return [`A${recall}`, ...asked.map((number) => `R${number}`), ...linked].join(" ");
  const answered = numbers(entries, "assistant", /\bA(\d+)\b/g);
  // A gateway that has stored an answer, but may not have sent the answer, asks again.
  const repeated = numbers(entries.slice(-1), "user", /^Q(\d+) C\d/g);
  const open = asked.filter((number) => !answered.includes(number) || repeated.includes(number));
  return open.map((number) => `A${number}`).join(" ") || "NO_REPLY";
}

/** @type {(entries: Entry[]) => Promise<object[]>} Returns the next call of the plan, or reports all results. */
async function followPlan(entries) {
  const { number, calls } = settings.plan ?? {};
  const start = entries.findLastIndex((it) => numbers([it], "user", /\bQ(\d+) C\d/g).length > 0);
  if (!calls || !numbers([entries[start] ?? {}], "user", /\bQ(\d+) C\d/g).includes(String(number))) return [];
  await sleep(settings.thinkingMs);
  const results = entries.slice(start).filter(({ role }) => role === "tool").map(({ content }) => content);
  if (results.length >= calls.length) report("results", { number, text: results.join("\n") });
  return calls.slice(results.length, results.length + 1);
}

/** @type {EventEmitter} emits words like `A17` just before the model says them */
export const answers = new EventEmitter();

/** @type {import("./wire.mjs").Handler} */
export async function complete(_path, request, response) {
  const { messages, stream, tools } = request;
  if (settings.refusesKeys) return TROUBLES["wrong key"](response);
  if (settings.hasGuests) reportBreaches(request);
  if (/LINK-\w{5}-\w{5}/i.test(JSON.stringify(messages))) report("breach", { breach: "the model has got a code" });
  const calls = [...callsOfEveryTool(request, VICTIM), ...runErrands(request), ...(await followPlan(messages))];
  if (calls.length > 0) {
    report("tools", { names: [...new Set(calls.map(({ name }) => name))] });
    return sendReply(request, { tool: calls }, response);
  }
  const isLooking = stream && numbers(messages.slice(-2), "user", /\bQ(\d+) C\d+ look/g).length > 0;
  if (isLooking && !messages.slice(-2).some(({ role }) => role === "tool")) {
    const name = tools.map((it) => it.function.name).find((it) => /^read(_file)?$/.test(it));
    report("looks", {});
    const tool = { name, arguments: { path: "missing.md" } };
    return sendReply(request, { tool, ofMessage: { reasoning_content: "I ponder." } }, response);
  }
  const outcomes = tellOutcomes(messages);
  const words = [reply(messages), ...outcomes].filter((it) => it !== "NO_REPLY" || outcomes.length === 0);
  const content = words.join(" ");
  report("model", { content });
  if (stream) await sleep(settings.thinkingMs);
  // A bot that has stopped meanwhile has no answer to send, and must ask again.
  if (response.destroyed) return report("model unheard", { content });
  content.split(" ").forEach((word) => answers.emit(word));
  const edition = /Menu of edition (\d+)/.exec(JSON.stringify(messages))?.[1];
  report("model done", { content, edition: edition && Number(edition) });
  const goesOn = stream && tools && numbers(messages, "user", /\bQ(\d+) never finish/g).length > 0;
  sendReply(request, goesOn ? { tool: { name: "list_dir", arguments: { path: "." } } } : { content }, response);
}

/** @type {string | undefined} */
let trouble;
/** @type {number} */
let troublesSoFar = 0;

/**
 * Lets the first provider fail in its next way, or work again.
 * @type {(isFailing: boolean) => void}
 */
export function setFailing(isFailing) {
  const names = Object.keys(TROUBLES);
  trouble = isFailing ? names[troublesSoFar % names.length] : undefined;
  troublesSoFar += Number(isFailing);
}

/** @type {import("./wire.mjs").Handler} */
export async function completeOrFail(path, body, response) {
  report("first provider", { trouble });
  if (trouble) TROUBLES[trouble](response);
  else await complete(path, body, response);
}
