// A person's phone: its side of the Signal sessions with one bot.
import { AsyncLocalStorage } from "node:async_hooks";

import { baileys, child, lidJid, node, require } from "./library.mjs";

/** @typedef {import("./library.mjs").Stanza} Stanza */
/** @typedef {import("baileys").proto.IMessage} Message */

/** @type {AsyncLocalStorage<unknown[]>} */
const printed = new AsyncLocalStorage();
// The Signal library prints whole sessions, and names the cause of a failure only on the console.
for (const level of ["info", "warn", "error"]) {
  const print = console[level];
  console[level] = (...words) => void (printed.getStore()?.push(words[0]) ?? print(...words));
}

export class Phone {
  #credentials = baileys.initAuthCreds();
  /** @type {Record<string, Record<string, unknown>>} */
  #stored = { "pre-key": {} };
  /** @type {Set<string>} Groups for which the bot has got this phone's sender key. */
  #groups = new Set();
  #signal;

  /**
   * @param {string} number
   * @param {string} bot address of the bot's device
   * @param {() => Stanza[]} fetchBundle returns the bot's public keys
   */
  constructor(number, bot, fetchBundle) {
    this.jid = lidJid(number);
    this.bot = bot;
    this.fetchBundle = fetchBundle;
    const stored = this.#stored;
    const keys = {
      get: async (type, ids) => Object.fromEntries(ids.map((id) => [id, stored[type]?.[id]])),
      set: async (data) => {
        for (const type in data) Object.assign((stored[type] ??= {}), data[type]);
      },
      transaction: (work) => printed.run(printed.getStore() ?? [], work),
    };
    const logger = require("pino")({ level: "silent" });
    const { makeSignalRepository } = baileys.DEFAULT_CONNECTION_CONFIG;
    this.#signal = makeSignalRepository({ creds: this.#credentials, keys }, logger);
  }

  /** @returns {Stanza} */
  registration() {
    return node("registration", {}, baileys.encodeBigEndian(this.#credentials.registrationId));
  }

  /** @returns {Stanza[]} the public keys for one new session */
  bundle() {
    const id = this.#credentials.nextPreKeyId++;
    this.#stored["pre-key"][id] = baileys.Curve.generateKeyPair();
    return [
      this.registration(),
      node("identity", {}, this.#credentials.signedIdentityKey.public),
      baileys.xmppSignedPreKey(this.#credentials.signedPreKey),
      baileys.xmppPreKey(this.#stored["pre-key"][id], id),
    ];
  }

  /** @type {(bundle: Stanza[]) => Promise<void>} */
  #startSession(bundle) {
    const list = node("list", {}, [node("user", { jid: this.bot }, bundle)]);
    return baileys.parseAndInjectE2ESessions(node("iq", {}, [list]), this.#signal);
  }

  /** @type {(message: Message, attrs?: Stanza["attrs"]) => Promise<Stanza>} */
  async #encryptForBot(message, attrs) {
    const { exists } = await this.#signal.validateSession(this.bot);
    if (!exists) await this.#startSession(this.fetchBundle());
    const data = baileys.encodeWAMessage(message);
    const { type, ciphertext } = await this.#signal.encryptMessage({ jid: this.bot, data });
    return node("enc", { v: "2", type, ...attrs }, ciphertext);
  }

  /** @type {(group: string) => Promise<Message>} */
  async #senderKey(group) {
    const key = await this.#signal.getSenderKeyDistributionMessage({ group, meId: this.jid });
    const distribution = { groupId: group, axolotlSenderKeyDistributionMessage: key };
    return { senderKeyDistributionMessage: distribution };
  }

  /** @type {(message: Message, group?: string) => Promise<Stanza[]>} */
  async encrypt(message, group) {
    if (!group) return [await this.#encryptForBot(message)];
    const isKnown = this.#groups.has(group);
    const parts = isKnown ? [] : [await this.#encryptForBot(await this.#senderKey(group))];
    this.#groups.add(group);
    const data = baileys.encodeWAMessage(message);
    const { ciphertext } = await this.#signal.encryptGroupMessage({ group, meId: this.jid, data });
    return [...parts, node("enc", { v: "2", type: "skmsg" }, Buffer.from(ciphertext))];
  }

  /**
   * Answers a retry receipt in a new session. A second receipt brings the keys for that session.
   * @type {(receipt: Stanza, message: Message, group?: string) => Promise<Stanza[]>}
   */
  async encryptAgain(receipt, message, group) {
    const keys = child(receipt, "keys")?.content.concat(child(receipt, "registration"));
    await this.#startSession(keys ?? this.fetchBundle());
    const whole = { ...message, ...(group && (await this.#senderKey(group))) };
    return [await this.#encryptForBot(whole, { count: child(receipt, "retry").attrs.count })];
  }

  /** @type {(part: Stanza, group?: string) => Promise<Message | "used key" | "unreadable">} */
  async decrypt({ attrs: { type }, content }, group) {
    const authorJid = this.bot;
    /** @type {unknown[]} */
    const causes = [];
    try {
      const plain = await printed.run(causes, () => type === "skmsg"
        ? this.#signal.decryptGroupMessage({ group, authorJid, msg: content })
        : this.#signal.decryptMessage({ jid: authorJid, type, ciphertext: content }));
      const message = baileys.proto.Message.decode(baileys.unpadRandomMax16(plain));
      const item = message.senderKeyDistributionMessage;
      if (item) await this.#signal.processSenderKeyDistributionMessage({ authorJid, item });
      return message;
    } catch (error) {
      return /MessageCounter|old counter/.test([...causes, error]) ? "used key" : "unreadable";
    }
  }
}
