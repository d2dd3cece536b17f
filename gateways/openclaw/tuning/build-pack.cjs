// Writes the pack of the installation, and runs none of its modules. `pack.cjs` reads the pack.
"use strict";
const fs = require("node:fs");
const path = require("node:path");
const { DatabaseSync } = require("node:sqlite");
const { pathToFileURL } = require("node:url");
const { Script } = require("node:vm");
const { link, readModule } = require("./link.cjs");
const { FILE_NAME, ROOT, SCHEMA, keyOf, nameOf } = require("./pack.cjs");
const { PARTS, findFitting } = require("./parts.cjs");

/**
 * @typedef {import("./parts.cjs").Edit} Edit
 * @typedef {Omit<import("./link.cjs").Parsed, "code"> & { edits: number, row: number }} Version
 * @typedef {Map<string, Version[]>} Graph by URL; the first version of a module has no edits
 */

const PACKAGE = /^.*\/node_modules\/((?:@[^/]+\/)?[^/]+)\//;
/** @type {Map<string, boolean>} */
const moduleFolders = new Map();

/** @type {(folder: string) => boolean} Returns whether a folder's `.js` files are ES modules. */
function hasModules(folder) {
  if (!moduleFolders.has(folder)) {
    const manifest = new URL("package.json", folder);
    const answer = fs.existsSync(manifest)
      ? JSON.parse(fs.readFileSync(manifest, "utf8")).type === "module"
      : folder !== ROOT && hasModules(new URL("..", folder).href);
    moduleFolders.set(folder, answer);
  }
  return moduleFolders.get(folder);
}

/** @type {(url: string | undefined) => boolean} */
function isModule(url) {
  if (!url?.startsWith(ROOT)) return false;
  const ending = path.extname(url.split("?")[0]);
  return ending === ".mjs" || (ending === ".js" && hasModules(new URL(".", url).href));
}

/** @returns {Map<string, Edit[][]>} Each list of edits that a choice of parts gives a module. */
function combineEdits() {
  const combinations = new Map();
  for (const edits of findFitting(Object.keys(PARTS)).values()) {
    const changes = edits.filter((edit) => edit.to !== undefined);
    for (const [url, own] of Map.groupBy(changes, (edit) => pathToFileURL(edit.file).href)) {
      const without = combinations.get(url) ?? [[]];
      combinations.set(url, [...without, ...without.map((others) => [...others, ...own])]);
    }
  }
  return combinations;
}

/**
 * Stores the code of these modules and of all that they import.
 * @type {(urls: string[], database: DatabaseSync) => Graph}
 */
function compileAll(urls, database) {
  const insert = database.prepare("INSERT INTO codes VALUES (?, ?)");
  const combinations = combineEdits();
  const graph = new Map();
  const found = new Set(urls);
  for (const url of found) {
    if (!isModule(url)) continue;
    graph.set(url, (combinations.get(url) ?? [[]]).map((edits) => {
      const { code, ...parsed } = readModule(url, edits);
      for (const other of [...parsed.requests, ...parsed.dynamic]) found.add(other);
      const script = parsed.shape.needsNode ? undefined : new Script(code, { filename: url });
      const row = script && insert.run(code, script.createCachedData()).lastInsertRowid;
      // The names are slices of the source, and would keep all sources in memory.
      return { ...structuredClone(parsed), edits: keyOf(edits), row };
    }));
  }
  return graph;
}

/**
 * Removes the modules that only Node.js can load. A module with `await` at its top level cannot run
 * in the middle of an expression, so its importers go, too.
 * @param {Graph} graph
 */
function leaveToNode(graph) {
  const left = new Set();
  /** @type {(version: Version) => boolean} */
  const needsNode = ({ shape, requests }) =>
    shape.needsNode || requests.some((url) => url === undefined || left.has(url));
  for (let count = -1; count !== left.size; ) {
    count = left.size;
    for (const [url, versions] of graph) if (versions.some(needsNode)) left.add(url);
  }
  for (const url of left) graph.delete(url);
}

/** @type {(url: string) => string} Returns the library, or an empty text for OpenClaw's code. */
function libraryOf(url) {
  const name = PACKAGE.exec(url)?.[1] ?? "";
  return name === "openclaw" || name.startsWith("@openclaw/") ? "" : name;
}

/**
 * Returns a function that lists the nearest modules with effects below a module, in the order of
 * Node.js. The effects of a library wait for its first use, unless an import has no names.
 * @type {(graph: Graph) => (url: string) => string[]}
 */
function effectFinder(graph) {
  const nodes = new Map([...graph].map(([url, [{ shape }]]) =>
    [url, { url, library: libraryOf(url), isEffect: shape.hasEffect }]));
  for (const [url, [{ shape, requests }]] of graph) {
    const node = nodes.get(url);
    node.below = requests.flatMap((request, index) => {
      const other = nodes.get(request);
      if (other && (other.library === node.library || other.library === "")) return [other];
      const isForEffect = shape.bare.includes(index) && !request.startsWith("node:");
      return isForEffect ? [other ?? { url: request, isEffect: true }] : [];
    });
  }
  return (url) => {
    const start = nodes.get(url);
    const effects = new Set();
    const visit = (node) => {
      if (node.seenFrom === start) return;
      node.seenFrom = start;
      if (node.isEffect && node !== start) effects.add(node.url);
      else node.below.forEach(visit);
    };
    visit(start);
    return [...effects];
  };
}

/** @type {(urls: string[], folder: string) => void} */
function buildPack(urls, folder) {
  const database = new DatabaseSync(path.join(folder, FILE_NAME));
  database.exec(`${SCHEMA} BEGIN`);
  const graph = compileAll(urls, database);
  leaveToNode(graph);
  const ids = new Map([...graph.keys()].map((url, index) => [url, index + 1]));
  const effectsBelow = effectFinder(graph);
  const addModule = database.prepare("INSERT INTO modules VALUES (?, ?)");
  const addVersion = database.prepare("INSERT INTO versions VALUES (?, ?, ?, ?)");
  for (const [url, id] of ids) {
    addModule.run(id, nameOf(url));
    const effects = effectsBelow(url).map((it) => ids.get(it) ?? nameOf(it));
    for (const version of graph.get(url)) {
      const shape = link(version, (it) => ids.get(it), effects);
      addVersion.run(id, version.edits, JSON.stringify(shape), version.row);
    }
  }
  database.exec("COMMIT");
  database.close();
}

module.exports = { buildPack };
