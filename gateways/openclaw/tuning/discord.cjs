// Reads the history of known chats at each connection, because Discord keeps no events.
//
// Each chat has a cursor, up to which the plugin's spool has all messages. The spool drops repeats.
// Discord gives a bot no list of its direct chats, so a stranger's first message stays unseen if
// the bot is away.
"use strict";
const { hash } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { awaitCopy } = require("./helpers.cjs");
const { Records, nextTimeMs } = require("./records.cjs");
const { classify } = require("./send-failures.cjs");

/**
 * @typedef {object} Chat
 * @property {string} id
 * @property {number} atMs
 * @property {string} cursor id of a message
 * @property {string} [guildId] the server, which the messages of a history do not name
 * @property {string} [person] the guest of a direct chat, for an erasure
 *
 * @typedef {Record<string, any>} Message
 */

const CHATS_MAX = 1000;
const MESSAGES_MAX = 1000;
const PAGE_MAX = 100;
const AGE_MAX_MS = 24 * 3_600_000;
const RETRY_PAUSE_MS = 10_000;

/** @type {(rest: any, chat: Chat) => Promise<Message[]>} Returns the oldest message first. */
async function fetchMissed(rest, { id, cursor, guildId }) {
  const isMissed = (message) => BigInt(message.id) > BigInt(cursor) &&
    Date.now() - Date.parse(message.timestamp) < AGE_MAX_MS;
  const missed = [];
  while (missed.length < MESSAGES_MAX) {
    const query = { limit: PAGE_MAX, ...(missed.length > 0 && { before: missed.at(-1).id }) };
    const page = (await rest.get(`/channels/${id}/messages`, query)).filter(isMissed);
    missed.push(...page);
    if (page.length < PAGE_MAX) break;
  }
  return missed.reverse().map((message) => ({ ...message, guild_id: guildId }));
}

class Reader {
  isActive = true;
  #isReading = false;
  /** @type {Map<string, string>} By chat: the session that has missed none of its messages. */
  #sessions = new Map();
  /** @type {Map<string, Promise<void>>} By chat: the last of its queued steps. */
  #steps = new Map();
  /** @type {Records<Chat>} */
  #chats;
  #account;
  #spool;

  /**
   * @param {Record<string, any>} account the plugin's settings and its client
   * @param {(message: Message) => Promise<void>} spool
   */
  constructor(account, spool) {
    this.#account = account;
    this.#spool = spool;
    this.#chats = Records.of(`discord/${hash("sha1", account.accountId)}`);
    this.#chats.onLateRead = () => this.readAll();
  }

  /** @returns {string | null} Discord repeats missed events only within one session. */
  #session() {
    return this.#account.client.getPlugin("gateway").sessionId;
  }

  /** @type {(id: string) => boolean} */
  #isBehind(id) {
    return this.#chats.all.has(id) && this.#sessions.get(id) !== this.#session();
  }

  /** @type {(id: string, step: () => Promise<void>) => Promise<void>} */
  #inOrder(id, step) {
    const result = Promise.resolve(this.#steps.get(id)).then(step);
    const ended = result.catch(() => {}).then(() => {
      if (this.#steps.get(id) === ended) this.#steps.delete(id);
    });
    this.#steps.set(id, ended);
    return result;
  }

  /** @param {Message} message */
  #advance({ id: cursor, channel_id: id, guild_id: guildId, author }) {
    const { botUserId, allowFrom = [] } = this.#account;
    const known = this.#chats.all.get(id);
    const isOwn = author.id === botUserId;
    // Strangers must not displace the known chats. A bot's answer can be later than messages that
    // the bot has not seen, so it moves no cursor.
    const isGuest = !guildId && allowFrom.some((it) => ["*", author.id].includes(String(it)));
    const isNoted = known ? !isOwn && BigInt(cursor) > BigInt(known.cursor) : isOwn || isGuest;
    // A plugin that has stopped drops messages.
    if (!isNoted || !this.isActive) return;
    const person = guildId || isOwn ? undefined : author.id;
    this.#chats.all.delete(id);
    this.#chats.put({ id, atMs: nextTimeMs(), cursor, guildId, person });
    if (known) return;
    this.#sessions.set(id, this.#session());
    this.#chats.trim(0, CHATS_MAX);
    for (const it of this.#sessions.keys()) if (!this.#chats.all.has(it)) this.#sessions.delete(it);
    // The next node would not look into a chat that its copy lacks.
    void awaitCopy();
  }

  /** @type {(id: string) => Promise<void>} */
  async #catchUp(id) {
    const session = this.#session();
    if (!this.isActive || !session || !this.#isBehind(id)) return;
    try {
      for (const message of await fetchMissed(this.#account.client.rest, this.#chats.all.get(id))) {
        // The owner may have erased the guest meanwhile.
        if (!this.#chats.all.has(id)) return;
        await this.#spool(message);
        this.#advance(message);
      }
    } catch (error) {
      const { isFinal, detail } = classify(error);
      console.error(`discord gives no history of chat ${id}: ${detail}`);
      if (!isFinal) return;
    }
    this.#sessions.set(id, session);
  }

  /** @returns {Promise<void>} Reads the latest chats first, and repeats until none is behind. */
  async readAll() {
    if (this.#isReading) return;
    this.#isReading = true;
    const listBehind = () => !this.isActive || !this.#session() ? [] :
      [...this.#chats.all.keys()].filter((id) => this.#isBehind(id)).reverse();
    while (listBehind().length > 0) {
      for (const id of listBehind()) await this.#inOrder(id, () => this.#catchUp(id));
      if (listBehind().length > 0) await sleep(RETRY_PAUSE_MS, undefined, { ref: false });
    }
    this.#isReading = false;
  }

  /** @type {(message: Message) => Promise<void>} */
  receive(message) {
    const id = message.channel_id;
    return this.#inOrder(id, async () => {
      await this.#catchUp(id);
      await this.#spool(message).catch((error) => {
        this.#sessions.delete(id);
        void this.readAll();
        throw error;
      });
      // After a failure, the cursor stays in front of the missed messages.
      if (!this.#isBehind(id)) this.#advance(message);
    });
  }
}

/** @type {(create: Function) => Function} Wraps the entry of the plugin's spool. */
const createDiscordMessageHandler = (create) => (account) => {
  const spool = create(account);
  const reader = new Reader(account, spool);
  account.client.registerListener({ type: "READY", handle: () => void reader.readAll() });
  // The plugin connects before it listens.
  void reader.readAll();
  const deactivate = () => {
    reader.isActive = false;
    return spool.deactivate();
  };
  return Object.assign((message) => reader.receive(message), { deactivate });
};

module.exports = { createDiscordMessageHandler };
