// Watches the calls of grammY, Telegram's library, for the failures that OpenClaw hides.
//
// OpenClaw streams an answer into a preview. If the preview's send has an unknown result, OpenClaw
// assumes that the customer has the answer. And its errors for a refusal lack the status.
"use strict";

const CHATS_MAX = 10_000;
const WRITES = /^(send(?!ChatAction|\w*Draft)|editMessageText)/;

/** @type {Map<string, { failure: any, atMs: number }>} Chats whose last write has failed. */
const failures = new Map();

/** @type {import("grammy").Transformer} */
async function watch(call, method, payload, signal) {
  if (!WRITES.test(method)) return call(method, payload, signal);
  const chat = String(payload.chat_id);
  if (failures.size >= CHATS_MAX) failures.delete(failures.keys().next().value);
  try {
    const response = await call(method, payload, signal);
    if (response.ok) failures.delete(chat);
    else failures.set(chat, { failure: response, atMs: Date.now() });
    return response;
  } catch (error) {
    failures.set(chat, { failure: error, atMs: Date.now() });
    throw error;
  }
}

/** @type {(create: Function) => Function} */
const createRawApi = (create) => (...call) => create(...call).use(watch);

/** @type {(batch: import("./outbox.cjs").Batch, sinceMs?: number) => any} */
function lastFailure({ channel, to }, sinceMs = 0) {
  const last = channel === "telegram" ? failures.get(/-?\d+/.exec(to)?.[0]) : undefined;
  return last?.atMs >= sinceMs ? last.failure : undefined;
}

module.exports = { createRawApi, lastFailure };
