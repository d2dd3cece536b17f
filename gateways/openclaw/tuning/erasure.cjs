// Erases a guest's words and name from the HOME of a running gateway.
//
// OpenClaw ends and deletes the session, but keeps its transcript, and copies in other places.
// The transcript goes after the copies, so that the next attempt finds a session again whose
// erasure a crash has interrupted.
"use strict";
const fs = require("node:fs");
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const arrivals = require("./arrivals.cjs");
const asides = require("./asides.cjs");
const { HAS_GUESTS, allowsAny } = require("./bot.cjs");
const { isSendingIn, outbox } = require("./delivery.cjs");
const { endWait } = require("./desk.cjs");
const rows = require("./erasure-rows.cjs");
const { callGateway } = require("./gateway-client.cjs");
const { comparable, isJob, split } = require("./guest-ids.cjs");
const { importSdk } = require("./helpers.cjs");
const { Records } = require("./records.cjs");
const { Refusal } = require("./refusal.cjs");
const { SessionStore, listDatabases } = require("./session-store.cjs");
const { erasing, takeovers } = require("./silence.cjs");
const { endTurns } = require("./takeover.cjs");
const { isInTurn, noteAborted } = require("./unanswered.cjs");
const { sweepUploads } = require("./uploads.cjs");
const { hiddenId, idsOf } = require("./whatsapp-numbers.cjs");
const { forget, forgetOlder } = require("./whatsapp-people.cjs");

/** @typedef {import("./session-store.cjs").Session} Session */

const { HOME } = process.env;
const RECEIVED = `${HOME}/.openclaw/media/inbound`;
const STAGED = `${HOME}/workspace/media/inbound`;
const TELEGRAM_CACHES = Symbol.for("openclaw.telegram.messageCacheBuckets");
const TESTED_CHANNELS = ["api", "telegram", "whatsapp"];
const SEND_WAIT_MS = 25_000;
const POLL_MS = 100;

/** @type {(pattern: string) => string[]} */
const find = (pattern) => fs.globSync(pattern, { cwd: HOME }).map((it) => `${HOME}/${it}`);
/** @type {() => Records<{ id: string, atMs: number }>} Has a record while a rewrite is due. */
const rewrites = () => Records.of("rewrites");

/** @type {(guest: string) => Session[]} */
function sessionsOf(guest) {
  const ids = idsOf(guest);
  return SessionStore.read((store) => store.sessionsAndArchives())
    .filter((it) => ids.includes(comparable(it.guest)));
}

/** @type {(media?: { path?: string, url?: string }[]) => void} OpenClaw has each file twice. */
function deleteMedia(media = []) {
  for (const file of media.flatMap((it) => [it.path, it.url]).filter(Boolean)) {
    const name = path.basename(file);
    const folder = path.basename(path.dirname(file));
    const original = name.replace(/^input-/, "");
    for (const copy of [`${RECEIVED}/${original}`, `${STAGED}/${folder}/${name}`]) {
      if (fs.statSync(copy, { throwIfNoEntry: false })?.isFile()) fs.rmSync(copy);
    }
  }
}

/** @type {(guest: string) => import("./erasure-rows.cjs").Chat} */
function chatOf(guest) {
  const { channel } = split(comparable(guest));
  const ids = idsOf(guest).map((it) => split(it).person.replace(/^\+/, ""));
  // Other words occur in the keys of all guests, such as the account `default`.
  if (TESTED_CHANNELS.includes(channel) && !/^-?\d[\d-]*(@g\.us)?$/.test(ids[0])) {
    return { channel, isNamedIn: () => false };
  }
  // WhatsApp addresses most people by a second id, which hides the number.
  if (channel === "whatsapp") ids.push(...ids.map(hiddenId).filter(Boolean));
  const pattern = new RegExp(`(^|[:+ ])(${ids.map(RegExp.escape).join("|")})($|[:@ ])`, "i");
  return { channel, isNamedIn: (text) => pattern.test(String(text ?? "")) };
}

/** @type {(guest: string, endsAdmission: boolean) => Promise<void>} */
async function eraseInChannel(guest, endsAdmission) {
  const chat = chatOf(guest);
  if (chat.channel === "whatsapp") {
    // Without an order to erase the guest, a message in the inbox must still get its answer.
    for (const folder of Records.folders(`whatsapp/*/${endsAdmission ? "*" : "sent"}`)) {
      Records.of(folder).erase(({ jid, stanza }) =>
        [jid, stanza?.attrs.from, stanza?.attrs.sender_pn].some(chat.isNamedIn));
    }
  }
  // From the cursor of an older HOME, the bot would fetch the guest's words again.
  if (chat.channel === "discord" && endsAdmission) {
    for (const folder of Records.folders("discord/*")) {
      Records.of(folder).erase(({ person }) => chat.isNamedIn(person));
    }
  }
  // The plugin would quote its cache to the model in the guest's next turn.
  const caches = chat.channel === "telegram" ? globalThis[TELEGRAM_CACHES] : undefined;
  for (const { messages } of caches?.values() ?? []) {
    for (const [key, { sourceMessage }] of messages) {
      if (chat.isNamedIn(sourceMessage.chat?.id)) messages.delete(key);
    }
  }
  await rows.deleteChatRows(chat, endsAdmission);
}

/** @type {(key: string) => Promise<void>} A send that ended later would store its text again. */
async function endSends(key) {
  outbox().drop(key);
  for (let waitedMs = 0; isSendingIn(key); waitedMs += POLL_MS) {
    if (waitedMs >= SEND_WAIT_MS) throw new Refusal("not_now", "a send to the guest has not ended");
    await sleep(POLL_MS);
  }
}

