// One linked bot with its offline queue, and the phones and groups that talk to the bot.
import { randomBytes } from "node:crypto";
import { EventEmitter, once } from "node:events";

import { SERVER, child, children, lidJid, node, phoneJid, timestamp } from "./library.mjs";
import { numberOf } from "./library.mjs";
import { Phone } from "./phone.mjs";
import { resultOf } from "./queries.mjs";

/**
 * @typedef {import("./library.mjs").Stanza} Stanza
 * @typedef {import("./connection.mjs").Connection} Connection
 *
 * @typedef {object} Question
 * @property {string} phone the sender's number
 * @property {string} text
 * @property {string} [group] an address that `addGroup` has returned
 * @property {string} [name] the name in the sender's profile
 * @property {boolean} [hasPhoto] makes the text the caption of a photo
 * @property {number} [damagedAttempts] count of attempts that nobody can decrypt
 * @property {number} [ageS]
 * @property {boolean} [hidesNumber] as for a guest with a user name
 * @property {object} [content] a message of any kind, in place of the text
 *
 * @typedef {{ question: Question, message: object, head: Stanza["attrs"] }} Sent
 */

const RETRIES_MAX = 5;

/**
 * Emits these events:
 *
 *   online    the bot has connected
 *   receipt   (Question) the service has forgotten a message
 *   retry     (Question) the bot has asked for a message again
 *   text      ({ phone, group, text, hasPhoto }) a phone shows a message of the bot
 *   repeat    (the same) a phone has hidden a message, because the phone knows its id
 *   typing    the bot shows that it writes
 *   dropped   ({ phone, group }) a phone has dropped a message with a used key
 *   refused   ({ phone, error }) the service has refused a message of the bot
 */
export class Account extends EventEmitter {
  /** @type {Connection | undefined} */
  connection;
  /** @type {Stanza[]} */
  preKeys = [];
  /** @type {Map<string, string[]>} */
  groups = new Map();
  /** @type {Set<string>} Numbers for which the service refuses the bot's messages. */
  blocked = new Set();
  /** @type {Stanza[]} */
  #lastingKeys = [];
  #hasKeys = once(this, "keys");
  /** @type {Map<string, Phone>} */
  #phones = new Map();
  /** @type {Map<string, Stanza>} Stanzas that the bot has not confirmed, by tag and id. */
  #queue = new Map();
  /** @type {Map<string, Sent>} */
  #sent = new Map();
  /** @type {Set<string>} Ids whose next `ack` means the attempt before the retry. */
  #retried = new Set();
  /** @type {Set<string>} */
  #shown = new Set();
  #jobs = Promise.resolve();

  /**
   * @param {string} number
   * @param {import("./media.mjs").Media} media
   */
  constructor(number, media) {
    super();
    this.number = number;
    this.media = media;
    this.device = { jid: phoneJid(`${number}:1`), lid: lidJid(`${number}:1`) };
  }

  /** @type {(number: string) => Phone} */
  phone(number) {
    // The last key stays, because this service never asks a running bot for more.
    const preKey = () => (this.preKeys.length > 1 ? this.preKeys.shift() : this.preKeys[0]);
    if (!this.#phones.has(number)) {
      const bundle = () => [...this.#lastingKeys, preKey()];
      this.#phones.set(number, new Phone(number, this.device.lid, bundle));
    }
    return this.#phones.get(number);
  }

  /** @type {(members: string[]) => string} */
  addGroup(members) {
    const jid = `12036300000000${1000 + this.groups.size}@g.us`;
    this.groups.set(jid, members);
    return jid;
  }

  /** @param {Stanza} upload */
  storeKeys(upload) {
    this.#lastingKeys = upload.content.filter((it) => it.tag !== "list");
    this.preKeys.push(...children(child(upload, "list"), "key"));
    this.emit("keys");
  }

  /** @type {(job: () => Promise<void>) => Promise<void>} Keeps the order of each session. */
  #inOrder(job) {
    const done = this.#jobs.then(job);
    this.#jobs = done.catch(() => {});
    return done;
  }

