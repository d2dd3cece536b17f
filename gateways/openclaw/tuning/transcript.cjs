// Turns OpenClaw's transcripts into the messages that an owner reads, and counts them.
"use strict";
const { BOT, HAS_GUESTS } = require("./bot.cjs");
const { desk: DESK } = require("./rules.json");
const { undelivered } = require("./unsent.cjs");

/**
 * @typedef {{ atMs: number, message: Record<string, any> }} Entry
 * @typedef {{ name: string, arguments: string, result: string }} ToolCall
 * @typedef {{ from_ms: number, to_ms: number }} Period
 *
 * @typedef {object} Message
 * @property {"guest" | "bot" | "owner"} author
 * @property {number} at_ms
 * @property {string} text
 * @property {ToolCall[]} tool_calls
 * @property {string} [undelivered]
 * @property {string} [kind]
 * @property {{ id: string, media_type: string }[]} [files]
 */

/** The owner's answers have these keys in place of a model's. */
const OWNER = { provider: "fleet-cluster", model: "owner" };
/** Precedes the outbox's id in the idempotency key of an owner's answer. */
const OWNER_KEY = "fleet-owner:";
/** Marks a text beside the call of a tool, which is no answer yet. JSON leaves the mark out. */
const IS_REMARK = Symbol("remark");
const TEXT_MAX = 64_000;
const TOOL_TEXT_MAX = 4000;
// With this limit, the largest message still fits into a response.
const TOOL_CALLS_MAX = 30;
const TAGS = /\[\[\s*(reply_to_current|reply_to\s*:[^\]]*|audio_as_voice)\s*\]\]\s*|^NO_REPLY$/g;

/** @type {(text: string, lengthMax: number) => string} The node refuses half a surrogate pair. */
const cut = (text, lengthMax) =>
  (text.length > lengthMax ? `${text.slice(0, lengthMax - 1)}…` : text).toWellFormed();

/** @type {(message: Entry["message"], type: string) => any[]} */
const blocksOf = ({ content }, type) =>
  Array.isArray(content) ? content.filter((it) => it?.type === type) : [];

/** @type {(message: Entry["message"]) => string} */
const textOf = (message) => typeof message.content === "string"
  ? message.content
  : blocksOf(message, "text").map((it) => it.text).join("\n");

/** @type {(message: Entry["message"]) => boolean} The tuning gives a failed turn that text. */
const isApology = (message) => message.stopReason === "error" && textOf(message) === BOT?.apology;

/** @type {(message: Entry["message"]) => Message["files"]} */
const filesOf = (message) => (message.__openclaw?.media ?? []).filter((it) => it.path ?? it.url)
  .map((it) => ({ id: (it.path ?? it.url).split("/").at(-1), media_type: it.contentType ?? "" }));

/** @type {(message: Entry["message"]) => boolean} A guest's copy of a note has a sender. */
const isNote = (message) =>
  message.role === "user" && !message.__openclaw?.senderId && textOf(message).startsWith(DESK.note);

/** @type {(message: Entry["message"]) => Message["author"] | undefined} */
function authorOf(message) {
  const { role, display, provenance, provider, stopReason } = message;
  if (display === false || textOf(message) === DESK.hand_back || isNote(message)) return undefined;
  if (isApology(message)) return "bot";
  // OpenClaw writes as a user, too, for example to resume a turn.
  if (role === "user" && (!provenance || provenance.kind === "external_user")) return "guest";
  if (role !== "assistant" || ["error", "aborted"].includes(stopReason)) return undefined;
  return provider === OWNER.provider ? "owner" : "bot";
}

/** @type {(message: Entry["message"]) => string} Is empty for all that no person has read. */
function shownText(message) {
  const author = authorOf(message);
  if (!author) return "";
  if (author === "bot") return textOf(message).replace(TAGS, "");
  const files = (message.__openclaw?.media ?? []).map((it) => `[${it.contentType ?? "file"}]`);
  return [...files, textOf(message)].filter(Boolean).join(" ");
}

