// Stands in for the model, Telegram and a notifier's target, for the bot of examples/support.
//
// The model calls the tool that fits a guest's words, and repeats the tool's first line. It repeats an interrupted call.
// GET /write?from=ID&text=TEXT[&file=KIND] writes to the bot, and /texts lists all that chats and the notifier have got.
// After /hang, the model once gives no answer to a tool's result.
// After /mute, it has no words for the outcome of a refund.
// /vectors?state=down|other|up breaks the model for embeddings after three more calls, replaces it, or mends it.
// With /vectors?state=fussy, that model refuses long and rude texts.
// /shop is a server with the library of MCP in the folder of the first argument, and /calls lists the calls of its tools.
// That server gives no result between /stall and /resume. After /cut, it loses one answer, and fails the repeat.
import { createServer } from "node:http";

import { makeFile, newPhoto } from "../../gateways/contract/files.mjs";
import { Shop } from "../../gateways/contract/shop.mjs";
import { readParameters } from "../gateways/bot-parameters.mjs";
import { EmbeddingModel } from "../gateways/embedding-service.mjs";
import { sendReply } from "../gateways/model-service.mjs";
import { TelegramBot, readPath } from "../gateways/telegram-service.mjs";

const FILES = {
  "photo.png": makeFile({ kind: "photo" }, newPhoto()).data,
  "page.html": Buffer.from("<script>alert(1)</script>"),
};
const REFUND_NOTE = "<img src=x> pay \u202e05\u202c €\u200b";
const shop = Object.assign(new Shop(), { library: process.argv[2] });
const bot = new TelegramBot();
const embedder = new EmbeddingModel();
/** @type {string[]} */
const texts = [];
let hangs = false;
let isMute = false;
let resume = () => {};
bot.on("text", (chat, text) => texts.push(`${chat}: ${text}`));

/** @type {(message: any) => string} */
const textOf = ({ content }) => (Array.isArray(content) ? content.map((it) => it.text).join("") : content ?? "");

/** @type {(messages: any[]) => Record<string, any> | undefined} */
function replyTo(messages) {
  const all = messages.filter((it) => it.role !== "user" || !textOf(it).startsWith("<<<BEGIN_OPENCLAW"));
  const turn = all.slice(all.findLastIndex((it) => it.role === "assistant" && !it.tool_calls) + 1);
  const asked = turn.filter((it) => it.role === "user").map(textOf).join(" ");
  if (turn.at(-1).role === "tool") {
    if (!hangs) return { content: textOf(turn.at(-1)).split("\n")[0] };
    hangs = false;
    return void texts.push("hangs");
  }
  if (textOf(messages[0]).includes("Say nothing")) return { content: "No idea." };
  const [, outcome] = /your call of the tool refund \(request \w+, with .*?\) (was \w+|has expired)/.exec(asked) ?? [];
  if (outcome && isMute) return { content: "" };
  if (outcome) return { content: `Your refund ${outcome}` };
  const [, seats] = /Refund (\d+)/.exec(asked) ?? [];
  if (seats) return { tool: { name: "bot__refund", arguments: { seats: Number(seats), note: REFUND_NOTE } } };
  const [, query] = /What does (.*?) cost/.exec(asked) ?? [];
  if (query) return { tool: { name: "search_knowledge", arguments: { query } } };
  if (asked.includes("My tables")) return { tool: { name: "bot__my_bookings", arguments: {} } };
  if (asked.includes("A table")) return { tool: { name: "bot__book", arguments: { time: "19:00", seats: 2 } } };
  if (asked.includes("to a person")) return { tool: { name: "call_person", arguments: { reason: "A wedding" } } };
  return { content: /Repeat (\w+)/.exec(asked)?.[1] ?? "Good day!" };
}

/** @type {(parameters: Record<string, string>) => void} */
function write({ from, text, file }) {
  const { message } = /** @type {any} */ (bot.write(Number(from), file ? undefined : text).update);
  const stored = { file_id: file, file_unique_id: file, file_name: file, width: 64, height: 64 };
  if (file === "photo.png") Object.assign(message, { caption: text, photo: [stored] });
  else if (file) Object.assign(message, { caption: text, document: { ...stored, mime_type: "text/html" } });
}

createServer(async (request, response) => {
  if (request.url.startsWith("/shop")) return shop.serve(request, response);
  const parameters = await readParameters(request);
  const path = request.url.split("?")[0];
  if (path.startsWith("/file/")) return response.end(FILES[path.split("/").at(-1)]);
  const { method } = readPath(path);
  if (method) return bot.answer(method, parameters, response);
  if (path.endsWith("/completions")) {
    const reply = replyTo(parameters.messages);
    return reply && sendReply(parameters, reply, response);
  }
  if (path.endsWith("/embeddings")) return embedder.answer(request, parameters, response);
  if (path === "/calls") return response.end(JSON.stringify(shop.calls));
  if (path === "/stall") shop.working = new Promise((resolve) => (resume = resolve));
  if (path === "/resume") resume();
  if (path === "/cut") shop.faults.push("cut", "repeat");
  isMute ||= path === "/mute";
  if (path === "/vectors") embedder.enter(parameters.state);
  if (path === "/write") write(parameters);
  if (path === "/notify" && parameters.notes) texts.push(`notifier: ${parameters.text}`);
  hangs ||= path === "/hang";
  return response.end(["texts", ...texts, ""].join("\n"));
}).listen(8086, "10.87.0.254");
