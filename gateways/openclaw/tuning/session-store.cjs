// Reads OpenClaw's sessions with SQLite alone, because a call to the gateway would wake it.
//
// Each agent inside a gateway has a database. A session has one key, and may have several windows,
// each with its own id and transcript.
"use strict";
const fs = require("node:fs");
const { DatabaseSync } = require("node:sqlite");
const { zstdDecompressSync } = require("node:zlib");
const { guestOf } = require("./guest-ids.cjs");
const { Refusal } = require("./refusal.cjs");

/**
 * @typedef {import("./transcript.cjs").Entry} Entry
 *
 * @typedef {object} Session
 * @property {string} key
 * @property {string} file the database
 * @property {string} guest
 * @property {number} updatedMs time of the last entry, or 0 without any
 */

const AGENTS = `${process.env.HOME}/.openclaw/agents`;
const LOCK_TIMEOUT_MS = 2000;
const SQLITE_ERROR = 1;
// Most keys name the guest, and the whole entry of a session has several kB.
const SESSIONS = `SELECT session_key AS key,
    iif(session_key GLOB '*:direct:[0-9+]*', NULL, (SELECT entry_json ->> '$.delivery.origin'
      FROM session_nodes WHERE session_key = w.session_key AND json_valid(entry_json))) AS origin,
    max(coalesce(transcript_updated_at, 0)) AS updatedMs
  FROM session_windows w`;
const ARCHIVED = `SELECT session_key AS key, max(created_at) AS updatedMs
  FROM session_transcript_archives GROUP BY session_key`;
const ARCHIVES = `SELECT encoding, archive_blob FROM session_transcript_archives
  WHERE session_key = ? ORDER BY created_at`;
const WINDOWS = "SELECT session_id FROM session_windows WHERE session_key = ? ORDER BY created_at";
const EVENTS = "SELECT * FROM transcript_events WHERE session_id = ?";
// OpenClaw's index for searches has a row for each message with a text.
const COUNT = `SELECT count(*) AS count FROM session_windows
  JOIN session_transcript_fts_rows USING (session_id) WHERE session_key = ?`;
// OpenClaw 2026.9.5 lacks that table.
const EARLIER_COUNT = `SELECT count(*) AS count FROM session_windows JOIN transcript_events
  USING (session_id) WHERE session_key = ? AND event_json ->> '$.message.role' IN ('user', 'assistant')`;

/** @type {() => string[]} */
const listDatabases = () => (fs.existsSync(AGENTS) ? fs.readdirSync(AGENTS) : [])
  .map((agent) => `${AGENTS}/${agent}/agent/openclaw-agent.sqlite`).filter(fs.existsSync);

/** @type {(read: () => string) => Entry | undefined} One damaged entry must not hide the others. */
function toEntry(read) {
  try {
    const { type, message, timestamp } = JSON.parse(read());
    if (type !== "message" || !message) return undefined;
    // A guest waits from the service's time on, which may lie long before the turn.
    const isSent = message.role === "user" && Number.isSafeInteger(message.timestamp);
    const atMs = Math.min(Date.parse(timestamp) || 0, isSent ? message.timestamp : Infinity);
    return { atMs: Math.max(0, atMs), message };
  } catch {
    return undefined;
  }
}

class SessionStore {
  /** @type {Map<string, { database: DatabaseSync, statements: Map<string, any> }>} */
  #open = new Map();

  /** @type {<T>(use: (store: SessionStore) => T) => T} */
  static read(use) {
    const store = new SessionStore();
    try {
      return use(store);
    } catch (error) {
      if (error.errcode !== SQLITE_ERROR) throw error;
      throw new Refusal("unsupported", "the tuning does not know how this version of OpenClaw " +
        `stores its sessions (${error.message}); use a version that this release is tested with`);
    } finally {
      for (const { database } of store.#open.values()) database.close();
    }
  }

  /** @type {(file: string, query: string) => import("node:sqlite").StatementSync} */
  #prepare(file, query) {
    if (!this.#open.has(file)) {
      const database = new DatabaseSync(file, { readOnly: true, timeout: LOCK_TIMEOUT_MS });
      this.#open.set(file, { database, statements: new Map() });
      database.exec("BEGIN");
    }
    const { database, statements } = this.#open.get(file);
    if (!statements.has(query)) statements.set(query, database.prepare(query));
    return statements.get(query);
  }

  /** @type {(file: string, table: string) => boolean} OpenClaw makes some at their first use. */
  #has(file, table) {
    return Boolean(this.#prepare(file, "SELECT 1 FROM sqlite_schema WHERE name = ?").get(table));
  }

  /** @type {(table: string, query: string, ...values: string[]) => Session[]} */
  #list(table, query, ...values) {
    return listDatabases().filter((file) => this.#has(file, table)).flatMap((file) =>
      this.#prepare(file, query).all(...values).map(({ key, origin, updatedMs }) =>
        ({ key, file, updatedMs, guest: guestOf(key, origin ? JSON.parse(origin) : {}) })));
  }

  /** @returns {Session[]} */
  sessions() {
    return this.#list("schema_meta", `${SESSIONS} GROUP BY session_key`);
  }

  /** @type {() => Session[]} Includes the deleted sessions of which OpenClaw keeps an archive. */
  sessionsAndArchives() {
    const all = [...this.#list("session_transcript_archives", ARCHIVED), ...this.sessions()];
    return [...new Map(all.map((it) => [it.key, it])).values()];
  }

  /** @type {(key: string) => Session | undefined} */
  find(key) {
    const query = `${SESSIONS} WHERE session_key = ? GROUP BY session_key`;
    return this.#list("schema_meta", query, key)[0];
  }

  /** @type {(key: string) => Session} */
  session(key) {
    const session = this.find(key);
    if (!session) throw new Refusal("not_found", "the gateway has no such conversation");
    return session;
  }

  /** @type {(session: Session) => number} */
  countMessages({ file, key }) {
    const query = this.#has(file, "session_transcript_fts_rows") ? COUNT : EARLIER_COUNT;
    return this.#prepare(file, query).get(key).count;
  }

  /** @type {(session: Session, order?: "ASC" | "DESC") => Generator<Entry>} */
  *entries({ file, key }, order = "ASC") {
    const events = this.#prepare(file, `${EVENTS} ORDER BY seq ${order}`);
    for (const window of this.#prepare(file, `${WINDOWS} ${order}`).all(key)) {
      for (const row of events.iterate(window.session_id)) {
        const entry = toEntry(() => row.event_json ?? String(zstdDecompressSync(row.event_zstd)));
        if (entry) yield entry;
      }
    }
  }

  /** @type {(session: Session) => Generator<Entry>} Begins with the session's archives. */
  *allEntries(session) {
    const { file, key } = session;
    const hasArchives = this.#has(file, "session_transcript_archives");
    for (const row of hasArchives ? this.#prepare(file, ARCHIVES).all(key) : []) {
      const unpack = row.encoding === "zstd" ? zstdDecompressSync : Buffer.from;
      yield* String(unpack(row.archive_blob)).split("\n").flatMap((it) => toEntry(() => it) ?? []);
    }
    yield* this.entries(session);
  }
}

module.exports = { SessionStore, listDatabases };
