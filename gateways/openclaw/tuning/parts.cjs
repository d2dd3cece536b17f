// Lists the parts of the tuning with their edits of OpenClaw, and finds the parts that fit.
//
// `node parts.cjs` prints the names of the parts that fit the installation beside this file.
// Each part also needs an entry in `tuning.parts` of crates/kernel/definition/runtimes/openclaw.toml.
"use strict";
const fs = require("node:fs");
const modules = require("node:module");
const path = require("node:path");

/**
 * @typedef {object} Edit
 * @property {string} [prefix] beginning of a module's path below `dist`
 * @property {string} [plugin] in place of `prefix`: the plugin with the module, in any folder
 * @property {string} text text that the module must contain
 * @property {string} [to] replacement, in which `$&` stands for the text; none to change nothing
 * @property {Edit} [earlier] the form of the edit for 2026.9.5
 *
 * @typedef {object} Hook wraps an export of a library, and needs no text
 * @property {string} library
 * @property {string} module path inside the library
 * @property {string} [plugin] the plugin that brings the library
 * @property {string} to new source of the module, in which `$&` stands for the old source
 *
 * @typedef {object} Part
 * @property {(Edit | Hook)[]} edits the part applies only if all of these fit
 * @property {string[]} [versions] the only versions of OpenClaw that the part fits
 * @property {(environment: NodeJS.ProcessEnv) => unknown} [isUsed] false to skip the edits
 */

const DIST = path.resolve(__dirname, "../node_modules/openclaw/dist");
// Edited modules reach the exports of `helpers.cjs` through this expression.
const HELPERS = 'globalThis[Symbol.for("gateway-tuning")]';
const POLLER = "telegram-ingress-worker.runtime";
// These are 23 days. A timer of more than 2^31 ms would fire at once.
const KEPT_MS = 2e9;
// Each answer needs the threads with these modules.
const ANSWER_THREADS = /memory-search|memory-index|session-transcript\.worker/;

/** @type {(file: string) => string} Returns an expression for a file of the tuning. */
const own = (file) => `${HELPERS}.require("./${file}.cjs")`;

/**
 * Returns an edit that passes a function through its namesake in a file of the tuning.
 * @type {(declaration: string, file: string, furtherArgument?: string) => Edit}
 */
function wrap(declaration, file, furtherArgument = "") {
  const name = declaration.split(" ").at(-1);
  const to = `${name} = ${own(file)}.${name}(${name}, ${furtherArgument}); $&`;
  return { text: `${declaration}(`, to };
}

