// Keeps each WhatsApp message in the HOME, from before its receipt until OpenClaw's spool has it.
//
// WhatsApp forgets a message at the receipt, and a key opens its message only once. So:
//
// 1. The inbox stores the encrypted stanza, and waits until another node has the HOME. Only then
//    does Baileys see the stanza, and send the receipt. A backlog shares one copy.
// 2. The inbox stores the plain text before Baileys stores the used key. Thus each copy of the
//    HOME has either the text or the key.
// 3. Each new socket gets the stored stanzas again. The spool drops repeats.
"use strict";
const { hash } = require("node:crypto");
const { awaitCopy, setTimeoutOfRunningTime } = require("./helpers.cjs");
const { nextTimeMs } = require("./records.cjs");

/**
 * @typedef {import("baileys").BinaryNode} Stanza
 * @typedef {import("baileys").WAMessageKey} Key
 * @typedef {{ id: string, atMs: number, stanza: Stanza, texts: Record<string, Buffer> }} Arrival
 *   `texts` has the decrypted parts by the hashes of their ciphertexts.
 * @typedef {import("./records.cjs").Records<Arrival>} Arrivals
 */

const ARRIVALS_MAX = 10_000;
// The spool does not sync its database. The kernel has written the pages after this time.
const WRITEBACK_MS = 60_000;
// Some stanzas never reach the spool, such as the reaction that approves a command.
const UNSPOOLED_MS = 10 * 60_000;

/** @type {(key: Key) => string} Leaves out the device, as Baileys does. */
const idOf = ({ remoteJid, id }) => `${remoteJid?.replace(/:\d+@/, "@")} ${id}`;
/** @type {(stanza: Stanza) => Stanza[]} */
const encryptedParts = ({ content }) =>
  Array.isArray(content) ? content.filter((it) => it.tag === "enc" && it.content) : [];
/** @type {(stanza: Stanza) => boolean} */
const isOfChat = (stanza) => stanza.attrs.category !== "peer" &&
  stanza.attrs.from !== "status@broadcast" && encryptedParts(stanza).length > 0;

/** The inbox as one socket sees it. */
class Inbox {
  /** @type {Arrivals} */
  #records;
  /** @type {Stanza[]} Stanzas that Baileys has not seen yet. */
  #held = [];
  /** @type {Map<string, Arrival>} By the hashes of their ciphertexts. */
  #byCiphertext = new Map();
  /** @type {Map<string, NodeJS.Timeout>} */
  #deletions = new Map();
  #isOpen = false;
  #isReleasing = false;
  #socket;
  #emit;

  /**
   * @param {import("baileys").WASocket} socket
   * @param {Arrivals} records
   */
  constructor(socket, records) {
    this.#socket = socket;
    this.#records = records;
    this.#emit = socket.ws.emit.bind(socket.ws);
    socket.ws.emit = (event, stanza, ...rest) => {
      if (event !== "CB:message" || !isOfChat(stanza)) return this.#emit(event, stanza, ...rest);
      // A dropped stanza has no receipt, so WhatsApp repeats it at the next connection.
      if (this.#held.length < ARRIVALS_MAX) this.#held.push(stanza);
      void this.#release();
      return true;
    };
    for (const method of ["decryptMessage", "decryptGroupMessage"]) {
      const decrypt = socket.signalRepository[method];
      socket.signalRepository[method] = (call) => this.#decrypt(decrypt, call);
    }
  }

  /** Begins to release stanzas, because the plugin listens now. */
  open() {
    this.#held.unshift(...[...this.#records.all.values()].map((arrival) => arrival.stanza));
    this.#records.onLateRead = ({ stanza }) => {
      this.#held.push(stanza);
      void this.#release();
    };
    this.#isOpen = true;
    void this.#release();
  }

  /** Leaves all stored stanzas to the next socket. */
  close() {
    this.#isOpen = false;
    this.#deletions.forEach((timer) => clearTimeout(timer));
  }

  /** @type {(key: Key, spooledMs: number) => void} */
  noteSpooled(key, spooledMs) {
    const waitMs = Math.min(WRITEBACK_MS, spooledMs + WRITEBACK_MS - Date.now());
    this.#deleteLater(idOf(key), setTimeout, Math.max(0, waitMs));
  }

  /** @type {(key: Key) => boolean} Whether an unreadable message is the last word of its chat. */
  isAwaited(key) {
    const { stanza, atMs } = this.#records.all.get(idOf(key)) ?? {};
    // Reactions and the like have this mark, and need no answer.
    if (!stanza || encryptedParts(stanza).some((it) => it.attrs["decrypt-fail"])) return false;
    const isLater = (it) => it.atMs > atMs && it.stanza.attrs.from === stanza.attrs.from;
    return !this.#records.all.values().some(isLater);
  }

  /** @type {(id: string, startTimer: typeof setTimeout, waitMs: number) => void} */
  #deleteLater(id, startTimer, waitMs) {
    if (!this.#isOpen) return;
    clearTimeout(this.#deletions.get(id));
    const remove = () => {
      this.#deletions.delete(id);
      this.#records.delete(id);
      for (const [key, it] of this.#byCiphertext) if (it.id === id) this.#byCiphertext.delete(key);
    };
    this.#deletions.set(id, startTimer(remove, waitMs).unref());
  }

  /** @type {(stanza: Stanza) => Arrival} A retry replaces the unreadable stanza with its id. */
  #store(stanza) {
    const { from, recipient, id: messageId } = stanza.attrs;
    const id = idOf({ remoteJid: recipient ?? from, id: messageId });
    const arrival = this.#records.all.get(id) ?? { id, atMs: nextTimeMs(), texts: {} };
    clearTimeout(this.#deletions.get(id));
    if (arrival.stanza === stanza) return arrival;
    arrival.stanza = stanza;
    if (this.#records.all.size < ARRIVALS_MAX) this.#records.put(arrival);
    else console.error(`WhatsApp's inbox has ${ARRIVALS_MAX} messages, and protects no more`);
    return arrival;
  }

  /** @returns {Promise<void>} */
  async #release() {
    if (this.#isReleasing) return;
    this.#isReleasing = true;
    while (this.#isOpen && this.#held.length > 0) {
      const arrivals = new Set(this.#held.splice(0).map((stanza) => this.#store(stanza)));
      await awaitCopy();
      if (!this.#isOpen || !this.#socket.ws.isOpen) break;
      for (const arrival of arrivals) {
        const { id, stanza } = arrival;
        for (const { content } of encryptedParts(stanza)) {
          this.#byCiphertext.set(hash("sha1", content), arrival);
        }
        this.#deleteLater(id, setTimeoutOfRunningTime, UNSPOOLED_MS);
        // Baileys keeps the order only among offline stanzas.
        this.#emit("CB:message", { ...stanza, attrs: { ...stanza.attrs, offline: "1" } });
      }
    }
    this.#isReleasing = false;
  }

  /** @type {(decrypt: Function, call: any) => Promise<Uint8Array>} */
  async #decrypt(decrypt, call) {
    const key = hash("sha1", call.ciphertext ?? call.msg);
    const arrival = this.#byCiphertext.get(key);
    if (!arrival) return decrypt(call);
    // Signal derives skipped keys by itself, so a key that a crash has left unused does no harm.
    return arrival.texts[key] ?? this.#socket.authState.keys.transaction(async () => {
      arrival.texts[key] = await decrypt(call);
      if (this.#records.all.has(arrival.id)) this.#records.put(arrival);
      return arrival.texts[key];
    }, call.jid ?? call.group);
  }
}

module.exports = { Inbox };
