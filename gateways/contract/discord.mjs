// Stands in for Discord's direct chats and for one guild, after its documents.
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";

import { readParameters } from "../../cluster-tests/gateways/bot-parameters.mjs";
import { Troubles } from "../../cluster-tests/gateways/service-troubles.mjs";
import { OWNER } from "./channels.mjs";

/**
 * @typedef {import("./settings.mjs").Table} Table
 * @typedef {import("./channels.mjs").Sender} Sender
 */

const TOKEN = "token-of-the-test";
const BOT = { id: "100000000000000001", username: "bot", discriminator: "0", avatar: null, bot: true };
const APPLICATION = { name: "bot", description: "", icon: null, bot_public: false, bot_require_code_grant: false, verify_key: "", flags: 0 };
const GUILD = "700000000000000001";
const EPOCH_MS = 1_420_070_400_000;
const OPCODES = { dispatch: 0, heartbeat: 1, identify: 2, resume: 6, invalidSession: 9, hello: 10, heartbeatAck: 11 };
const SESSION_LIMIT = { total: 1000, remaining: 1000, reset_after: 0, max_concurrency: 1 };
const PAGE_MAX = 100;
const TEXT_CHARACTERS_MAX = 2000;

/** @type {(number: number | string) => Table} */
const userOf = (number) => ({ id: String(number), username: `user${number}`, discriminator: "0", avatar: null });
/** @type {(number: number | string) => Table} A chat's id differs from that of its guest. A group's number is negative. */
const chatOf = (number) => (Number(number) < 0
  ? { id: `8000000000${-number}`, type: 0, guild_id: GUILD, name: "regulars", position: 0, permission_overwrites: [] }
  : { id: `9000000000${number}`, type: 1, recipients: [userOf(number)] });

export class Discord extends EventEmitter {
  lacks = ["edit", "file", "owner_reads", "stranger"];
  keys = { token: TOKEN, me: [String(OWNER)] };
  unacknowledged = 0;
  /** @type {Table} */
  seen = {};
  /** While true, each read of a history fails. */
  lacksHistory = false;
  url = "";
  #troubles = new Troubles({ message: "You are being rate limited.", retry_after: 1, global: false });
  #isAway = false;
  /** @type {Set<number>} */
  #blockedBy = new Set();
  /** @type {Table[]} The messages of all chats, oldest first. */
  #messages = [];
  /** @type {Map<import("ws").WebSocket, (name: string, data: Table) => void>} */
  #sessions = new Map();
  /** @type {Set<number>} */
  #groups = new Set();

