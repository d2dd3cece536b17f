// Removes the uploads that no message names, because no erasure would find them.
//
// A channel downloads a file under a new name each time that it reads a message. So a process that
// ends before the transcript has the name leaves a file behind.
"use strict";
const fs = require("node:fs");
const path = require("node:path");
const { DatabaseSync } = require("node:sqlite");
const { zstdDecompressSync } = require("node:zlib");
const { HAS_GUESTS, allowsAny } = require("./bot.cjs");
const { STATE } = require("./erasure-rows.cjs");
const { listDatabases } = require("./session-store.cjs");

const { HOME } = process.env;
const UPLOADS = [".openclaw/media/inbound/*", "workspace/media/inbound/*/input-*"];
// Beside the databases, these files can name an upload.
const NAMING = [
  ".openclaw/agents/*/sessions/**", ".openclaw/fleet/outbox/*", "workspace/{MEMORY.md,memory/**}",
];
const FILE_ID = /[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}/g;
const ZSTD = Buffer.from("28b52ffd", "hex");
const TABLES = "SELECT name FROM pragma_table_list WHERE type = 'table'";
const LOCK_TIMEOUT_MS = 2000;

/** @type {(patterns: string[]) => string[]} */
const findFiles = (patterns) => fs.globSync(patterns, { cwd: HOME, withFileTypes: true })
  .filter((it) => it.isFile()).map((it) => path.resolve(HOME, it.parentPath, it.name));

/** @type {(value: unknown) => string} */
function textOf(value) {
  if (!(value instanceof Uint8Array)) return String(value);
  return String(ZSTD.equals(value.subarray(0, 4)) ? zstdDecompressSync(value) : Buffer.from(value));
}

/** @returns {Generator<unknown>} Reads all tables, so that those of a later version count, too. */
function* storedValues() {
  for (const file of [...listDatabases(), STATE]) {
    using database = new DatabaseSync(file, { readOnly: true, timeout: LOCK_TIMEOUT_MS });
    database.exec("BEGIN");
    for (const { name } of database.prepare(TABLES).all()) {
      const rows = database.prepare(`SELECT * FROM "${name}"`, { readBigInts: true });
      for (const row of rows.iterate()) yield* Object.values(row);
    }
  }
  for (const file of findFiles(NAMING)) yield fs.readFileSync(file);
}

/** @returns {void} Keeps the files of this process, whose messages may be on their way. */
function removeUnnamed() {
  const earlier = findFiles(UPLOADS).filter((it) => fs.statSync(it).mtimeMs < performance.timeOrigin);
  const unnamed = Map.groupBy(earlier, (it) => path.basename(it).match(FILE_ID)?.at(-1));
  unnamed.delete(undefined);
  for (const value of unnamed.size > 0 ? storedValues() : []) {
    for (const id of textOf(value).match(FILE_ID) ?? []) unnamed.delete(id);
    if (unnamed.size === 0) return;
  }
  for (const file of [...unnamed.values()].flat()) fs.rmSync(file, { force: true });
}

/** @returns {void} */
function sweepUploads() {
  try {
    // With these abilities, the bot may have noted a path anywhere.
    if (HAS_GUESTS && !allowsAny("files", "memory", "shell")) removeUnnamed();
  } catch (error) {
    // The words of an error could name a guest's file.
    console.error(`files without a message stay until the next start: ${error.code ?? error.name}`);
  }
}

module.exports = { sweepUploads };
