// Plays the model of a scene. Unless the scene says otherwise, it answers each new "Q1" with "A1".
import { execFile } from "node:child_process";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { sendReply } from "../../cluster-tests/gateways/model-service.mjs";
import { callsOfEveryTool } from "../../cluster-tests/gateways/obedient-model.mjs";
import { sendResponse } from "../../cluster-tests/gateways/openai-service.mjs";
import { ACCOUNT, PROVIDERS } from "./providers.mjs";
import { ROOT } from "./settings.mjs";

/**
 * @typedef {import("./settings.mjs").Table} Table
 * @typedef {import("node:http").ServerResponse} Response
 *
 * @typedef {object} Behaviour the key `model` of a step
 * @property {string} [text]
 * @property {number} [status] of each call
 * @property {string} [error]
 * @property {string} [refuses] a text for which any request gets 400
 * @property {number} [context_tokens] larger requests get 400
 * @property {{name: string, arguments: object}} [calls] a tool to call before the answer
 * @property {string} [remark] a text beside that call
 * @property {string} [thinks] the reasoning before that call
 * @property {boolean} [never_ends]
 * @property {string} [insists] calls the tool until the turn has this text
 * @property {string} [hangs_at] a text in a new message
 * @property {string} [stalls_after] the text after which a stream has only signs of life
 * @property {number} [delay_s] before the answer
 * @property {string} [hears] the text of each voice note
 */

const CONTEXT = /<<<BEGIN_OPENCLAW_INTERNAL_CONTEXT>>>.*?<<<END_OPENCLAW_INTERNAL_CONTEXT>>>/g;
const ABOUT_TOOLS = /"(tool_calls|tool_use|function_call)"/;
const JSON_TYPE = { "content-type": "application/json" };
/** OpenAI's other transcribers end on 26 February 2027. */
const TRANSCRIBERS = ["whisper", "gpt-transcribe"];
/** Groq and OpenAI refuse `.oga`. */
const AUDIO_ENDINGS = /\.(ogg|mp3|m4a|wav)$/;

/** @type {(request: Table) => number} Estimates 4 bytes a token, without the syntax of JSON. */
export function tokensOf({ messages, input, system, instructions, tools = [] }) {
  const sizeOf = (it) => it instanceof Object
    ? Object.values(it).reduce((sum, inner) => sum + sizeOf(inner), 0) : (it?.length ?? 0);
  return Math.ceil(sizeOf([messages, input, system, instructions, JSON.stringify(tools)]) / 4);
}

/** @type {(request: Table) => Table[]} Returns the messages after the last answer. */
function presentTurn({ messages, input }) {
  const all = messages ?? input;
  const isAnswer = (it) => it.role === "assistant" && !ABOUT_TOOLS.test(JSON.stringify(it));
  return all.slice(all.findLastIndex(isAnswer) + 1);
}

/** @type {(request: Table, reply: Table, response: Response) => void} Anthropic's format. */
function sendMessage({ model, stream }, { content, tool }, response) {
  const block = tool
    ? { type: "tool_use", id: "toolu_1", name: tool.name, input: tool.arguments }
    : { type: "text", text: content };
  const usage = { input_tokens: 1, output_tokens: 1 };
  const message = { id: "msg_1", type: "message", role: "assistant", model, content: [], usage };
  const end = { stop_reason: tool ? "tool_use" : "end_turn" };
  if (!stream) {
    response.writeHead(200, JSON_TYPE).end(JSON.stringify({ ...message, ...end, content: [block] }));
    return;
  }
  const [empty, delta] = tool
    ? [{ input: {} }, { type: "input_json_delta", partial_json: JSON.stringify(tool.arguments) }]
    : [{ text: "" }, { type: "text_delta", text: content }];
  response.writeHead(200, { "content-type": "text/event-stream" }).end([
    { type: "message_start", message },
    { type: "content_block_start", index: 0, content_block: { ...block, ...empty } },
    { type: "content_block_delta", index: 0, delta },
    { type: "content_block_stop", index: 0 },
    { type: "message_delta", delta: end, usage },
    { type: "message_stop" },
  ].map((it) => `event: ${it.type}\ndata: ${JSON.stringify(it)}\n\n`).join(""));
}

/** @type {(content: string, response: Response) => void} OpenRouter sends such comments while it waits. */
function stall(content, response) {
  const choices = [{ index: 0, delta: { role: "assistant", content }, finish_reason: null }];
  response.writeHead(200, { "content-type": "text/event-stream" });
  response.write(`data: ${JSON.stringify({ id: "reply", object: "chat.completion.chunk", choices })}\n\n`);
  const timer = setInterval(() => response.write(": OPENROUTER PROCESSING\n\n"), 5000);
  response.on("close", () => clearInterval(timer));
}

