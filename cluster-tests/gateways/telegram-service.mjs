// Stands in for Telegram's Bot API.
//
// Like the real service, the stand-in forgets an update for good once a poll names a higher offset.
// A new poll ends the previous poll with 409. The user of this module posts the webhooks.
import { EventEmitter } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { Troubles } from "./service-troubles.mjs";

/**
 * @typedef {{update: {update_id: number}, number?: number, delivered?: number}} Pending
 *   `delivered` is `performance.now()` at the last poll that returned the update.
 * @typedef {{ok: boolean, result?: unknown, error_code?: number, description?: string}} Result
 */

/** @type {(result: unknown) => Result} */
const success = (result) => ({ ok: true, result });
/** @type {(code: number, description: string) => Result} */
const refusal = (code, description) => ({ ok: false, error_code: code, description });

const RATE_LIMIT = { ...refusal(429, "Too Many Requests: retry after 3"), parameters: { retry_after: 3 } };
/** A URL shows no port for 443. */
const WEBHOOK_PORTS = ["", "80", "88", "8443"];
const WEBHOOK_PAUSE_MS = 1000;
const SENDS = ["sendMessage", "editMessageText"];

/** @type {number} */
let lastMessage = 0;

/** @type {(customer: number) => object} */
const chatOf = (customer) => ({ id: customer, type: "private", first_name: "Ada" });

/** @type {(from: object, customer: number, text: string) => object} */
function chatMessage(from, customer, text) {
  lastMessage += 1;
  return { message_id: lastMessage, date: Math.floor(Date.now() / 1000), chat: chatOf(customer), from, text };
}

/**
 * Returns both halves of the token in the path of a call, and the method.
 * @type {(path: string) => {id?: string, secret?: string, method?: string}}
 */
export function readPath(path) {
  return /^\/bot(?<id>\d+):(?<secret>[^/]+)\/(?<method>\w+)/.exec(decodeURIComponent(path))?.groups ?? {};
}

/**
 * The account of one bot. Emits `text` (customer, text), `file` (customer, name, bytes),
 * `refused` (customer), `confirmed` and
 * `dropped` (a `Pending`), `webhook` (the method), `reserved` (for a refused address), `typing`
 * (the customer), and `menu` (the commands that chats offer).
 */
export class TelegramBot extends EventEmitter {
  /** @type {Set<Pending>} */
  pending = new Set();
  /** @type {{url: string, secret_token?: string, ip_address?: string} | undefined} */
  webhook;
  /** @type {string | undefined} Telegram resolves the webhook's name once, whatever fails later. */
  resolved;
  /** @type {string[]} Addresses that count as private. */
  reserved = [];
  /** @type {Set<number>} the customers who have blocked the bot */
  blockedBy = new Set();
  /** @type {((method: string, parameters: any) => number | undefined) | undefined} Chooses a status for a call. */
  refuses;
  /** @type {string[] | undefined} Telegram keeps the kinds of update that a bot has last asked for. */
  subscribed;
  /** @type {Troubles} */
  troubles = new Troubles(RATE_LIMIT);
  /** @type {object} */
  #account;
  /** @type {Map<string, object[]>} The commands of each scope and language. */
  #menus = new Map();
  /** @type {number} */
  #lastUpdate = 0;
  /** @type {number} */
  #webhookSetAt = -Infinity;
  /** @type {boolean} */
  #isRevoked = false;
  /** @type {((cause: string) => void) | undefined} */
  #endPoll;

  /** @param {number} id */
  constructor(id = 1000) {
    super();
    this.#account = { id, is_bot: true, first_name: "Shop", username: "shop_bot" };
  }

  /** @returns {string | undefined} the only address that Telegram calls */
  get address() {
    return this.webhook && (this.webhook.ip_address ?? this.resolved);
  }

