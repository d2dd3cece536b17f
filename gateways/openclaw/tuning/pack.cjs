// Reads the pack: a database with the rewritten modules of the installation and their byte code.
//
// The pack names modules relative to the installation, so it fits under any mount. It is one file,
// so that a running thread keeps its modules while `build-cache` replaces the pack.
"use strict";
const fs = require("node:fs");
const path = require("node:path");
const { DatabaseSync } = require("node:sqlite");
const { pathToFileURL } = require("node:url");
const { crc32 } = require("node:zlib");

/**
 * @typedef {number | string} Target a module's number, or the name of a module outside the pack
 *
 * @typedef {object} Links
 * @property {Target[]} requests
 * @property {Record<string, Target>} dynamic by specifier
 * @property {Target[]} effects the nearest imported modules that must run even if nothing uses them
 *
 * @typedef {Links & Omit<import("./rewrite.cjs").Shape, keyof Links>} Linked
 * @typedef {{ code: string, bytes?: Uint8Array }} Code
 */

const ROOT = `${pathToFileURL(path.dirname(__dirname))}/`;
const FILE_NAME = "modules.sqlite";
// Raise this number when `lazy.cjs` can no longer run the packs of earlier releases.
const FORMAT = 1;
// A module has one row in `versions` for each combination of the parts that edit the module.
const SCHEMA = `
  PRAGMA page_size = 16384; PRAGMA journal_mode = OFF; PRAGMA user_version = ${FORMAT};
  CREATE TABLE modules (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
  CREATE TABLE versions (id INTEGER, edits INTEGER, shape TEXT, code INTEGER, UNIQUE (id, edits));
  CREATE TABLE codes (code TEXT, bytes BLOB);`;

/** @type {(url: string) => string} */
const nameOf = (url) => (url.startsWith(ROOT) ? url.slice(ROOT.length) : url);
/** @type {(name: string) => string} */
const urlOf = (name) => new URL(name, ROOT).href;
/** @type {(edits: import("./parts.cjs").Edit[]) => number} */
const keyOf = (edits) => crc32(edits.map(({ text, to }) => `${text}\0${to}`).sort().join("\0"));

class Pack {
  #id;
  #name;
  #version;
  #code;

  constructor() {
    const url = new URL(`tuning/cache/${FILE_NAME}?immutable=1`, ROOT);
    this.database = fs.existsSync(url) ? new DatabaseSync(url, { readOnly: true }) : undefined;
    if (this.database?.prepare("PRAGMA user_version").get().user_version !== FORMAT) {
      throw new Error(`run ${__dirname}/build-cache as root`);
    }
    // All gateways share the kernel's cache of the file, so each thread keeps only 256 KiB.
    this.database.exec("PRAGMA cache_size = -256");
    const select = (query) => this.database.prepare(`SELECT ${query}`);
    this.#id = select("id FROM modules WHERE name = ?");
    this.#name = select("name FROM modules WHERE id = ?");
    this.#version = select("shape, code FROM versions WHERE id = ? AND edits = ?");
    this.#code = select("code, bytes FROM codes WHERE rowid = ?");
  }

  /** @type {(url: string) => number | undefined} */
  find(url) {
    return url.startsWith(ROOT) ? this.#id.get(nameOf(url))?.id : undefined;
  }

  /** @type {(id: number) => string} */
  url(id) {
    return ROOT + this.#name.get(id).name;
  }

  /** @type {(id: number, edits: object[]) => { shape: Linked, load: () => Code } | undefined} */
  version(id, edits) {
    const { shape, code } = this.#version.get(id, keyOf(edits)) ?? {};
    return shape && { shape: JSON.parse(shape), load: () => this.#code.get(code) };
  }
}

module.exports = { FILE_NAME, Pack, ROOT, SCHEMA, keyOf, nameOf, urlOf };