/** @type {(session: Session) => Promise<void>} Erases a session that OpenClaw has deleted. */
async function eraseSession(session) {
  SessionStore.read((store) => {
    for (const { message } of store.allEntries(session)) deleteMedia(message.__openclaw?.media);
  });
  await endSends(session.key);
  asides.erase(session.key);
  endWait(session.key);
  for (const records of [Records.of("model-texts"), Records.of("hand-backs"), takeovers()]) {
    records.erase(({ id }) => id === session.key);
  }
  await eraseInChannel(session.guest, false);
  await rows.deleteSessionRows(session);
  await rows.deleteUnusedChats(session.file, chatOf(session.guest));
}

/** @returns {Promise<void>} */
async function rewriteFiles() {
  // Until now, a row of the erased chat may have named such a file.
  sweepUploads();
  for (const file of [rows.STATE, ...listDatabases()]) await rows.rewrite(file);
  // WhatsApp's plugin logs each text. The node keeps a log of its own, which has no texts.
  for (const file of find("logs/openclaw*.log")) fs.truncateSync(file);
  rewrites().deleteOrThrow("due");
}

/** @type {(channel: string) => string[]} */
function listRemains(channel) {
  const isOpen = (...abilities) => !HAS_GUESTS || allowsAny(...abilities);
  const backups = find(".openclaw/{state,agents/*/agent,agents/*/sessions}/*{.bak,backup,.jsonl}")
    .map((it) => path.relative(HOME, it));
  return [
    isOpen("files", "memory", "shell") && "Notes and files that the bot wrote may quote the guest.",
    isOpen("sessions", "shell") && "The bot may have quoted the guest in other conversations.",
    !HAS_GUESTS && "The bot's chats share one conversation, which belongs to its last sender.",
    channel !== "api" && "OpenClaw's technical records, such as keys, still have the guest's id.",
    !TESTED_CHANNELS.includes(channel) && `The plugin for ${channel} may have a cache of messages.`,
    backups.length > 0 && `Older copies of OpenClaw's store stay, such as ${backups[0]}.`,
  ].filter(Boolean);
}

/**
 * Before the first turn, the caller ends the erasures of all guests with one `rewriteFiles`.
 * @type {(request: { guest: string }, hasTurns?: boolean) => Promise<object>}
 */
async function eraseGuest({ guest }, hasTurns = true) {
  const ids = idsOf(guest);
  const { deleteSessionEntry } = await importSdk("session-store-runtime");
  for (const id of ids) erasing.add(id);
  try {
    const sessions = sessionsOf(guest);
    // After a crash, only a session leads from a hash to the guest's waiting messages.
    if (!hasTurns) await eraseInChannel(guest, true);
    for (const session of sessions) {
      const { key } = session;
      if (hasTurns) await endTurns(key);
      await endSends(key);
      // Only the gateway's method awaits the end of a turn, but it refuses the main session.
      if (!hasTurns || /^agent:[^:]+:main$/.test(key)) await deleteSessionEntry({ sessionKey: key });
      else await callGateway("sessions.delete", { key, deleteTranscript: false });
      for (const { media } of arrivals.allIn(key)) deleteMedia(media);
      arrivals.clear(key);
      noteAborted(key);
      await eraseSession(session);
    }
    await eraseInChannel(guest, true);
    for (const file of listDatabases()) await rows.deleteUnusedChats(file, chatOf(guest));
    Records.of("guests").erase((count) => ids.includes(comparable(count.id.replace(" ", ":"))));
    if (hasTurns) await rewriteFiles();
    forget(ids);
    // An older HOME may know the guest under only one of the ids.
    const guests = ids.slice(1);
    return { erased: sessions.length, guests, remains: listRemains(split(ids[0]).channel) };
  } finally {
    for (const id of ids) erasing.delete(id);
  }
}

/** @type {(session: Session, limitMs: number) => Promise<void>} */
async function eraseIfIdle(session, limitMs) {
  const { deleteSessionEntry, getSessionEntry } = await importSdk("session-store-runtime");
  const sessionKey = session.key;
  const entry = getSessionEntry({ sessionKey });
  const isNew = ({ atMs }) => atMs >= limitMs;
  if (arrivals.allIn(sessionKey).some(isNew) || isInTurn(sessionKey)) return;
  if (SessionStore.read((store) => store.entries(session, "DESC").take(1).some(isNew))) return;
  if (session.updatedMs === 0 && entry?.updatedAt >= limitMs) return;
  if (!rewrites().all.has("due")) rewrites().putOrThrow({ id: "due", atMs: Date.now() });
  arrivals.clear(sessionKey);
  const expectedUpdatedAt = entry?.updatedAt;
  if (!entry || await deleteSessionEntry({ sessionKey, expectedUpdatedAt })) {
    await eraseSession(session);
  }
}

/**
 * Erases the conversations without a message since `limitMs`. Their guests stay admitted.
 * @type {(limitMs: number, inOrder: import("./retention.cjs").Queue) => Promise<void>}
 */
async function eraseOlder(limitMs, inOrder) {
  let failure;
  for (const session of SessionStore.read((store) => store.sessionsAndArchives())) {
    if (session.updatedMs >= limitMs || isJob(session.key)) continue;
    await inOrder(() => eraseIfIdle(session, limitMs)).catch((error) => (failure = error));
  }
  if (rewrites().all.has("due")) await inOrder(rewriteFiles);
  forgetOlder(limitMs);
  if (failure) throw failure;
}

module.exports = { deleteMedia, eraseGuest, eraseOlder, rewriteFiles, sessionsOf };
