// Stands in for two model providers with the format of OpenAI, of which the first can fail.
//
// The model knows only its prompt, so its replies show which messages the agent remembers.
import { setTimeout as sleep } from "node:timers/promises";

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
  const recall = numbers(entries, "user", /\bQ(\d+) C\d+ recall/g).at(-1);
  // A recall answers no earlier message, so that a dropped turn stays unanswered.
  if (recall) return [`A${recall}`, ...asked.map((number) => `R${number}`)].join(" ");
  const answered = numbers(entries, "assistant", /\bA(\d+)\b/g);
  // A gateway that has stored an answer, but may not have sent the answer, asks again.
  const repeated = numbers(entries.slice(-1), "user", /^Q(\d+) C\d/g);
  const open = asked.filter((number) => !answered.includes(number) || repeated.includes(number));
  return open.map((number) => `A${number}`).join(" ") || "NO_REPLY";
}

/** @type {import("./wire.mjs").Handler} */
export async function complete(_path, { messages, model, stream, tools }, response) {
  const content = reply(messages);
  report("model", { content });
  const usage = { prompt_tokens: 1, completion_tokens: 1, total_tokens: 2 };
  if (!stream) {
    const choices = [{ index: 0, message: { role: "assistant", content }, finish_reason: "stop" }];
    response.writeHead(200, { "content-type": "application/json" });
    response.end(JSON.stringify({ id: "reply", object: "chat.completion", model, choices, usage }));
    return;
  }
  await sleep(settings.thinkingMs);
  const goesOn = tools && numbers(messages, "user", /\bQ(\d+) never finish/g).length > 0;
  const tool = { name: "list_dir", arguments: '{"path": "."}' };
  const call = { index: 0, id: `call${messages.length}`, type: "function", function: tool };
  const delta = { role: "assistant", ...(goesOn ? { tool_calls: [call] } : { content }) };
  const chunks = [
    { choices: [{ index: 0, delta }] },
    { choices: [{ index: 0, delta: {}, finish_reason: goesOn ? "tool_calls" : "stop" }], usage },
  ];
  response.writeHead(200, { "content-type": "text/event-stream" });
  for (const chunk of chunks) {
    const event = { id: "reply", object: "chat.completion.chunk", model, ...chunk };
    response.write(`data: ${JSON.stringify(event)}\n\n`);
  }
  response.end("data: [DONE]\n\n");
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
