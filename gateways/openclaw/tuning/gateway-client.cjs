// Calls a method of the gateway that runs in this HOME, with the rights of the host.
"use strict";
const { on } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const { Refusal } = require("./refusal.cjs");

/** The plugin `fleet-guests` takes changes of conversations through this method. */
const CHANGE_METHOD = "fleet-guests.change";
// The node gives a change 60 s.
const TIMEOUT_MS = 55_000;
const LOGIN = {
  minProtocol: 4, maxProtocol: 4, role: "operator", scopes: ["operator.admin"], caps: [],
  client: { id: "gateway-client", version: "0.1.0", platform: "linux", mode: "backend" },
};

/** @type {(method: string, params: object, limitMs?: number) => Promise<any>} */
async function callGateway(method, params, limitMs = TIMEOUT_MS) {
  const config = fs.readFileSync(`${process.env.HOME}/.openclaw/openclaw.json`, "utf8");
  const { port, auth: { token } } = JSON.parse(config).gateway;
  // The WebSocket of Node.js would follow the gateway's settings for a proxy.
  const createConnection = () => net.connect(port, "127.0.0.1");
  const socket = new (require("ws"))(`ws://127.0.0.1:${port}/`, { createConnection });
  const send = (id, params) => socket.send(JSON.stringify({ type: "req", id, method: id, params }));
  const options = { close: ["close"], signal: AbortSignal.timeout(limitMs) };
  try {
    for await (const [data] of on(socket, "message", options)) {
      const { event, id, ok, payload, error } = JSON.parse(data);
      if (ok === false) {
        throw new Refusal(error.code === "UNAVAILABLE" ? "not_now" : "refused", error.message);
      }
      if (event === "connect.challenge") send("connect", { ...LOGIN, auth: { token } });
      // A turn answers twice.
      if (id === method && payload?.status !== "accepted") return payload;
      if (id !== "connect") continue;
      if (method === CHANGE_METHOD && !payload.features.methods.includes(method)) {
        throw new Refusal("unsupported", "the gateway has started without the current tuning " +
          "`guests`; restart the agent");
      }
      send(method, params);
    }
    throw new Error("the connection has ended");
  } catch (error) {
    if (error instanceof Refusal) throw error;
    throw new Refusal("not_now", `the gateway does not answer: ${error.message}`);
  } finally {
    socket.on("error", () => {}).close();
  }
}

module.exports = { CHANGE_METHOD, callGateway };
