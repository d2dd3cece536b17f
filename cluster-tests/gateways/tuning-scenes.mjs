// Plays scenes with OpenClaw's own modules, and prints the outcome of each scene as JSON.
//
// Usage: node --require tuning/preload.cjs tuning-scenes.mjs DIST [SCENE]
//
// `check-runtime-scripts.py` runs this file with and without the tuning, in a network of its own.
// One server at FLEET_URL stands in for the node and for Telegram.
import { EventEmitter, once } from "node:events";
import { globSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { json } from "node:stream/consumers";

import { loadFunction } from "./openclaw/modules.mjs";

const DIST = process.argv[2];
const SLACK_TIMEOUT_MS = 3000;
const events = new EventEmitter();

/** @type {(pattern: string, name: string) => Promise<Function>} */
const load = (pattern, name) => loadFunction(`${DIST}/${pattern}`, name);

/** @type {string[]} Steps of the present scene. */
let steps = [];
/** @type {(number | "drop" | "hang" | "late")[]} The node's next answers. */
let answers = [];
/** @type {{ update_id: number }[]} Updates that no poll has confirmed. */
let updates = [];

/** @param {string} step */
function note(step) {
  steps.push(step);
  events.emit(step);
}

const server = createServer(async (request, response) => {
  if (request.url.startsWith("/models/away")) {
    request.socket.destroy();
    return;
  }
  if (request.url === "/home/sync") {
    const isAgent = request.headers.authorization === `Bearer ${process.env.FLEET_KEY}`;
    const answer = isAgent && request.method === "POST" ? answers.shift() : 401;
    note(`copy ${answer}`);
    if (answer === "drop") request.socket.destroy();
    else if (answer === "late") setTimeout(() => (note("copied late"), response.end("{}")), SLACK_TIMEOUT_MS);
    else if (answer !== "hang") response.writeHead(answer).end("{}");
    return;
  }
  const { offset = 0 } = await json(request);
  note(`poll ${offset}`);
  updates = updates.filter((update) => update.update_id >= offset);
  if (updates.length > 0) response.end(JSON.stringify({ ok: true, result: updates.slice(0, 1) }));
});

/**
 * Starts the polling thread after a restart, in which update 7 was stored and never copied.
 * @returns {Promise<string[]>}
 */
async function telegram() {
  const create = await load("telegram-ingress-worker-*.mjs", "createTelegramIngressWorker");
  updates = [7, 8, 9].map((id) => ({ update_id: id }));
  answers = [503, 401, "drop", 200, 404, 200, "hang"];
  const poller = create({ token: "1:a", apiRoot: process.env.FLEET_URL, initialUpdateId: 7 });
  poller.onMessage(({ type, requestId, update }) => {
    if (type !== "update") return;
    note(`spool ${update.update_id}`);
    poller.ackSpooledUpdate(requestId, { ok: true, updateId: update.update_id });
  });
  await Promise.race([once(events, "copy hang"), once(events, "poll 10"), poller.task()]);
  await poller.stop();
  await poller.task();
  return steps;
}

/**
 * Returns whether the breaker trips after four unclean ends, of which 0, 2 or 3 were crashes.
 * @returns {Promise<boolean[]>}
 */
async function breaker() {
  const boot = await load("gateway-boot-lifecycle-*.mjs", "recordGatewayBootStart");
  const inspect = await load("gateway-boot-lifecycle-*.mjs", "inspectGatewayCrashLoopBreaker");
  for (let count = 0; count < 4; count += 1) boot();
  return ["0", "2", "3"].map((crashes) => {
    process.env.FLEET_CRASHES = crashes;
    return inspect().tripped;
  });
}

/**
 * Opens a spool in OpenClaw's database.
 * @param {string} channelId
 * @returns {Promise<object>}
 */
async function openSpool(channelId) {
  return (await load("ingress-queue-*.mjs", "createChannelIngressQueue"))({ channelId });
}

/**
 * Sends two events in socket mode, the second while the copy is late, and a third in HTTP mode.
 * @returns {Promise<string[]>}
 */
async function slack() {
  const create = await load("extensions/slack/dist/.setup/provider-*", "createSlackDurableIngress");
  const ingress = create({ queue: await openSpool("slack") });
  answers = [200, "late"];
  ingress.start();
  const bolt = createRequire(`${DIST}/extensions/slack/index.js`)("@slack/bolt");
  const socket = () => new bolt.SocketModeReceiver({ appToken: "xapp-made-up" });
  const webhook = new bolt.HTTPReceiver({ signingSecret: "made-up" });
  for (const [id, receiver] of [["a", socket()], ["b", socket()], ["c", webhook]]) {
    const body = { type: "event_callback", event_id: id, event: { type: "message", channel: id } };
    const done = Promise.all([once(events, `ack ${id}`), once(events, "turn")]);
    const processEvent = async () => {
      if (id === "b" && !steps.includes("ack b")) note("turn b before its ack");
      events.emit("turn");
    };
    ingress.wrapReceiver(receiver).init({ processEvent });
    void receiver.app.processEvent({ body, ack: async () => note(`ack ${id}`) });
    await done;
  }
  await ingress.stop();
  // The turn and the request for the copy run side by side.
  return steps.filter((step) => step !== "copy late");
}

/**
 * Returns what the plugin allows an invited sender, an invited one whose direct chat has a session
 * binding, a removed one with a binding, and a stranger. Then asks which session the second gets.
 * @returns {Promise<string[]>}
 */
async function discord() {
  const plugin = "extensions/discord/dist/.setup";
  const check = await load(`${plugin}/message-handler.preflight-*`, "resolveDiscordDmPreflightAccess");
  const register = await load("session-binding-service-*.mjs", "registerSessionBindingAdapter");
  const createResolver = await load("channel-ingress-runtime-*.mjs", "createChannelIngressResolver");
  const { setDiscordRuntime } = await import(`${DIST}/extensions/discord/dist/runtime-setter-api.js`);
  setDiscordRuntime({ channel: { inbound: { ingress: { createResolver } } } });
  const account = { channel: "discord", accountId: "default" };
  const binding = { bindingId: "1", targetSessionKey: "agent:main:bound", targetKind: "session", status: "active" };
  const resolveByConversation = (conversation) =>
    ["user:2", "user:3"].includes(conversation.conversationId) ? { ...binding, conversation } : null;
  register({ ...account, listBySession: () => [], resolveByConversation });
  const preflight = { accountId: "default", allowFrom: ["1", "2"], cfg: {}, client: {} };
  for (const id of ["1", "2", "3", "4"]) {
    const sender = { id, name: "Ada", tag: "Ada" };
    const access = await check({ preflight, author: sender, sender, dmPolicy: "allowlist", resolvedAccountId: "default" });
    note(access ? `admitted ${access.commandAuthorized ? "with" : "without"} commands` : "refused");
  }
  const sdk = await import(`${DIST}/plugin-sdk/conversation-binding-runtime.js`);
  const route = { agentId: "main", sessionKey: "agent:main:main", mainSessionKey: "agent:main:main" };
  const conversation = { ...account, conversationId: "user:2" };
  note(sdk.resolveRuntimeConversationBindingRoute({ route, conversation }).route.sessionKey);
  return steps;
}

/**
 * Probes a route that gives no answer, and an owner's own server that is down.
 * @returns {Promise<string[]>}
 */
async function reminders() {
  const probe = await load("model-preflight.runtime-*", "preflightCronModelProvider");
  for (const baseUrl of [`${process.env.FLEET_URL}/models/away`, "http://127.0.0.1:7404"]) {
    const cfg = { models: { providers: { fleet: { baseUrl, api: "openai-completions" } } } };
    note((await probe({ cfg, provider: "fleet", model: "large" })).status);
  }
  return steps;
}

/**
 * Reads the provider's address, and calls the provider with the agent's key and with another key.
 * @returns {Promise<string[]>}
 */
async function route() {
  const resolve = await load("io.read-helpers-*", "resolveConfigForRead");
  const config = { models: { providers: { openai: { baseUrl: "${FLEET_MODEL_URL}" } } } };
  const { baseUrl } = resolve(config, process.env).resolvedConfigRaw.models.providers.openai;
  note(baseUrl);
  const call = await load("fetch-guard-*", "fetchWithSsrFGuard");
  const lookupFn = () => Promise.resolve([{ address: "127.0.0.1", family: 4 }]);
  /** @param {string} url */
  const fetchImpl = async (url) => new Response(note(url));
  for (const key of [process.env.FLEET_KEY, "another"]) {
    const init = { headers: { authorization: `Bearer ${key}` } };
    const policy = { allowPrivateNetwork: true };
    await (await call({ url: `${baseUrl}/responses`, init, policy, lookupFn, fetchImpl })).release();
  }
  return steps;
}

/**
 * Returns a hash for each variant of a configuration, by which a start decides on migrations.
 * @returns {Promise<string[]>}
 */
async function migrations() {
  const identify = await load("doctor-config-preflight-*", "resolveMigrationCheckpointIdentity");
  const { FLEET_MODEL_URL, PORT_BASE } = process.env;
  const port = Number(PORT_BASE);
  const config = {
    gateway: { port },
    browser: { profiles: { work: { cdpPort: port + 12 } } },
    channels: { telegram: { webhookPort: port + 4 }, msteams: { webhook: { port: port + 5 } } },
    models: { providers: { fleet: { baseUrl: FLEET_MODEL_URL } } },
  };
  const snapshot = { valid: true, legacyIssues: [] };
  return [{}, { irc: { port: 6667 } }, { irc: { port: 6697 } }].map((channels) => {
    const baseConfig = { ...config, channels: { ...config.channels, ...channels } };
    return JSON.stringify(identify({ snapshot, baseConfig, pluginMigrationFingerprint: "same" }));
  });
}

/**
 * Returns the idle minutes after which a gateway ends three threads and closes its databases.
 * @returns {Promise<number[]>}
 */
async function threads() {
  const create = await load("worker-task-pool-*", "createWorkerTaskPoolCore");
  /** @type {number[]} */
  const timesMs = [];
  for (const name of ["memory-search", "session-transcript", "another"]) {
    const pool = create({ workerUrl: new URL(`file://${DIST}/${name}.worker.js`) });
    pool.setTimeoutFn = (_, ms) => ({ unref: () => timesMs.push(ms) });
    pool.idle({});
  }
  const [handles] = globSync(`${DIST}/sqlite-handle-lifecycle-*`);
  return [...timesMs, ...Object.values(await import(handles))].map((ms) => Math.floor(ms / 60_000));
}

await once(server.listen(new URL(process.env.FLEET_URL).port, "127.0.0.1"), "listening");
/** @type {Record<string, unknown[]>} */
const outcomes = {};
for (const scene of [threads, telegram, breaker, slack, discord, reminders, route, migrations]) {
  if (process.argv[3] && process.argv[3] !== scene.name) continue;
  steps = [];
  outcomes[scene.name] = await scene();
}
process.stdout.write(`${JSON.stringify(outcomes)}\n`, () => process.exit(0));
