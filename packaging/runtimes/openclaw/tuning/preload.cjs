// Applies the tuning to a gateway. The gateway loads this file in each of its threads.
//
// GATEWAY_TUNING lists the wanted parts. `parts.cjs` finds those that fit this OpenClaw, and has
// the parts that edit modules. This file has the others:
//
//   cache    uses the compiled code that `compile.cjs` has stored beside this file
//   imports  resolves the imports between installed modules with fewer steps
//   sweep    looks after cloud workers every 30 minutes instead of every minute, unless there are any
//
// The host reads the names of the applied parts from the file FLEET_TUNING_REPORT.
"use strict";
const fs = require("node:fs");
const modules = require("node:module");
const path = require("node:path");
const { pathToFileURL } = require("node:url");
const threads = require("node:worker_threads");
const { PARTS, findFitting } = require("./parts.cjs");

// Some threads have an environment of their own.
if (threads.isMainThread) {
  const wanted = (process.env.GATEWAY_TUNING ?? "").toLowerCase().split(/[\s,]+/);
  threads.setEnvironmentData(__filename, [{ ...process.env }, findFitting(wanted)]);
  // A child process that loads this file must not report for the gateway.
  delete process.env.FLEET_TUNING_REPORT;
}
const [ENVIRONMENT, APPLIED] = threads.getEnvironmentData(__filename);
// Key under which a thread finds the URL of its first module.
const ENTRY = `${__filename} entry`;
const PACKAGES = `${pathToFileURL(path.resolve(__dirname, "../node_modules"))}/`;
const DIST = `${PACKAGES}openclaw/dist/`;
const SWEEP_PAUSE_MS = 30 * 60_000;

// Node.js reads its cache from a folder whose name ends with the user's number, so each agent needs a link.
function useCache() {
  const stored = path.join(__dirname, "cache");
  const links = path.join(ENVIRONMENT.TMPDIR ?? "/tmp", "shared-compile-cache");
  if (!fs.existsSync(stored)) throw new Error(`run ${__dirname}/build-cache as root`);
  if (threads.isMainThread) {
    fs.rmSync(links, { recursive: true, force: true });
    fs.mkdirSync(links);
    for (const entry of fs.readdirSync(stored)) {
      fs.symlinkSync(path.join(stored, entry), path.join(links, `${entry}-${process.getuid()}`));
    }
    // The gateway's child processes use the cache, too. OpenClaw would otherwise start a second process for
    // a cache of its own.
    process.env.NODE_COMPILE_CACHE = links;
    process.env.OPENCLAW_PACKAGED_COMPILE_CACHE_RESPAWNED = "1";
  }
  modules.enableCompileCache(links);
}

const moduleFolders = new Map();

// Returns whether the `.js` files in a folder are ES modules.
function hasModules(folder) {
  if (!moduleFolders.has(folder)) {
    const manifest = new URL("package.json", folder);
    const parent = new URL("..", folder).href;
    const answer = fs.existsSync(manifest)
      ? JSON.parse(fs.readFileSync(manifest, "utf8")).type === "module"
      : parent.length > PACKAGES.length && hasModules(parent);
    moduleFolders.set(folder, answer);
  }
  return moduleFolders.get(folder);
}

const folderOf = (url) => url.slice(0, url.lastIndexOf("/") + 1);
const resolvedImports = new Map();

// Node.js parses the long `exports` of OpenClaw's manifest again for each of some 40,000 imports.
function resolve(specifier, context, next) {
  const { parentURL, conditions, importAttributes } = context;
  const isPlainImport = !conditions?.includes("require") && importAttributes?.type === undefined;
  if (!isPlainImport || !parentURL?.startsWith(PACKAGES)) return next(specifier, context);
  const folder = folderOf(parentURL);
  const key = `${folder} ${specifier}`;
  let resolved = resolvedImports.get(key);
  if (resolved === undefined) {
    const url = specifier.startsWith(".") ? new URL(specifier, folder).href : "";
    const isInstalled = url.startsWith(PACKAGES) && !url.includes("/node_modules/", DIST.length);
    const isModule = isInstalled && (url.endsWith(".mjs") || (url.endsWith(".js") && hasModules(folderOf(url))));
    // Node.js reports a missing file, because callers expect its error code.
    resolved = isModule && fs.existsSync(new URL(url)) ? { url, format: "module" } : next(specifier, context);
    resolvedImports.set(key, resolved);
  }
  return { ...resolved, shortCircuit: true };
}

