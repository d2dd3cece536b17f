// Remembers each guest's message until OpenClaw's transcript has it.
//
// OpenClaw stores a message only when its turn begins. A takeover ends the queued turns, and the
// owner must still read their messages.
"use strict";
const { textOf } = require("./transcript.cjs");

/**
 * @typedef {object} Arrival
 * @property {string} id
 * @property {number} atMs
 * @property {string} text
 * @property {string} [senderId]
 * @property {string} [senderName]
 * @property {{ path?: string, contentType?: string }[]} [media]
 * @property {{ to?: string, threadId?: string }} chat
 * @property {boolean} [isAdmitted] whether OpenClaw has found that the message is no repeat
 */

const SESSIONS_MAX = 1000;
const MESSAGES_MAX = 32;

/** @type {Map<string, Arrival[]>} */
const sessions = new Map();

/** @type {(key: string) => Arrival[]} */
const allIn = (key) => sessions.get(key) ?? [];
/** @type {(key: string) => Arrival[]} */
const admittedIn = (key) => allIn(key).filter((it) => it.isAdmitted);

/** @type {(key: string, arrivals: Arrival[]) => void} */
function replace(key, arrivals) {
  sessions.delete(key);
  if (arrivals.length > 0) sessions.set(key, arrivals.slice(-MESSAGES_MAX));
  if (sessions.size > SESSIONS_MAX) sessions.delete(sessions.keys().next().value);
}

/** @type {(key: string, id: string) => void} */
const remove = (key, id) => replace(key, allIn(key).filter((it) => it.id !== id));
/** @type {(key: string) => void} */
const clear = (key) => replace(key, []);

/** @type {(context: Record<string, any>) => void} No hook has the name and the files this early. */
function note(context) {
  const { SessionKey, MessageSidFull, MessageSid, SenderName, media } = context;
  const chat = { to: context.OriginatingTo ?? context.To, threadId: context.MessageThreadId };
  const id = MessageSidFull ?? MessageSid;
  const files = media?.map(({ path, contentType }) => ({ path, contentType }));
  const arrival = { id, atMs: Date.now(), text: "", senderName: SenderName, media: files, chat };
  if (allIn(SessionKey).some((it) => it.id === id)) return;
  replace(SessionKey, [...allIn(SessionKey), arrival]);
}

/** @type {(event: Record<string, string>) => Arrival} Takes the event `before_dispatch`. */
function admit({ sessionKey, messageId = crypto.randomUUID(), senderId, content, body }) {
  note({ SessionKey: sessionKey, MessageSid: messageId });
  const arrival = allIn(sessionKey).find((it) => it.id === messageId);
  return Object.assign(arrival, { text: content || body || "", senderId, isAdmitted: true });
}

/** @type {(event: { message: any }, context: { sessionKey: string }) => void} */
function noteStored({ message }, { sessionKey }) {
  if (message.role !== "user") return;
  const all = allIn(sessionKey);
  const id = message.__openclaw?.transport?.messageId;
  if (id) return replace(sessionKey, all.slice(all.findIndex((it) => it.id === id) + 1));
  // OpenClaw can merge several messages into one turn.
  replace(sessionKey, all.filter((it) => !it.isAdmitted || !textOf(message).includes(it.text)));
}

module.exports = { admit, admittedIn, allIn, clear, note, noteStored, remove };
