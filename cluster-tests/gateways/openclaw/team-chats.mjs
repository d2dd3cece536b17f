// Stands in for Slack in socket mode and for Discord, as far as one direct message needs.
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { text as readText } from "node:stream/consumers";

/**
 * @typedef {object} Service
 * @property {string} url base address of the API
 * @property {string[]} calls bodies of the bot's requests
 *
 * @typedef {(socket: import("ws").WebSocket) => void} Greet
 * @typedef {(path: string, socketUrl: string) => object} Answer
 */

const BOT = { id: "100000000000000001", username: "bot", discriminator: "0", bot: true };
const ADA = { id: "100000000000000002", username: "ada", discriminator: "0" };
const CHAT = { id: "100000000000000003", type: 1, recipients: [ADA] };
const OPCODES = { dispatch: 0, heartbeat: 1, identify: 2, hello: 10, heartbeatAck: 11 };

/** @type {(installation: string, answer: Answer, greet: Greet) => Promise<Service>} */
async function start(installation, answer, greet) {
  const calls = [];
  const server = createServer(async (request, response) => {
    calls.push(await readText(request).catch(() => ""));
    response.setHeader("content-type", "application/json");
    response.end(JSON.stringify(answer(request.url, `ws://${request.headers.host}/`)));
  });
  const { WebSocketServer } = createRequire(`${installation}/`)("ws");
  new WebSocketServer({ server }).on("connection", (socket) => greet(socket.on("error", () => {})));
  await once(server.listen(0, "127.0.0.1"), "listening");
  return { url: `http://127.0.0.1:${server.address().port}/api/`, calls };
}

/** @type {(installation: string, text: string) => Promise<Service>} Sends `text` on connection. */
export function startSlack(installation, text) {
  const ts = () => (Date.now() / 1000).toFixed(6);
  const answer = (path, url) => ({
    ok: true, url, ts: ts(), user_id: "UBOT", bot_id: "B1", team_id: "T1", messages: [],
    channel: path.includes("conversations.") ? { id: "D1", is_im: true, user: "UADA" } : "D1",
    user: path.includes("users.") ? { id: "UADA", name: "ada" } : "bot",
  });
  return start(installation, answer, (socket) => {
    const event = { type: "message", channel_type: "im", channel: "D1", user: "UADA", text };
    const payload = {
      type: "event_callback", team_id: "T1", event_id: "Ev1", event: { ...event, ts: ts() },
    };
    socket.send(JSON.stringify({ type: "hello" }));
    socket.send(JSON.stringify({ type: "events_api", envelope_id: "1", payload }));
  });
}

/** @type {(installation: string, text: string) => Promise<Service>} Sends `text` on connection. */
export function startDiscord(installation, text) {
  const message = () => ({
    id: "100000000000000004", type: 0, channel_id: CHAT.id, author: ADA, content: text,
    timestamp: new Date(), mentions: [], mention_roles: [], attachments: [], embeds: [],
  });
  const limit = { total: 1000, remaining: 1000, reset_after: 0, max_concurrency: 1 };
  const answer = (path, url) => {
    if (path.includes("/gateway")) return { url, shards: 1, session_start_limit: limit };
    if (path.includes("/commands") || path.includes("/messages?")) return [];
    if (path.includes("/messages")) return message();
    return path.includes("/channels") ? CHAT : BOT;
  };
  return start(installation, answer, (socket) => {
    const send = (op, rest) => socket.send(JSON.stringify({ op, ...rest }));
    send(OPCODES.hello, { d: { heartbeat_interval: 120_000 } });
    socket.on("message", (data) => {
      const { op } = JSON.parse(data);
      if (op === OPCODES.heartbeat) send(OPCODES.heartbeatAck);
      if (op !== OPCODES.identify) return;
      const ready = { user: BOT, application: BOT, session_id: "1", guilds: [] };
      send(OPCODES.dispatch, { s: 1, t: "READY", d: ready });
      // The plugin listens only some time after its login, and drops the repeats.
      const write = () => send(OPCODES.dispatch, { s: 2, t: "MESSAGE_CREATE", d: message() });
      const timer = setInterval(write, 5000);
      socket.on("close", () => clearInterval(timer));
    });
  });
}