/** @type {Record<string, Part>} */
const PARTS = {
  // A gateway starts no channel after three unclean ends in 5 minutes. Only the host can tell a
  // crash from a fence, a power loss or a HOME that was copied while the gateway ran.
  breaker: {
    isUsed: (environment) => environment.FLEET_CRASHES,
    edits: [{
      prefix: "gateway-boot-lifecycle-",
      text: "uncleanBoots: uncleanRow?.count ?? 0,",
      to: "uncleanBoots: Math.min(uncleanRow?.count ?? 0, Number(process.env.FLEET_CRASHES)),",
    }],
  },

  cache: { edits: [{ prefix: "../openclaw", text: "OPENCLAW_PACKAGED_COMPILE_CACHE_RESPAWNED" }] },

  // `delivery.cjs`, `stranded.cjs`, `stopping.cjs` and `host-reports.cjs` explain this part.
  delivery: {
    edits: [
      {
        prefix: "lifecycle-",
        ...wrap("async function deliverReply", "delivery", "params"),
        earlier: {
          text: "\tdeliver: async (payload, info) => {",
          to: `deliver: ${own("delivery")}.deliverReply((...call) => args.deliver(...call), params),
            unwrapped: args.deliver = async (payload, info) => {`,
        },
      },
      {
        prefix: "send-",
        ...wrap("async function sendMessageBatch", "delivery"),
        earlier: wrap("async function withDurableMessageSendContextCore", "delivery"),
      },
      {
        prefix: "delivery-completion-",
        ...wrap("async function settlePendingFinalDelivery", "delivery"),
      },
      {
        prefix: "main-session-restart-recovery-",
        ...wrap("async function markStartupOrphanedMainSessionsForRecovery", "stranded"),
      },
      // `second-attempts.cjs` explains these two edits.
      {
        prefix: "dispatch-from-config-",
        text: "= claimInboundDedupe(ctx, {",
        to: `= await ${own("second-attempts")}
          .claimAfterFirstAttempt(claimInboundDedupe, params.replyOptions, ctx, {`,
      },
      {
        prefix: "agent-runner.runtime-",
        text: "await turnAdoptionLifecycle?.onAdopted();",
        to: `await ${own("second-attempts")}.adopt(turnAdoptionLifecycle);`,
      },
      // Messages stay in the spool during a stop, and during a hold, which `silence.cjs` explains.
      {
        prefix: "ingress-monitor-",
        text: "shouldStop: () =>",
        to: `$& ${own("stopping")}.isStopping() || Boolean(${own("silence")}.obstacle()) ||`,
      },
      {
        library: "grammy",
        module: "out/core/client.js",
        to: `$&\nexports.createRawApi =
          ${own("telegram-sends")}.createRawApi(exports.createRawApi)`,
      },
      {
        library: "ws",
        module: "lib/websocket.js",
        to: `$&\nmodule.exports.prototype.send =
          ${own("host-reports")}.send(module.exports.prototype.send, ${HELPERS}.applied);`,
      },
    ],
  },

  // The plugin admits a sender whose direct chat has a session binding, whatever the allowlist says,
  // and lets that sender run commands. So removing such a person would not lock the person out.
  // Routing looks the binding up by itself, so the bindings of admitted senders still apply.
  discord: { edits: [{ plugin: "discord", text: "const directBindingRecord =", to: "$& null &&" }] },

  // A gateway takes `fleet-agents.service` for its own unit, cannot ask systemd for the unit's stop
  // timeout, and assumes 90 s. The host stops the gateway, and waits for 330 s.
  drain: { edits: [{ prefix: "run-", text: "await readSystemdStopTimeout()", to: "null" }] },

  // OpenClaw reads the persona for each turn, and watches the skills. No text shows that, so the
  // part fits only versions that have passed the scenes of `gateways/contract/scenes/live.yaml`.
  edits: { versions: ["2026.9.6"], edits: [] },

  // `guests.cjs` explains this part, which uses plugin hooks and the edits of `delivery`.
  guests: {
    isUsed: (environment) => environment.GATEWAY_BOT,
    edits: [{
      library: "grammy",
      module: "out/bot.js",
      to: `$&\nexports.Bot.prototype.handleUpdate =
        ${own("reception")}.handleUpdate(exports.Bot.prototype.handleUpdate);
        exports.Bot.prototype.init = ${own("accounts")}.init(exports.Bot.prototype.init);`,
    }],
  },

  // `lazy.cjs` explains this part. No text shows whether a module may run later than its import,
  // so the part fits only versions that have passed `cluster-tests/gateways/openclaw/play features`.
  imports: {
    versions: ["2026.9.6"],
    isUsed: (environment) => environment.GATEWAY_LAZY_MODULES?.toLowerCase() !== "off",
    edits: [],
  },

  // A gateway repeats its migrations whenever the hash of its configuration changes, and so after
  // each move. References to variables would not help, because the hash covers their values, and
  // because the ports of webhooks and browsers must be numbers.
  migrations: {
    isUsed: (environment) => environment.PORT_BASE,
    edits: ["effectiveConfig", "pluginDoctorConfig"].map((config) => ({
      prefix: "doctor-config-preflight-plugin-index-",
      text: `hashRuntimeConfigValue(${config})`,
      to: `hashRuntimeConfigValue(${HELPERS}.withoutNodeValues(${config}))`,
    })),
  },

  // `discord.cjs` explains this part.
  missed: {
    edits: [{ plugin: "discord", ...wrap("function createDiscordMessageHandler", "discord") }],
  },

  // Before a scheduled job, a gateway probes a provider on loopback for 2.5 s. After a failure, it
  // skips all jobs for 5 minutes, and disables those that run only once. A route can take longer
  // while the daemon restarts.
  reminders: {
    isUsed: (environment) => environment.FLEET_URL,
    edits: [{
      prefix: "model-preflight.runtime-",
      text: "!isLocalProviderBaseUrl(baseUrl)",
      to: '$& || baseUrl.startsWith(process.env.FLEET_URL + "/")',
    }],
  },

  // `route.cjs` explains this part.
  route: {
    isUsed: (environment) => environment.FLEET_MODEL_URL,
    edits: [
      {
        prefix: "io.read-helpers-",
        text: "const resolvedConfigRaw = resolveConfigEnvVars(resolvedIncludes, env, {",
        to: `env = ${HELPERS}.withProviderUrl(resolvedIncludes, env); $&`,
      },
      {
        prefix: "fetch-guard-",
        text: "async function fetchWithSsrFGuardInternal(params) {",
        to: `$& params = ${HELPERS}.throughRoute(params);`,
      },
    ],
  },

  // `signs.cjs` explains this part. OpenClaw's bundle contains the parser's library.
  signs: { edits: [{ prefix: "ir-", ...wrap("function createMarkdownIt", "signs") }] },

  // `slack.cjs` explains this part, which is for socket mode.
  slack: {
    edits: [{
      plugin: "slack",
      library: "@slack/bolt",
      module: "dist/receivers/SocketModeReceiver.js",
      to: `$&\nexports.default.prototype.init =
        ${own("slack")}.init(exports.default.prototype.init);`,
    }],
  },

  stall: {
    isUsed: (environment) => environment.FLEET_IDLE,
    edits: [
      // A gateway restarts Telegram and aborts its answers after 2 minutes without a poll, unless
      // its own timers have stood still for 4 minutes. The host's freezes cause gaps between these
      // limits, so a gap of 1 minute counts, too.
      {
        prefix: "monitor-polling.runtime-",
        text: "checkGap > params.thresholdMs * 2",
        to: "checkGap > params.thresholdMs / 2",
      },
      // A gateway aborts a message whose answer has not begun after 5 minutes, and then skips its
      // own second attempt as a duplicate. Time in a freeze must not count, because the message
      // would be lost.
      {
        prefix: "ingress-drain-",
        text: "state.stallTimer = setTimeout(",
        to: `state.stallTimer = ${HELPERS}.setTimeoutOfRunningTime(`,
      },
    ],
  },

  // `slack.cjs` explains this part, which is for the stored path of a bot.
  stored: {
    isUsed: (environment) => environment.GATEWAY_BOT,
    edits: [
      {
        plugin: "slack",
        library: "@slack/bolt",
        module: "dist/receivers/verify-request.js",
        to: `$&\nexports.verifySlackRequest =
          ${own("slack")}.verifySlackRequest(exports.verifySlackRequest);`,
      },
      {
        plugin: "slack",
        library: "@slack/web-api",
        module: "dist/WebClient.js",
        to: `$&\nexports.WebClient.prototype.apiCall =
          ${own("slack")}.apiCall(exports.WebClient.prototype.apiCall);`,
      },
    ],
  },

  sweep: {
    edits: [
      { prefix: "server-worker-placement-startup-", text: "setInterval(sweepActivePlacements," },
    ],
  },

  // Telegram forgets all updates below the offset of a poll. Turns start from the spool in another
  // thread, so the wait for the copy delays no answer to those updates.
  telegram: {
    edits: [
      // The stored offset may be ahead of the copy. A poll without an offset confirms nothing, so
      // a new poller need not wait for a new keeper. The spool drops repeated updates.
      {
        prefix: POLLER,
        text: "let lastUpdateId = options.initialUpdateId;",
        to: "let lastUpdateId = null; let copiedOffset = null;",
      },
      { prefix: POLLER, text: "const stopController = new AbortController();" },
      {
        prefix: POLLER,
        text: "const offset = lastUpdateId === null ? null : lastUpdateId + 1;",
        to: `$& if (offset !== copiedOffset) await ${HELPERS}.awaitCopy(stopController.signal);
          if (stopController.signal.aborted) break;
          copiedOffset = offset;`,
      },
    ],
  },

  // A gateway ends its threads after 1 or 30 idle minutes, and builds them again for the next
  // answer. In swap, idle threads cost no memory, while each new thread must be written again.
  threads: {
    // The host adds this option (`idle.arguments`) if the agent may rest and the node has swap.
    isUsed: () => process.execArgv.includes("--no-memory-reducer"),
    edits: [
      { prefix: "worker-task-pool-", text: "this.options.workerUrl" },
      {
        prefix: "worker-task-pool-",
        text: "const idleMs = this.options.idleTimeoutMs ??",
        to: `$& (${ANSWER_THREADS}.test(this.options.workerUrl) ? ${KEPT_MS} : undefined) ??`,
      },
      {
        prefix: "openclaw-agent-execution-",
        text: "IDLE_EXECUTION_MS = 6e4;",
        to: `IDLE_EXECUTION_MS = ${KEPT_MS};`,
      },
      {
        prefix: "sqlite-handle-lifecycle-",
        text: "SQLITE_IDLE_HANDLE_TTL_MS = 18e5;",
        to: `SQLITE_IDLE_HANDLE_TTL_MS = ${KEPT_MS};`,
      },
    ],
  },

  // After a gap of 75 s in its timers, a gateway restarts its channels, and would do that just when
  // the message arrives for which the host has woken it. A sleeping gateway has no connection that
  // the gap could have broken.
  wake: {
    isUsed: (environment) => environment.FLEET_IDLE === "sleep",
    edits: [{ prefix: "server-maintenance-", text: "if (gapMs >= 75e3) {", to: "if (false) {" }],
  },

  // `whatsapp.cjs` explains this part.
  whatsapp: {
    edits: [
      {
        plugin: "whatsapp",
        ...wrap("function createWhatsAppMessageDeliveryCoordinator", "whatsapp"),
      },
      { plugin: "whatsapp", ...wrap("function resolveReconnectPolicy", "whatsapp") },
      {
        plugin: "whatsapp",
        library: "baileys",
        module: "lib/Socket/index.js",
        to: `import make from "./index.js?unwrapped"; import * as baileys from "../index.js";
          export default (config) => ${own("whatsapp")}.makeWASocket(make, baileys, config);`,
      },
    ],
  },
};