  /** @returns {Promise<this>} */
  async open() {
    const server = createServer(async (request, response) => {
      const path = decodeURIComponent(request.url.split("?")[0]).replace(/^\/api(\/v\d+)?/, "");
      const parameters = await readParameters(request).catch(() => ({}));
      await this.#troubles.answer(response, request.method === "POST" && path.endsWith("/messages"), async () => {
        const hasToken = request.headers.authorization === `Bot ${TOKEN}`;
        const [status, body] = hasToken ? this.#answer(request.method, path, parameters) : [401, { code: 0 }];
        return [status, JSON.stringify(body)];
      });
    });
    const { WebSocketServer } = createRequire(`${process.env.FLEET_OPENCLAW}/`)("ws");
    new WebSocketServer({ server, verifyClient: () => !this.#isAway }).on("connection", (socket) => this.#greet(socket));
    await once(server.listen(0, "127.0.0.1"), "listening");
    this.url = `http://127.0.0.1:${server.address().port}/api/`;
    return this;
  }

  /** @param {import("ws").WebSocket} socket A lost session never resumes, so its events are gone. */
  #greet(socket) {
    const send = (op, rest) => socket.send(JSON.stringify({ op, ...rest }));
    let sequence = 0;
    const dispatch = (name, data) => send(OPCODES.dispatch, { s: (sequence += 1), t: name, d: data });
    socket.on("error", () => {}).on("close", () => this.#sessions.delete(socket)).on("message", (data) => {
      const { op } = JSON.parse(data);
      if (op === OPCODES.heartbeat) send(OPCODES.heartbeatAck);
      if (op === OPCODES.resume) send(OPCODES.invalidSession, { d: false });
      if (op !== OPCODES.identify) return;
      this.#sessions.set(socket, dispatch);
      const resume_gateway_url = new URL(this.url).origin.replace("http", "ws");
      const guilds = this.#groups.size > 0 ? [{ id: GUILD, unavailable: true }] : [];
      dispatch("READY", { user: BOT, application: { ...BOT, flags: 0 }, session_id: randomUUID(), resume_gateway_url, guilds });
      const channels = [...this.#groups, -9].map(chatOf);
      if (guilds.length > 0) dispatch("GUILD_CREATE", { id: GUILD, name: "Café", unavailable: false, member_count: 9, channels });
    });
    send(OPCODES.hello, { d: { heartbeat_interval: 41_250 } });
  }

  /** @type {(number: number, author: Table, content: string) => Table} */
  #add(number, author, content) {
    const id = String((BigInt(Date.now() - EPOCH_MS) << 22n) + BigInt(this.#messages.length));
    const mentions = content.includes(`<@${BOT.id}>`) ? [BOT] : [];
    const lists = { guild_id: chatOf(number).guild_id, mentions, mention_roles: [], attachments: [], embeds: [] };
    const message = { ...lists, id, type: 0, channel_id: chatOf(number).id, author, content, timestamp: new Date().toISOString() };
    this.#messages.push(message);
    for (const dispatch of this.#sessions.values()) dispatch("MESSAGE_CREATE", message);
    return message;
  }

  /** @type {(method: string, path: string, parameters: Table) => [number, unknown]} */
  #answer(method, path, { recipient_id: recipient, content, before, limit = 50 }) {
    if (path === "/gateway/bot") return [200, { url: new URL(this.url).origin.replace("http", "ws"), shards: 1, session_start_limit: SESSION_LIMIT }];
    if (path.endsWith("/commands")) return [200, []];
    if (path.endsWith("/applications/@me")) return [200, { ...BOT, ...APPLICATION, owner: userOf(OWNER) }];
    if (path === "/users/@me") return [200, BOT];
    if (path === "/users/@me/channels") return [200, chatOf(recipient)];
    if (/^\/users\/\d+$/.test(path)) return [200, userOf(path.split("/")[2])];
    const [, kind, guest, rest] = /^\/channels\/([89])000000000(\d+)(.*)/.exec(path) ?? [];
    if (!guest) return [404, { code: 10003, message: "Unknown Channel" }];
    const number = Number(guest) * (kind === "8" ? -1 : 1);
    if (rest !== "/messages") return [200, rest ? {} : chatOf(number)];
    const isInvalid = method === "GET" ? limit > PAGE_MAX : !content || content.length > TEXT_CHARACTERS_MAX;
    if (isInvalid) return [400, { code: 50035, message: "Invalid Form Body" }];
    if (method === "GET") {
      if (this.lacksHistory) return [500, { code: 0 }];
      const history = this.#messages.filter((it) => it.channel_id === chatOf(number).id && (!before || it.id < before));
      return [200, history.reverse().slice(0, limit)];
    }
    if (this.#blockedBy.has(number)) return [403, { code: 50007, message: "Cannot send messages to this user" }];
    this.emit("text", number, content);
    return [200, this.#add(number, BOT, content)];
  }

  /** @type {(sender: Sender, text: string) => unknown} */
  say({ number, traits }, text) {
    return this.#add(traits.group ?? number, userOf(number), text);
  }

  /** @type {(sender: Sender, text: string) => unknown} */
  mention(sender, text) {
    return this.say(sender, `<@${BOT.id}> ${text}`);
  }

  /** @type {(group: number) => string} The guild has each group that a bot has named, and the group -9. */
  groupId(group) {
    this.#groups.add(group);
    return chatOf(group).id;
  }

  /** @type {(trouble?: any) => void} */
  setTrouble(trouble) {
    this.#troubles.set(trouble);
    this.#isAway = trouble === "away";
    if (this.#isAway) for (const socket of this.#sessions.keys()) socket.terminate();
  }

  /** @type {(sender: Sender) => unknown} */
  blockBot({ number }) {
    return this.#blockedBy.add(number);
  }
}
