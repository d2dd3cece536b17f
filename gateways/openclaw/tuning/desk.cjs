// @ts-check
// Marks the guests who wait for a person, and gives each guest the notice.
"use strict";

const { randomUUID } = require("node:crypto");

const asides = require("./asides.cjs");
const { BOT, CALLS_PERSON } = require("./bot.cjs");
const { outbox } = require("./delivery.cjs");
const { askNode } = require("./node-tools.cjs");
const { Records, nextTimeMs } = require("./records.cjs");
const { desk: DESK } = require("./rules.json");
const { waits } = require("./silence.cjs");
const { cut } = require("./transcript.cjs");

// On these channels, the id of a person also names the chat with that person.
const OWNER_CHANNELS = ["telegram", "whatsapp"];

/** @type {(chat: any, text: string) => void} */
const send = (chat, text) =>
  outbox().post(randomUUID(), { accountId: "default", ...chat, payloads: [{ text }] });

/** @type {(key: string, guest: string, reason?: string) => void} */
function beginWait(key, guest, reason = "") {
  // A guest who asks again and again must not flood the owner.
  const renewalMs = waits().all.get(key)?.atMs + DESK.renewed_after_s * 1000;
  if (!CALLS_PERSON || Date.now() < renewalMs) return;
  const text = DESK.to_owner.replace("{guest}", () => guest);
  for (const channel of OWNER_CHANNELS) BOT.me[channel]?.forEach((to) => send({ channel, to }, text));
  waits().all.delete(key);
  waits().put({ id: key, atMs: nextTimeMs(), guest, reason: cut(reason, DESK.reason_characters_max) });
  waits().trim(0, DESK.waits_max);
  void askNode("fleet/news");
}

/** @type {(key: string) => void} Also covers a wait from a time with `call_person`. */
function endWait(key) {
  if (waits().all.has(key)) void askNode("fleet/news");
  Records.of("waits").erase(({ id }) => id === key);
}

/** @type {(channel: string) => object} */
function reportWaits(channel) {
  const own = [...waits().all.values()].filter((it) => it.guest.startsWith(`${channel}:`));
  return { waiting_guests: own.length, wait_ms: Math.max(0, ...own.map((it) => it.atMs)) };
}

/** @type {(key: string, chat: object) => void} */
function giveNotice(key, chat) {
  if (asides.read(key).some((it) => it.kind === "notice")) return;
  send({ ...chat, session: { agentId: key.split(":")[1], key } }, BOT.notice);
  asides.add(key, { author: "bot", kind: "notice", text: BOT.notice });
}

module.exports = { beginWait, endWait, giveNotice, reportWaits };
