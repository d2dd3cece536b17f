// Lets a send to WhatsApp succeed only if the service has accepted a message that phones can read.
//
// Baileys takes a finished write for success, so this sender awaits the service's acknowledgement.
//
// After a failover or a restore, the HOME may offer keys that the gateway has used already, and a
// phone drops such a message as a repeat. A process cannot know the age of its HOME, so its first
// send to each chat begins new sessions.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { hash, randomUUID } = require("node:crypto");
const { currentAttempt } = require("./delivery.cjs");
const { setTimeoutOfRunningTime } = require("./helpers.cjs");
const { Records, nextTimeMs } = require("./records.cjs");

/** @typedef {import("baileys").WASocket} Socket */

const ACK_TIMEOUT_MS = 20_000;
const SENT_MAX = 256;
const SENT_AGE_MAX_MS = 24 * 3_600_000;
const RENEWED_MAX = 100_000;
const OWN_IDS_MAX = 4096;

/** @type {AsyncLocalStorage<string[]>} Devices and groups that the present send renews. */
const renewing = new AsyncLocalStorage();

/**
 * Gives each attempt for an answer the same ids, so that a phone can recognise a repeat.
 * @type {(jid: string, content: { text?: string }) => string}
 */
function messageIdOf(jid, { text }) {
  const attempt = currentAttempt();
  const isStable = attempt && text !== undefined;
  const seed = isStable ? [attempt.answer.id, attempt.acceptedParts, jid, text] : randomUUID();
  return `3EB0${hash("sha256", String(seed)).slice(0, 18).toUpperCase()}`;
}

/** @type {<T>(socket: Socket, id: string, send: () => Promise<T>) => Promise<T>} */
async function untilAccepted(socket, id, send) {
  const { promise, resolve } = Promise.withResolvers();
  const onAck = ({ attrs }) => attrs.id === id && resolve(attrs);
  const onUpdate = ({ connection }) => connection === "close" && resolve();
  socket.ws.on("CB:ack,class:message", onAck);
  socket.ev.on("connection.update", onUpdate);
  let timer;
  try {
    const sent = await send();
    timer = setTimeoutOfRunningTime(resolve, ACK_TIMEOUT_MS);
    const ack = await promise;
    if (ack && !ack.error) return sent;
    const error = new Error(`WhatsApp has not accepted the message: ${ack?.error ?? "no reply"}`);
    if (!ack) void socket.end(error);
    throw Object.assign(error, { status: Number(ack?.error) });
  } finally {
    clearTimeout(timer);
    socket.ws.off("CB:ack,class:message", onAck);
    socket.ev.off("connection.update", onUpdate);
  }
}

/** @type {(socket: Socket, group: string) => Promise<void>} */
async function forgetSenderKey({ authState: { creds, keys }, signalRepository }, group) {
  const addresses = [creds.me.id, creds.me.lid].filter(Boolean)
    .map((jid) => signalRepository.jidToSignalProtocolAddress(jid).replace(".", "::"));
  const senderKeys = Object.fromEntries(addresses.map((it) => [`${group}::${it}`, null]));
  await keys.set({ "sender-key": senderKeys, "sender-key-memory": { [group]: null } });
}

/** Sends for one linked device, over all of its sockets. */
class Sender {
  /** @type {Set<string>} Ids of the last messages of this process. */
  ownIds = new Set();
  /** @type {Set<string>} Devices and groups whose keys this process has renewed. */
  #renewed = new Set();
  /** @type {Records<{ id: string, atMs: number, jid: string, message: Uint8Array }>} */
  #sent;
  #codec;

  /**
   * @param {string} folder for the messages that a phone may ask for again
   * @param {typeof import("baileys").proto.Message} codec
   */
  constructor(folder, codec) {
    this.#sent = new Records(folder);
    this.#codec = codec;
  }

  /**
   * Returns a message for a phone's retry, but only to the chat that the message was sent to.
   * @type {(key: import("baileys").WAMessageKey, socket: Socket) => Promise<object | undefined>}
   */
  async find({ id, remoteJid }, { signalRepository: { lidMapping } }) {
    const sent = this.#sent.all.get(id);
    if (!sent) return undefined;
    const chatOf = async (jid) => ((await lidMapping.getPNForLID(jid)) ?? jid).replace(/:\d+/, "");
    const isSameChat = (await chatOf(sent.jid)) === (await chatOf(remoteJid));
    return isSameChat ? this.#codec.decode(sent.message) : undefined;
  }

  /** @param {Socket} socket */
  attach(socket) {
    const { sendMessage, signalRepository: { validateSession } } = socket;
    socket.signalRepository.validateSession = async (jid) => {
      if (!renewing.getStore() || this.#renewed.has(jid)) return validateSession(jid);
      renewing.getStore().push(jid);
      return { exists: false };
    };
    socket.sendMessage = (jid, content, options) => {
      const messageId = options?.messageId ?? messageIdOf(jid, content);
      const send = () => sendMessage(jid, content, { ...options, messageId });
      return this.#send(socket, jid, messageId, send);
    };
  }

  /** @type {(socket: Socket, jid: string, id: string, send: Function) => Promise<object>} */
  async #send(socket, jid, id, send) {
    if (this.ownIds.add(id).size > OWN_IDS_MAX) this.ownIds.delete(this.ownIds.keys().next().value);
    if (this.#renewed.size > RENEWED_MAX) this.#renewed.clear();
    const isGroup = jid.endsWith("@g.us");
    // A failed send may have carried the group's key, so the next send needs another key.
    if (isGroup && !this.#renewed.delete(jid)) await forgetSenderKey(socket, jid);
    const renewed = isGroup ? [jid] : [];
    const sent = await untilAccepted(socket, id, () => renewing.run(renewed, send));
    for (const it of renewed) this.#renewed.add(it);
    if (currentAttempt()) currentAttempt().acceptedParts += 1;
    const message = this.#codec.encode(sent.message).finish();
    this.#sent.put({ id, atMs: nextTimeMs(), jid, message });
    for (const oldest of this.#sent.all.values()) {
      if (this.#sent.all.size <= SENT_MAX && Date.now() - oldest.atMs < SENT_AGE_MAX_MS) break;
      this.#sent.delete(oldest.id);
    }
    return sent;
  }
}

module.exports = { Sender };
