// Stands in for Telegram's Bot API. A bot's token ends with the name of its channel.
//
// Like the real service, the stand-in forgets an update for good once a poll names a higher offset
// or a webhook answers 2xx. A new poll ends the previous poll with 409.
import { setTimeout as sleep } from "node:timers/promises";

import { acknowledge, inOrder, post, report } from "./wire.mjs";

/**
 * @typedef {import("./wire.mjs").Message} Message
 * @typedef {{number: number, update: {update_id: number}, delivered?: number}} Pending
 * @typedef {{channel: string, lastUpdate: number, pending: Set<Pending>, isRevoked?: boolean,
 *   webhook?: {url: string, secret_token?: string}, endPoll?: (cause: string) => void}} Bot
 * @typedef {{ok: boolean, result?: unknown, error_code?: number, description?: string}} Result
 */

const WEBHOOK_TIMEOUT_MS = 60_000;
/** Pauses before the attempts of a webhook. Telegram does not publish its own schedule. */
const WEBHOOK_PAUSES_S = [0, 1, 2, 4, 8, 16, 32, 60, 60, 60, 60, 60, 60];
const SINGLE_ATTEMPT_TIMEOUT_MS = 10_000;
const ACCOUNT = { id: 1000, is_bot: true, first_name: "Shop", username: "shop_bot" };

/** @type {Map<string, Bot>} */
const bots = new Map();
/** @type {number} */
let lastMessage = 0;

/** @type {(result: unknown) => Result} */
const success = (result) => ({ ok: true, result });
/** @type {(cause: string) => Result} */
const conflict = (cause) => ({ ok: false, error_code: 409, description: `Conflict: ${cause}` });

/** @type {(channel: string) => Bot} */
function botOf(channel) {
  if (!bots.has(channel)) bots.set(channel, { channel, lastUpdate: 0, pending: new Set() });
  return bots.get(channel);
}

/** @type {(from: object, customer: number, text: string) => object} */
function chatMessage(from, customer, text) {
  lastMessage += 1;
  const chat = { id: customer, type: "private", first_name: "Ada" };
  return { message_id: lastMessage, date: Math.floor(Date.now() / 1000), chat, from, text };
}

/** @type {(bot: Bot, message: Message) => Pending} */
function enqueue(bot, { customer, number, text }) {
  bot.lastUpdate += 1;
  const message = chatMessage({ id: customer, is_bot: false, first_name: "Ada" }, customer, text);
  const pending = { number, update: { update_id: bot.lastUpdate, message } };
  bot.pending.add(pending);
  return pending;
}

/**
 * Posts an update after each pause, until the answer is 2xx.
 * @type {(bot: Bot, pending: Pending, pausesS: number[], timeoutMs: number) => Promise<void>}
 */
async function push(bot, pending, pausesS, timeoutMs) {
  const { number, update } = pending;
  for (const pause of pausesS) {
    await sleep(pause * 1000);
    while (!bot.webhook) await sleep(100);
    if (!bot.pending.has(pending)) return;
    const { url, secret_token: secret } = bot.webhook;
    const headers = secret ? { "x-telegram-bot-api-secret-token": secret } : {};
    const { status, began } = await post(number, new URL(url).pathname, headers, update, timeoutMs);
    if (status >= 200 && status < 300) {
      bot.pending.delete(pending);
      return acknowledge(number, began);
    }
  }
  giveUp(bot, pending);
}

/** @type {(bot: Bot, pending: Pending) => void} */
function giveUp(bot, pending) {
  bot.pending.delete(pending);
  report("given up", { number: pending.number });
}

/**
 * Sends a message as Telegram does.
 * @type {(message: Message) => void}
 */
export function sendUpdate(message) {
  const bot = botOf(message.channel);
  const pending = enqueue(bot, message);
  if (message.channel.startsWith("polling")) bot.endPoll?.("update");
  else inOrder(message, () => push(bot, pending, WEBHOOK_PAUSES_S, WEBHOOK_TIMEOUT_MS));
}

/**
 * Posts a message in Telegram's format, but only once.
 * @type {(message: Message) => Promise<void>}
 */
export function sendOnce(message) {
  const bot = botOf(message.channel);
  return push(bot, enqueue(bot, message), [0], SINGLE_ATTEMPT_TIMEOUT_MS);
}

/**
 * Refuses the token of a bot from now on.
 * @type {(channel: string) => void}
 */
export function revoke(channel) {
  botOf(channel).isRevoked = true;
  botOf(channel).endPoll?.("revoked");
}

/** @type {(bot: Bot, parameters: Record<string, number>) => Promise<Result>} */
async function getUpdates(bot, { offset = 0, limit = 100, timeout = 0 }) {
  if (bot.webhook) return conflict("can't use getUpdates method while webhook is active");
  // A negative offset counts from the end of the queue.
  const first = offset < 0 ? bot.lastUpdate + 1 + offset : offset;
  for (const pending of bot.pending) {
    if (pending.update.update_id >= first) break;
    bot.pending.delete(pending);
    acknowledge(pending.number, pending.delivered ?? performance.now());
  }
  bot.endPoll?.("rival");
  if (bot.pending.size === 0) {
    const ended = new Promise((resolve) => (bot.endPoll = resolve));
    const cause = await Promise.race([ended, sleep(timeout * 1000)]);
    if (cause === "rival") return conflict("terminated by other getUpdates request");
  }
  const batch = [...bot.pending].slice(0, limit);
  for (const pending of batch) pending.delivered = performance.now();
  return success(batch.map(({ update }) => update));
}

/** @type {(bot: Bot, method: string, parameters: any) => Result | Promise<Result>} */
function call(bot, method, parameters) {
  const { channel } = bot;
  const customer = Number(parameters.chat_id);
  if (bot.isRevoked) return { ok: false, error_code: 401, description: "Unauthorized" };
  switch (method) {
    case "getUpdates":
      return getUpdates(bot, parameters);
    case "getMe":
      return success(ACCOUNT);
    case "getChat":
      return success({ id: customer, type: "private" });
    case "getWebhookInfo":
      return success({ url: bot.webhook?.url ?? "", pending_update_count: bot.pending.size });
    case "setWebhook":
    case "deleteWebhook":
      report(method, { channel });
      bot.webhook = parameters.url ? parameters : undefined;
      if (parameters.drop_pending_updates) bot.pending.forEach((pending) => giveUp(bot, pending));
      return success(true);
    case "sendMessage":
    case "editMessageText":
      report("text", { channel, customer, text: parameters.text });
      return success(chatMessage(ACCOUNT, customer, parameters.text));
    default:
      return success(true);
  }
}

/** @type {import("./wire.mjs").Handler} */
export async function answerBot(path, parameters, response) {
  const [, channel, method] = /^\/bot\d+:(\w+)\/(\w+)/.exec(decodeURIComponent(path));
  const result = await call(botOf(channel), method, parameters);
  response.writeHead(result.error_code ?? 200, { "content-type": "application/json" });
  response.end(JSON.stringify(result));
}
