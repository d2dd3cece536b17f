// Lets guests write on each chat service. A channel emits `text` (number, text) for each answer.
import { randomUUID } from "node:crypto";
import { EventEmitter } from "node:events";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { readParameters } from "../../cluster-tests/gateways/bot-parameters.mjs";
import { serve } from "../../cluster-tests/gateways/host.mjs";
import { TelegramBot, readPath } from "../../cluster-tests/gateways/telegram-service.mjs";
import { startWhatsApp } from "../../cluster-tests/gateways/whatsapp-service.mjs";
import { baileys } from "../../cluster-tests/gateways/whatsapp/library.mjs";
import { WHATSAPP_HOST } from "./internet.mjs";

/**
 * @typedef {import("./settings.mjs").Table} Table
 * @typedef {import("./files.mjs").File} File
 * @typedef {{number: number, name: string, traits: Table, last?: Table}} Sender
 */

export const OWNER = 15550100;
const BOT_PHONE = "15550099";
const EDIT = 14;
const PUSH_PAUSE_MS = 100;

export class Telegram extends EventEmitter {
  bot = new TelegramBot();
  /** @type {Map<string, Buffer>} */
  #files = new Map();
  /** @type {Table} */
  keys = { token: "1000:made-up", me: [String(OWNER)] };
  /** @type {Table} What the bot has shown beside its texts. */
  seen = { typings: 0, menu: [], refused_addresses: 0 };
  /** @type {string[]} Addresses at which no webhook arrives. */
  unreachable = [];

  /** @type {() => Promise<void>} Sends the last update of the webhook again. */
  repeat;

  /** @param {() => string} addressOfWebhook the bot's listener, which a node would call */
  constructor(addressOfWebhook) {
    super();
    this.addressOfWebhook = addressOfWebhook;
  }