  /**
   * Queues an update of any kind, such as `{callback_query}`.
   * @type {(content: object) => Pending}
   */
  enqueue(content) {
    this.#lastUpdate += 1;
    const pending = { update: { update_id: this.#lastUpdate, ...content } };
    this.pending.add(pending);
    this.#endPoll?.("update");
    return pending;
  }

  /**
   * Queues a customer's message.
   * @type {(customer: number, text: string) => Pending}
   */
  write(customer, text) {
    const sender = { id: customer, is_bot: false, first_name: "Ada" };
    const command = /^\/\w+/.exec(text);
    const entities = command ? [{ type: "bot_command", offset: 0, length: command[0].length }] : undefined;
    return this.enqueue({ message: { ...chatMessage(sender, customer, text), entities } });
  }

  /** @type {(pending: Pending) => void} */
  drop(pending) {
    this.pending.delete(pending);
    this.emit("dropped", pending);
  }

  /**
   * Refuses the bot's token from now on.
   * @type {() => void}
   */
  revoke() {
    this.#isRevoked = true;
    this.#endPoll?.("revoked");
  }

  /** @type {(method: string, parameters: any, response: import("node:http").ServerResponse) => Promise<void>} */
  answer(method, parameters, response) {
    return this.troubles.answer(response, SENDS.includes(method) || method === "sendDocument", async () => {
      const result = await this.#call(method, parameters);
      return [result.error_code ?? 200, JSON.stringify(result)];
    });
  }

  /** @type {(parameters: Record<string, number>) => Promise<Result>} */
  async #getUpdates({ offset = 0, limit = 100, timeout = 0 }) {
    if (this.webhook) return refusal(409, "Conflict: can't use getUpdates method while webhook is active");
    // A negative offset counts from the end of the queue.
    const first = offset < 0 ? this.#lastUpdate + 1 + offset : offset;
    for (const pending of this.pending) {
      if (pending.update.update_id >= first) break;
      this.pending.delete(pending);
      this.emit("confirmed", pending);
    }
    this.#endPoll?.("rival");
    if (this.pending.size === 0) {
      const ended = new Promise((resolve) => (this.#endPoll = resolve));
      const cause = await Promise.race([ended, sleep(timeout * 1000)]);
      if (cause === "rival") return refusal(409, "Conflict: terminated by other getUpdates request");
    }
    const batch = [...this.pending].slice(0, limit);
    for (const pending of batch) pending.delivered = performance.now();
    return success(batch.map(({ update }) => update));
  }

  /** @type {(parameters: Record<string, string>) => Result | undefined} */
  #refuseWebhook({ url, secret_token: secret = "", ip_address: address }) {
    if (performance.now() - this.#webhookSetAt < WEBHOOK_PAUSE_MS) {
      return { ...refusal(429, "Too Many Requests: retry after 1"), parameters: { retry_after: 1 } };
    }
    this.#webhookSetAt = performance.now();
    if (this.reserved.includes(address)) {
      // Telegram closes the previous webhook before it checks the address.
      this.webhook = undefined;
      this.emit("reserved");
      return refusal(400, `Bad Request: bad webhook: IP address ${address} is reserved`);
    }
    const why = [
      [() => !URL.canParse(url), "invalid webhook URL specified"],
      [() => !url.startsWith("https://"), "bad webhook: An HTTPS URL must be provided for webhook"],
      [() => !WEBHOOK_PORTS.includes(new URL(url).port), "bad webhook: Webhook can be set up only on ports 80, 88, 443 or 8443"],
      [() => secret.length > 256, "secret token is too long"],
      [() => /[^\w-]/.test(secret), "secret token contains unallowed characters"],
    ].find(([applies]) => typeof applies === "function" && applies())?.[1];
    return why ? refusal(400, `Bad Request: ${why}`) : undefined;
  }

  /** @type {(customer: number, text: string) => Result} */
  #send(customer, text) {
    if (this.blockedBy.has(customer)) {
      this.emit("refused", customer);
      return refusal(403, "Forbidden: bot was blocked by the user");
    }
    this.emit("text", customer, text);
    return success(chatMessage(this.#account, customer, text));
  }

  /** @type {(customer: number, file: File) => Promise<Result>} */
  async #sendFile(customer, file) {
    if (this.blockedBy.has(customer)) return refusal(403, "Forbidden: bot was blocked by the user");
    if (!file?.size) return refusal(400, "Bad Request: file must be non-empty");
    this.emit("file", customer, file.name, Buffer.from(await file.arrayBuffer()));
    return success(chatMessage(this.#account, customer, undefined));
  }

  /** @type {(method: string, parameters: any) => Result | Promise<Result>} */
  #call(method, parameters) {
    if (this.#isRevoked) return refusal(401, "Unauthorized");
    const status = this.refuses?.(method, parameters);
    if (status) return status === 429 ? RATE_LIMIT : refusal(status, "Refused");
    const refused = method === "setWebhook" && parameters.url && this.#refuseWebhook(parameters);
    if (refused) return refused;
    const kinds = parameters.allowed_updates ?? this.subscribed;
    this.subscribed = typeof kinds === "string" ? JSON.parse(kinds) : kinds;
    if (SENDS.includes(method)) return this.#send(Number(parameters.chat_id), parameters.text);
    switch (method) {
      case "getUpdates":
        return this.#getUpdates(parameters);
      case "setMyCommands":
      case "deleteMyCommands":
        this.#menus.set(JSON.stringify([parameters.scope, parameters.language_code]), parameters.commands ?? []);
        this.emit("menu", [...this.#menus.values()].flat());
        return success(true);
      case "sendChatAction":
        this.emit("typing", Number(parameters.chat_id));
        return success(true);
      case "sendDocument":
        return this.#sendFile(Number(parameters.chat_id), parameters.document);
      case "getFile":
        return success({ file_id: parameters.file_id, file_unique_id: "u", file_path: `files/${parameters.file_id}` });
      case "getMe":
        return success(this.#account);
      case "getChat":
        return success(chatOf(Number(parameters.chat_id)));
      case "getWebhookInfo": {
        const url = this.webhook?.url ?? "";
        const info = { url, has_custom_certificate: false, ip_address: this.address };
        return success({ ...info, pending_update_count: this.pending.size });
      }
      case "setWebhook":
      case "deleteWebhook":
        this.emit("webhook", method);
        this.webhook = parameters.url ? parameters : undefined;
        if (this.webhook) this.#endPoll?.("rival");
        if (parameters.drop_pending_updates) this.pending.forEach((pending) => this.drop(pending));
        return success(true);
      default:
        return success(true);
    }
  }
}
