// @ts-check
// Counts what becomes of each message of a bot: it is answered, it waits, or it is left for a reason.
//
// A message counts from the moment at which the service's library hands it over. So a message that
// OpenClaw drops shows as unexplained, whatever the cause. The node decides what is a problem.
"use strict";
const { BOT, HAS_GUESTS, allowsAny } = require("./bot.cjs");
const { counts: LIMITS } = require("./rules.json");
const { isInTurn } = require("./unanswered.cjs");

/**
 * @typedef {object} Entry a message without a fate
 * @property {string} chat
 * @property {number} atMs
 * @property {string} fallback the fate if nothing more happens
 * @property {string} [session] set once OpenClaw has begun to dispatch the message
 * @property {number} [idleSinceMs]
 */

// OpenClaw joins albums, forwarded messages and the pieces of a long text.
const MERGED_MS = 3000;
// A message is briefly neither in the spool nor in a turn.
const IDLE_MS = 2000;
const UNEXPLAINED_MS = 15_000;

/** By chat: how often something has happened in a row, and when it happened last. */
class Streaks extends Map {
  /** @type {(chat: string) => void} */
  add(chat) {
    this.set(chat, { length: (this.get(chat)?.length ?? 0) + 1, atMs: Date.now() });
    if (this.size > LIMITS.chats_max) this.delete(this.keys().next().value);
  }

  /** @type {(lengthMin?: number) => number} */
  recent(lengthMin = 1) {
    const sinceMs = Date.now() - LIMITS.remembered_s * 1000;
    return [...this.values()].filter((it) => it.length >= lengthMin && it.atMs > sinceMs).length;
  }
}

/** The messages of one channel. */
class Book {
  refusals = new Streaks();
  #received = 0;
  /** @type {Record<string, number>} */
  #fates = {};
  /** @type {Map<string, Entry>} */
  #open = new Map();
  /** @type {Set<string>} Telegram's spool repeats the messages of a turn that the owner has ended. */
  #interrupted = new Set();
  #unexplained = new Streaks();
  #apologies = new Streaks();
  #apologiesSinceAnswer = new Streaks();

  /** @type {(reason: string) => void} Counts a message that gets no turn. */
  leave(reason) {
    this.#received += 1;
    this.#fates[reason] = (this.#fates[reason] ?? 0) + 1;
  }

  /** @type {(chat: string, id: unknown, fallback: string) => Entry} */
  arrive(chat, id, fallback) {
    const entry = this.#open.get(`${chat} ${id}`) ?? { chat, atMs: Date.now(), fallback };
    if (this.#interrupted.has(`${chat} ${id}`)) return entry;
    if (BOT && !this.#open.has(`${chat} ${id}`) && this.#open.size < LIMITS.chats_max) {
      this.#received += 1;
      this.#open.set(`${chat} ${id}`, entry);
    }
    return entry;
  }

  /** @type {(chat: string, id: string, session: string) => Entry} */
  take(chat, id, session) {
    const taken = this.arrive(chat, id, "");
    for (const it of this.#open.values()) {
      const isNear = it.chat === chat && Math.abs(it.atMs - taken.atMs) < MERGED_MS;
      if (isNear && !it.session && it.fallback === "unexplained") it.fallback = "merged";
    }
    // Only a command or an owner's model can end a turn without an answer.
    const fallback = HAS_GUESTS && !allowsAny("commands") ? "unexplained" : "no_reply";
    return Object.assign(taken, { session, fallback });
  }

  /** @type {(fate: string, matches: (entry: Entry) => boolean) => void} */
  close(fate, matches) {
    for (const [key, entry] of this.#open) {
      if (matches(entry)) this.#closeOne(key, fate);
    }
  }

  /** @type {(key: string, fate: string) => void} */
  #closeOne(key, fate) {
    const { chat } = this.#open.get(key);
    this.#open.delete(key);
    this.#fates[fate] = (this.#fates[fate] ?? 0) + 1;
    if (fate === "taken_over" && this.#interrupted.add(key).size > LIMITS.chats_max) {
      this.#interrupted.clear();
    }
    if (fate === "unexplained") {
      console.error(`chat ${chat} has a message that OpenClaw has dropped`);
      this.#unexplained.add(chat);
    } else if (fate === "apology") {
      this.#apologies.add(chat);
      this.#apologiesSinceAnswer.add(chat);
    } else if (["answered", "blocked", "taken_over"].includes(fate)) {
      this.#unexplained.delete(chat);
      this.#apologies.delete(chat);
    }
    if (fate === "answered") this.#apologiesSinceAnswer.clear();
  }

  /** @returns {number} */
  #countApologyChats() {
    const chats = this.#apologiesSinceAnswer.recent();
    const limit = LIMITS.apologies_in_a_row;
    return chats >= limit ? chats : this.#apologies.recent(limit);
  }

  /** @type {(spooledMs: number) => object} Takes the arrival of the spool's oldest message. */
  report(spooledMs) {
    for (const [key, entry] of this.#open) {
      const isBusy = isInTurn(entry.session) || spooledMs < entry.atMs + MERGED_MS;
      entry.idleSinceMs = isBusy ? undefined : entry.idleSinceMs ?? Date.now();
      const patienceMs = entry.session || entry.fallback === "unexplained" ? UNEXPLAINED_MS : IDLE_MS;
      if (Date.now() - entry.idleSinceMs > patienceMs) this.#closeOne(key, entry.fallback);
    }
    const { answered = 0, ...left } = this.#fates;
    return {
      received: this.#received,
      answered,
      left,
      unexplained_chats: this.#unexplained.recent(),
      apology_chats: this.#countApologyChats(),
      refused_chats: this.refusals.recent(),
    };
  }
}

/** @type {Record<string, Book>} */
const books = {};

/** @type {(channel: string) => Book} */
const bookOf = (channel) => (books[channel] ??= new Book());

/** @type {(session: string | undefined, fate: string) => void} Covers all dispatched messages. */
function closeSession(session, fate) {
  if (session) Object.values(books).forEach((book) => book.close(fate, (it) => it.session === session));
}

module.exports = { bookOf, closeSession };
