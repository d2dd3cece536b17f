// Stands in for the services that the stored clusters of releases 0.5.0 to 0.7.0 call.
//
// The model repeats each word like TEA11 that its prompt has, and calls a tool for the words of `CALLS`.
// GET /write?from=ID&text=TEXT sends the bot a message on Telegram, and /slack does so on Slack. /texts lists the bot's
// replies on all channels, the notifications, the calls of the shop, and the embedded texts. The plain API answers with the
// credentials that it got, and the provider below /picky refuses each request.
import { createHmac } from "node:crypto";
import { createServer } from "node:http";

import { readParameters } from "../gateways/bot-parameters.mjs";
import { sendReply } from "../gateways/model-service.mjs";
import { TelegramBot, readPath } from "../gateways/telegram-service.mjs";

/** @typedef {Record<string, any>} Table */

// The test has made the certificate of the node.
process.env.NODE_TLS_REJECT_UNAUTHORIZED = "0";
const HOST = "10.86.0.254";
const CALLS = { ASK1: "search_knowledge", BOOK1: "book" };
const bot = new TelegramBot();
/** @type {string[]} */
const texts = [];
bot.on("text", (chat, text) => texts.push(`${chat}: ${text}`));

/** @type {(key: string, text: string) => string} */
const sign = (key, text) => createHmac("sha256", key).update(text).digest("hex");

/** @type {(parameters: Table) => Promise<string>} Returns the status of the webhook. */
async function writeOnSlack({ from, text }) {
  const nowS = String(Math.floor(Date.now() / 1000));
  const event = { type: "message", channel: `D${from}`, user: `U${from}`, text, ts: `${nowS}.1` };
  const body = JSON.stringify({ type: "event_callback", event });
  const headers = { "x-slack-request-timestamp": nowS, "x-slack-signature": `v0=${sign("slack-secret", `v0:${nowS}:${body}`)}` };
  const sent = fetch("https://10.86.0.1:8443/a/kept/host/slack", { method: "POST", body, headers });
  return sent.then((it) => String(it.status), String);
}

/** @type {Record<string, (parameters: Table) => Table>} The services beside the model, by the key that each one demands. */
const SERVICES = {
  "Bearer meta-token"({ appsecret_proof, to, text, template }) {
    if (to && appsecret_proof === sign("meta-secret", "meta-token")) texts.push(`${to}: ${text?.body ?? template.name}`);
    return { messages: [{ id: `wamid.${texts.length}` }] };
  },
  "Bearer slack-token"({ channel, text }) {
    if (text) texts.push(`${channel}: ${text}`);
    return { ok: true, user_id: "UBOT" };
  },
  "Bearer shop-key"({ id, method, params }) {
    if (method === "tools/call") texts.push(`shop: ${JSON.stringify(params.arguments)}`);
    const results = {
      initialize: { protocolVersion: "2025-06-18", capabilities: { tools: {} }, serverInfo: { name: "shop", version: "1" } },
      "tools/list": { tools: [{ name: "book", description: "book", inputSchema: { type: "object", properties: { seats: { type: "integer" } } } }] },
      "tools/call": { content: [{ type: "text", text: "BOOKED1" }] },
    };
    return { jsonrpc: "2.0", id, result: results[method] ?? {} };
  },
};

/** @type {(request: Table) => import("../gateways/model-service.mjs").Reply} */
function replyTo(request) {
  const last = request.messages?.at(-1);
  const word = last?.role === "user" && Object.keys(CALLS).find((it) => JSON.stringify(last).includes(it));
  const tool = word && request.tools.find((it) => it.function.name.endsWith(CALLS[word])).function;
  if (tool) return { tool: { name: tool.name, arguments: Object.fromEntries((tool.parameters.required ?? []).map((it) => [it, "tea"])) } };
  const words = new Set(JSON.stringify(request).match(/(PERSONA|SKILL|TEA|PRICE|BOOKED)\d+/g));
  return { content: ["new", ...words].join(" ").toLowerCase() };
}

/** @type {(request: Table) => Table} Returns the vectors with which release 0.7.0 has indexed its knowledge. */
function embed({ input }) {
  const data = [input].flat().map((text, index) => {
    texts.push(`embedded: ${text}`);
    const topics = [/umbrella|regenschirm/i, /tea/i, /coffee/i].map((it) => Number(it.test(text)));
    return { index, embedding: [...topics, ...Array(5).fill(0.1)] };
  });
  return { data, usage: { prompt_tokens: 1, total_tokens: 1 } };
}

createServer((request, response) => response.end(atob(request.headers.authorization.split(" ")[1]))).listen(8097, HOST);
createServer(async (request, response) => {
  const parameters = await readParameters(request);
  const path = request.url.split("?")[0];
  if (path === "/write") return response.end(JSON.stringify(bot.write(Number(parameters.from), parameters.text)));
  if (path === "/slack") return response.end(await writeOnSlack(parameters));
  if (path === "/texts") return response.end(JSON.stringify(texts));
  const { method } = readPath(path);
  if (method) return bot.answer(method, parameters, response);
  const sendJson = (/** @type {number} */ status, /** @type {Table} */ body) =>
    response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
  if (path.startsWith("/picky/")) return sendJson(400, { error: { message: "PICKY1" } });
  const key = request.headers.authorization;
  if (key in SERVICES) return sendJson(200, SERVICES[key](parameters));
  if (key === "Bearer model-key" && path.endsWith("/embeddings")) return sendJson(200, embed(parameters));
  if (key === "Bearer model-key") return sendReply(parameters, replyTo(parameters), response);
  // Only a notifier calls without a key.
  if (key) return response.writeHead(401).end();
  texts.push(`notifier: ${JSON.stringify(parameters)}`);
  return response.end();
}).listen(8098, HOST);
