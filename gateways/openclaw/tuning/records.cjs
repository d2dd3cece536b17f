// Keeps records in the HOME, one JSON file each, so that they reach the next node with its copy.
"use strict";
const { hash } = require("node:crypto");
const fs = require("node:fs");
const path = require("node:path");
const { endIfDiskFails } = require("./failed-disk.cjs");

const FORMAT = 1;
const REREAD_PAUSE_MS = 1000;
const ROOT = path.join(process.env.HOME ?? "", ".openclaw/fleet");

/** @type {(this: Record<string, unknown>, key: string, value: unknown) => unknown} */
function encodeBytes(key, value) {
  if (!(this[key] instanceof Uint8Array)) return value;
  return { $bytes: Buffer.from(this[key]).toString("base64") };
}

/** @type {(key: string, value: any) => unknown} */
const decodeBytes = (_, value) =>
  typeof value?.$bytes === "string" ? Buffer.from(value.$bytes, "base64") : value;

/** @type {(file: string) => any} */
function parseRecord(file) {
  const { format, ...record } = JSON.parse(fs.readFileSync(file, "utf8"), decodeBytes);
  if (format !== FORMAT) throw new Error(`this tuning does not know the format ${format}`);
  if (record.id === undefined) throw new Error("the record has no id");
  return record;
}

/**
 * The records of one folder, oldest first. If a single write fails, its record still lives in memory.
 * @template {{ id: string, atMs: number }} Item
 */
class Records {
  /** @type {Map<string, Item>} */
  all = new Map();
  /** @type {((record: Item) => void) | undefined} Gets a record whose first reads have failed. */
  onLateRead;
  #folder;
  /** @type {Set<string>} */
  static #unread = new Set();
  /** @type {Map<string, Records<any>>} */
  static #opened = new Map();

  /** @type {(folder: string) => Records<any>} Returns the instance that has a folder in memory. */
  static of(folder) {
    return Records.#opened.get(folder) ?? new Records(folder);
  }

  /** @type {(pattern: string) => string[]} */
  static folders(pattern) {
    return fs.globSync(pattern, { cwd: ROOT });
  }

  /** @returns {string | undefined} a file that cannot be used, until it is repaired or deleted */
  static damagedFile() {
    const [file] = Records.#unread;
    return file && path.relative(process.env.HOME, file);
  }

  /** @param {string} folder below `.openclaw/fleet` */
  constructor(folder) {
    this.#folder = path.join(ROOT, folder);
    Records.#opened.set(folder, this);
    for (const record of this.#readFolder()) this.all.set(record.id, record);
  }

  /** @returns {string | undefined} like `damagedFile`, but only of these records */
  lackingFile() {
    const file = Records.#unread.values().find((it) => [it, path.dirname(it)].includes(this.#folder));
    return file && path.relative(process.env.HOME, file);
  }

  /** @returns {Item[]} */
  #readFolder() {
    const names = this.#tryReading(this.#folder, fs.readdirSync, () => this.#readFolder());
    const files = names.filter((it) => it.endsWith(".json")).map((it) => path.join(this.#folder, it));
    return files.flatMap((it) => this.#readFile(it)).sort((a, b) => a.atMs - b.atMs);
  }

  /** @type {(file: string) => Item[]} */
  #readFile(file) {
    return this.#tryReading(file, () => [parseRecord(file)], () => this.#readFile(file));
  }

  /**
   * Returns nothing after a failure. Then `again` runs a second later, until the file is usable.
   * @type {<T>(file: string, read: (file: string) => T[], again: () => Item[]) => T[]}
   */
  #tryReading(file, read, again) {
    try {
      const found = read(file);
      Records.#unread.delete(file);
      return found;
    } catch (error) {
      if (error.code === "ENOENT") {
        Records.#unread.delete(file);
        return [];
      }
      // The message of a syntax error would quote a customer's text.
      const cause = error instanceof SyntaxError ? "the file is damaged" : error.message;
      if (!Records.#unread.has(file)) console.error(`the gateway cannot read ${file}: ${cause}`);
      Records.#unread.add(file);
      setTimeout(() => this.#addLate(again()), REREAD_PAUSE_MS).unref();
      return [];
    }
  }

  /** @param {Item[]} records */
  #addLate(records) {
    for (const record of records.filter((it) => !this.all.has(it.id))) {
      this.all.set(record.id, record);
      this.onLateRead?.(record);
    }
  }

  /** @type {(id: string) => string} */
  #fileOf(id) {
    return path.join(this.#folder, `${hash("sha1", id)}.json`);
  }

  #syncFolder() {
    const folder = fs.openSync(this.#folder, "r");
    try {
      fs.fsyncSync(folder);
    } finally {
      fs.closeSync(folder);
    }
  }

  /** @param {Item} record */
  putOrThrow(record) {
    const draft = path.join(this.#folder, "draft");
    const text = JSON.stringify({ format: FORMAT, ...record }, encodeBytes);
    fs.mkdirSync(this.#folder, { recursive: true, mode: 0o700 });
    fs.writeFileSync(draft, text, { mode: 0o600, flush: true });
    fs.renameSync(draft, this.#fileOf(record.id));
    this.#syncFolder();
    Records.#unread.delete(this.#fileOf(record.id));
    this.all.set(record.id, record);
  }

  /** @param {Item} record */
  put(record) {
    this.all.set(record.id, record);
    try {
      this.putOrThrow(record);
    } catch (error) {
      endIfDiskFails();
      console.error(`a message is only in memory, and a restart would lose it: ${error.message}`);
    }
  }

  /** @param {string} id */
  deleteOrThrow(id) {
    if (!this.all.has(id)) return;
    fs.rmSync(this.#fileOf(id), { force: true });
    this.#syncFolder();
    this.all.delete(id);
  }

  /** @type {(matches: (record: Item) => boolean) => void} Also deletes a crash's draft. */
  erase(matches) {
    for (const { id } of this.all.values().filter(matches)) this.deleteOrThrow(id);
    fs.rmSync(path.join(this.#folder, "draft"), { force: true });
  }

  /** @type {(sinceMs: number, countMax: number) => void} Deletes older and further records. */
  trim(sinceMs, countMax) {
    for (const { id, atMs } of this.all.values()) {
      if (atMs >= sinceMs && this.all.size <= countMax) return;
      this.delete(id);
    }
  }

  /** @param {string} id */
  delete(id) {
    try {
      if (this.all.delete(id)) fs.rmSync(this.#fileOf(id), { force: true });
    } catch (error) {
      console.error(`the next start will repeat a finished message: ${error.message}`);
    }
  }
}

let lastMs = 0;

/** @type {() => number} Returns the time for a new record, which is later than all before. */
const nextTimeMs = () => (lastMs = Math.max(Date.now(), lastMs + 1));

module.exports = { Records, nextTimeMs };
