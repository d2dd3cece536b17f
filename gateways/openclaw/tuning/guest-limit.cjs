// Counts the messages and the tokens of each guest on one day of UTC, in the HOME.
"use strict";
const http = require("node:http");
const { json } = require("node:stream/consumers");
const { Records } = require("./records.cjs");

/**
 * @typedef {object} Count
 * @property {string} id the guest
 * @property {number} atMs time of the day's first message
 * @property {number} messages
 * @property {{ input: number, cached: number, output: number }} [tokens]
 * @property {string[]} lastIds messages that a restart may bring again
 * @property {string} [refusedId] the message that got the apology
 */

const DAY_MS = 86_400_000;
const GUESTS_MAX = 10_000;
const IDS_MAX = 32;
const NODE_TIMEOUT_MS = 2000;

/**
 * Asks the node whether these tokens reach a guest's share of a budget. Without an answer, the
 * guest goes on, and the budget itself still holds.
 * @type {(tokens: Record<string, number>) => Promise<boolean>}
 */
function isShareSpent(tokens) {
  const { FLEET_URL, FLEET_KEY, FLEET_MODEL = "" } = process.env;
  const url = `${FLEET_URL}/budget/guest?${new URLSearchParams({ ...tokens, model: FLEET_MODEL })}`;
  const headers = { authorization: `Bearer ${FLEET_KEY}` };
  const options = { headers, agent: false, signal: AbortSignal.timeout(NODE_TIMEOUT_MS) };
  return new Promise((resolve, reject) => http.get(url, options, resolve).on("error", reject))
    .then(json)
    .then(({ spent }) => spent === true, () => false);
}

class DailyLimit {
  /** @type {Records<Count>} */
  #counts = new Records("guests");
  #messagesMax;

  /** @param {number} messagesMax */
  constructor(messagesMax) {
    this.#messagesMax = messagesMax;
  }

  /** @type {(guest: string | undefined, usage?: Record<string, number>) => void} */
  addUsage(guest, { input = 0, cacheWrite = 0, cacheRead = 0, output = 0 } = {}) {
    const count = this.#counts.all.get(guest);
    if (!count) return;
    const tokens = { input: 0, cached: 0, output: 0, ...count.tokens };
    tokens.input += input + cacheWrite;
    tokens.cached += cacheRead;
    tokens.output += output;
    this.#counts.put({ ...count, tokens });
  }

  /** @type {(guest: string, messageId?: string) => Promise<"answer" | "apology" | "silence">} */
  async count(guest, messageId = crypto.randomUUID()) {
    const nowMs = Date.now();
    this.#counts.trim(nowMs - (nowMs % DAY_MS), GUESTS_MAX);
    const tokens = this.#counts.all.get(guest)?.tokens;
    const isSpent = tokens !== undefined && (await isShareSpent(tokens));
    const count =
      this.#counts.all.get(guest) ?? { id: guest, atMs: nowMs, messages: 0, lastIds: [] };
    if (count.lastIds.includes(messageId)) return "answer";
    if (count.messages < this.#messagesMax && !isSpent) {
      const lastIds = [...count.lastIds, messageId].slice(-IDS_MAX);
      this.#counts.put({ ...count, messages: count.messages + 1, lastIds, refusedId: undefined });
      return "answer";
    }
    if (count.refusedId !== undefined && count.refusedId !== messageId) return "silence";
    this.#counts.put({ ...count, refusedId: messageId });
    return "apology";
  }
}

module.exports = { DailyLimit, GUESTS_MAX };
