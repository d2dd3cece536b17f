// Finds the guest, `CHANNEL:PERSON`, in the key of one of OpenClaw's sessions.
"use strict";

const CHAT_KEY = /^([^:]+):(?:[^:]+:)?(?:direct|group|channel):(.+?)(?::(?:thread|topic):.*)?$/;
const JOB_KEY = /^(cron|subagent|acp|internal-session-effects):|:heartbeat$|^fleet-cluster-test/;

/** @type {(key: string) => string} */
const nameOf = (key) => key.replace(/^agent:[^:]+:/, "");

/** @type {(key: string) => boolean} Returns whether no person talks in a session. */
const isJob = (key) => JOB_KEY.test(nameOf(key));

/**
 * Returns the spelling in which guests are compared. Keys are in lower case, and an owner may leave
 * out the plus of a number.
 * @type {(guest: string) => string}
 */
const comparable = (guest) => guest.toLowerCase().replace(/^whatsapp:(?=\d+$)/, "$&+");

/** @type {(guest: string) => { channel: string, person: string }} */
function split(guest) {
  const [channel, ...person] = guest.split(":");
  return { channel, person: person.join(":") };
}

/** @type {(key: string, origin?: { provider?: string, from?: string }) => string} */
function guestOf(key, { provider, from } = {}) {
  const sender = from?.replace(`${provider}:`, "");
  const [, channel, person] = CHAT_KEY.exec(nameOf(key)) ?? [];
  if (channel) return `${channel}:${sender?.toLowerCase() === person ? sender : person}`;
  // All chats of the audience `me` share one session, which counts for its last sender.
  return provider && sender ? `${provider}:${sender}` : `api:${nameOf(key)}`;
}

module.exports = { comparable, guestOf, isJob, split };