/**
 * Edits the modules of OpenClaw as they load.
 * @returns {void}
 */
function editModules() {
  const used = [...APPLIED].filter(([name]) => !PARTS[name].isUsed || PARTS[name].isUsed(ENVIRONMENT));
  const edits = used.flatMap(([, edits]) => edits).filter((edit) => edit.to !== undefined);
  const byUrl = Map.groupBy(edits, (edit) => pathToFileURL(edit.file).href);
  // A hook slows every import down, so other threads get it only if their first module has edits.
  if (threads.isMainThread ? byUrl.size === 0 : !byUrl.has(threads.getEnvironmentData(ENTRY))) return;
  const applied = [...APPLIED.keys()];
  globalThis[Symbol.for("gateway-tuning")] = { ...require("./helpers.cjs"), applied, require };
  // The outbox must load before any turn, because its timers keep the context of this moment.
  if (threads.isMainThread && APPLIED.has("delivery")) require("./outbox.cjs");
  /** @type {import("node:module").LoadHookSync} */
  const load = (url, context, next) => {
    const loaded = next(url, context);
    if (!byUrl.has(url)) return loaded;
    let source = String(loaded.source);
    for (const { text, to } of byUrl.get(url)) source = source.replace(text ?? /.*/s, to);
    return { ...loaded, source };
  };
  modules.registerHooks({ load });
}

/**
 * Tells the host which parts apply. The line break tells an empty list from a missing report.
 * @param {string} file
 * @returns {void}
 */
function report(file) {
  try {
    fs.writeFileSync(file, `${[...APPLIED.keys()].join(",")}\n`);
  } catch (error) {
    console.error(`the gateway cannot report its tuning: ${error.message}`);
  }
}

// OpenClaw states the options of its threads, which therefore do not inherit this file.
function preloadInThreads() {
  threads.Worker = class Worker extends threads.Worker {
    constructor(file, options = {}) {
      const execArgv = [...(options.execArgv ?? []), "--require", __filename];
      threads.setEnvironmentData(ENTRY, options.eval ? "" : String(file));
      super(file, options.eval ? options : { ...options, execArgv });
    }
  };
  modules.syncBuiltinESMExports();
}

function hasCloudWorkers() {
  try {
    return fs.readFileSync(process.env.OPENCLAW_CONFIG_PATH, "utf8").includes("cloudWorkers");
  } catch {
    return true;
  }
}

// Each sweep builds a thread and ends it, which is most of the work of an idle gateway.
function slowSweep() {
  const { setInterval } = globalThis;
  globalThis.setInterval = Object.assign((callback, ...rest) => {
    if (callback?.name !== "sweepActivePlacements") return setInterval(callback, ...rest);
    let sweptAt = Date.now();
    const sweepIfDue = () => {
      if (Date.now() - sweptAt < SWEEP_PAUSE_MS && !hasCloudWorkers()) return;
      sweptAt = Date.now();
      callback();
    };
    return setInterval(sweepIfDue, ...rest);
  }, setInterval);
}

try {
  if (APPLIED.has("cache")) useCache();
} catch (error) {
  APPLIED.delete("cache");
  console.error(`the gateway starts without the node's compile cache: ${error.message}`);
}
if (APPLIED.has("imports")) modules.registerHooks({ resolve });
editModules();
if (threads.isMainThread) {
  if (APPLIED.has("sweep")) slowSweep();
  if (APPLIED.has("delivery")) require("./stopping.cjs").delaySigterm();
  if (APPLIED.size > 0) preloadInThreads();
  if (ENVIRONMENT.FLEET_TUNING_REPORT) report(ENVIRONMENT.FLEET_TUNING_REPORT);
}
