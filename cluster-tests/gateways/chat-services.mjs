// Serves the stand-in for Telegram with one customer for each bot, and counts knocks at the door of WhatsApp's servers.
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
import { readPath, TelegramBot } from "./telegram-service.mjs";

const [host, port, certificate, ...nodes] = process.argv.slice(2);
const ca = readFileSync(certificate);
const PATIENCE_MS = 240_000;
// Many bots on one machine may have to take turns. Telegram itself retains an update for a day.
const CROWD_PATIENCE_MS = 1_800_000;
// Telegram repeats every webhook that fails. An earlier failure stays final here, so that a faulty wake shows.
const CROWD_DELAY_MS = 30_000;

const CUSTOMER = 4711;

const bots = new Map();
let dials = 0;

function botOf(id) {
  if (!bots.has(id)) {
    const bot = Object.assign(new TelegramBot(Number(id)), { received: [] });
    bots.set(id, bot.on("text", (_customer, text) => bot.received.push(text)));
  }
  return bots.get(id);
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
  const pending = bot.write(CUSTOMER, text);
  const end = Date.now() + (attemptsMax === 1 ? CROWD_PATIENCE_MS : PATIENCE_MS);
  const timeoutMs = attemptsMax === 1 ? CROWD_PATIENCE_MS : 15_000;
  let isDelivered = attemptsMax === 1 && !bot.webhook;
  if (!isDelivered) bot.pending.delete(pending);
  let refusals = 0;
  for (let attempt = 0; Date.now() < end && (isDelivered || refusals < attemptsMax); attempt += 1) {
    if (!isDelivered && bot.webhook) {
      const postedAt = Date.now();
      const status = await deliver(bot, pending.update, nodes[attempt % nodes.length], timeoutMs);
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

// Returns the answer to a request of the test.
async function answerTest(url, body) {
  if (url === "/customer") return ask(botOf("1000"), body, Infinity);
  if (url.startsWith("/customer/")) return ask(botOf(url.split("/")[2]), body, 1);
  if (url === "/outage") bots.forEach((bot) => bot.troubles.set("502"));
  if (url === "/recovery") bots.forEach((bot) => bot.troubles.set());
  return url === "/dials" ? String(dials) : "";
}

const stranger = new TelegramBot();
stranger.revoke();

async function answer(request, response) {
  if (!request.url.startsWith("/bot")) return response.end(await answerTest(request.url, await readText(request)));
  const { id, secret, method } = readPath(request.url);
  const parameters = await readParameters(request);
  console.log(new Date().toISOString(), method, method === "sendMessage" ? JSON.stringify(parameters) : "");
  return (secret?.endsWith("good") ? botOf(id) : stranger).answer(method, parameters, response);
}

const server = createServer((request, response) => answer(request, response).catch(() => response.destroy()));
server.on("upgrade", (_request, socket) => {
  dials += 1;
  socket.on("error", () => socket.destroy()).end("HTTP/1.1 503 Service Unavailable\r\n\r\n");
});
// A bot keeps its connection between two polls.
server.keepAliveTimeout = 75_000;
server.listen(Number(port), host);