  /** @type {(question: Question) => Promise<void>} Waits for the bot's first connection. */
  async write(question) {
    const { phone, text, group, hasPhoto, ageS } = question;
    await this.#hasKeys;
    const sender = group
      ? { from: group, participant: lidJid(phone), participant_pn: phoneJid(phone) }
      : { from: lidJid(phone), sender_pn: phoneJid(phone) };
    if (question.hidesNumber) delete sender.sender_pn;
    const id = randomBytes(16).toString("hex").toUpperCase();
    const type = hasPhoto ? "media" : "text";
    const head = { ...sender, id, type, t: timestamp(ageS), notify: question.name ?? "Ada <b>" };
    await this.#inOrder(async () => {
      const message = question.content ?? (hasPhoto ? await this.media.photoMessage(text) : { conversation: text });
      this.#sent.set(id, { question: { ...question }, message, head });
      this.#attempt(this.#sent.get(id), await this.phone(phone).encrypt(message, group));
    });
  }

  /** @type {(phone: string, text: string) => Promise<void>} The owner writes on the bot's own phone. */
  writeAsOwner(phone, text) {
    const chat = { recipient: lidJid(phone), peer_recipient_pn: phoneJid(phone) };
    const head = { ...chat, from: lidJid(this.number), id: randomBytes(16).toString("hex"), type: "text", t: timestamp() };
    const message = { deviceSentMessage: { destinationJid: chat.recipient, message: { conversation: text } } };
    return this.#inOrder(async () => this.#enqueue(node("message", head, await this.phone(this.number).encrypt(message))));
  }

  /** @type {(sent: Sent, parts: Stanza[]) => void} */
  #attempt({ question, head }, parts) {
    if (question.damagedAttempts > 0) {
      question.damagedAttempts -= 1;
      parts.at(-1).content.subarray(-24, -16).fill(0);
    }
    this.#enqueue(node("message", head, parts));
  }

  /** @param {Stanza} stanza */
  #enqueue(stanza) {
    this.#queue.set(`${stanza.tag} ${stanza.attrs.id}`, stanza);
    this.connection?.send(stanza);
  }

  /** @type {(connection: Connection, stanza: Stanza, trouble?: string) => Promise<void>} */
  receive(connection, stanza, trouble) {
    const { tag, attrs: { id, type } } = stanza;
    return this.#inOrder(async () => {
      if (tag === "message") await this.#relay(connection, stanza, trouble);
      if (tag === "receipt" || tag === "ack") await this.#confirm(stanza);
      if (tag === "chatstate" && child(stanza, "composing")) this.emit("typing");
      if (tag !== "iq" || type === "result") return;
      connection.send(node("iq", { from: SERVER, type: "result", id }, resultOf(this, stanza)));
      if (child(stanza, "active")) this.#activate(connection);
    });
  }

  /** @param {Connection} connection */
  #activate(connection) {
    this.connection?.send(node("stream:error", {}, [node("conflict", { type: "replaced" })]));
    this.connection = connection;
    this.#retried.clear();
    for (const { tag, attrs, content } of this.#queue.values()) {
      connection.send(node(tag, { ...attrs, offline: "1" }, content));
    }
    const count = String(this.#queue.size);
    connection.send(node("ib", { from: SERVER }, [node("offline", { count })]));
    this.emit("online");
  }

  /** @type {(stanza: Stanza) => Promise<void>} */
  async #confirm(stanza) {
    const { id, type, class: kind = "message" } = stanza.attrs;
    const sent = this.#sent.get(id);
    if (stanza.tag === "ack" && this.#retried.delete(id)) return;
    if (sent && type === "retry") {
      const { phone, group } = sent.question;
      this.#retried.add(id);
      this.emit("retry", sent.question);
      this.#attempt(sent, await this.phone(phone).encryptAgain(stanza, sent.message, group));
    } else if (this.#queue.delete(`${kind} ${id}`) && sent) {
      this.emit("receipt", sent.question);
    }
  }

  /** @type {(connection: Connection, stanza: Stanza, trouble?: string) => Promise<void>} */
  async #relay(connection, stanza, trouble) {
    const { id, to, participant } = stanza.attrs;
    const ack = { from: to, class: "message", id, t: timestamp() };
    const error = this.blocked.has(numberOf(to)) ? "403" : trouble?.match(/^\d+$/)?.[0];
    if (error) {
      connection.send(node("ack", { ...ack, error }));
      this.emit("refused", { phone: numberOf(to), error });
      return;
    }
    if (trouble === "reset") connection.reset();
    connection.send(node("ack", ack));
    const group = this.groups.has(to) ? to : undefined;
    const readers = group && !participant ? this.groups.get(to) : [numberOf(participant ?? to)];
    const addressed = children(child(stanza, "participants"), "to");
    for (const phone of readers.filter((it) => it !== this.number)) {
      const own = addressed.find((it) => numberOf(it.attrs.jid) === phone);
      await this.#show(id, phone, group, [...children(own, "enc"), ...children(stanza, "enc")]);
    }
  }

  /** @type {(id: string, phone: string, group?: string, parts: Stanza[]) => Promise<void>} */
  async #show(id, phone, group, parts) {
    let message = "unreadable";
    for (const part of parts) message = await this.phone(phone).decrypt(part, group);
    if (message === "used key") return void this.emit("dropped", { phone, group });
    const sender = group ? { from: group, participant: lidJid(phone) } : { from: lidJid(phone) };
    const head = { ...sender, id, t: timestamp() };
    if (message === "unreadable") {
      const count = Number(parts[0]?.attrs.count ?? 0) + 1;
      const retry = node("retry", { id, count: String(count), t: head.t, v: "1" });
      const content = [retry, this.phone(phone).registration()];
      if (count <= RETRIES_MAX) this.#enqueue(node("receipt", { ...head, type: "retry" }, content));
      return;
    }
    this.connection?.send(node("receipt", head));
    const { conversation, extendedTextMessage, imageMessage } = message;
    const text = conversation || extendedTextMessage?.text || imageMessage?.caption;
    const event = this.#shown.has(`${phone} ${id}`) ? "repeat" : "text";
    this.#shown.add(`${phone} ${id}`);
    if (text) this.emit(event, { phone, group, text, hasPhoto: Boolean(imageMessage) });
  }
}
