// @ts-check
// Gives a number to each sender whom WhatsApp names only by a hidden id, because OpenClaw drops a
// sender without one. The number is that id after a country code that no country has.
"use strict";

const NO_COUNTRY = "999";

/** @type {(jid?: string) => string | null} Returns null for any other address than a hidden id. */
function madeUpNumber(jid) {
  const id = /^(\d+)(:\d+)?@lid$/.exec(jid)?.[1];
  return id ? `+${NO_COUNTRY}${id}` : null;
}

/** @type {(digits: string) => string | undefined} */
const hiddenId = (digits) => new RegExp(`^${NO_COUNTRY}(\\d+)$`).exec(digits)?.[1];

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

module.exports = { hiddenId, madeUpNumber, sendToTrueAddresses };