/** @type {(hook: Hook) => (Hook & { file: string }) | undefined} */
function locateHook(hook) {
  const user = path.join(DIST, hook.plugin ? `extensions/${hook.plugin}` : "", "index.js");
  const folders = modules.createRequire(user).resolve.paths(hook.library);
  const file = folders.map((it) => path.join(it, hook.library, hook.module)).find(fs.existsSync);
  return file && { ...hook, file: fs.realpathSync(file) };
}

/** @type {(folder: string) => string[]} Lists a plugin's files, without its libraries. */
function listPlugin(folder) {
  const entries = fs.existsSync(folder) ? fs.readdirSync(folder, { withFileTypes: true }) : [];
  return entries.filter((entry) => entry.name !== "node_modules").flatMap((entry) => {
    const file = path.join(folder, entry.name);
    return entry.isDirectory() ? listPlugin(file) : [file];
  });
}

/** @type {(part: Part) => boolean} */
function fitsVersion({ versions }) {
  const manifest = path.join(DIST, "../package.json");
  if (!versions || !fs.existsSync(manifest)) return !versions;
  return versions.includes(JSON.parse(fs.readFileSync(manifest, "utf8")).version);
}

/** @type {(source: string, edits: (Edit | Hook)[]) => string} */
function applyEdits(source, edits) {
  return edits.reduce((edited, { text, to }) => edited.replace(text ?? /.*/s, to), source);
}

