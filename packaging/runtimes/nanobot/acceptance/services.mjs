// Serves Telegram, a model and the node's `/home/sync` on one port of the loopback.
// Usage: node services.mjs IDENTITY.pem. Prints the port, and ends with its standard input.
//
// `POST /control` changes the services, and returns what they have seen. The model answers each
// new "Q1" with "A1".
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { TLSSocket } from "node:tls";

import { readParameters } from "../../../../cluster-tests/gateways/bot-parameters.mjs";
import { sendReply } from "../../../../cluster-tests/gateways/model-service.mjs";
import { callsOfEveryTool } from "../../../../cluster-tests/gateways/obedient-model.mjs";
import { readPath, TelegramBot } from "../../../../cluster-tests/gateways/telegram-service.mjs";

/** @typedef {import("node:http").ServerResponse} Response */

const identity = readFileSync(process.argv[2]);
const bot = new TelegramBot();
/** @type {{texts: string[], turns: string[], chats: Record<string, string[]>, menu?: object[], request?: object}} */
const seen = { texts: [], turns: [], chats: {} };
/** @type {("model" | "copy")[]} */
let held = [];
let isShareTiny = false;
bot.on("text", (customer, text) => {
  seen.texts.push(text);
  (seen.chats[customer] ??= []).push(text);
});
bot.on("menu", (commands) => (seen.menu = commands));

/** @type {(what: "model" | "copy") => Promise<void>} */
async function released(what) {
  while (held.includes(what)) await sleep(20);
}

/** @type {(request: any, response: Response) => Promise<void>} */
async function think(request, response) {
  const answered = request.messages.findLastIndex((it) => /^A\d/.test(it.content));
  const news = request.messages.slice(answered + 1);
  const asked = JSON.stringify(news.filter(({ role }) => role === "user"));
  const context = asked.includes("recall") ? JSON.stringify(request.messages) : asked;
  const questions = [...new Set(context.match(/Q\d+\b/g))];
  seen.turns.push(...questions);
  seen.request = request;
  if (asked.includes(", wait") && !asked.includes("call cron")) {
    // The turn of such a job ends only if the gateway cancels it.
    seen.turns.push("waiting");
    return;
  }
  await released("model");
  const status = /fail with (\d+)/.exec(asked)?.[1];
  if (status) {
    response.writeHead(Number(status)).end(JSON.stringify({ error: { message: "refused" } }));
    return;
  }
  const wish = /call (\w+) on ([\w./]+)/.exec(request.messages.at(-1).content);
  const calls = callsOfEveryTool(request, { sought: "my number", chat: "11" });
  if (wish) calls.push({ name: wish[1], arguments: { path: wish[2] } });
  const job = /call cron with (\{.*\})/.exec(request.messages.at(-1).content);
  if (job) calls.push({ name: "cron", arguments: JSON.parse(job[1]) });
  if (calls.length > 0) {
    sendReply(request, { tool: calls }, response);
    return;
  }
  const tool = { name: "list_dir", arguments: { path: "." } };
  const hasLooked = news.some(({ role }) => role === "tool");
  const looks = asked.includes("never finish") || (asked.includes("look first") && !hasLooked);
  const content = questions.join(" ").replaceAll("Q", "A") || "Nothing.";
  if (asked.includes("data:image/")) seen.turns.push("image");
  sendReply(request, looks ? { tool } : { content }, response);
}

/** @type {(order: any) => object} */
function control(order) {
  held = order.hold ?? held;
  isShareTiny = order.tiny_share ?? isShareTiny;
  if ("trouble" in order) bot.troubles.set(order.trouble);
  if (order.blocks) bot.blockedBy.add(order.customer);
  if (order.text) bot.write(order.customer, order.text);
  if (order.update) bot.enqueue(order.update);
  if (order.revoke) bot.revoke();
  return { ...seen, unacknowledged: bot.pending.size };
}

/** @type {(request: import("node:http").IncomingMessage, response: Response) => Promise<void>} */
async function serve(request, response) {
  const parameters = await readParameters(request);
  const { method } = readPath(request.url);
  if (method === "answerCallbackQuery") {
    const description = "Bad Request: query is too old";
    response.writeHead(400).end(JSON.stringify({ ok: false, error_code: 400, description }));
  } else if (method) {
    await bot.answer(method, parameters, response);
  } else if (request.url === "/control") {
    response.end(JSON.stringify(control(parameters)));
  } else if (request.url === "/v1/chat/completions") {
    await think(parameters, response);
  } else if (request.url === "/home/sync") {
    await released("copy");
    response.end(JSON.stringify({ copied: true }));
  } else if (request.url.startsWith("/budget/guest")) {
    response.end(JSON.stringify({ spent: isShareTiny && parameters.input > 0 }));
  } else if (request.url.includes("/whoami")) {
    response.writeHead(200, { "content-type": "application/json" });
    response.end(JSON.stringify({ user_id: "@bot:shop.test", device_id: "FOUND" }));
  } else {
    response.writeHead(401, { "content-type": "application/json" });
    response.end(JSON.stringify({ errcode: "M_UNKNOWN_TOKEN", error: "Unknown token" }));
  }
}

const server = createServer((request, response) => {
  serve(request, response).catch(() => response.destroy());
});
// nanobot knows only Telegram's real name, so this server is its proxy.
server.on("connect", (_request, socket) => {
  const options = { isServer: true, key: identity, cert: identity };
  socket.on("error", () => socket.destroy()).write("HTTP/1.1 200 OK\r\n\r\n");
  server.emit("connection", new TLSSocket(socket, options));
});
server.listen(0, "127.0.0.1", () => console.log(server.address().port));
process.stdin.resume().on("end", () => process.exit());
