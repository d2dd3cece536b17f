// Reads ES modules from the installation, and resolves their imports as Node.js would.
"use strict";
const fs = require("node:fs");
const { pathToFileURL } = require("node:url");
// OpenClaw depends on this copy of the resolver of Node.js.
const { moduleResolve } = require("import-meta-resolve");
const { ROOT, nameOf } = require("./pack.cjs");
const { applyEdits } = require("./parts.cjs");
const { rewrite } = require("./rewrite.cjs");

/**
 * @typedef {object} Parsed
 * @property {string} code
 * @property {import("./rewrite.cjs").Shape} shape
 * @property {(string | undefined)[]} requests URLs of `shape.requests`; none for a missing module
 * @property {(string | undefined)[]} dynamic URLs of `shape.dynamic`
 */

const CONDITIONS = new Set(["node", "import", "module-sync", "node-addons"]);
// OpenClaw gives its own plugins more of this interface than its manifest exports.
const SDK = /^openclaw\/(plugin-sdk\/[\w-]+)$/;
/** @type {Map<string, string | undefined>} */
const resolved = new Map();

/** @type {(specifier: string, parent: string) => string} Fails if the module is missing. */
function resolve(specifier, parent) {
  const inSdk = SDK.exec(specifier)?.[1];
  if (!inSdk) return moduleResolve(specifier, new URL(parent), CONDITIONS).href;
  const file = fs.realpathSync(new URL(`node_modules/openclaw/dist/${inSdk}.js`, ROOT));
  return pathToFileURL(file).href;
}

/** @type {(specifier: string, parent: string) => string | undefined} */
function tryResolve(specifier, parent) {
  const key = `${parent.slice(0, parent.lastIndexOf("/"))} ${specifier}`;
  try {
    if (!resolved.has(key)) resolved.set(key, resolve(specifier, parent));
  } catch {
    // Node.js reports the missing module if a gateway ever imports it.
    resolved.set(key, undefined);
  }
  return resolved.get(key);
}

/** @type {(url: string, edits: import("./parts.cjs").Edit[]) => Parsed} */
function readModule(url, edits) {
  const { code, shape } = rewrite(applyEdits(fs.readFileSync(new URL(url), "utf8"), edits));
  const urls = (specifiers) => specifiers.map((it) => tryResolve(it, url));
  return { code, shape, requests: urls(shape.requests), dynamic: urls(shape.dynamic) };
}

/**
 * Returns a module's shape with the numbers of modules in place of specifiers.
 * @param {Parsed} parsed
 * @param {(url: string) => number | undefined} find
 * @param {import("./pack.cjs").Target[]} effects
 * @returns {import("./pack.cjs").Linked}
 */
function link({ shape, requests, dynamic }, find, effects) {
  const packed = shape.dynamic.map((it, index) => [it, dynamic[index] && find(dynamic[index])]);
  const targets = requests.map((url) => find(url) ?? nameOf(url));
  return { ...shape, requests: targets, dynamic: Object.fromEntries(packed), effects };
}

module.exports = { link, readModule };
