// @ts-check
// Gives a number to each sender whom WhatsApp names only by a hidden id, because OpenClaw drops a
// sender without one. The number is that id after a country code that no country has.
// Also knows which of these numbers and which true number are one guest.
"use strict";
const fs = require("node:fs");
const { comparable } = require("./guest-ids.cjs");
const { Records } = require("./records.cjs");

/**
 * @typedef {object} Person
 * @property {string} id the made-up number
 * @property {number} atMs
 * @property {string} [number] the true number, once WhatsApp has shown it
 * @property {boolean} beganHidden whether the made-up number names the conversation
 */

const NO_COUNTRY = "999";
const CREDENTIALS = `${process.env.HOME}/.openclaw/credentials/whatsapp`;

/**
 * These records outlast a new link, which deletes the list of Baileys.
 * @type {() => InstanceType<typeof Records<Person>>}
 */
const people = () => Records.of("people");

/** @type {(jid?: string) => string | null} Returns null for any other address than a hidden id. */
function madeUpNumber(jid) {
  const id = /^(\d+)(:\d+)?@lid$/.exec(jid)?.[1];
  return id ? `+${NO_COUNTRY}${id}` : null;
}

/** @type {(digits: string) => string | undefined} */
const hiddenId = (digits) => new RegExp(`^${NO_COUNTRY}(\\d+)$`).exec(digits)?.[1];

/**
 * Returns the other number of a person from the list of Baileys, which also has the guests from
 * before the first `Person`.
 * @type {(number: string) => string[]}
 */
function mappedByLibrary(number) {
  const hidden = hiddenId(number.slice(1));
  const name = `lid-mapping-${hidden ? `${hidden}_reverse` : number.slice(1)}.json`;
  return (fs.existsSync(CREDENTIALS) ? fs.readdirSync(CREDENTIALS) : []).flatMap((account) => {
    try {
      const digits = JSON.parse(fs.readFileSync(`${CREDENTIALS}/${account}/${name}`, "utf8"));
      return [hidden ? `+${digits}` : `+${NO_COUNTRY}${digits}`];
    } catch {
      // Baileys writes such a file in place, and takes a damaged one for none, too.
      return [];
    }
  });
}

/** @type {(guest: string) => string[]} Returns all ids of a guest, spelt for comparisons. */
function idsOf(guest) {
  const id = comparable(guest);
  const number = /^whatsapp:(\+\d+)$/.exec(id)?.[1];
  if (!number) return [id];
  const noted = hiddenId(number.slice(1))
    ? [people().all.get(number)?.number]
    : people().all.values().filter((it) => it.number === number).map((it) => it.id);
  const numbers = new Set([number, ...noted, ...mappedByLibrary(number)].filter(Boolean));
  return [...numbers].map((it) => `whatsapp:${it}`);
}

/** @type {(jid?: string) => string | undefined} Undoes `madeUpNumber`. */
function trueAddress(jid) {
  const id = hiddenId(jid?.replace("@s.whatsapp.net", ""));
  return id ? `${id}@lid` : jid;
}

/** @type {(socket: any) => void} */
function sendToTrueAddresses(socket) {
  const { sendMessage, sendPresenceUpdate } = socket;
  socket.sendMessage = (jid, ...rest) => sendMessage(trueAddress(jid), ...rest);
  socket.sendPresenceUpdate = (kind, jid) => sendPresenceUpdate(kind, trueAddress(jid));
}

module.exports = {
  hiddenId, idsOf, madeUpNumber, mappedByLibrary, people, sendToTrueAddresses,
};
