// The customers on Telegram, and Telegram's webhooks. A bot's token ends with the name of its channel.
import { createHash } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

import { newPhoto } from "../../../gateways/contract/files.mjs";
import { readPath, TelegramBot } from "../../gateways/telegram-service.mjs";
import { acknowledge, inOrder, post, report, settings } from "./wire.mjs";

/**
 * @typedef {import("./wire.mjs").Message} Message
 * @typedef {import("../../gateways/telegram-service.mjs").Pending} Pending
 */

const WEBHOOK_TIMEOUT_MS = 60_000;
/** Pauses before the attempts of a webhook. Telegram does not publish its own schedule. */
const WEBHOOK_PAUSES_S = [0, 1, 2, 4, 8, 16, 32, 60, 60, 60, 60, 60, 60];
const SINGLE_ATTEMPT_TIMEOUT_MS = 10_000;

/** @type {Map<string, TelegramBot>} */
const bots = new Map();
/** @type {Map<string, string>} The texts of the files that customers have sent. */
const files = new Map();

/** @type {(channel: string) => TelegramBot} */
export function botOf(channel) {
  if (bots.has(channel)) return bots.get(channel);
  const bot = new TelegramBot()
    .on("text", (customer, text) => report("text", { channel, customer, text }))
    .on("file", (customer, name, data) => report("file", { customer, name, sha256: createHash("sha256").update(data).digest("hex") }))
    .on("refused", (customer) => report("refused", { channel, customer }))
    .on("confirmed", ({ number, delivered }) => acknowledge(number, delivered ?? performance.now()))
    .on("dropped", ({ number }) => report("given up", { number }))
    .on("menu", (commands) => commands.length > 0 && report("breach", { breach: "a chat offers commands" }))
    .on("webhook", (method) => queueMicrotask(() => report(method, { channel, address: bot.address })));
  bot.resolved = settings.resolved;
  bots.set(channel, bot);
  return bot;
}

/**
 * Posts an update after each pause, until the answer is 2xx.
 * @type {(bot: TelegramBot, pending: Pending, pausesS: number[], timeoutMs: number) => Promise<void>}
 */
async function push(bot, pending, pausesS, timeoutMs) {
  const { number, update } = pending;
  for (const pause of pausesS) {
    await sleep(pause * 1000);
    while (!bot.webhook && bot.pending.has(pending)) await sleep(100);
    if (!bot.pending.has(pending)) return;
    const { url, secret_token: secret } = bot.webhook;
    const headers = secret ? { "x-telegram-bot-api-secret-token": secret } : {};
    const { status, began } = await post(number, new URL(url).pathname, headers, update, timeoutMs);
    if (status >= 200 && status < 300) {
      bot.pending.delete(pending);
      return acknowledge(number, began);
    }
  }
  bot.drop(pending);
}

/** @type {import("./wire.mjs").Service} */
export const telegram = {
  send(message) {
    const { channel, customer, number, text, blocks, group } = message;
    const bot = botOf(channel);
    const pending = Object.assign(bot.write(customer, text), { number });
    if (text.endsWith(" photo")) {
      const photo = [{ file_id: `${number}.png`, file_unique_id: String(number), width: 64, height: 64 }];
      Object.assign(pending.update.message, { text: undefined, caption: text, photo });
    }
    if (message.file) {
      const document = { file_id: `${number}.csv`, file_unique_id: String(number), file_name: "expenses.csv" };
      files.set(document.file_id, message.file);
      Object.assign(pending.update.message, { text: undefined, caption: text, document });
    }
    if (group) {
      // In a group, nanobot answers only a message that is meant for the bot.
      const reply = { message_id: 1, date: 1, chat: { id: group, type: "group" }, from: { id: 1000, is_bot: true, first_name: "Bot" }, text: "Hello" };
      Object.assign(pending.update.message, { chat: reply.chat, reply_to_message: reply });
    }
    if (blocks) bot.blockedBy.add(customer);
    if (channel === "stored") push(bot, pending, [0], SINGLE_ATTEMPT_TIMEOUT_MS);
    if (channel === "webhook" || settings.hasWebhooks || settings.withWebhooks?.includes(channel)) {
      inOrder(message, () => push(bot, pending, WEBHOOK_PAUSES_S, WEBHOOK_TIMEOUT_MS));
    }
  },
  setTrouble: (channel, trouble) => botOf(channel).troubles.set(trouble),
};

/** @type {import("./wire.mjs").Handler} */
export async function answerBot(path, parameters, response) {
  if (path.startsWith("/file/")) return void response.end(files.get(path.split("/").at(-1)) ?? newPhoto());
  const { secret, method } = readPath(path);
  return botOf(secret).answer(method, parameters, response);
}