/**
 * Returns the parts among `names` that fit, each with its edits and the files of these edits.
 * @param {string[]} names
 * @returns {Map<string, (Edit & { file: string })[]>}
 */
function findFitting(names) {
  /** @type {Record<string, string[]>} */
  const listings = {};
  /** @type {Record<string, string>} */
  const sources = {};
  /** @param {Edit} edit */
  const candidates = ({ plugin, prefix }) => {
    if (plugin) return listPlugin(path.join(DIST, "extensions", plugin));
    const { dir, base } = path.parse(path.join(DIST, prefix));
    listings[dir] ??= fs.existsSync(dir) ? fs.readdirSync(dir) : [];
    return listings[dir].filter((name) => name.startsWith(base)).map((it) => path.join(dir, it));
  };
  /** @param {Edit | Hook} edit */
  const locate = (edit) => {
    if (edit.library) return locateHook(edit);
    const places = candidates(edit).filter((file) => /\.m?js$/.test(file)).flatMap((file) => {
      sources[file] ??= fs.readFileSync(file, "utf8");
      return sources[file].split(edit.text).slice(1).map(() => file);
    });
    // A text that occurs twice may mean something else at one of its places.
    const fits = edit.to === undefined ? places.length > 0 : places.length === 1;
    if (fits) return { ...edit, file: fs.realpathSync(places[0]) };
    return edit.earlier && locate({ prefix: edit.prefix, ...edit.earlier });
  };
  const known = modules.registerHooks ? names.filter((name) => Object.hasOwn(PARTS, name)) : [];
  const located = known.filter((name) => fitsVersion(PARTS[name]))
    .map((name) => [name, PARTS[name].edits.map(locate)]);
  return new Map(located.filter(([, edits]) => edits.every(Boolean)));
}

module.exports = { PARTS, applyEdits, findFitting };
if (require.main === module) console.log([...findFitting(Object.keys(PARTS)).keys()].join(","));
