// @ts-check
// Marks the guests who wait for a person, and gives each guest the notice.
"use strict";

const { randomUUID } = require("node:crypto");

const asides = require("./asides.cjs");
const { BOT } = require("./bot.cjs");
const { outbox } = require("./delivery.cjs");
const { askNode } = require("./node-tools.cjs");
const { nextTimeMs } = require("./records.cjs");
const { desk: DESK } = require("./rules.json");
const { SessionStore } = require("./session-store.cjs");
const { takeovers, waits } = require("./silence.cjs");
const { cut } = require("./transcript.cjs");

/** @typedef {import("./silence.cjs").Wait} Wait */

// On these channels, the id of a person also names the chat with that person.
const OWNER_CHANNELS = ["telegram", "whatsapp"];
// The search for a guest's name ends after this many entries of the transcript.
const NAME_DEPTH = 20;

/** @type {(chat: any, text: string) => void} */
const send = (chat, text) =>
  outbox().post(randomUUID(), { accountId: "default", ...chat, payloads: [{ text }] });

/** @type {(text: string) => void} */
function sendToOwner(text) {
  for (const channel of OWNER_CHANNELS) BOT.me[channel]?.forEach((to) => send({ channel, to }, text));
}

/** @type {(key: string) => string} */
const nameIn = (key) => SessionStore.read((store) => {
  const latest = store.entries(store.session(key), "DESC").take(NAME_DEPTH);
  return latest.find((it) => it.message.role === "user")?.message.__openclaw?.senderName ?? "";
});

/** @type {(wait: Wait) => Promise<void>} */
async function callOwner(wait) {
  const { id: key, guest, reason } = wait;
  const name = await Promise.resolve(key).then(nameIn).catch(() => "");
  const about = await askNode("fleet/guest", { conversation: key, guest, name });
  if (!about) throw new Error("the node does not answer");
  if (waits().all.get(key) !== wait) return;
  const words = DESK.to_owner.replace("{guest}", () => about.label);
  // Only a cluster with a domain has a link to the page.
  sendToOwner(`${words}\n${about.link ?? key}`);
  waits().put({ id: key, atMs: nextTimeMs(), guest, reason });
  void askNode("fleet/news");
}

/** @type {(wait: Wait) => void} A clock that has gone back delays no call for long. */
function callIfDue(wait) {
  if (wait.delayMs === undefined || Math.abs(Date.now() - wait.atMs) < wait.delayMs) return;
  callOwner(wait)
    .catch((error) => console.error(`the next probe repeats the owner's call: ${error.message}`));
}

/** @type {(key: string, guest: string, reason?: string) => void} */
function beginWait(key, guest, reason = "") {
  // A guest who asks again and again must not flood the owner.
  const renewalMs = waits().all.get(key)?.atMs + DESK.renewed_after_s * 1000;
  if (Date.now() < renewalMs) return;
  // An owner who has just answered may still have the chat open.
  const answeringMs = DESK.answering_s * 1000;
  const isAnswering = Math.abs(Date.now() - takeovers().all.get(key)?.answeredMs) < answeringMs;
  const wait = {
    id: key, atMs: nextTimeMs(), guest, reason: cut(reason, DESK.reason_characters_max),
    delayMs: isAnswering ? answeringMs : 0,
  };
  waits().all.delete(key);
  waits().put(wait);
  waits().trim(0, DESK.waits_max);
  void askNode("fleet/news");
  callIfDue(wait);
}

/** @type {(key: string) => void} */
function endWait(key) {
  if (waits().all.has(key)) void askNode("fleet/news");
  waits().erase(({ id }) => id === key);
}

/** @type {(channel: string) => object} The probes are also the timer of delayed calls. */
function reportWaits(channel) {
  const own = [...waits().all.values()].filter((it) => it.guest.startsWith(`${channel}:`));
  own.forEach(callIfDue);
  const called = own.filter((it) => it.delayMs === undefined);
  return { waiting_guests: own.length, wait_ms: Math.max(0, ...called.map((it) => it.atMs)) };
}

/** @type {(key: string, chat: object) => void} */
function giveNotice(key, chat) {
  if (asides.read(key).some((it) => it.kind === "notice")) return;
  send({ ...chat, session: { agentId: key.split(":")[1], key } }, BOT.notice);
  asides.add(key, { author: "bot", kind: "notice", text: BOT.notice });
}

module.exports = { beginWait, endWait, giveNotice, reportWaits, sendToOwner };
