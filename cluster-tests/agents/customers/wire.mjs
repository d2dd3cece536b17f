// Connects the stand-ins with the cluster and with the judge.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { request } from "node:https";
import { text as readText } from "node:stream/consumers";
import { createSecureContext, TLSSocket } from "node:tls";

import { readParameters } from "../../gateways/bot-parameters.mjs";

/**
 * @typedef {{nodes: string[], certificate: string, token: string, thinkingMs: number,
 *   isPatient?: boolean, closesConnections?: boolean, folder?: string, chatServers?: string,
 *   hasGuests?: boolean, hasErrands?: boolean, refusesKeys?: boolean, hasWebhooks?: boolean,
 *   hasRefunds?: boolean, withWebhooks?: string[], resolved?: string, plan?: {number: number, calls: object[]}}} Settings
 *   By default, the model thinks long enough for a fault to hit the turn. It makes the calls of a `plan`
 *   one by one, in the turn of the message with that number.
 * @typedef {{channel: string, customer: number, number: number, text: string, blocks?: boolean, group?: number, file?: string}} Message
 *   A customer who `blocks` the bot does so before the answer.
 * @typedef {{send: (message: Message) => unknown, open?: (channel: string) => unknown,
 *   setTrouble?: (channel: string, trouble?: string) => unknown}} Service
 * @typedef {{status: number, headers: object, body: string, began: number}} Response
 *   The status is 0 without a complete response, and the body then names the error.
 * @typedef {(path: string, body: any, response: import("node:http").ServerResponse)
 *   => Promise<void>} Handler
 */

export const OWN_ADDRESS = "10.87.0.254";
const ENTRY_PORT = 8443;
const CONNECT_TIMEOUT_MS = 1000;
// TCP sends no keepalive while bytes are unacknowledged, as they are when a node dies in a handshake.
const HANDSHAKE_TIMEOUT_MS = 10_000;
// A sender without TCP keepalive waits for its own timeout if the called node loses power, and no
// cluster can notice or shorten that wait. A live node that hangs still answers the probes.
const KEEPALIVE_MS = 5000;

/** @type {Settings} */
export const settings = { nodes: [], certificate: "", token: "", thinkingMs: 3000 };
/** @type {Map<string, Promise<void>>} */
const queues = new Map();
/** @type {import("node:tls").SecureContext | undefined} */
let secureContext;

/**
 * Tells the judge about an event.
 * @param {string} kind
 * @param {object} details
 * @returns {void}
 */
export function report(kind, details) {
  console.log(JSON.stringify({ kind, ...details }));
}

/**
 * Reports the acknowledgement of a delivery.
 * @param {number} number
 * @param {number} began `performance.now()` at the delivery
 * @returns {void}
 */
export function acknowledge(number, began) {
  report("acknowledged", { number, ms: Math.round(performance.now() - began) });
}

/**
 * Delivers a message after the earlier messages of its customer.
 * @param {Message} message
 * @param {() => Promise<void>} deliver
 * @returns {void}
 */
export function inOrder({ channel, customer }, deliver) {
  const key = `${channel} ${customer}`;
  queues.set(key, (queues.get(key) ?? Promise.resolve()).then(deliver));
}

/**
 * Answers requests that have JSON or forms.
 * @param {number} port
 * @param {Handler} handle
 * @returns {Promise<import("node:http").Server>}
 */
export async function serve(port, handle) {
  const server = createServer(async (incoming, response) => {
    if (settings.closesConnections) response.setHeader("connection", "close");
    try {
      await handle(incoming.url, await readParameters(incoming), response);
    } catch (error) {
      report("bad request", { port, error: String(error) });
      response.destroy();
    }
  });
  // A bot keeps its connection between two polls.
  server.keepAliveTimeout = 75_000;
  await once(server.listen(port, OWN_ADDRESS), "listening");
  return server;
}

/**
 * Lets a server also be a proxy, whose tunnels all end at the server itself.
 * @param {import("node:http").Server} server
 * @param {string} identity file with the key and the certificate that clients expect in the tunnel
 * @returns {void}
 */
export function endTunnels(server, identity) {
  server.on("connect", (_request, socket) => {
    const pem = readFileSync(identity);
    socket.on("error", () => socket.destroy()).write("HTTP/1.1 200 OK\r\n\r\n");
    server.emit("connection", new TLSSocket(socket, { isServer: true, key: pem, cert: pem }));
  });
}

/**
 * Posts to one node. `isSent` is false if the node cannot have seen the request.
 * @param {import("node:https").RequestOptions} options
 * @param {object} body
 * @returns {Promise<Response & {isSent: boolean}>}
 */
async function postToNode(options, body) {
  secureContext ??= createSecureContext({ ca: settings.certificate });
  const result = { status: 0, headers: {}, body: "", began: performance.now(), isSent: false };
  const outgoing = request({ ...options, port: ENTRY_PORT, agent: false, secureContext });
  let timer = setTimeout(() => outgoing.destroy(new Error("no connection")), CONNECT_TIMEOUT_MS);
  outgoing.on("socket", (socket) => {
    socket.on("connect", () => {
      clearTimeout(timer);
      timer = setTimeout(() => outgoing.destroy(new Error("no handshake")), HANDSHAKE_TIMEOUT_MS);
      socket.setKeepAlive(true, KEEPALIVE_MS);
    });
    socket.on("secureConnect", () => {
      clearTimeout(timer);
      result.isSent = true;
    });
  });
  // An error after the head of the response shows when the body is read.
  outgoing.on("error", () => clearTimeout(timer));
  try {
    const [response] = await once(outgoing.end(JSON.stringify(body)), "response");
    const { statusCode: status, headers } = response;
    return { ...result, status, headers, body: await readText(response) };
  } catch (error) {
    return { ...result, body: error.message };
  }
}

/**
 * Posts to a name that has the addresses of all nodes, and uses the first address that connects.
 * @param {number} number the message that the request carries
 * @param {string} path
 * @param {Record<string, string>} ownHeaders
 * @param {object} body
 * @param {number} timeoutMs
 * @returns {Promise<Response>}
 */
export async function post(number, path, ownHeaders, body, timeoutMs) {
  const { nodes } = settings;
  const headers = { "content-type": "application/json", ...ownHeaders };
  const signal = AbortSignal.timeout(timeoutMs);
  const first = Math.floor(Math.random() * nodes.length);
  for (let tried = 1; ; tried += 1) {
    const host = nodes[(first + tried) % nodes.length];
    const response = await postToNode({ method: "POST", host, path, headers, signal }, body);
    const { status } = response;
    report("posted", { number, host, status, error: status === 200 ? undefined : response.body });
    if (response.isSent || tried === nodes.length) return response;
  }
}
