// Counts the messages of each guest on one day of UTC, in the HOME.
"use strict";
const { Records } = require("./records.cjs");

/**
 * @typedef {object} Count
 * @property {string} id the guest
 * @property {number} atMs time of the day's first message
 * @property {number} messages
 * @property {string[]} lastIds messages that a restart may bring again
 * @property {string} [refusedId] the message that got the apology
 */

const DAY_MS = 86_400_000;
const GUESTS_MAX = 10_000;
const IDS_MAX = 32;

class DailyLimit {
  /** @type {Records<Count>} */
  #counts = new Records("guests");
  #messagesMax;

  /** @param {number} messagesMax */
  constructor(messagesMax) {
    this.#messagesMax = messagesMax;
  }

  /** @type {(guest: string, messageId?: string) => "answer" | "apology" | "silence"} */
  count(guest, messageId = crypto.randomUUID()) {
    const nowMs = Date.now();
    this.#counts.trim(nowMs - (nowMs % DAY_MS), GUESTS_MAX);
    const count =
      this.#counts.all.get(guest) ?? { id: guest, atMs: nowMs, messages: 0, lastIds: [] };
    if (count.lastIds.includes(messageId)) return "answer";
    if (count.messages < this.#messagesMax) {
      const lastIds = [...count.lastIds, messageId].slice(-IDS_MAX);
      this.#counts.put({ ...count, messages: count.messages + 1, lastIds, refusedId: undefined });
      return "answer";
    }
    if (count.refusedId !== undefined && count.refusedId !== messageId) return "silence";
    this.#counts.put({ ...count, refusedId: messageId });
    return "apology";
  }
}

module.exports = { DailyLimit };
