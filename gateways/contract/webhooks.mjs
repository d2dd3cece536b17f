// The services that call a bot: WhatsApp's Cloud API and Slack, after their documents, and a node's web chat.
import { createHmac, randomUUID } from "node:crypto";
import { EventEmitter } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { readParameters } from "../../cluster-tests/gateways/bot-parameters.mjs";
import { serve } from "../../cluster-tests/gateways/host.mjs";
import { Troubles } from "../../cluster-tests/gateways/service-troubles.mjs";
import { OWNER } from "./channels.mjs";

/**
 * @typedef {import("./settings.mjs").Table} Table
 * @typedef {import("./channels.mjs").Sender} Sender
 * @typedef {[number, Table | Buffer]} Reply
 */

export const SECRET = "secret-of-the-test";
const PAUSE_MS = 200;
const ATTEMPT_MS = 15000;
const TEXT_CHARACTERS_MAX = 4096;
const UNDELIVERABLE = 131026;
/** @type {(text: string) => string} */
const sign = (text) => createHmac("sha256", SECRET).update(text).digest("hex");
/** @type {(code: number, status?: number) => Reply} */
const graphError = (code, status = 400) => [status, { error: { code, type: "OAuthException" } }];

export class Caller extends EventEmitter {
  unacknowledged = 0;
  /** @type {Table} */
  keys = {};
  /** @type {Table} */
  seen = {};
  /** @type {Set<number>} */
  blockedBy = new Set();
  troubles = new Troubles({ ok: false, error: { code: 130429 } });
  /** @type {() => Promise<void>} Sends the last message again. */
  repeat;

  /** @param {() => string} address of the bot, without the channel's path */
  constructor(address) {
    super();
    this.address = address;
  }

  /** @type {(path: string, body: string, headers: Table, status?: number) => Promise<string>} */
  async post(path, body, headers, status = 200) {
    for (; ; await sleep(PAUSE_MS)) {
      const options = { method: "POST", body, headers, signal: AbortSignal.timeout(ATTEMPT_MS) };
      const reply = await fetch(this.address() + path, options)
        .then(async (it) => ({ status: it.status, text: await it.text() })).catch(() => undefined);
      if (reply?.status === status) return reply.text;
      // A stored path would not repeat such a request.
      if ([404, 405].includes(reply?.status)) this.seen.final_statuses = (this.seen.final_statuses ?? 0) + 1;
    }
  }

  /** @type {(call: () => Promise<unknown>) => void} */
  deliver(call) {
    this.repeat = async () => {
      this.unacknowledged += 1;
      await call();
      this.unacknowledged -= 1;
    };
    void this.repeat();
  }

  /** @type {(path: string, parameters: Table, hasToken: boolean) => Reply} */
  answer() {
    return [404, {}];
  }

  /** @type {(request: import("node:http").IncomingMessage, response: import("node:http").ServerResponse) => Promise<void>} */
  async serve(request, response) {
    const path = request.url.split("?")[0];
    const parameters = await readParameters(request).catch(() => ({}));
    await this.troubles.answer(response, /messages?$/i.test(path), async () => {
      const [status, body] = this.answer(path, parameters, request.headers.authorization === `Bearer ${SECRET}`);
      return [status, Buffer.isBuffer(body) ? body : JSON.stringify(body)];
    });
  }

  /** @returns {Promise<this>} */
  async open() {
    this.keys.server = await serve(this.serve.bind(this));
    return this;
  }

  /** @type {(trouble?: any) => void} */
  setTrouble(trouble) {
    this.troubles.set(trouble);
  }

  /** @type {(sender: Sender) => unknown} */
  blockBot({ number }) {
    return this.blockedBy.add(number);
  }
}

