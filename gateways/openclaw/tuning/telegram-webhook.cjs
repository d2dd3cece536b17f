// @ts-check
// Moves a webhook of Telegram from a lost voter to one that serves.
//
// Telegram resolves the name to one address, and keeps that address for half an hour, whatever
// fails. It may report a silent address only after a minute, so waiting updates are the sign.
"use strict";
const dns = require("node:dns/promises");
const https = require("node:https");
const { setTimeout: sleep } = require("node:timers/promises");
const { webhook: RULES } = require("./rules.json");

/** @typedef {(method: string, payload: object, signal: AbortSignal) => Promise<any>} Call */

// Telegram never resolves the name again after a stated address, and a resting gateway could not
// take that address back. Behind the node's proxy, a gateway has no DNS.
const CAN_WATCH = !["sleep", "stop"].includes(process.env.FLEET_IDLE) && !process.env.FLEET_PROXY;

/** @type {Map<string, Webhook>} The latest registration of each URL. */
const webhooks = new Map();

/** @type {() => AbortSignal} */
const timeout = () => AbortSignal.timeout(RULES.timeout_s * 1000);

/** @type {(url: URL, address: string) => Promise<boolean>} */
const isServing = ({ host, hostname, port }, address) => new Promise((resolve) => {
  const place = { host: address, port, path: "/health", servername: hostname, headers: { host } };
  https.get({ ...place, agent: false, signal: timeout() }, (response) => {
    resolve(response.statusCode === 200);
    response.destroy();
  }).on("error", () => resolve(false));
});

class Webhook {
  /** @type {string | undefined} The address that the gateway has stated to Telegram. */
  #stated;
  /** @type {Set<string>} Addresses that Telegram has refused, such as private ones. */
  #refused = new Set();
  /** A failed `setWebhook` can leave the bot without any webhook. */
  #mayBeUnset = false;
  #hadWaiting = false;
  #call;
  #payload;

  /**
   * @param {Call} call
   * @param {{ url: string }} payload of the plugin's own `setWebhook`
   */
  constructor(call, payload) {
    this.#call = call;
    this.#payload = payload;
  }

  /** @type {(address?: string) => Promise<void>} Without an address, Telegram resolves the name. */
  async #set(address) {
    this.#mayBeUnset = true;
    const payload = { ...this.#payload, ip_address: address, drop_pending_updates: false };
    const { ok, error_code: status } = await this.#call("setWebhook", payload, timeout());
    if (status === 400) this.#refused.add(address);
    const place = address ?? "the address of its name";
    console.error(`Telegram ${ok ? "now calls" : "has refused to call"} the webhook at ${place}`);
    this.#mayBeUnset = !ok;
    this.#stated = address;
    this.#hadWaiting = false;
  }

  /** @returns {Promise<void>} */
  async #check() {
    if (this.#mayBeUnset) return this.#set();
    const { result: info } = await this.#call("getWebhookInfo", {}, timeout());
    if (info?.url !== this.#payload.url) return;
    const isStuck = this.#hadWaiting && info.pending_update_count > 0;
    this.#hadWaiting = info.pending_update_count > 0;
    if (!isStuck && !this.#stated) return;
    const url = new URL(info.url);
    // Telegram calls no address of IPv6.
    const named = (await dns.lookup(url.hostname, { all: true, family: 4 })).map((it) => it.address);
    if (this.#stated && !named.includes(this.#stated)) return this.#set();
    const others = named.filter((it) => it !== info.ip_address && !this.#refused.has(it));
    if (!isStuck || others.length === 0 || await isServing(url, info.ip_address)) return;
    const answers = await Promise.all(others.map((it) => isServing(url, it)));
    const serving = others.filter((_, index) => answers[index]);
    // Chance spreads the bots of a lost voter over the others.
    const chosen = serving[Math.floor(Math.random() * serving.length)];
    if (chosen && webhooks.get(info.url) === this) await this.#set(chosen);
  }

  /** @returns {Promise<void>} */
  async watch() {
    webhooks.set(this.#payload.url, this);
    for (;;) {
      await sleep(RULES.check_pause_s * 1000, undefined, { ref: false });
      if (webhooks.get(this.#payload.url) !== this) return;
      // The next check makes up for an outage of Telegram or of the DNS.
      await this.#check().catch(() => {});
    }
  }
}

/** @type {(call: Call, payload: { url: string }) => void} Follows a successful `setWebhook`. */
function watchWebhook(call, payload) {
  if (CAN_WATCH) void new Webhook(call, payload).watch();
}

module.exports = { watchWebhook };
