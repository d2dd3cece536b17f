// Answers the requests that list, read, export and count conversations.
"use strict";
const fs = require("node:fs");

const { accountNames } = require("./accounts.cjs");
const asides = require("./asides.cjs");
const { comparable, isJob, split } = require("./guest-ids.cjs");
const { Refusal } = require("./refusal.cjs");
const { desk: DESK } = require("./rules.json");
const { blocks, isBlocked, takeovers, waits } = require("./silence.cjs");
const { Activity, authorOf, cut, shownText, toMessages } = require("./transcript.cjs");
const { markRefused } = require("./unsent.cjs");
const { idsOf } = require("./whatsapp-numbers.cjs");

/**
 * @typedef {import("./session-store.cjs").Session} Session
 * @typedef {import("./session-store.cjs").SessionStore} Store
 * @typedef {(store: Store, request: Record<string, any>) => object} Read
 */

const PAGE_BYTES = 1_000_000;
const PREVIEW_MAX = 200;
const ID_BYTES_MAX = 512;
// A name that lies further back would slow the list down.
const NAME_DEPTH = 50;
// Added to the time of a waiting guest's conversation, which then sorts first.
const WAITING_RANK = 1e14;

class Page {
  #bytes = 0;

  /** @returns {boolean} */
  get isFull() {
    return this.#bytes >= PAGE_BYTES;
  }

  /** @type {<T>(items: Iterable<T>) => T[]} Takes at least one item, so that paging ends. */
  take(items) {
    const taken = [];
    for (const item of items) {
      taken.push(item);
      this.#bytes += Buffer.byteLength(JSON.stringify(item));
      if (this.isFull) break;
    }
    return taken;
  }
}

/** @type {(cursor?: string) => { position: number, key: string } | undefined} */
function parseCursor(cursor) {
  if (!cursor) return undefined;
  const [, position, key] = /^(\d{1,15}) (agent:.*|global|unknown)$/s.exec(cursor) ?? [];
  if (!position) throw new Refusal("bad_cursor", "no earlier page has named this cursor");
  return { position: Number(position), key };
}

/** @type {(a: Session, b: Session) => number} */
const byKey = (a, b) => Number(a.key > b.key) - Number(a.key < b.key);
/** @type {(a: Session & { rank: number }, b: Session & { rank: number }) => number} */
const urgentFirst = (a, b) => b.rank - a.rank || byKey(a, b);

/** @type {(store: Store, session: Session) => import("./transcript.cjs").Message[]} */
const chatOf = (store, session) =>
  markRefused(session.key, asides.mergeInto(session.key, toMessages(store.allEntries(session))));

/** @type {(sessions: Session[], guest?: string) => Session[]} */
function conversationsOf(sessions, guest) {
  const ids = guest && idsOf(guest);
  return sessions.filter((it) =>
    it.updatedMs > 0 && !isJob(it.key) && Buffer.byteLength(it.key) <= ID_BYTES_MAX &&
    (!ids || ids.includes(comparable(it.guest))));
}

/** @type {(store: Store, session: Session) => object} */
function describe(store, session) {
  let preview = "";
  let author = "";
  let name = "";
  for (const { message } of store.entries(session, "DESC").take(NAME_DEPTH)) {
    const text = shownText(message);
    if (text && !preview) [preview, author] = [text, authorOf(message)];
    if (!text || message.role !== "user") continue;
    name = message.__openclaw?.senderName ?? "";
    break;
  }
  return {
    id: session.key,
    guest: session.guest,
    guest_name: cut(name, PREVIEW_MAX),
    channel: split(session.guest).channel,
    updated_ms: session.updatedMs,
    message_count: store.countMessages(session),
    preview: cut(preview, PREVIEW_MAX),
    preview_author: author,
    is_taken_over: takeovers().all.has(session.key),
    is_blocked: isBlocked(session.guest),
    waits_since_ms: waits().all.get(session.key)?.atMs,
    wait_reason: waits().all.get(session.key)?.reason,
  };
}

/** @type {Read} */
function list(store, { guest, limit, cursor }) {
  const { position: rank = Infinity, key } = parseCursor(cursor) ?? {};
  const all = conversationsOf(store.sessions(), guest)
    .map((it) => ({ ...it, rank: it.updatedMs + (waits().all.has(it.key) ? WAITING_RANK : 0) }));
  const rest = all.filter((it) => urgentFirst(it, { rank, key }) > 0).sort(urgentFirst);
  const described = rest.values().take(limit).map((it) => describe(store, it));
  const conversations = new Page().take(described);
  const last = rest[conversations.length - 1];
  return {
    conversations,
    total: all.length,
    next: conversations.length < rest.length ? `${last.rank} ${last.key}` : "",
    blocked: [...blocks().all.values()].map((it) => it.guest),
  };
}

/** @type {Read} */
function read(store, { conversation = "", limit, cursor }) {
  const session = store.session(conversation);
  const rest = chatOf(store, session).slice(0, parseCursor(cursor)?.position);
  const messages = new Page().take(rest.slice(-limit).reverse()).reverse();
  const earlier = rest.length - messages.length;
  const next = earlier > 0 ? `${earlier} ${session.key}` : "";
  return { conversation: describe(store, session), messages, next };
}

/** @type {Read} */
function exportAll(store, { guest, cursor }) {
  const { position = 0, key = "" } = parseCursor(cursor) ?? {};
  const all = conversationsOf(store.sessionsAndArchives(), guest);
  const page = new Page();
  const transcripts = [];
  for (const session of all.filter((it) => it.key >= key).sort(byKey)) {
    if (page.isFull) return { transcripts, next: `0 ${session.key}` };
    const first = session.key === key ? position : 0;
    const rest = chatOf(store, session).slice(first);
    const [conversation] = page.take([describe(store, session)]);
    const messages = page.take(rest);
    transcripts.push({ conversation, messages });
    if (messages.length < rest.length) {
      return { transcripts, next: `${first + messages.length} ${session.key}` };
    }
  }
  return { transcripts, next: "" };
}

/** @type {Read} */
function count(store, { periods = [] }) {
  const sinceMs = Math.min(...periods.map((it) => it.from_ms ?? 0));
  const activities = periods.map((it) => new Activity(it));
  for (const session of conversationsOf(store.sessions())) {
    if (session.updatedMs < sinceMs || split(session.guest).channel === "api") continue;
    const messages = toMessages(store.entries(session));
    for (const activity of activities) activity.add(session.guest, messages);
  }
  return { periods: activities, accounts: accountNames() };
}

/** @type {Read} OpenClaw has a guest's file twice, and the name of the copy has a prefix. */
function file(_, { file: id, offset }) {
  const path = `${process.env.HOME}/.openclaw/media/inbound/${id.replace(/^input-/, "")}`;
  const found = !id.includes("/") && fs.lstatSync(path, { throwIfNoEntry: false });
  if (!found || !found.isFile()) throw new Refusal("refused", "it no longer has this file");
  const part = Buffer.alloc(DESK.file_part_bytes);
  const length = fs.readSync(fs.openSync(path), part, { position: offset });
  return { data: part.toString("base64", 0, length), size: found.size };
}

module.exports = { list, read, file, export: exportAll, count };
