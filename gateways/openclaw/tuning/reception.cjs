// @ts-check
// Takes each message of a bot from the library of its service, before OpenClaw can drop it.
"use strict";
const { bookOf } = require("./books.cjs");
const { BOT } = require("./bot.cjs");
const { importSdk } = require("./helpers.cjs");
const { noteText, ofTelegram } = require("./message-kinds.cjs");
const { isBlocked } = require("./silence.cjs");

/** @type {(channel: string, person: string) => Promise<boolean>} */
async function isAdmitted(channel, person) {
  const { getRuntimeConfig } = await importSdk("runtime-config-snapshot");
  if (getRuntimeConfig().channels[channel].allowFrom.includes(person)) return true;
  const { readChannelAllowFromStore } = await importSdk("channel-pairing");
  const paired = await readChannelAllowFromStore(channel, process.env, "default");
  return BOT.audience === "invited" && paired.some((it) => [it, `+${it}`].includes(person));
}

/** @type {(channel: string, person: string, id: unknown, isInGroup: boolean) => Promise<void>} */
async function countArrival(channel, person, id, isInGroup) {
  const entry = bookOf(channel).arrive(person, id, isInGroup ? "group" : "unexplained");
  if (isInGroup || BOT.audience === "everyone") return;
  if (!(await isAdmitted(channel, person).catch(() => true))) entry.fallback = "stranger";
}

/**
 * Wraps the entry of grammY, because Telegram's plugin stores a message and downloads its photo
 * before any plugin hook runs.
 * @type {(handle: Function) => Function}
 */
const handleUpdate = (handle) => async function receive(update, ...rest) {
  const book = bookOf("telegram");
  const sender = Object.values(update).find((it) => it?.from)?.from;
  if (sender && isBlocked(`telegram:${sender.id}`)) return book.leave("blocked");
  if (update.business_message) return book.leave("business");
  const original = update.message ?? update.edited_message;
  const message = original && ofTelegram(update);
  if (message) {
    // The spool knows the update by this object.
    delete Object.assign(update, { message }).edited_message;
    const isInGroup = message.chat.type !== "private";
    const person = String(isInGroup ? sender?.id : message.chat.id);
    await countArrival("telegram", person, message.message_id, isInGroup);
  } else if (original) {
    book.leave("notice");
    if (original.chat.type === "private") return;
  }
  await handle.call(this, update, ...rest);
  if (original) noteText(original);
};

module.exports = { countArrival, handleUpdate, isAdmitted };
