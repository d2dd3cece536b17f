// Reads the settings that the host gives to an agent with the key `bot`.
"use strict";

/**
 * @typedef {object} Bot
 * @property {"me" | "invited" | "everyone"} audience
 * @property {string} apology
 * @property {string[]} allow
 * @property {number} guest_messages_per_day
 * @property {number} [forget_after_s]
 * @property {string} [transcription]
 * @property {string} [notice]
 * @property {string[]} [tools] the tools that the node carries out
 * @property {Record<string, string[]>} me the owner's ids by channel
 */

/** @type {Bot | undefined} */
const BOT = process.env.GATEWAY_BOT ? JSON.parse(process.env.GATEWAY_BOT) : undefined;
const HAS_GUESTS = BOT !== undefined && BOT.audience !== "me";

/** @type {(...abilities: string[]) => boolean} */
const allowsAny = (...abilities) => abilities.some((it) => BOT.allow.includes(it));

module.exports = { BOT, HAS_GUESTS, allowsAny };
