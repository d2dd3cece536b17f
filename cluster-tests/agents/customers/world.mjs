// The world outside the cluster in `cargo xtask chaos --customers`: chat services, model providers,
// the customers of the HTTP entry, and a sender of webhooks that never repeats.
//
// The argument is a file with Telegram's key and certificate, for bots that need a proxy. Input and
// output are JSON lines. A line of the input is a `Message` to send, some `Settings`, or one of:
//
//   {"open"}           starts the service of this channel
//   {"nextTrouble"}    each service fails like this when its next answer is due; null ends that
//   {"isFailing"}      the first provider fails, or works again
//   {"revoke"}         Telegram refuses the token of this channel
//
// The judge counts these reports, and only logs the others:
//
//   {"kind": "opened", "channel", "secret", "environment"}   what the bot needs for the service
//   {"kind": "model done", "content", "edition"}       the model has answered
//   {"kind": "refused", "channel"}                     the service has refused an answer for good
//   {"kind": "acknowledged", "number", "ms"}           the sender has forgotten the message
//   {"kind": "given up", "number"}                     the sender has stopped trying
//   {"kind": "text", "channel", "customer", "text"}    a customer has received a text
//   {"kind": "first provider", "trouble"}              the first provider has got a call
//   {"kind": "tally", "event", "number"}               a photo or a booking has made a step
//   {"kind": "breach", "breach"}                       a bot is not fit for guests
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import { cloud, web } from "./callers.mjs";
import { openShop, withErrand } from "./errands.mjs";
import { answers, complete, completeOrFail, setFailing } from "./model.mjs";
import { mail, matrix } from "./servers.mjs";
import { answerBot, botOf, telegram } from "./telegram.mjs";
import { whatsapp } from "./whatsapp.mjs";
import { acknowledge, endTunnels, inOrder, post, report, serve, settings } from "./wire.mjs";

/** @typedef {import("./wire.mjs").Message} Message */

const TELEGRAM_PORT = 8087;
const MODEL_PORT = 8088;
const SPARE_MODEL_PORT = 8089;
const CHAT_TIMEOUT_MS = 120_000;
/** Pauses of a client library before it repeats a request, as in the libraries of OpenAI. */
const CLIENT_PAUSES_MS = [500, 1000];
/** Pauses of a customer who has read an error, and asks again. */
const CUSTOMER_PAUSES_MS = [1000, 2000, 4000, 8000, 16_000];
/** Pauses of a customer who outlasts the minute that the cluster gets for a sick machine. */
const PATIENT_PAUSES_MS = Array(24).fill(5000);

/**
 * Sends a chat's message as a client library does, and returns the last response.
 * @param {Message} message
 * @returns {Promise<import("./wire.mjs").Response>}
 */
async function callEntry({ customer, number, text }) {
  const messages = [{ role: "user", content: text }];
  const body = { model: "shop/chat", user: `customer-${customer}`, messages };
  const headers = { authorization: `Bearer ${settings.token}` };
  for (let attempt = 0; ; attempt += 1) {
    const response = await post(number, "/v1/chat/completions", headers, body, CHAT_TIMEOUT_MS);
    const mayRepeat = response.status === 0 || response.headers["x-should-retry"] === "true";
    if (!mayRepeat || attempt === CLIENT_PAUSES_MS.length) return response;
    await sleep(CLIENT_PAUSES_MS[attempt]);
  }
}

/**
 * Asks until the customer has a reply or has lost patience.
 * @param {Message} message
 * @returns {Promise<void>}
 */
async function chat(message) {
  const { channel, customer, number } = message;
  for (const pause of [0, ...(settings.isPatient ? PATIENT_PAUSES_MS : CUSTOMER_PAUSES_MS)]) {
    await sleep(pause);
    const { status, body, began } = await callEntry(message);
    const text = status === 200 ? JSON.parse(body).choices[0].message.content : `${status} ${body}`;
    report("text", { channel, customer, text });
    if (status === 200) return acknowledge(number, began);
  }
  report("given up", { number });
}

/** @type {Record<string, import("./wire.mjs").Service>} */
const SERVICES = {
  polling: telegram,
  webhook: telegram,
  stored: telegram,
  nanobot: telegram,
  chat: { send: (message) => inOrder(message, () => chat(message)) },
  whatsapp,
  matrix,
  mail,
  web,
  cloud,
};

/** @type {string | null} */
let nextTrouble = null;
/** @type {Set<string>} */
const troubled = new Set();

// A number after the channel names one of several bots.
/** @type {(channel: string) => import("./wire.mjs").Service} */
const serviceOf = (channel) => SERVICES[channel.replace(/-?\d+$/, "")];

/** @type {(message: Message) => void} */
function send(message) {
  const { channel, number } = message;
  if (nextTrouble && !troubled.has(channel)) {
    troubled.add(channel);
    answers.once(`A${number}`, () => serviceOf(channel).setTrouble?.(channel, nextTrouble));
  }
  serviceOf(channel).send({ ...message, text: withErrand(message, serviceOf(channel) === telegram) });
}

/** @type {(trouble: string | null) => void} */
function setNextTrouble(trouble) {
  report("next trouble", { trouble });
  nextTrouble = trouble;
  answers.removeAllListeners();
  troubled.forEach((channel) => serviceOf(channel).setTrouble?.(channel));
  troubled.clear();
}

/** @type {(channel: string) => unknown} */
function open(channel) {
  const service = serviceOf(channel);
  return service.open ? service.open(channel) : report("opened", { channel, secret: `1000:${channel}` });
}

endTunnels(await serve(TELEGRAM_PORT, answerBot), process.argv[2]);
await serve(MODEL_PORT, completeOrFail);
await serve(SPARE_MODEL_PORT, complete);
openShop();
report("listening", {});
for await (const line of createInterface({ input: process.stdin })) {
  const order = JSON.parse(line);
  if (order.channel) send(order);
  else if (order.open) await open(order.open);
  else if ("nextTrouble" in order) setNextTrouble(order.nextTrouble);
  else if ("isFailing" in order) setFailing(order.isFailing);
  else if (order.revoke) botOf(order.revoke).revoke();
  else Object.assign(settings, order);
}
process.exit(0);
