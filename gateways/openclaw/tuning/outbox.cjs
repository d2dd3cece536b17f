// Keeps each answer in the HOME until its service has accepted it. `delivery.cjs` fills the outbox.
//
// An answer ends in one of three ways: the service accepts it, the service refuses it for good, or
// it reaches a limit. Each chat has its own timer, so that no chat waits for another one.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { randomUUID } = require("node:crypto");
const { bookOf, closeSession } = require("./books.cjs");
const { BOT } = require("./bot.cjs");
const { Records, nextTimeMs } = require("./records.cjs");
const { outbox: LIMITS } = require("./rules.json");
const { classify, pauseMs } = require("./send-failures.cjs");
const { noteRefused, noteSent } = require("./unsent.cjs");

/**
 * @typedef {{ channel: string, accountId: string, to: string, payloads: object[] }} Batch
 *   Arguments of OpenClaw's `sendDurableMessageBatch`.
 *
 * @typedef {object} Answer
 * @property {string} id
 * @property {number} atMs
 * @property {Batch} batch
 * @property {number} failures
 * @property {number} partialSends failed attempts of which the customer has seen a part
 * @property {string} [detail] cause of the last failure
 * @property {boolean} [isDropped] whether the owner has blocked or erased the guest meanwhile
 *
 * @typedef {object} Chat
 * @property {Answer[]} waiting
 * @property {number} dueMs
 * @property {NodeJS.Timeout} [timer]
 * @property {Promise<void>} [round]
 */

const AGE_MAX_MS = 24 * 3_600_000;
const ANSWERS_MAX = LIMITS.answers_max;
const PARTIAL_SENDS_MAX = 5;
// After so many failures, the fault may lie in the answer, so later answers no longer wait for it.
const FAILURES_IN_ORDER_MAX = LIMITS.failures_in_order_max;
// A timer would otherwise inherit the context of a turn, whose rights end with the turn.
const outsideTurns = AsyncLocalStorage.snapshot();

/** @type {(batch: Batch) => string} */
const chatOf = ({ channel, accountId, to }) => `${channel} ${accountId} ${to}`;

class Outbox {
  /** @type {Records<Answer>} */
  records = new Records("outbox");
  /** @type {Map<string, number>} Counts the abandoned answers by channel and account. */
  refused = new Map();
  /** @type {Map<string, Chat>} */
  #chats = new Map();
  #send;

  /** @param {(answer: Answer) => Promise<void>} send makes a further attempt */
  constructor(send) {
    this.#send = send;
    for (const answer of this.records.all.values()) this.#enqueue(answer, 0);
    this.records.onLateRead = (answer) => this.#enqueue(answer, 0);
  }

  /** @type {(batch: Batch) => Answer} The caller makes the first attempt. */
  add(batch) {
    const answer = { id: randomUUID(), atMs: nextTimeMs(), batch, failures: 0, partialSends: 0 };
    this.records.put(answer);
    const said = batch.payloads.find((it) => it.text || it.mediaUrl || it.mediaUrls?.length);
    if (said) closeSession(batch.session?.key, said.text === BOT?.apology ? "apology" : "answered");
    return answer;
  }

  /** @type {(answer: Answer) => void} Ends an answer that its service has accepted. */
  finish({ id, batch }) {
    if (this.records.all.has(id)) bookOf(batch.channel).refusals.clear();
    this.records.delete(id);
  }

  /** @type {(id: string, batch: Batch) => void} Stores an answer, and makes all its attempts. */
  post(id, batch) {
    if (this.records.all.has(id)) return;
    const answer = { id, atMs: nextTimeMs(), batch, failures: 0, partialSends: 0 };
    this.records.putOrThrow(answer);
    this.#enqueue(answer, 0);
  }

  /** @type {(answer: Answer, error: unknown) => void} Takes over after the first attempt. */
  repeat(answer, error) {
    const waitMs = this.#noteFailure(answer, error);
    if (waitMs !== undefined) this.#enqueue(answer, waitMs);
  }