/** @type {(entries: Iterable<Entry>) => Message[]} A text has the tool calls that led to it. */
function toMessages(entries) {
  /** @type {Message[]} */
  const messages = [];
  /** @type {Map<string, ToolCall>} */
  const calls = new Map();
  for (const { atMs, message } of entries) {
    const answered = message.role === "toolResult" && calls.get(message.toolCallId);
    if (answered) answered.result = cut(textOf(message), TOOL_TEXT_MAX);
    const author = authorOf(message);
    const text = cut(shownText(message), TEXT_MAX);
    const blocks = blocksOf(message, "toolCall");
    if (!author || (!text && blocks.length === 0)) continue;
    // OpenClaw has tried the turn again, so the guest has not read that apology.
    if (author === "bot" && message.provider !== "openclaw" && messages.at(-1)?.kind === "apology") {
      messages.at(-1).text = "";
    }
    const last = messages.at(-1);
    // OpenClaw also notes the delivery of a text, as the provider "openclaw".
    if (message.provider === "openclaw" && last?.author === "bot" && last.text.includes(text)) {
      continue;
    }
    if (author !== "bot" || last?.author !== "bot" || last.text) {
      messages.push({ author, at_ms: atMs, text: "", tool_calls: [] });
    }
    for (const { id, name, arguments: input = {} } of blocks) {
      if (messages.at(-1).tool_calls.length === TOOL_CALLS_MAX) {
        messages.push({ author, at_ms: atMs, text: "", tool_calls: [] });
      }
      const shown = cut(JSON.stringify(input), TOOL_TEXT_MAX);
      calls.set(id, { name: cut(String(name), TOOL_TEXT_MAX), arguments: shown, result: "" });
      messages.at(-1).tool_calls.push(calls.get(id));
    }
    Object.assign(messages.at(-1), { at_ms: atMs, text, [IS_REMARK]: blocks.length > 0 });
    const step = HAS_GUESTS && blocks.length > 0 ? "step" : undefined;
    messages.at(-1).kind = isApology(message) ? "apology" : step;
    if (author === "guest") messages.at(-1).files = filesOf(message);
    if (message.idempotencyKey?.startsWith(OWNER_KEY)) {
      messages.at(-1).undelivered = undelivered(message.idempotencyKey.slice(OWNER_KEY.length));
    }
  }
  return messages;
}

/**
 * Returns the answer to a note of the node from `sinceMs` or later, if the model has given one.
 * @type {(newestFirst: Iterable<Entry>, sinceMs: number) => string | undefined}
 */
function answerToNote(newestFirst, sinceMs) {
  let answer;
  for (const { atMs, message } of newestFirst) {
    if (atMs < sinceMs) break;
    if (isNote(message)) return answer;
    if (message.role === "user") answer = undefined;
    else if (!blocksOf(message, "toolCall")[0]) answer ??= shownText(message) || undefined;
  }
  return undefined;
}

/** @type {(newestFirst: Iterable<Entry>) => Entry["message"][]} Returns those without an answer. */
function openMessages(newestFirst) {
  const open = [];
  for (const { message } of newestFirst) {
    if (authorOf(message) === "guest") open.push(message);
    else if (shownText(message) && !isApology(message) && !blocksOf(message, "toolCall")[0]) break;
  }
  return open;
}

/** Counts guests, messages and answers in one period. */
class Activity {
  /** @type {Set<string>} */
  #guests = new Set();
  #messages = 0;
  /** @type {number[]} */
  #waitsMs = [];
  #period;

  /** @param {Period} period */
  constructor({ from_ms = 0, to_ms = 0 }) {
    this.#period = { from_ms, to_ms };
  }

  /** @type {(guest: string, messages: Message[]) => void} */
  add(guest, messages) {
    let askedMs;
    for (const { author, at_ms: atMs, text, kind, [IS_REMARK]: isRemark } of messages) {
      const isInside = atMs >= this.#period.from_ms && atMs < this.#period.to_ms;
      if (author === "guest") {
        askedMs ??= atMs;
        if (!isInside) continue;
        this.#guests.add(guest);
        this.#messages += 1;
      } else if (text && !isRemark && !kind && askedMs !== undefined) {
        if (isInside) this.#waitsMs.push(Math.max(0, atMs - askedMs));
        askedMs = undefined;
      }
    }
  }

  /** @returns {object} */
  toJSON() {
    const waitsMs = this.#waitsMs.toSorted((a, b) => a - b);
    return {
      guests: this.#guests.size,
      messages: this.#messages,
      answers: waitsMs.length,
      median_answer_ms: waitsMs[Math.floor(waitsMs.length / 2)] ?? 0,
    };
  }
}

module.exports = {
  Activity, OWNER, OWNER_KEY, answerToNote, authorOf, cut, openMessages, shownText, textOf,
  toMessages,
};
