// Runs each module of the pack at the first use of one of its exports.
//
// Problem: a gateway imports four times as many modules as it uses, most of them in each thread.
// Choice: `build-pack.cjs` rewrites the modules once for each node, and this file runs them.
// Guarantees:
// - A thread has one instance of each module. Code that Node.js loads, such as a plugin in HOME,
//   gets a facade with the exports of that instance.
// - A module of OpenClaw whose top level does more than declare runs on import, in the usual order.
// - A delayed module does not inherit the async context of its first user.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const children = require("node:child_process");
const modules = require("node:module");
const path = require("node:path");
const { setImmediate: nextTurn } = require("node:timers/promises");
const { fileURLToPath } = require("node:url");
const { isModuleNamespaceObject } = require("node:util/types");
const { Script } = require("node:vm");
const { Pack, urlOf } = require("./pack.cjs");

/**
 * @typedef {import("./pack.cjs").Target} Target
 * @typedef {{ read: () => unknown, isFinal: () => boolean }} Binding
 *
 * @typedef {object} Options
 * @property {Map<string, import("./parts.cjs").Edit[]>} edits by the URL of their module
 * @property {boolean} usesByteCode
 */

const DIST = path.resolve(__dirname, "../node_modules/openclaw/dist");
const UNSET = Symbol("an import before its first use");
// Facades find their module under this key of the global object.
const FACADE_KEY = "gateway-tuning.facade";
const inCleanContext = AsyncLocalStorage.snapshot();
const pack = new Pack();
/** @type {Map<Target, Module | Outsider>} */
const known = new Map();
/** @type {Options} */
let options;

/** @type {(target: Target) => Module | Outsider} */
function moduleAt(target) {
  if (!known.has(target)) {
    known.set(target, typeof target === "number" ? new Module(target) : new Outsider(target));
  }
  return known.get(target);
}

/** @type {(value: unknown) => Binding} */
const constant = (value) => ({ read: () => value, isFinal: () => true });

/** A built-in module, a CommonJS module or a JSON file. */
class Outsider {
  /** @param {string} name */
  constructor(name) {
    const isBuiltIn = name.startsWith("node:");
    const exported = inCleanContext(require, isBuiltIn ? name : fileURLToPath(urlOf(name)));
    // As in Node.js, later changes of the exported object do not reach the named imports.
    this.namespace = isModuleNamespaceObject(exported) ? exported : Object.create(null, {
      ...Object.getOwnPropertyDescriptors(exported ?? {}),
      default: { value: exported, enumerable: true },
    });
  }

  /** Does nothing, because the constructor has run the module. */
  runEffects() {}

  /** @returns {string[]} */
  names() {
    return Object.keys(this.namespace);
  }

  /** @type {(name: string) => Binding} */
  binding(name) {
    return constant(name === "*" ? this.namespace : this.namespace[name]);
  }
}

/** @type {(id: number, url: string) => ReturnType<Pack["version"]>} */
function versionOf(id, url) {
  const edits = options.edits.get(url) ?? [];
  const stored = pack.version(id, edits);
  if (stored) return stored;
  // The edits are newer than the pack.
  const { link, readModule } = require("./link.cjs");
  const parsed = readModule(url, edits);
  const shape = link(parsed, (it) => pack.find(it), pack.version(id, []).shape.effects);
  return { shape, load: () => parsed };
}

/** A module of the pack. The rewritten code knows this object as `$$host`. */
class Module {
  /** @type {"new" | "running" | "done" | "failed"} */
  #state = "new";
  #hasRunEffects = false;
  #error;
  #url;
  #shape;
  #load;
  #readExport;
  #writeImport;
  #namespace;
  #meta;
  #importByNode;
  /** @type {Map<string, number> | undefined} */
  #starred;
  /** @type {Set<() => void> | undefined} Facades that copy a changing export. */
  #watchers;

