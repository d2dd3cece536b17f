// Answers the requests that list, read, export and count conversations.
"use strict";
const { accountNames } = require("./accounts.cjs");
const { comparable, isJob, split } = require("./guest-ids.cjs");
const { Refusal } = require("./refusal.cjs");
const { blocks, isBlocked, takeovers } = require("./silence.cjs");
const { Activity, cut, shownText, toMessages } = require("./transcript.cjs");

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
/** @type {(a: Session, b: Session) => number} */
const newestFirst = (a, b) => b.updatedMs - a.updatedMs || byKey(a, b);

/** @type {(sessions: Session[], guest?: string) => Session[]} */
const conversationsOf = (sessions, guest) => sessions.filter((it) =>
  it.updatedMs > 0 && !isJob(it.key) && Buffer.byteLength(it.key) <= ID_BYTES_MAX &&
  (!guest || comparable(it.guest) === comparable(guest)));

/** @type {(store: Store, session: Session) => object} */
function describe(store, session) {
  let preview = "";
  let name = "";
  for (const { message } of store.entries(session, "DESC").take(NAME_DEPTH)) {
    const text = shownText(message);
    preview ||= text;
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
    is_taken_over: takeovers().all.has(session.key),
    is_blocked: isBlocked(session.guest),
  };
}

/** @type {Read} */
function list(store, { guest, limit, cursor }) {
  const { position: updatedMs = Infinity, key } = parseCursor(cursor) ?? {};
  const all = conversationsOf(store.sessions(), guest);
  const rest = all.filter((it) => newestFirst(it, { updatedMs, key }) > 0).sort(newestFirst);
  const described = rest.values().take(limit).map((it) => describe(store, it));
  const conversations = new Page().take(described);
  const last = conversations.at(-1);
  return {
    conversations,
    total: all.length,
    next: conversations.length < rest.length ? `${last.updated_ms} ${last.id}` : "",
    blocked: [...blocks().all.values()].map((it) => it.guest),
  };
}

/** @type {Read} */
function read(store, { conversation = "", limit, cursor }) {
  const session = store.session(conversation);
  const rest = toMessages(store.allEntries(session)).slice(0, parseCursor(cursor)?.position);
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
    const rest = toMessages(store.allEntries(session)).slice(first);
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

module.exports = { list, read, export: exportAll, count };