export class Cloud extends Caller {
  prefix = "+";
  /** @type {Table} */
  keys = { token: SECRET, app_secret: SECRET, verify_token: SECRET, account: "1001", me: [`+${OWNER}`] };
  /** @type {(number | null)[]} For each next answer: the code with which it fails; a negative one fails at once. */
  failures = [];
  /** @type {Table} */
  seen = { typings: 0 };
  /** @type {Table} */
  health = { can_send_message: "AVAILABLE", entities: [] };
  /** @type {Table} By number: the ids of the last message and of the last answer. */
  #last = {};
  /** @type {Map<string, Buffer>} */
  #files = new Map();

  /** @type {(webhook: Table) => Promise<unknown>} */
  signAndPost(webhook) {
    const body = JSON.stringify(webhook);
    return this.post("/whatsapp_cloud", body, { "x-hub-signature-256": `sha256=${sign(body)}` });
  }

  /** @type {(content: Table, field?: string) => Promise<unknown>} */
  #notify(content, field = "messages") {
    const value = { messaging_product: "whatsapp", metadata: { phone_number_id: this.keys.account }, ...content };
    return this.signAndPost({ object: "whatsapp_business_account", entry: [{ id: "1", changes: [{ field, value }] }] });
  }

  /** @type {(content: Table) => void} */
  update(content) {
    this.deliver(() => this.#notify(content));
  }

  /** @type {(sender: Sender, text: string) => void} */
  echo({ number }, body) {
    const echo = { from: "15550099", to: String(number), id: `wamid.${randomUUID()}`, type: "text", text: { body } };
    this.deliver(() => this.#notify({ message_echoes: [echo] }, "smb_message_echoes"));
  }

  /** @type {(sender: Sender, quote: {text: string, of: string}) => void} */
  quote(sender, { text, of }) {
    this.send(sender, { text: { body: text }, context: { id: this.#last[sender.number][of] } });
  }

  /** @type {(sender: Sender, content: Table) => void} */
  send({ number, name, traits }, content) {
    const phone = traits.hidesNumber ? undefined : String(traits.number ?? number);
    const about = { from: phone, from_user_id: `US.${number}`, id: `wamid.${randomUUID()}`, group_id: traits.group };
    (this.#last[number] ??= {}).message = about.id;
    const contacts = [{ profile: { name }, wa_id: phone, user_id: about.from_user_id }];
    this.deliver(() => this.#notify({ contacts, messages: [{ ...about, type: Object.keys(content)[0], ...content }] }));
  }

  /** @type {(sender: Sender, text: string) => unknown} */
  say(sender, body) {
    return this.send(sender, { text: { body } });
  }

  /** @type {(sender: Sender, text: string) => void} */
  edit(sender, body) {
    this.send(sender, { edit: { original_message_id: "wamid.1", message: { type: "text", text: { body } } } });
  }

  /** @type {(sender: Sender, file: import("./files.mjs").File) => void} */
  attach(sender, { kind, name, type, data, caption, expired }) {
    const id = randomUUID();
    const own = { photo: "image", voice: "audio", video: "video" }[kind];
    if (!expired) this.#files.set(id, data);
    this.send(sender, { [own ?? "document"]: { id, mime_type: type, caption, filename: own ? undefined : name } });
  }

  /** @type {(path: string, parameters: Table, hasToken: boolean) => Reply} */
  answer(path, parameters, hasToken) {
    const [, version, id, edge] = path.split("/");
    if (!hasToken) return graphError(190, 401);
    if (version === "files") return [200, this.#files.get(id)];
    if (parameters.appsecret_proof !== sign(SECRET)) return graphError(100);
    if (this.#files.has(id)) return [200, { url: `${this.keys.server}/files/${id}` }];
    if (id !== this.keys.account) return graphError(100);
    if (edge !== "messages") return [200, { id, health_status: parameters.fields === "health_status" ? this.health : undefined }];
    if (parameters.status !== "read") return this.#accept(parameters);
    if (!parameters.message_id?.startsWith("wamid.")) return graphError(100);
    if (parameters.typing_indicator?.type === "text") this.seen.typings += 1;
    return [200, { success: true }];
  }

  /** @type {(message: Table) => Reply} */
  #accept({ messaging_product, to, recipient, type, biz_opaque_callback_data, ...content }) {
    const number = Number((to ? /^(\d+)$/.exec(to) : /^US\.(\d+)$/.exec(recipient))?.[1]);
    const text = type === "text" ? content.text.body : JSON.stringify(content[type]);
    if (messaging_product !== "whatsapp" || !number || !text || [...text].length > TEXT_CHARACTERS_MAX) return graphError(100);
    const code = this.blockedBy.has(number) ? UNDELIVERABLE : this.failures.shift();
    if (code < 0) return graphError(-code);
    if (!code) this.emit("text", number, text);
    const about = { id: `wamid.${randomUUID()}`, recipient_id: to, recipient_user_id: recipient, biz_opaque_callback_data };
    (this.#last[number] ??= {}).answer = about.id;
    void this.#notify({ statuses: [{ ...about, ...(code ? { status: "failed", errors: [{ code }] } : { status: "delivered" }) }] });
    return [200, { messaging_product, messages: [{ id: about.id }] }];
  }
}

export class Slack extends Caller {
  prefix = "U";
  lacks = ["file", "owner_reads"];
  /** @type {string[]} For each next answer: the error with which it fails. */
  failures = [];
  /** @type {Table} */
  keys = { token: SECRET, app_secret: SECRET, me: [`U${OWNER}`] };
  #count = 0;

  /** @type {(sender: Sender, text: string) => unknown} */
  say(sender, text) {
    return this.send(sender, { text });
  }

  /** @type {(group: number) => string} */
  groupId(group) {
    return `C${String(-group).padStart(8, "0")}`;
  }

  /** @type {(sender: Sender, words: string) => void} An app that reads the channel gets both events. */
  mention(sender, words) {
    const both = { text: `<@UBOT> ${words}`, ts: `${Math.floor(Date.now() / 1000)}.${(this.#count += 1)}` };
    this.send(sender, both);
    this.send(sender, { ...both, type: "app_mention", channel_type: undefined });
  }

  /** @type {(sender: Sender, text: string) => unknown} */
  edit(sender, text) {
    const message = { type: "message", user: `U${sender.number}`, text, ts: "1.1" };
    return this.send(sender, { subtype: "message_changed", user: undefined, message, previous_message: { ...message, text: "old" } });
  }

  /** @type {(sender: Sender, content: Table) => unknown} Slack sends no `app_mention` in a direct chat. */
  send({ number, traits }, content) {
    const nowS = String(Math.floor(Date.now() / 1000) - (traits?.waitedS ?? 0));
    const chat = traits?.group ? { channel: this.groupId(traits.group), channel_type: "channel" } : { channel: `D${number}`, channel_type: "im" };
    const event = { type: "message", ...chat, user: `U${number}`, ts: `${nowS}.${(this.#count += 1)}`, ...content };
    const body = JSON.stringify({ type: "event_callback", team_id: "T1", event_id: `Ev${this.#count}`, event });
    const headers = { "x-slack-request-timestamp": nowS, "x-slack-signature": `v0=${sign(`v0:${nowS}:${body}`)}` };
    return this.deliver(() => this.post("/slack", body, headers));
  }

  /** @type {(path: string, parameters: Table, hasToken: boolean) => Reply} */
  answer(path, { channel = "", users, user, text }, hasToken) {
    const number = Number((channel || users || user || "").slice(1)) * (channel.startsWith("C") ? -1 : 1);
    const isAnswer = path === "/api/chat.postMessage";
    const refusal = this.blockedBy.has(number) ? "channel_not_found" : isAnswer && this.failures.shift();
    const error = hasToken ? refusal : "invalid_auth";
    if (!error && isAnswer) this.emit("text", number, text);
    if (error) return [200, { ok: false, error }];
    const chat = { id: `D${number}`, is_im: true, user: `U${number}` };
    const results = {
      "/api/auth.test": { user_id: "UBOT", bot_id: "B1", team_id: "T1" },
      "/api/chat.postMessage": { channel: chat.id, ts: `${Math.floor(Date.now() / 1000)}.${(this.#count += 1)}` },
      "/api/conversations.info": { channel: chat },
      "/api/conversations.open": { channel: chat },
      "/api/users.info": { user: { id: chat.user, name: chat.user } },
    };
    return [200, { ok: true, ...results[path] }];
  }
}

/** Calls the bot as `crates/platform/page/src/chat` does. */
export class Web extends Caller {
  lacks = ["send", "edit", "file", "owner_reads", "stranger", "trouble", "block_bot"];
  keys = { origins: [], me: [String(OWNER)] };
  /** @type {Set<string>} */
  #shown = new Set();

  /** @type {(request: Table) => Promise<Table>} */
  async #ask(request) {
    return JSON.parse(await this.post("/chat", JSON.stringify(request), { "x-forwarded-by": "chat" }, 409));
  }

  /** @type {(sender: Sender, request: Table) => Promise<Table>} */
  visit({ number }, request) {
    return this.#ask({ visitor: String(number), version: "", ...request });
  }

  /** @returns {Promise<never>} */
  async #follow() {
    for (let position = ""; ;) {
      const { run, count, visitors } = await this.#ask({ op: "news", position });
      position = `${run} ${count}`;
      for (const visitor of new Set(visitors)) {
        for (const { id, text, own } of (await this.#ask({ op: "read", visitor, version: "" })).messages) {
          if (!own && !this.#shown.has(id)) this.emit("text", Number(visitor), text);
          this.#shown.add(id);
        }
      }
    }
  }

  /** @returns {Promise<this>} */
  async open() {
    void this.#follow();
    return this;
  }

  /** @type {(sender: Sender, text: string) => void} */
  say({ number }, text) {
    const request = { op: "write", visitor: String(number), id: randomUUID(), text, is_admitted: true };
    this.deliver(() => this.#ask(request));
  }
}

/** @type {(channel: Cloud | Slack, modules: string, folder: string) => Promise<void>} Replaces our server by crabline's. */
export async function useCrabline(channel, modules, folder) {
  const isCloud = channel instanceof Cloud;
  const name = isCloud ? "whatsapp" : "slack";
  const servers = await import(`${modules}/@openclaw/crabline/dist/src/servers/${name}.js`);
  const onEvent = ({ path, body, accepted }) => {
    if (!accepted || !/messages?$/i.test(path) || !body.text) return;
    channel.emit("text", Number(body.to ?? body.channel.slice(1)), body.text.body ?? body.text);
  };
  const options = { onEvent, recorderPath: `${folder}/${name}.jsonl`, signingSecret: SECRET, eventsRequestUrl: `${channel.address()}/slack` };
  const { manifest } = await (servers.startWhatsAppServer ?? servers.startSlackServer)(options);
  Object.assign(channel.keys, { token: manifest.accessToken ?? manifest.botToken, account: manifest.phoneNumberId, server: manifest.baseUrl });
  channel.say = async ({ number }, text) => {
    const jid = `${number}@s.whatsapp.net`;
    const response = await fetch(manifest.endpoints.adminInboundUrl, {
      method: "POST",
      headers: { authorization: `Bearer ${manifest.adminToken}`, "content-type": "application/json" },
      body: JSON.stringify({ text, ...(isCloud ? { chatJid: jid, senderJid: jid } : { channel: `D${number}`, user: `U${number}` }) }),
    });
    if (!response.ok) throw new Error(`crabline refuses the message: ${await response.text()}`);
    if (isCloud) await channel.signAndPost(/** @type {Table} */ (await response.json()).webhook);
  };
}