  /** @returns {Promise<never>} Posts the oldest update until the answer is 2xx, while the bot has a webhook. */
  async #push() {
    for (; ; await sleep(PUSH_PAUSE_MS)) {
      const { webhook, pending: [first] } = this.bot;
      this.seen.stated_address = webhook?.ip_address;
      if (!webhook || !first || this.unreachable.includes(this.bot.address)) continue;
      const path = new URL(webhook.url).pathname.replace("/a/shop/bot", "");
      const headers = { "content-type": "application/json", "x-telegram-bot-api-secret-token": webhook.secret_token };
      const options = { method: "POST", headers, body: JSON.stringify(first.update) };
      const response = await fetch(this.addressOfWebhook() + path, options).catch(() => undefined);
      if (!response?.ok) continue;
      this.bot.pending.delete(first);
      this.repeat = async () => void this.bot.pending.add(first);
    }
  }

  /** @returns {Promise<this>} */
  async open() {
    void this.#push();
    this.bot.on("webhook", (method) => (this.seen.last_webhook_call = method));
    this.bot.on("text", (...heard) => this.emit("text", ...heard));
    this.bot.on("file", (chat, name, data) => this.emit("text", chat, `[${name}] ${data}`));
    this.bot.on("reserved", () => (this.seen.refused_addresses += 1));
    this.bot.on("typing", () => (this.seen.typings += 1));
    this.bot.on("menu", (commands) => (this.seen.menu = commands));
    this.keys.server = await serve((request, response) => {
      const file = this.#files.get(request.url.split("/").at(-1));
      if (request.url.startsWith("/file/")) return response.writeHead(file ? 200 : 404).end(file);
      return readParameters(request)
        .then((parameters) => this.bot.answer(readPath(request.url).method, parameters, response))
        .catch(() => response.destroy());
    });
    return this;
  }

  /** @returns {number} */
  get unacknowledged() {
    return this.bot.pending.size;
  }

  /** @type {(sender: Sender, text?: string) => Table} Returns the queued message. */
  say(sender, text) {
    const { message } = /** @type {Table} */ (this.bot.write(sender.number, text).update);
    message.from.first_name = message.chat.first_name = sender.name;
    if (sender.traits.group) message.chat = { id: sender.traits.group, type: "group", title: "Regulars" };
    return (sender.last = message);
  }

  /** @type {(group: number) => string} */
  groupId(group) {
    return String(group);
  }

  /** @type {(sender: Sender, text: string) => Table} A command has the bot's name behind it. */
  mention(sender, text) {
    const [type, marked, rest] = text.startsWith("/") ? ["bot_command", `${text}@shop_bot`, ""] : ["mention", "@shop_bot", ` ${text}`];
    return Object.assign(this.say(sender, marked + rest), { entities: [{ type, offset: 0, length: marked.length }] });
  }

  /** @type {(sender: Sender, quote: {text: string, quoted: string, author: string}) => void} Replies to a member of a group. */
  quote(sender, { text, quoted, author }) {
    const message = this.mention(sender, text);
    const from = { id: Number(author), is_bot: false, first_name: "Ada" };
    message.reply_to_message = { message_id: 1, date: 1, chat: message.chat, from, text: quoted };
  }

  /** @type {(sender: Sender, content: Table) => void} */
  send(sender, content) {
    Object.assign(this.say(sender), content);
  }

  /** @type {(content: Table) => void} Telegram drops what the bot has not asked for. */
  update(content) {
    if (this.bot.subscribed?.includes(Object.keys(content)[0]) ?? true) this.bot.enqueue(content);
  }

  /** @type {(sender: Sender) => void} Acts like a stored update that a gateway reads again. */
  replay({ last }) {
    this.update({ message: last });
  }

  /** @type {(sender: Sender, text: string) => void} */
  edit({ last }, text) {
    this.update({ edited_message: { ...last, text, edit_date: last.date + 1 } });
  }

  /** @type {(sender: Sender, file: File) => void} */
  attach(sender, { kind, name, type, data, caption, expired }) {
    const id = randomUUID();
    const fileId = `${id}-${name.replace(/[^\w.]/g, "_")}`;
    if (!expired) this.#files.set(fileId, data);
    const file = { file_id: fileId, file_unique_id: id, file_size: data.length };
    const size = { width: 64, height: 64 };
    const kinds = {
      photo: [{ ...file, ...size }],
      voice: { ...file, mime_type: type, duration: 3 },
      video: { ...file, ...size, mime_type: type, duration: 3 },
    };
    const document = { ...file, mime_type: type, file_name: name };
    const caption_entities = caption?.startsWith("@") ? [{ type: "mention", offset: 0, length: caption.split(" ")[0].length }] : undefined;
    this.send(sender, { ...(kinds[kind] ? { [kind]: kinds[kind] } : { document }), caption, caption_entities });
  }

  /** @type {(openclaw: string) => string[]} Lists the kinds of message in grammY's types. */
  kinds(openclaw) {
    const types = readFileSync(`${openclaw}/node_modules/@grammyjs/types/message.d.ts`, "utf8");
    const kinds = /^export interface Message .*?^}/ms.exec(types)[0].match(/\w+(?=\?:)/g);
    return kinds.filter((it) => it !== "entities");
  }

  /** @type {(trouble?: any) => void} */
  setTrouble(trouble) {
    this.bot.troubles.set(trouble);
  }

  /** @type {(sender: Sender) => unknown} */
  blockBot({ number }) {
    return this.bot.blockedBy.add(number);
  }
}

/** A server for Telegram that other people wrote, so that ours cannot hide a shared mistake. */
export class Crabline extends EventEmitter {
  /** @type {Table} */
  keys;
  unacknowledged = 0;
  #manifest;

  /** @type {(modules: string, folder: string) => Promise<this>} */
  async open(modules, folder) {
    const servers = await import(`${modules}/@openclaw/crabline/dist/src/servers/telegram.js`);
    const onEvent = ({ path, body, accepted }) => {
      if (path.endsWith("/sendMessage") && accepted) this.emit("text", +body.chat_id, body.text);
    };
    const recorderPath = `${folder}/crabline.jsonl`;
    this.#manifest = (await servers.startTelegramServer({ onEvent, recorderPath })).manifest;
    const { botToken, endpoints } = this.#manifest;
    this.keys = { token: botToken, server: endpoints.apiRoot, me: [String(OWNER)] };
    return this;
  }

