// Knows where a bot must be silent: to blocked guests, and in the chats that its owner has taken.
//
// A block or a takeover that cannot be read could be anybody's. So the bot holds all messages back
// until its file is repaired or deleted, and the owner can enter it again before that.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { BOT } = require("./bot.cjs");
const { comparable, guestOf } = require("./guest-ids.cjs");
const { Records } = require("./records.cjs");
const { idsOf, people } = require("./whatsapp-numbers.cjs");

/**
 * @typedef {object} Block
 * @property {string} id the guest, in the spelling for comparisons
 * @property {number} atMs
 * @property {string} guest
 *
 * @typedef {object} Takeover
 * @property {string} id the key of the session
 * @property {number} atMs
 * @property {string} guest in the spelling for comparisons
 * @property {string[]} answered ids of sent texts; only records of release 0.5.0 have any
 * @property {number} [answeredMs] time of the owner's last answer
 *
 * @typedef {object} Wait
 * @property {string} id the key of the session
 * @property {number} atMs
 * @property {string} guest
 * @property {string} reason
 * @property {number} [delayMs] of the owner's call; absent once the outbox has the call
 */

const HOLD_PAUSE_MS = 250;
// An agent that is no longer a bot could not end its blocks, takeovers and waits.
const NONE = { all: new Map(), lackingFile: () => undefined };

/** @type {() => Records<Block>} */
const blocks = () => (BOT ? Records.of("blocks") : NONE);
/** @type {() => Records<Takeover>} */
const takeovers = () => (BOT ? Records.of("takeovers") : NONE);
/** @type {() => Records<Wait>} */
const waits = () => (BOT ? Records.of("waits") : NONE);

/** @type {Set<string>} Guests who count as blocked until their erasure ends. */
const erasing = new Set();

/** @type {(guest: string) => boolean} */
const isBlocked = (guest) => idsOf(guest).some((it) => blocks().all.has(it) || erasing.has(it));

/** @type {(key?: string) => boolean} */
const isSilentIn = (key = "") => takeovers().all.has(key) || isBlocked(guestOf(key));

/** @type {(guest: string) => boolean} */
const isSilentTo = (guest) =>
  isBlocked(guest) || takeovers().all.values().some((it) => it.guest === comparable(guest));

/** @type {() => string | undefined} Names the file for which all messages wait, below HOME. */
const obstacle = () => blocks().lackingFile() ?? takeovers().lackingFile() ??
  // A block holds for the other id of its guest only by these records.
  (BOT ? people().lackingFile() : undefined);

/** @returns {Promise<void>} */
async function awaitEndOfHold() {
  while (obstacle()) await sleep(HOLD_PAUSE_MS);
}

module.exports = {
  awaitEndOfHold, blocks, erasing, isBlocked, isSilentIn, isSilentTo, obstacle, takeovers, waits,
};
