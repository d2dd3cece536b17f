// Stands in for Telegram's Bot API with one customer, and for the door of WhatsApp's servers.
//
// Usage: node chat-services.mjs HOST PORT CERTIFICATE NODE...
//
//   POST /customer     sends the body to the bot, and answers with the bot's reply
//   POST /outage       Telegram fails until POST /recovery
//   GET  /dials        answers with the number of WebSockets that WhatsApp clients have opened
//
// Telegram knows every token that ends in "good". It posts each update to the webhook until one of
// the NODEs answers 200, as it would with a name that has several addresses.
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { request as post } from "node:https";
import { text as readText } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const [host, port, certificate, ...nodes] = process.argv.slice(2);
const ca = readFileSync(certificate);
const PATIENCE_MS = 150_000;
const CUSTOMER = { id: 4711, is_bot: false, first_name: "Ada" };
const CHAT = { id: CUSTOMER.id, type: "private", first_name: CUSTOMER.first_name };
const BOT = { id: 1000, is_bot: true, first_name: "Shop", username: "shop_bot" };

const received = [];
let webhook = { url: "" };
let lastId = 0;
let dials = 0;
let isDown = false;

function message(from, text) {
  lastId += 1;
  return { message_id: lastId, date: Math.floor(Date.now() / 1000), chat: CHAT, from, text };
}

// Posts an update through one node, and returns whether the bot has accepted the update.
function deliver(update, node) {
  const { hostname, port, pathname } = new URL(webhook.url);
  const headers = { "content-type": "application/json", "x-telegram-bot-api-secret-token": webhook.secret_token };
  const signal = AbortSignal.timeout(15_000);
  const options = { host: node, servername: hostname, port, path: pathname, method: "POST", headers, ca, signal };
  return new Promise((resolve) => {
    const request = post(options, (response) => resolve(response.resume().statusCode === 200));
    request.on("error", () => resolve(false)).end(JSON.stringify(update));
  });
}

// Sends a message of the customer, and returns the bot's message that repeats the text or asks for a
// pairing. A gateway that was killed may first answer an earlier message again.
async function ask(text) {
  const seen = received.length;
  const sent = message(CUSTOMER, text);
  const update = { update_id: sent.message_id, message: sent };
  const end = Date.now() + PATIENCE_MS;
  let isDelivered = false;
  for (let attempt = 0; Date.now() < end; attempt += 1) {
    isDelivered ||= webhook.url !== "" && (await deliver(update, nodes[attempt % nodes.length]));
    const reply = received.slice(seen).find((it) => it.includes(text) || it.includes("Pairing code"));
    if (reply) return reply;
    await sleep(200);
  }
  return isDelivered ? `(no reply; the bot said: ${received.slice(seen)})` : "(the bot accepts no update)";
}

function call(method, parameters) {
  switch (method) {
    case "getMe":
      return BOT;
    case "setWebhook":
      webhook = parameters;
      return true;
    case "getWebhookInfo":
      return { url: webhook.url, has_custom_certificate: false, pending_update_count: 0 };
    case "getChat":
      return CHAT;
    case "sendMessage":
      received.push(parameters.text);
      return message(BOT, parameters.text);
    default:
      return true;
  }
}

// Returns the status and the body of the answer to a request.
async function answer(url, body) {
  if (url === "/customer") return [200, await ask(body)];
  if (url === "/dials") return [200, String(dials)];
  if (url === "/outage" || url === "/recovery") {
    isDown = url === "/outage";
    return [200, ""];
  }
  const [, token = "", method] = /^\/bot([^/]+)\/(\w+)/.exec(url) ?? [];
  const refusal = (code, description) => [code, JSON.stringify({ ok: false, error_code: code, description })];
  console.log(new Date().toISOString(), method, method === "sendMessage" ? body : "");
  if (isDown) return refusal(502, "Bad Gateway");
  if (!token.endsWith("good")) return refusal(401, "Unauthorized");
  const parameters = body.startsWith("{") ? JSON.parse(body) : {};
  return [200, JSON.stringify({ ok: true, result: call(method, parameters) })];
}

const server = createServer(async (request, response) => {
  const [status, body] = await answer(request.url, await readText(request).catch(() => ""));
  response.writeHead(status, { "content-type": "application/json" }).end(body);
});
server.on("upgrade", (_request, socket) => {
  dials += 1;
  socket.on("error", () => socket.destroy()).end("HTTP/1.1 503 Service Unavailable\r\n\r\n");
});
server.listen(Number(port), host);
