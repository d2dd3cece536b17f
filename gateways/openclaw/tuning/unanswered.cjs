// Finds the messages whose answers have not reached the outbox: in the spool, in a turn, or
// unreadable. A message that the bot ignores leaves the spool at once, and never begins a turn.
"use strict";
const fs = require("node:fs");

/**
 * @typedef {object} Unanswered
 * @property {string} channel
 * @property {string} [accountId]
 * @property {"turn" | "send" | "unreadable"} cause
 * @property {number} progressMs time of the last progress
 * @property {string} [detail]
 * @property {number} [spooledMs]
 *
 * @typedef {{ channel: string, accountId: string, id: string }} Chat
 *
 * @typedef {object} Session
 * @property {string} channel
 * @property {number} messages
 * @property {Set<string>} runs
 * @property {number} progressMs
 * @property {boolean} [hasBegun] whether a run has begun since the last message
 */

const DATABASE = `${process.env.HOME}/.openclaw/state/openclaw.sqlite`;
const LISTED_MAX = 10_000;
const UNREADABLE_MS = 3_600_000;
const SPOOLED = `SELECT channel_id, account_id, received_at, attempts, status, updated_at
  FROM channel_ingress_events
  WHERE status IN ('pending', 'claimed') ORDER BY received_at LIMIT ${LISTED_MAX}`;
const PROGRESS_EVENTS = [
  "run.progress", "model.call.completed", "tool.execution.started", "tool.execution.completed",
  "tool.execution.error",
];
const TURN_EVENTS = [
  "message.dispatch.started", "message.dispatch.completed", "run.started", "run.completed",
  ...PROGRESS_EVENTS,
];

/** @type {Map<string, Session>} Sessions in which a customer waits, by their keys. */
const sessions = new Map();
/** @type {Map<string, Unanswered>} */
const unreadable = new Map();
let spool = { writtenMs: 0, rows: [] };
// A message that has not begun its turn may queue behind any other turn.
let anyProgressMs = Date.now();

/** @type {(chat: Chat) => string} */
const keyOf = ({ channel, accountId, id }) => `${channel} ${accountId} ${id}`;

/** @param {Chat} chat */
function noteUnreadable(chat) {
  if (unreadable.has(keyOf(chat)) || unreadable.size >= LISTED_MAX) return;
  const detail = "the sender's phone has not sent a readable copy";
  unreadable.set(keyOf(chat), { ...chat, cause: "unreadable", progressMs: Date.now(), detail });
}

/** @param {Chat} chat */
function noteReadable(chat) {
  unreadable.delete(keyOf(chat));
}

/**
 * Follows OpenClaw's diagnostic events. Queued and resumed turns have a run, but no dispatch.
 * @param {Record<string, string>} event
 */
function noteEvent({ type, sessionKey, channel, runId, trigger }) {
  const beginsRun = type === "run.started" && trigger === "user";
  if ((beginsRun || type === "message.dispatch.started") && !sessions.has(sessionKey)) {
    sessions.set(sessionKey, { channel, messages: 0, runs: new Set(), progressMs: Date.now() });
  }
  const isProgress = PROGRESS_EVENTS.includes(type);
  if (isProgress) anyProgressMs = Date.now();
  const session = sessions.get(sessionKey);
  if (!session) return;
  if (isProgress) session.progressMs = Date.now();
  if (beginsRun || type === "message.dispatch.started") session.hasBegun = beginsRun;
  if (type === "message.dispatch.started") session.messages += 1;
  if (type === "message.dispatch.completed") session.messages = Math.max(0, session.messages - 1);
  if (beginsRun) session.runs.add(runId);
  if (type === "run.completed") session.runs.delete(runId);
  if (session.messages === 0 && session.runs.size === 0) sessions.delete(sessionKey);
}

/** @returns {Record<string, any>[]} */
function readSpool() {
  const writtenMs = fs.statSync(`${DATABASE}-wal`, { throwIfNoEntry: false })?.mtimeMs ?? 0;
  // An idle gateway must not read its database at each probe.
  if (writtenMs !== spool.writtenMs || spool.rows.length > 0) {
    const database = new (require("node:sqlite").DatabaseSync)(DATABASE, { readOnly: true });
    try {
      spool = { writtenMs, rows: database.prepare(SPOOLED).all() };
    } finally {
      database.close();
    }
  }
  return spool.rows;
}

/** @returns {boolean} whether this process has taken a message whose run has not begun */
function hasQueuedTurns() {
  const isTaken = (row) => row.status === "claimed" && row.updated_at > performance.timeOrigin;
  return sessions.values().some((session) => !session.hasBegun) || readSpool().some(isTaken);
}

/** @type {(sessionKey: string) => boolean} */
const isInTurn = (sessionKey) => sessions.has(sessionKey);
/** @type {(sessionKey: string) => unknown} OpenClaw reports no end of an aborted dispatch. */
const noteAborted = (sessionKey) => sessions.delete(sessionKey);

/** @returns {Unanswered[]} */
function listSpooled() {
  return readSpool().map((row) => ({
    channel: row.channel_id,
    accountId: row.account_id,
    cause: "turn",
    progressMs: Math.max(row.received_at, row.attempts > 0 ? 0 : anyProgressMs),
    detail: "the turn has not begun",
    spooledMs: row.received_at,
  }));
}

/** @returns {Unanswered[]} */
function listUnanswered() {
  for (const [key, { progressMs }] of unreadable) {
    if (Date.now() - progressMs > UNREADABLE_MS) unreadable.delete(key);
  }
  const turns = [...sessions.values()].map(({ channel, runs, progressMs }) => ({
    channel,
    cause: "turn",
    progressMs: runs.size > 0 ? progressMs : Math.max(progressMs, anyProgressMs),
  }));
  return [...listSpooled(), ...turns, ...unreadable.values()];
}

module.exports = {
  TURN_EVENTS, hasQueuedTurns, isInTurn, listUnanswered, noteAborted, noteEvent, noteReadable,
  noteUnreadable,
};
