// Makes a gateway start sooner and idle more quietly. The gateway loads this file in each of its threads.
//
// GATEWAY_TUNING lists the parts that apply:
//
//   cache    uses the compiled code that `compile.cjs` has stored beside this file
//   imports  resolves the imports between installed modules with fewer steps
//   stall    keeps a gateway from dropping a message after it has waited for its turn on a crowded node
//   sweep    looks after cloud workers every 30 minutes instead of every minute, unless there are any
//   wake     keeps a gateway with `idle: sleep` from restarting its channels each time that it wakes
"use strict";
const fs = require("node:fs");
const modules = require("node:module");
const path = require("node:path");
const { pathToFileURL } = require("node:url");
const threads = require("node:worker_threads");

// Some threads have an environment of their own.
if (threads.isMainThread) threads.setEnvironmentData(__filename, { ...process.env });
const ENVIRONMENT = threads.getEnvironmentData(__filename);
const PARTS = new Set((ENVIRONMENT.GATEWAY_TUNING ?? "").toLowerCase().split(/[\s,]+/));
const PACKAGES = `${pathToFileURL(path.resolve(__dirname, "../node_modules"))}/`;
const DIST = `${PACKAGES}openclaw/dist/`;
const SWEEP_PAUSE_MS = 30 * 60_000;

// Node.js reads its cache from a folder whose name ends with the user's number, so each agent needs a link.
function useCache() {
  const stored = path.join(__dirname, "cache");
  const links = path.join(ENVIRONMENT.TMPDIR ?? "/tmp", "shared-compile-cache");
  if (!fs.existsSync(stored)) return;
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

// Replaces a text in the modules of OpenClaw whose names begin with `prefix`.
function replaceIn(prefix, text, replacement) {
  const load = (url, context, next) => {
    const loaded = next(url, context);
    if (!url.startsWith(`${DIST}${prefix}`)) return loaded;
    return { ...loaded, source: String(loaded.source).replace(text, replacement) };
  };
  modules.registerHooks({ load });
}

// After a gap of 75 s in its timers, a gateway restarts its channels, and would do that just when the message
// arrives for which the host has woken it. A sleeping gateway has no connection that the gap could have broken.
function keepChannelsAtWake() {
  replaceIn("server-maintenance-", "if (gapMs >= 75e3) {", "if (false) {");
}

// A gateway restarts Telegram and aborts its answers after 2 minutes without a poll, unless its own timers have
// stood still for 4 minutes. The host's freezes cause gaps between these limits, so a gap of 1 minute counts, too.
function excuseShortStalls() {
  replaceIn("monitor-polling.runtime-", "checkGap > params.thresholdMs * 2", "checkGap > params.thresholdMs / 2");
}

// Works like `setTimeout`, but a freeze of any length counts as one step. The text of this function becomes part of a
// module of OpenClaw, so the function can use nothing else of this file.
function setTimeoutOfRunningTime(callback, limitMs) {
  const stepMs = Math.min(limitMs, 1000);
  let leftMs = limitMs;
  const timer = setInterval(() => {
    leftMs -= stepMs;
    if (leftMs > 0) return;
    clearInterval(timer);
    callback();
  }, stepMs);
  return timer;
}

// A gateway aborts a message whose answer has not begun after 5 minutes, and then skips its own second attempt as a
// duplicate. Time in a freeze must not count, because the message would be lost.
function keepMessagesThroughFreezes() {
  replaceIn("ingress-drain-", "state.stallTimer = setTimeout(", `state.stallTimer = (${setTimeoutOfRunningTime})(`);
}

// OpenClaw states the options of its threads, which therefore do not inherit this file.
function preloadInThreads() {
  threads.Worker = class Worker extends threads.Worker {
    constructor(file, options = {}) {
      const execArgv = [...(options.execArgv ?? []), "--require", __filename];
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
  if (PARTS.has("cache")) useCache();
} catch (error) {
  console.error(`the gateway starts without the node's compile cache: ${error.message}`);
}
if (PARTS.has("imports")) modules.registerHooks({ resolve });
if (PARTS.has("sweep") && threads.isMainThread) slowSweep();
if (PARTS.has("wake") && threads.isMainThread && ENVIRONMENT.FLEET_IDLE === "sleep") keepChannelsAtWake();
if (PARTS.has("stall") && threads.isMainThread && ENVIRONMENT.FLEET_IDLE) {
  excuseShortStalls();
  keepMessagesThroughFreezes();
}
if ((PARTS.has("cache") || PARTS.has("imports")) && threads.isMainThread) preloadInThreads();
