// Stands in for a provider of models and for Telegram, for the tests of `setup`.
//
// The model greets with the name in its persona, and recalls a guest's name. Below /public, the
// list of models needs no key. GET /write?from=ID&text=TEXT sends the bot a message, and /texts lists its replies.
// After /tools?refused=yes, the model takes the one tool of a trial call, but not those of a gateway.
// Usage: node first-bot.mjs HOST PORT KEY TOKEN
import { createServer } from "node:http";

import { readParameters } from "../gateways/bot-parameters.mjs";
import { sendReply } from "../gateways/model-service.mjs";
import { TelegramBot, readPath } from "../gateways/telegram-service.mjs";

const [host, port, key, token] = process.argv.slice(2);
const MODELS = ["gpt-5", "gpt-5-mini"];
let refusesTools = false;
const bot = new TelegramBot();
/** @type {string[]} */
const texts = [];
bot.on("text", (chat, text) => texts.push(`${chat}: ${text}`));

/** @type {(messages: {role: string, content: unknown}[]) => string} */
function replyTo(messages) {
  const name = /You are (\w+), the/.exec(JSON.stringify(messages))?.[1];
  const said = JSON.stringify(messages.filter(({ role }) => role === "user"));
  if (said.includes("What is my name?")) return `Your name is ${/My name is (\w+)/.exec(said)?.[1]}.`;
  return `Hello, I am ${name}.`;
}

createServer(async (request, response) => {
  const parameters = await readParameters(request);
  /** @type {(status: number, body: unknown) => unknown} */
  const send = (status, body) =>
    response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
  const path = request.url.split("?")[0];
  if (path === "/write") return send(200, bot.write(Number(parameters.from), parameters.text));
  if (path === "/texts") return send(200, texts);
  if (path === "/tools") return send(200, (refusesTools = Boolean(parameters.refused)));
  const { id, secret, method } = readPath(path);
  if (method && `${id}:${secret}` === token) return bot.answer(method, parameters, response);
  if (method) return send(401, { ok: false, error_code: 401, description: "Unauthorized" });
  const given = request.headers["x-api-key"] ?? request.headers.authorization?.replace("Bearer ", "");
  if (given !== key && path !== "/public/models") return send(401, { error: { message: `Incorrect key ${given}` } });
  if (path.endsWith("/models")) return send(200, { data: MODELS.map((name) => ({ id: name })) });
  if (!MODELS.includes(parameters.model)) return send(404, { error: { message: "No such model" } });
  if (refusesTools && parameters.tools?.length > 1) return send(400, { error: { message: "too many tools" } });
  return sendReply(parameters, { content: replyTo(parameters.messages) }, response);
}).listen(Number(port), host);
