// Applies the tuning to a gateway. The gateway loads this file in each of its threads.
//
// GATEWAY_TUNING lists the wanted parts. `parts.cjs` finds those that fit this OpenClaw, and has
// the parts that edit modules. This file has the others:
//
//   cache    uses the compiled code that `compile.cjs` has stored beside this file
//   imports  runs each module at its first use, as `lazy.cjs` explains
//   sweep    looks after cloud workers every 30 minutes instead of every minute, unless there are any
//
// The host reads the names of the applied parts from the file FLEET_TUNING_REPORT.
"use strict";
const fs = require("node:fs");
const modules = require("node:module");
const path = require("node:path");
const { pathToFileURL } = require("node:url");
const threads = require("node:worker_threads");
const { PARTS, applyEdits, findFitting } = require("./parts.cjs");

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
const SWEEP_PAUSE_MS = 30 * 60_000;

/** @type {(name: string) => boolean} */
function isUsed(name) {
  return APPLIED.has(name) && (!PARTS[name].isUsed || Boolean(PARTS[name].isUsed(ENVIRONMENT)));
}

// Node.js reads its cache from a folder whose name ends with the user's number, so each agent needs a link.
function useCache() {
  const stored = path.join(__dirname, "cache");
  const links = path.join(ENVIRONMENT.TMPDIR ?? "/tmp", "shared-compile-cache");
  if (!fs.existsSync(stored)) throw new Error(`run ${__dirname}/build-cache as root`);
  // OpenClaw would otherwise start a second process for a cache of its own.
  process.env.OPENCLAW_PACKAGED_COMPILE_CACHE_RESPAWNED = "1";
  // The pack has its own byte code.
  if (fs.existsSync(path.join(stored, "modules.sqlite"))) return;
  if (threads.isMainThread) {
    fs.rmSync(links, { recursive: true, force: true });
    fs.mkdirSync(links);
    for (const entry of fs.readdirSync(stored)) {
      fs.symlinkSync(path.join(stored, entry), path.join(links, `${entry}-${process.getuid()}`));
    }
    // The gateway's child processes use the cache, too.
    process.env.NODE_COMPILE_CACHE = links;
  }
  modules.enableCompileCache(links);
}

/**
 * Edits the modules of OpenClaw as Node.js loads them.
 * @returns {Map<string, import("./parts.cjs").Edit[]>} the edits of this thread, by URL
 */
function editModules() {
  const used = [...APPLIED].filter(([name]) => isUsed(name));
  const edits = used.flatMap(([, edits]) => edits).filter((edit) => edit.to !== undefined);
  const byUrl = Map.groupBy(edits, (edit) => pathToFileURL(edit.file).href);
  // A hook slows every import down, so other threads get it only if their first module has edits.
  const entry = threads.getEnvironmentData(ENTRY);
  if (threads.isMainThread ? APPLIED.size === 0 : !byUrl.has(entry)) return new Map();
  const applied = [...APPLIED.keys()];
  const shared = { ...require("./helpers.cjs"), applied, edits: byUrl, require };
  globalThis[Symbol.for("gateway-tuning")] = shared;
  // These files must load before any turn, because their timers keep the context of this moment.
  if (threads.isMainThread && APPLIED.has("delivery")) require("./outbox.cjs");
  if (threads.isMainThread && isUsed("guests")) require("./retention.cjs");
  /** @type {import("node:module").LoadHookSync} */
  const load = (url, context, next) => {
    const loaded = next(url, context);
    if (!byUrl.has(url)) return loaded;
    return { ...loaded, source: applyEdits(String(loaded.source), byUrl.get(url)) };
  };
  modules.registerHooks({ load });
  return byUrl;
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
if (APPLIED.has("delivery")) require("./failed-disk.cjs").watchDatabases(ENVIRONMENT.HOME);
const edits = editModules();
try {
  const usesByteCode = APPLIED.has("cache");
  if (isUsed("imports")) require("./lazy.cjs").loadLazily({ edits, usesByteCode });
} catch (error) {
  APPLIED.delete("imports");
  console.error(`the gateway runs all its modules on import, which is slower: ${error.message}`);
}
if (threads.isMainThread) {
  if (ENVIRONMENT.GATEWAY_BOT) require("./guests.cjs").checkParts([...APPLIED.keys()]);
  if (isUsed("stored")) require("./slack.cjs").askForRepeats();
  if (APPLIED.has("sweep")) slowSweep();
  if (APPLIED.has("delivery")) require("./stopping.cjs").delaySigterm();
  if (APPLIED.size > 0) preloadInThreads();
  if (ENVIRONMENT.FLEET_TUNING_REPORT) report(ENVIRONMENT.FLEET_TUNING_REPORT);
}