  /** @type {(batch: Batch) => Promise<void>} Tries the waiting answers of the batch's chat now. */
  async flush(batch) {
    // A round that is still under way may hang in an outage that has ended since.
    const running = this.#chats.get(chatOf(batch))?.round;
    if (running) await running;
    const chat = this.#chats.get(chatOf(batch));
    if (chat) await (chat.round ??= outsideTurns(() => this.#runRound(chat, batch)));
  }

  /** @type {(sessionKey: string) => void} Deletes the answers of a session. */
  drop(sessionKey) {
    for (const answer of this.records.all.values()) {
      if (answer.batch.session?.key === sessionKey) answer.isDropped = true;
    }
    this.records.erase((answer) => answer.isDropped);
  }

  /** @returns {number} the time of the next attempt, or infinity */
  nextAttemptMs() {
    return Math.min(...[...this.#chats.values()].map((chat) => chat.dueMs));
  }

  /** @type {(answer: Answer, waitMs: number) => void} */
  #enqueue(answer, waitMs) {
    const chat = this.#chats.get(chatOf(answer.batch)) ?? { waiting: [], dueMs: 0 };
    this.#chats.set(chatOf(answer.batch), chat);
    if (chat.waiting.push(answer) === 1) this.#schedule(chat, waitMs);
  }

  /** @type {(chat: Chat, waitMs: number) => void} */
  #schedule(chat, waitMs) {
    const [{ batch }] = chat.waiting;
    chat.dueMs = Date.now() + waitMs;
    chat.timer = outsideTurns(() => setTimeout(() => this.flush(batch), waitMs).unref());
  }

  /** @type {(chat: Chat, batch: Batch) => Promise<void>} */
  async #runRound(chat, batch) {
    clearTimeout(chat.timer);
    let shortestMs = Infinity;
    for (const answer of chat.waiting) {
      const waitMs = await this.#attempt(answer);
      if (waitMs === undefined) continue;
      shortestMs = Math.min(shortestMs, waitMs);
      if (answer.failures <= FAILURES_IN_ORDER_MAX) break;
    }
    chat.waiting = chat.waiting.filter((answer) => this.records.all.has(answer.id));
    chat.round = undefined;
    if (chat.waiting.length > 0) this.#schedule(chat, shortestMs);
    else this.#chats.delete(chatOf(batch));
  }

  /** @type {(answer: Answer) => Promise<number | void>} Returns the pause, if the answer stays. */
  async #attempt(answer) {
    if (answer.isDropped) return undefined;
    if (Date.now() - answer.atMs > AGE_MAX_MS) return this.#abandon(answer, "it is 24 hours old");
    try {
      await this.#send(answer);
      noteSent(answer.id);
      this.finish(answer);
    } catch (error) {
      return this.#noteFailure(answer, error);
    }
  }

  /** @type {(answer: Answer, error: unknown) => number | void} */
  #noteFailure(answer, error) {
    if (answer.isDropped) return undefined;
    const { isFinal, detail, waitMs } = classify(error);
    if (isFinal) bookOf(answer.batch.channel).refusals.add(answer.batch.to);
    if (isFinal) return this.#abandon(answer, `it was refused for good (${detail})`);
    if (answer.partialSends >= PARTIAL_SENDS_MAX) {
      return this.#abandon(answer, `only its beginning arrives (${detail})`);
    }
    if (this.records.all.size > ANSWERS_MAX) {
      return this.#abandon(answer, `${ANSWERS_MAX} answers wait already`);
    }
    answer.failures += 1;
    if (answer.detail !== detail) {
      answer.detail = detail;
      this.records.put(answer);
      const cause = error?.message ?? detail;
      console.error(`the gateway will repeat an answer on ${chatOf(answer.batch)}: ${cause}`);
    }
    return pauseMs(answer.failures, Date.now() - answer.atMs, waitMs);
  }

  /** @type {(answer: Answer, reason: string) => void} */
  #abandon({ id, atMs, batch }, reason) {
    noteRefused(batch.session?.key, batch.payloads.map((it) => it.text ?? "").join("\n"), atMs);
    const account = `${batch.channel} ${batch.accountId}`;
    this.refused.set(account, (this.refused.get(account) ?? 0) + 1);
    this.records.delete(id);
    console.error(`the gateway gives up an answer on ${chatOf(batch)}, because ${reason}`);
  }
}

module.exports = { AGE_MAX_MS, Outbox };
