// Stands in for the model, Telegram and the plain API that the stored cluster of release 0.5.0 calls.
//
// The model repeats each word like TEA11 that its prompt has. GET /write?from=ID&text=TEXT sends the bot a message,
// and /texts lists its replies. The plain API answers with the credentials that it got.
import { createServer } from "node:http";

import { readParameters } from "../gateways/bot-parameters.mjs";
import { sendReply } from "../gateways/model-service.mjs";
import { TelegramBot, readPath } from "../gateways/telegram-service.mjs";

const HOST = "10.86.0.254";
const bot = new TelegramBot();
/** @type {string[]} */
const texts = [];
bot.on("text", (chat, text) => texts.push(`${chat}: ${text}`));

createServer((request, response) => response.end(atob(request.headers.authorization.split(" ")[1]))).listen(8097, HOST);
createServer(async (request, response) => {
  const parameters = await readParameters(request);
  const path = request.url.split("?")[0];
  if (path === "/write") return response.end(JSON.stringify(bot.write(Number(parameters.from), parameters.text)));
  if (path === "/texts") return response.end(JSON.stringify(texts));
  const { method } = readPath(path);
  if (method) return bot.answer(method, parameters, response);
  if (request.headers.authorization !== "Bearer model-key") return response.writeHead(401).end();
  const words = new Set(JSON.stringify(parameters).match(/(PERSONA|SKILL|TEA)\d+/g));
  return sendReply(parameters, { content: ["new", ...words].join(" ").toLowerCase() }, response);
}).listen(8098, HOST);
