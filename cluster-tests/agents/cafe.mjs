// Stands in for Telegram, for a model that tells the hours in its persona, and for a load balancer.
//
// GET /write?text=TEXT sends the bot a guest's message, and /texts lists what the guest has got.
// Port 8444 leads to the page of one host, which /point?host=NUMBER chooses.
// Usage: node cafe.mjs TOKEN GUEST_NAME
import { createServer } from "node:http";
import { connect, createServer as createTcpServer } from "node:net";
import { pipeline } from "node:stream";

import { readParameters } from "../gateways/bot-parameters.mjs";
import { sendReply } from "../gateways/model-service.mjs";
import { TelegramBot, readPath } from "../gateways/telegram-service.mjs";

const SWITCH = "10.87.0.254";
const GUEST = 4711;
const [token, guestName] = process.argv.slice(2);
const bot = new TelegramBot();
/** @type {string[]} */
const texts = [];
bot.on("text", (_, text) => texts.push(text));
/** @type {import("node:net").Socket[]} */
const connections = [];
let host = 1;

/** @type {(request: {messages: {role: string}[], tools?: {function: {name: string}}[]}) => object} */
function replyTo({ messages, tools = [] }) {
  const all = JSON.stringify(messages);
  if (all.includes("marzipan") && !messages.some(({ role }) => role === "assistant")) {
    const name = tools.some((it) => it.function.name === "read_file") ? "read_file" : "read";
    return { tool: { name, arguments: { path: "menu.md" } } };
  }
  const hour = [...all.matchAll(/The café opens at (\w+)/g)].at(-1)?.[1];
  return { content: `We open at **${hour}**. Today we have:\n\n- almond cake\n- plum tart` };
}

createServer(async (request, response) => {
  const parameters = await readParameters(request);
  const path = request.url.split("?")[0];
  const { id, secret, method } = readPath(path);
  if (`${id}:${secret}` === token) return bot.answer(method, parameters, response);
  if (method) {
    const refusal = { ok: false, error_code: 401, description: "Unauthorized" };
    return response.writeHead(401).end(JSON.stringify(refusal));
  }
  if (request.headers.authorization?.includes("mistyped")) return response.writeHead(401).end();
  if (parameters.messages) return sendReply(parameters, replyTo(parameters), response);
  if (path === "/write") {
    const { message } = bot.write(GUEST, parameters.text).update;
    message.from.first_name = message.chat.first_name = guestName;
  } else if (path === "/ban") {
    bot.blockedBy.add(GUEST);
  } else if (path === "/point") {
    host = Number(parameters.host);
    for (const socket of connections.splice(0)) socket.destroy();
  }
  return response.end(JSON.stringify(texts));
}).listen(8086, SWITCH);

createTcpServer((socket) => {
  connections.push(socket);
  pipeline(socket, connect(443, `10.87.0.${host}`), socket, () => {});
}).listen(8444, SWITCH);