  /** @type {(sender: Sender, text: string) => Promise<void>} */
  async say({ number }, text) {
    const { adminToken, endpoints } = this.#manifest;
    const response = await fetch(endpoints.adminInboundUrl, {
      method: "POST",
      headers: { authorization: `Bearer ${adminToken}`, "content-type": "application/json" },
      body: JSON.stringify({ chatId: number, fromId: number, text }),
    });
    if (!response.ok) throw new Error(`crabline refuses the message: ${await response.text()}`);
  }
}

export class WhatsApp extends EventEmitter {
  prefix = "+";
  keys = { me: [`+${OWNER}`] };
  unacknowledged = 0;
  credentials = "";
  seen = { typings: 0 };
  /** @type {any} */
  service;
  /** @type {any} */
  account;

  /** @type {(library: string, internet: import("./internet.mjs").Internet) => Promise<this>} */
  async open(library, internet) {
    this.service = await startWhatsApp(library, "127.0.0.1", 0);
    const { account, credentials } = this.service.link(BOT_PHONE);
    this.credentials = credentials;
    this.#follow(account);
    internet.ports.set(WHATSAPP_HOST, Number(account.media.address.split(":")[1]));
    return this;
  }

  /** @type {(account: any) => void} */
  #follow(account) {
    this.account = account;
    account.on("text", ({ phone, text }) => this.emit("text", Number(phone), text));
    account.on("typing", () => (this.seen.typings += 1));
    // A damaged message gets a receipt for each attempt.
    const confirmed = new WeakSet();
    account.on("receipt", (question) => {
      if (!confirmed.has(question)) this.unacknowledged -= 1;
      confirmed.add(question);
    });
  }

  /** Lets a gateway that cannot take `credentials` link itself. */
  awaitScan() {
    this.account.media.publicName = WHATSAPP_HOST;
    const { service } = this;
    service.routes["/scan"] = async (code) => this.#follow(await service.scan(BOT_PHONE, code));
  }

  /** @type {(sender: Sender, content: Table) => void} */
  send({ number, name, traits }, content) {
    const phone = String(number);
    const group = traits.group && this.account.addGroup([phone]);
    this.unacknowledged += 1;
    void this.account.write({ ...traits, phone, name, group, content });
  }

  /** @type {(sender: Sender, text: string) => void} */
  say(sender, text) {
    this.send(sender, { conversation: text });
  }

  /** @type {(sender: Sender, text: string) => Promise<void>} */
  echo({ number }, text) {
    return this.account.writeAsOwner(String(number), text);
  }

  /** @type {(sender: Sender, text: string) => void} */
  edit(sender, conversation) {
    const protocolMessage = { type: EDIT, key: { id: "EARLIER" }, editedMessage: { conversation } };
    this.send(sender, { editedMessage: { message: { protocolMessage } } });
  }

  /** @type {(sender: Sender, file: File) => Promise<void>} */
  async attach(sender, { kind, name, type, data, caption, expired }) {
    const own = { photo: "image", voice: "audio", video: "video" }[kind] ?? "document";
    const keys = await this.account.media.upload(data, own);
    if (expired) keys.mediaKey = undefined;
    const about = { mimetype: type, caption, fileName: name, ptt: true };
    this.send(sender, { [`${own}Message`]: { ...keys, ...about } });
  }

  /** @type {(openclaw: string) => string[]} Lists the kinds of message in Baileys' types. */
  kinds() {
    const { prototype } = baileys.proto.Message;
    return Object.keys(prototype).filter((it) => prototype[it] === null);
  }

  /** @type {(trouble?: string) => void} */
  setTrouble(trouble) {
    this.service.setTrouble(trouble === "away" ? "absent" : trouble);
  }

  /** @type {(sender: Sender) => unknown} */
  blockBot({ number }) {
    return this.account.blocked.add(String(number));
  }
}
