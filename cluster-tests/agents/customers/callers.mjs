// The visitors of a web chat, and the guests on WhatsApp's Cloud API.
import { randomBytes } from "node:crypto";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";

import { Cloud } from "../../../gateways/contract/webhooks.mjs";
import { acknowledge, inOrder, OWN_ADDRESS, post, report } from "./wire.mjs";

const GRAPH_PORT = 8086;
const ATTEMPT_MS = 45_000;
const PAUSE_MS = 1000;
const WAIT_S = 10;
/** @type {() => string} */
const random = () => randomBytes(16).toString("hex");

/**
 * Repeats a request until it succeeds, as Meta and the page do.
 * @type {(path: string, headers: Record<string, string>, body: object) => Promise<import("./wire.mjs").Response>}
 */
async function insist(path, headers, body) {
  for (; ; await sleep(PAUSE_MS)) {
    const response = await post(undefined, path, headers, body, ATTEMPT_MS);
    if (response.status === 200) return response;
  }
}

const meta = new Cloud(() => "/a/shop/cloud").on("text", (customer, text) => report("text", { channel: "cloud", customer, text }));
meta.post = async (path, body, headers) => {
  const response = await insist(meta.address() + path, headers, JSON.parse(body));
  const number = /"Q(\d+) C/.exec(body)?.[1];
  if (number) acknowledge(Number(number), response.began);
  return response.body;
};

/** @type {import("./wire.mjs").Service} */
export const cloud = {
  open(channel) {
    const opened = () => report("opened", { channel, secret: meta.keys.token });
    createServer((request, response) => meta.serve(request, response)).listen(GRAPH_PORT, OWN_ADDRESS, opened);
  },
  send: ({ customer, text }) => meta.say({ number: customer, name: "Ada", traits: {} }, text),
  setTrouble: (_, trouble) => meta.setTrouble(trouble),
};

/** @type {Map<number, {secret: string, shown: Set<string>}>} */
const visitors = new Map();

/** @type {(customer: number, wish: object) => Promise<import("./wire.mjs").Response>} */
const chat = (customer, wish) => insist("/chat/shop/web", { authorization: `Bearer ${visitors.get(customer).secret}` }, wish);

/** @type {(customer: number) => Promise<never>} Keeps the visitor's tab open. */
async function watch(customer) {
  const { shown } = visitors.get(customer);
  for (let version = "", news = {}; ; await sleep(PAUSE_MS)) {
    news = JSON.parse((await chat(customer, { version, wait_s: WAIT_S, unchanged_at: news.unchanged_at })).body);
    version = news.version ?? version;
    for (const { id, text, own } of news.messages ?? []) {
      if (!own && !shown.has(id)) report("text", { channel: "web", customer, text });
      shown.add(id);
    }
  }
}

/** @type {import("./wire.mjs").Service} */
export const web = {
  send(message) {
    const { customer, number, text } = message;
    if (!visitors.has(customer)) {
      visitors.set(customer, { secret: random(), shown: new Set() });
      void watch(customer);
    }
    inOrder(message, async () => acknowledge(number, (await chat(customer, { id: random(), text })).began));
  },
};