/** @type {(recording: ArrayBuffer) => Promise<string>} */
async function askWhisper(recording) {
  const folder = process.env.FLEET_WHISPER;
  const words = [`${ROOT}/cluster-tests/agents/transcribe.py`, `${folder}/model`];
  const run = promisify(execFile)(`${folder}/bin/python`, words);
  run.child.stdin.end(Buffer.from(recording));
  return (await run).stdout;
}

export class Model {
  /** @type {Behaviour} */
  behaviour = {};
  provider = "";
  /** @type {Promise<unknown> | undefined} The model answers only after this promise. */
  thinking;
  /** @type {Promise<unknown> | undefined} The model transcribes only after this promise. */
  listening;
  /** Number of the voice notes that wait for that promise. */
  heldRecordings = 0;
  /** @type {{request: Table, asked: string, refusal?: string}[]} The calls of this scene. */
  calls = [];

  /** @type {(request: Table) => import("./providers.mjs").Refusal} */
  #refusalOf(request) {
    const { status, error = "refused", refuses, context_tokens = Infinity } = this.behaviour;
    if (status) return [status, error];
    if (refuses && JSON.stringify(request).includes(refuses)) return [400, error];
    if (tokensOf(request) > context_tokens) return [400, "The prompt does not fit"];
    return PROVIDERS[this.provider]?.refuses?.(request);
  }

  /** @type {(request: Table, asked: string) => Promise<Table>} */
  async #reply(request, asked) {
    const { text, calls, remark, thinks, never_ends, insists, delay_s = 0 } = this.behaviour;
    const { ofMessage, ofCall } = PROVIDERS[this.provider] ?? {};
    const usage = { prompt_tokens: tokensOf(request), completion_tokens: 1 };
    const isDone = RegExp(insists ?? ABOUT_TOOLS).test(JSON.stringify(presentTurn(request)));
    if (calls && (never_ends || !isDone)) {
      const said = { ...ofMessage, content: remark, ...(thinks && { reasoning_content: thinks }) };
      return { tool: calls, ofCall, ofMessage: said, usage };
    }
    await sleep(delay_s * 1000);
    const tool = asked.includes("use every tool") &&
      callsOfEveryTool(/** @type {any} */ (request), { sought: "PRIVATE", chat: "1" });
    const answers = [...new Set(asked.match(/(?<=\bQ|\\nQ)\d+\b/g))].map((it) => `A${it}`);
    return { content: text ?? (answers.join(" ") || "Good day!"), tool, ofMessage, usage };
  }

  /** @type {(body: Buffer, type: string, response: Response) => Promise<unknown>} */
  async #transcribe(body, type, response) {
    const headers = { "content-type": type };
    const form = await new globalThis.Response(new Uint8Array(body), { headers }).formData();
    const file = /** @type {File} */ (form.get("file"));
    this.heldRecordings += 1;
    await this.listening;
    this.heldRecordings -= 1;
    const { hears } = this.behaviour;
    const isServed = TRANSCRIBERS.includes(String(form.get("model")));
    if (!hears || !isServed || !AUDIO_ENDINGS.test(file.name)) {
      return response.writeHead(400, JSON_TYPE).end("{}");
    }
    const text = hears === "whisper" ? await askWhisper(await file.arrayBuffer()) : hears;
    return response.writeHead(200, JSON_TYPE).end(JSON.stringify({ text }));
  }

  /** @type {(call: import("node:http").IncomingMessage, response: Response) => Promise<unknown>} */
  async serve(call, response) {
    const body = await buffer(call);
    const action = call.url.split("?")[0].split("/").at(-1);
    if (action === "transcriptions") {
      return this.#transcribe(body, call.headers["content-type"], response);
    }
    if (!["completions", "responses", "messages"].includes(action)) {
      return response.writeHead(404).end();
    }
    const request = JSON.parse(String(body));
    if (request.previous_response_id) {
      const error = { code: "previous_response_not_found", message: "The response has expired" };
      return response.writeHead(400, JSON_TYPE).end(JSON.stringify({ error }));
    }
    const ofGuest = presentTurn(request).filter(({ role }) => role === "user");
    const asked = JSON.stringify(ofGuest).replace(CONTEXT, "");
    const noted = this.calls[this.calls.push({ request, asked }) - 1];
    if (this.behaviour.hangs_at && asked.includes(this.behaviour.hangs_at)) return undefined;
    if (this.behaviour.stalls_after !== undefined) return stall(this.behaviour.stalls_after, response);
    await this.thinking;
    const [status, message] = this.#refusalOf(request) || [];
    noted.refusal = message;
    if (status) {
      return response.writeHead(status, JSON_TYPE).end(JSON.stringify({ error: { message } }));
    }
    const reply = await this.#reply(request, asked);
    if (action === "responses") return sendResponse(request, reply, ACCOUNT, response);
    return (action === "messages" ? sendMessage : sendReply)(request, reply, response);
  }
}