  /** @param {number} id */
  constructor(id) {
    this.#url = pack.url(id);
    const version = versionOf(id, this.#url);
    this.#shape = version.shape;
    this.#load = version.load;
  }

  /** @param {() => void} step A module whose step has failed gives each later user the error. */
  #attempt(step) {
    try {
      step();
    } catch (error) {
      this.#state = "failed";
      this.#error = error;
      throw error;
    }
  }

  /** Runs this module and those below, as far as they have effects. */
  runEffects() {
    if (this.#state === "failed") throw this.#error;
    if (this.#hasRunEffects) return;
    this.#hasRunEffects = true;
    this.#attempt(() => this.#shape.effects.forEach((it) => moduleAt(it).runEffects()));
    if (this.#shape.hasEffect) this.run();
  }

  /** Runs the module's own code, once. */
  run() {
    if (this.#state === "failed") throw this.#error;
    if (this.#state !== "new") return;
    const { code, bytes } = this.#load();
    const cachedData = options.usesByteCode ? bytes : undefined;
    const body = new Script(code, { filename: this.#url, cachedData }).runInThisContext();
    this.#state = "running";
    this.#attempt(() => body(this, this.#use.bind(this), this.#changed.bind(this), UNSET));
    this.#state = "done";
  }

  /** @type {(read: (at: number) => any, write: (at: number, value: any) => void) => void} */
  connect(read, write) {
    this.#readExport = read;
    this.#writeImport = write;
  }

  /** @type {(index: number, current: symbol) => unknown} */
  #use(index, current) {
    if (current !== UNSET) return current;
    const binding = this.#imported(...this.#shape.imports[index]);
    const value = binding.read();
    if (binding.isFinal()) this.#writeImport(index, value);
    return value;
  }

  /** @type {<T>(result: T) => T} Follows each assignment to an exported variable. */
  #changed(result) {
    this.#watchers?.forEach((update) => update());
    return result;
  }

  /** @type {(request: number, name: string, watcher?: () => void) => Binding} */
  #imported(request, name, watcher) {
    return moduleAt(this.#shape.requests[request]).binding(name, watcher);
  }

  /** @type {(request: number, name: string) => unknown} */
  readRequest(request, name) {
    return this.#imported(request, name).read();
  }

  /** @type {(above?: Module[]) => Map<string, number>} Finds the names behind `export *`. */
  #findStarred(above = []) {
    const { stars, requests } = this.#shape;
    const starred = this.#starred ?? new Map(stars.toReversed().flatMap((request) =>
      moduleAt(requests[request]).names([...above, this]).map((name) => [name, request])));
    starred.delete("default");
    // Inside a cycle, the list lacks the names of the modules above.
    if (above.length === 0) this.#starred = starred;
    return starred;
  }

  /** @type {(above?: Module[]) => string[]} */
  names(above = []) {
    if (above.includes(this)) return [];
    return [...new Set([...Object.keys(this.#shape.exports), ...this.#findStarred(above).keys()])];
  }

  /**
   * Runs the module that declares an export. A module that only passes the export on does not run.
   * @type {(name: string, watcher?: () => void) => Binding}
   */
  binding(name, watcher) {
    if (!this.#hasRunEffects) inCleanContext(() => this.runEffects());
    if (name === "*") return constant(this.namespace);
    const { exports, changing } = this.#shape;
    if (!Object.hasOwn(exports, name)) {
      const request = this.#findStarred().get(name);
      if (request === undefined) throw new SyntaxError(`${this.#url} does not export ${name}`);
      return this.#imported(request, name, watcher);
    }
    const place = exports[name];
    if (Array.isArray(place)) return this.#imported(...place, watcher);
    if (this.#state !== "done") inCleanContext(() => this.run());
    const changes = changing.includes(place);
    if (changes && watcher) (this.#watchers ??= new Set()).add(watcher);
    const isFinal = () => !changes && this.#state === "done";
    return { read: () => this.#readExport(place), isFinal };
  }

  /** @returns {Record<string, unknown>} */
  get namespace() {
    if (this.#namespace) return this.#namespace;
    this.#namespace = Object.create(null, { [Symbol.toStringTag]: { value: "Module" } });
    for (const name of this.names().sort()) {
      let binding;
      const get = () => (binding ??= this.binding(name)).read();
      Object.defineProperty(this.#namespace, name, { enumerable: true, get });
    }
    return this.#namespace;
  }

  /** @returns {ImportMeta} */
  get meta() {
    const url = this.#url;
    const filename = fileURLToPath(url);
    const resolve = (specifier) => require("import-meta-resolve").resolve(specifier, url);
    return (this.#meta ??= { url, filename, dirname: path.dirname(filename), resolve });
  }

  /** @type {(specifier: string | URL, attributes?: object) => Promise<object>} */
  async import(specifier, attributes) {
    const { dynamic } = this.#shape;
    let id = Object.hasOwn(dynamic, specifier) ? dynamic[specifier] : undefined;
    if (/^(\.|\/|file:)/.test(specifier)) id ??= pack.find(new URL(specifier, this.#url).href);
    if (id === undefined) {
      this.#importByNode ??= importerAt(this.meta.filename);
      return this.#importByNode(specifier, attributes);
    }
    /** @type {Module} */
    const imported = moduleAt(id);
    // Timers, such as the heartbeat of OpenClaw's lease, must get their turn between imports.
    await (imported.#hasRunEffects ? undefined : nextTurn());
    imported.runEffects();
    return imported.namespace;
  }
}

/** @type {(file: string) => Module["import"]} Returns the `import()` of Node.js for a file. */
function importerAt(file) {
  const helper = new modules(file);
  helper._compile("module.exports = (what, how) => import(what, how);", file, "commonjs");
  return helper.exports;
}

/** @type {(id: number) => string} Returns an ES module that copies the exports of a module. */
function facadeOf(id) {
  const names = moduleAt(id).names().map((name) => JSON.stringify(name));
  const declared = names.map((name, at) => `let v${at}; export { v${at} as ${name} };`);
  const setters = names.map((name, at) => `[${name}, (value) => v${at} = value]`);
  return `${declared.join("")} globalThis[Symbol.for("${FACADE_KEY}")](${id}, [${setters}]);`;
}

/** @type {(id: number, setters: [string, (value: unknown) => void][]) => void} */
function fillFacade(id, setters) {
  const module = moduleAt(id);
  module.runEffects();
  module.run();
  for (const [name, set] of setters) {
    const update = () => set(module.binding(name, update).read());
    update();
  }
}

/**
 * Gives the pack to the helper processes of OpenClaw. NODE_OPTIONS would also reach the programs
 * that the agent runs, which may have another Node.js.
 */
function passToHelpers() {
  /** @type {(file: string, words: unknown) => string[]} */
  const preloadFor = (file, words) => {
    const isHelper = file === process.execPath && Array.isArray(words)
      && words.some((word) => String(word).startsWith(`${DIST}/`));
    return isHelper ? ["--require", path.join(__dirname, "lazy-child.cjs")] : [];
  };
  const { spawn } = children.ChildProcess.prototype;
  children.ChildProcess.prototype.spawn = function (request) {
    request.args?.splice(1, 0, ...preloadFor(request.file, request.args));
    return spawn.call(this, request);
  };
  const { spawnSync } = children;
  children.spawnSync = (file, words, ...rest) => {
    const preload = preloadFor(file, words);
    return spawnSync(file, preload.length > 0 ? [...preload, ...words] : words, ...rest);
  };
  modules.syncBuiltinESMExports();
}

/** @param {Options} stated Lets this thread take its modules from the pack. */
function loadLazily(stated) {
  if (options) return;
  options = stated;
  globalThis[Symbol.for(FACADE_KEY)] = fillFacade;
  modules.registerHooks({
    load(url, context, next) {
      const id = pack.find(url);
      if (id === undefined) return next(url, context);
      return { format: "module", source: facadeOf(id), shortCircuit: true };
    },
  });
  if (options.usesByteCode) passToHelpers();
}

module.exports = { loadLazily };
