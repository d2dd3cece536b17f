// Stands in for Telegram's Bot API with one customer for each bot, and for the door of WhatsApp's servers.
//
// Usage: node chat-services.mjs HOST PORT CERTIFICATE NODE...
//
//   POST /customer     sends the body to the bot, and answers with the bot's reply
//   POST /customer/ID  the same for another bot than 1000, and a webhook is repeated only after 503 or a late failure
//   POST /outage       Telegram fails until POST /recovery
//   GET  /dials        answers with the number of WebSockets that WhatsApp clients have opened
//
// Telegram knows every token that ends in "good". It posts each update to the webhook until one of
// the NODEs answers 200, as it would with a name that has several addresses. Other bots than
// 1000 may also poll for their updates.
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { request as post } from "node:https";
import { text as readText } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

import { readParameters } from "./bot-parameters.mjs";

const [host, port, certificate, ...nodes] = process.argv.slice(2);
const ca = readFileSync(certificate);
const PATIENCE_MS = 240_000;
// Many bots on one machine may have to take turns. Telegram itself retains an update for a day.
const CROWD_PATIENCE_MS = 1_800_000;
// Telegram repeats every webhook that fails. An earlier failure stays final here, so that a faulty wake shows.
const CROWD_DELAY_MS = 30_000;

const CUSTOMER = { id: 4711, is_bot: false, first_name: "Ada" };
const CHAT = { id: CUSTOMER.id, type: "private", first_name: CUSTOMER.first_name };
const BOT = { id: 1000, is_bot: true, first_name: "Shop", username: "shop_bot" };

const bots = new Map();
let lastId = 0;
let dials = 0;
let isDown = false;

function botOf(id) {
  if (!bots.has(id)) bots.set(id, { id: Number(id), received: [], updates: [], webhook: { url: "" } });
  return bots.get(id);
}

function message(from, text) {
  lastId += 1;
  return { message_id: lastId, date: Math.floor(Date.now() / 1000), chat: CHAT, from, text };
}

// Posts an update through one node, and returns the status of the answer; 0 without an answer.
function deliver({ webhook }, update, node, timeoutMs) {
  const { hostname, port, pathname } = new URL(webhook.url);
  const headers = { "content-type": "application/json", "x-telegram-bot-api-secret-token": webhook.secret_token };
  const signal = AbortSignal.timeout(timeoutMs);
  const options = { host: node, servername: hostname, port, path: pathname, method: "POST", headers, ca, signal };
  return new Promise((resolve) => {
    const request = post(options, (response) => resolve(response.resume().statusCode));
    request.on("error", () => resolve(0)).end(JSON.stringify(update));
  });
}

// Sends a message of the customer, and returns the bot's message that repeats the text or asks for a
// pairing. A gateway that was killed may first answer an earlier message again.
async function ask(bot, text, attemptsMax) {
  const { received } = bot;
  const seen = received.length;
  const sent = message(CUSTOMER, text);
  const update = { update_id: sent.message_id, message: sent };
  const end = Date.now() + (attemptsMax === 1 ? CROWD_PATIENCE_MS : PATIENCE_MS);
  const timeoutMs = attemptsMax === 1 ? CROWD_PATIENCE_MS : 15_000;
  let isDelivered = attemptsMax === 1 && bot.webhook.url === "";
  if (isDelivered) bot.updates.push(update);
  bot.endPoll?.();
  let refusals = 0;
  for (let attempt = 0; Date.now() < end && (isDelivered || refusals < attemptsMax); attempt += 1) {
    if (!isDelivered && bot.webhook.url !== "") {
      const postedAt = Date.now();
      const status = await deliver(bot, update, nodes[attempt % nodes.length], timeoutMs);
      isDelivered = status === 200;
      const hasWaitedInCrowd = status >= 500 && Date.now() - postedAt > CROWD_DELAY_MS;
      // With 503, the node asks for another attempt because the agent still waits for its wake.
      if (status !== 503 && !hasWaitedInCrowd) refusals += 1;
    }
    const reply = received.slice(seen).find((it) => it.includes(text) || it.includes("Pairing code"));
    if (reply) return reply;
    await sleep(100);
  }
  return isDelivered ? `(no reply; the bot said: ${received.slice(seen)})` : "(the bot accepts no update)";
}

// Returns the updates that a bot has not confirmed, and waits for one if there are none.
async function poll(bot, { offset = 0, timeout = 0 }) {
  bot.updates = bot.updates.filter((update) => update.update_id >= offset);
  if (bot.updates.length === 0) {
    await Promise.race([sleep(timeout * 1000), new Promise((resolve) => (bot.endPoll = resolve))]);
  }
  return bot.updates;
}

function call(bot, method, parameters) {
  switch (method) {
    case "getUpdates":
      return poll(bot, parameters);
    case "getMe":
      return { ...BOT, id: bot.id };
    case "setWebhook":
    case "deleteWebhook":
      bot.webhook = { url: "", ...parameters };
      if (parameters.drop_pending_updates) bot.updates = [];
      return true;
    case "getWebhookInfo":
      return { url: bot.webhook.url, has_custom_certificate: false, pending_update_count: 0 };
    case "getChat":
      return CHAT;
    case "sendMessage":
      bot.received.push(parameters.text);
      return message(BOT, parameters.text);
    default:
      return true;
  }
}

// Returns the status and the body of the answer to a request.
async function answer(request) {
  const { url } = request;
  const body = url.startsWith("/bot") ? "" : await readText(request).catch(() => "");
  if (url === "/customer") return [200, await ask(botOf(String(BOT.id)), body, Infinity)];
  if (url.startsWith("/customer/")) return [200, await ask(botOf(url.split("/")[2]), body, 1)];
  if (url === "/dials") return [200, String(dials)];
  if (url === "/outage" || url === "/recovery") {
    isDown = url === "/outage";
    return [200, ""];
  }
  const [, token = "", method] = /^\/bot([^/]+)\/(\w+)/.exec(url) ?? [];
  const refusal = (code, description) => [code, JSON.stringify({ ok: false, error_code: code, description })];
  const parameters = await readParameters(request).catch(() => undefined);
  console.log(new Date().toISOString(), method, method === "sendMessage" ? JSON.stringify(parameters) : "");
  if (isDown) return refusal(502, "Bad Gateway");
  if (!token.endsWith("good")) return refusal(401, "Unauthorized");
  if (!parameters) return refusal(400, "Bad Request");
  return [200, JSON.stringify({ ok: true, result: await call(botOf(token.split(":")[0]), method, parameters) })];
}

const server = createServer(async (request, response) => {
  const [status, body] = await answer(request);
  response.writeHead(status, { "content-type": "application/json" }).end(body);
});
server.on("upgrade", (_request, socket) => {
  dials += 1;
  socket.on("error", () => socket.destroy()).end("HTTP/1.1 503 Service Unavailable\r\n\r\n");
});
// A bot keeps its connection between two polls.
server.keepAliveTimeout = 75_000;
server.listen(Number(port), host);
