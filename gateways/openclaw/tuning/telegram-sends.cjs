// Watches the calls of grammY, Telegram's library, for the failures that OpenClaw hides.
//
// OpenClaw streams an answer into a preview. If the preview's send has an unknown result, OpenClaw
// assumes that the customer has the answer. And its errors for a refusal lack the status.
"use strict";
const { withoutDirectSends } = require("./guest-replies.cjs");
const { revealAngles } = require("./signs.cjs");
const { isBlocked, isSilentTo } = require("./silence.cjs");

const CHATS_MAX = 10_000;
const WRITES = /^(send(?!ChatAction|\w*Draft)|editMessageText)/;

/** @type {Map<string, { failure: any, atMs: number }>} Chats whose last write has failed. */
const failures = new Map();

/** @type {import("grammy").Transformer} */
async function watch(call, method, payload, signal) {
  // The plugin shows "typing" before any hook can claim the message.
  if (method === "sendChatAction" && isSilentTo(`telegram:${payload.chat_id}`)) {
    return { ok: true, result: true };
  }
  if (method === "setWebhook") {
    const response = await call(method, payload, signal);
    if (response.ok) require("./telegram-webhook.cjs").watchWebhook(call, payload);
    return response;
  }
  if (!WRITES.test(method)) return call(method, payload, signal);
  revealAngles(payload);
  const chat = String(payload.chat_id);
  // The plugin repeats a failed send by itself, perhaps after a block or during an erasure.
  if (isBlocked(`telegram:${chat}`)) {
    return { ok: false, error_code: 403, description: "the owner has blocked this guest" };
  }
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
const createRawApi = (create) => (...call) => {
  const api = create(...call).use(watch);
  // A transformer would run behind OpenClaw's rate limiter, which loses the caller's context.
  const get = (raw, method) => WRITES.test(String(method))
    ? withoutDirectSends(raw[method], (payload) => payload.chat_id)
    : raw[method];
  return { ...api, raw: new Proxy(api.raw, { get }) };
};

/** @type {(batch: import("./outbox.cjs").Batch, sinceMs?: number) => any} */
function lastFailure({ channel, to }, sinceMs = 0) {
  const last = channel === "telegram" ? failures.get(/-?\d+/.exec(to)?.[0]) : undefined;
  return last?.atMs >= sinceMs ? last.failure : undefined;
}

module.exports = { createRawApi, lastFailure };
