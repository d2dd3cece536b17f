// Holds quiet connections with the clients that OpenClaw ships, and counts the lost connections.
//
//   quiet_channels.mjs INSTALLATION        runs the server on loopback, and prints its port
//   quiet_channels.mjs INSTALLATION PORT   connects, prints "ready", and reports when its input ends
import { EventEmitter, once } from "node:events";
import { globSync, readFileSync } from "node:fs";
import { createRequire, registerHooks } from "node:module";
import { setPriority } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { runInThisContext } from "node:vm";

/** @typedef {{lost: number, answered: number}} Counts Lost connections, and answered keepalives. */
/** @typedef {(counts: Counts) => void} Connect */

/** Connections of each channel. They open a second apart, so that a freeze meets timers in every phase. */
const CONNECTIONS = 12;
/** Delay of the server's answers, so that some answers arrive only in the next freeze. */
const LATENCY_MS = 150;
/** Interval of the pings of Slack's server. */
const SERVER_PING_MS = 10_000;
/** Interval of heartbeats that Discord's server asks for. */
const DISCORD_HEARTBEAT_MS = 41_250;
/** Replaces the encryption of Baileys, which accepts only WhatsApp's certificate. The handshake has two frames. */
const PLAIN_FRAMES = `
  import { decodeBinaryNode } from "../WABinary/index.js";
  export function makeNoiseHandler() {
    let frames = 0;
    return {
      encrypt: (bytes) => bytes,
      encodeFrame: (bytes) => bytes,
      processHandshake: () => Buffer.alloc(32),
      finishInit() {},
      decodeFrame: async (bytes, take) => take(++frames <= 2 ? bytes : await decodeBinaryNode(bytes)),
    };
  }`;

const [installation, port] = process.argv.slice(2);
const url = `ws://127.0.0.1:${port}`;
const require = createRequire(`${installation}/`);
const { WebSocket, WebSocketServer } = require("ws");
/** A logger that prints nothing. */
const logger = new Proxy({}, { get: () => () => logger });

/**
 * Returns the first group of a pattern in the code of one of OpenClaw's plugins.
 * @param {string} plugin
 * @param {RegExp} pattern
 * @returns {string}
 */
function fromPlugin(plugin, pattern) {
  const folder = `${installation}/node_modules/openclaw/dist/extensions/${plugin}/dist`;
  for (const file of globSync([`${folder}/*.mjs`, `${folder}/.setup/*.mjs`])) {
    const found = pattern.exec(readFileSync(file, "utf8"));
    if (found) return found[1];
  }
  throw new Error(`the plugin ${plugin} has no code like ${pattern}`);
}

/** @returns {Promise<Connect>} */
async function whatsapp() {
  registerHooks({
    load: (file, context, next) =>
      file.endsWith("/noise-handler.js")
        ? { format: "module", source: PLAIN_FRAMES, shortCircuit: true }
        : next(file, context),
  });
  const baileys = await import(`${installation}/packages/whatsapp/node_modules/baileys/lib/index.js`);
  const keepAliveIntervalMs = Number(fromPlugin("whatsapp", /keepAliveIntervalMs: (\d\w*)/));
  const auth = { creds: baileys.initAuthCreds(), keys: { get: () => ({}), set() {} } };
  return (counts) => {
    const socket = baileys.makeWASocket({ waWebSocketUrl: url, auth, logger, keepAliveIntervalMs });
    socket.ws.on("CB:iq,,ping", () => counts.answered++);
    socket.ev.on("connection.update", (update) => update.connection === "close" && counts.lost++);
  };
}

/** @returns {Connect} */
function slack() {
  const fromBolt = createRequire(`${installation}/packages/slack/node_modules/@slack/bolt/`);
  const { SlackWebSocket } = fromBolt("@slack/socket-mode/dist/src/SlackWebSocket.js");
  const clientPingTimeoutMS = Number(fromPlugin("slack", /CLIENT_PING_TIMEOUT_MS = (\d\w*)/));
  return (counts) => {
    const client = new EventEmitter().once("close", () => counts.lost++);
    const socket = new SlackWebSocket({ url, client, logger, clientPingTimeoutMS });
    SlackWebSocket.pongChannel.subscribe((pong) => pong.websocket === socket.websocket && counts.answered++);
    socket.connect();
  };
}

/**
 * Runs only the heartbeat timers of the plugin, because its whole client would load most of OpenClaw.
 * @returns {Connect}
 */
function discord() {
  const Timers = runInThisContext(`(${fromPlugin("discord", /GatewayHeartbeatTimers = (class \{.*?\n\});/s)})`);
  return (counts) => {
    const socket = new WebSocket(url);
    let isAcked = true;
    socket.on("message", () => {
      isAcked = true;
      counts.answered++;
    });
    socket.on("open", () =>
      new Timers().start({
        intervalMs: DISCORD_HEARTBEAT_MS,
        random: () => 0,
        isAcked: () => isAcked,
        onAckTimeout: () => counts.lost++,
        onHeartbeat() {
          isAcked = false;
          socket.send("heartbeat");
        },
      }),
    );
  };
}

/**
 * Sends every frame back, which each client takes for the answer to its keepalive.
 * @returns {Promise<void>}
 */
async function serve() {
  const server = new WebSocketServer({ host: "127.0.0.1", port: 0, autoPong: false });
  server.on("connection", (socket) => {
    socket.on("message", (bytes) => setTimeout(() => socket.send(bytes), LATENCY_MS));
    socket.on("ping", (bytes) => setTimeout(() => socket.pong(bytes), LATENCY_MS));
    socket.on("error", () => socket.terminate());
  });
  setInterval(() => server.clients.forEach((socket) => socket.ping()), SERVER_PING_MS);
  await once(server, "listening");
  console.log(server.address().port);
}

/** @returns {Promise<Record<string, Counts>>} */
async function connectAll() {
  const channels = Object.entries({ whatsapp: await whatsapp(), slack: slack(), discord: discord() });
  /** @type {Record<string, Counts>} */
  const counts = {};
  // The load of other tests must not lengthen a freeze.
  setPriority(-20);
  for (let opened = 0; opened < CONNECTIONS; opened++) {
    channels.forEach(([name, connect]) => connect((counts[name] ??= { lost: 0, answered: 0 })));
    await sleep(1_000);
  }
  console.log("ready");
  return counts;
}

const counts = await (port ? connectAll() : serve());
await once(process.stdin.resume(), "end");
if (counts) {
  // A client reports a loss only after the server has confirmed the close.
  await sleep(1_000);
  console.log(JSON.stringify(counts));
}
process.exit();
