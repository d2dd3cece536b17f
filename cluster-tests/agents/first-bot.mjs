// Stands in for a provider of models and for Telegram, for the tests of `setup`.
//
// The model greets with the name in its persona, and recalls a guest's name. Below /public, the
// list of models needs no key. GET /write?from=ID&text=TEXT sends the bot a message, and /texts lists its replies.
// After /tools?refused=yes, the model takes the one tool of a trial call, but not those of a gateway.
// Port 443 plays api.openai.com, and alone has the Responses API. /account?name=NAME changes the key's account.
// Without IDENTITY.pem, port 443 stays free, and PORT has the Responses API.
// Usage: node first-bot.mjs HOST PORT KEY TOKEN [IDENTITY.pem]
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createTlsServer } from "node:https";

import { readParameters } from "../gateways/bot-parameters.mjs";
import { sendReply } from "../gateways/model-service.mjs";
import { refusalOf, sendResponse } from "../gateways/openai-service.mjs";
import { TelegramBot, readPath } from "../gateways/telegram-service.mjs";

const [host, port, key, token, identityFile] = process.argv.slice(2);
const MODELS = [
  { id: "gpt-4.1", shutdown_date: "2027-01-14" },
  { id: "gpt-6.1-terra", shutdown_date: null },
  { id: "llama" },
];
let account = "first";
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

/** @type {(request: any) => Parameters<typeof sendResponse>[1]} */
function respondTo({ instructions, input }) {
  const last = input.at(-1);
  if (last.type === "function_call_output") return { content: `I see ${last.output}` };
  if (JSON.stringify(last).includes("Look around")) return { tool: { name: "list_dir", arguments: { path: "." } } };
  return { content: replyTo([{ role: "system", content: instructions }, ...input]) };
}

/** @type {(request: import("node:http").IncomingMessage, response: import("node:http").ServerResponse) => Promise<unknown>} */
async function serve(request, response) {
  const parameters = await readParameters(request);
  /** @type {(status: number, body: unknown) => unknown} */
  const send = (status, body) =>
    response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
  const path = request.url.split("?")[0];
  if (path === "/write") return send(200, bot.write(Number(parameters.from), parameters.text));
  if (path === "/texts") return send(200, texts);
  if (path === "/tools") return send(200, (refusesTools = Boolean(parameters.refused)));
  if (path === "/account") return send(200, (account = parameters.name));
  const { id, secret, method } = readPath(path);
  if (method && `${id}:${secret}` === token) return bot.answer(method, parameters, response);
  if (method) return send(401, { ok: false, error_code: 401, description: "Unauthorized" });
  const given = request.headers["x-api-key"] ?? request.headers.authorization?.replace("Bearer ", "");
  if (given !== key && path !== "/public/models") return send(401, { error: { message: `Incorrect key ${given}` } });
  if (path.endsWith("/models")) return send(200, { data: MODELS });
  const refusal = refusalOf(parameters, account);
  if (refusal) return send(refusal.status, { error: refusal.error });
  if (!MODELS.some((it) => it.id === parameters.model)) return send(404, { error: { message: "No such model" } });
  if (refusesTools && parameters.tools?.length > 1) return send(400, { error: { message: "too many tools" } });
  if (!path.endsWith("/responses")) return sendReply(parameters, { content: replyTo(parameters.messages) }, response);
  const hasResponses = !identityFile || request.headers.host === "api.openai.com";
  if (!hasResponses) return send(404, { error: { message: "No such path" } });
  return sendResponse(parameters, respondTo(parameters), account, response);
}

if (identityFile) {
  const identity = readFileSync(identityFile);
  createTlsServer({ key: identity, cert: identity }, serve).listen(443, host);
}
createServer(serve).listen(Number(port), host);
