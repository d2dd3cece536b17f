// WhatsApp's servers: they accept connections, find their accounts, and fail on demand.
import { once } from "node:events";
import { createServer } from "node:http";
import { text as readText } from "node:stream/consumers";

import { Account } from "./account.mjs";
import { accept } from "./connection.mjs";
import { baileys, child, node, require, timestamp } from "./library.mjs";
import { linkedCredentials, offerCodes, signDevice } from "./linking.mjs";
import { Media } from "./media.mjs";

/**
 * @typedef {import("./connection.mjs").Connection} Connection
 *
 * @typedef {"absent" | "hang" | "reset" | "429" | "502"} Trouble
 *   `absent` ends all connections, and refuses new ones. `hang` lets all stanzas vanish. `reset`
 *   delivers a message of a bot, and ends the connection before the acknowledgement. A number
 *   refuses each message of a bot with that error.
 */

const SCAN_TIMEOUT_MS = 180_000;

export class Service {
  /** @type {Record<string, (body: string) => unknown>} Further paths of the HTTP server. */
  routes = { "/sw.js": () => `{"client_revision":${this.revisionMin}}` };
  /** The service refuses older clients. */
  revisionMin = 1;
  #authority = baileys.Curve.generateKeyPair();
  /** @type {Map<string, Account>} By the public key of the linked device. */
  #accounts = new Map();
  /** @type {Map<Connection, string[]>} All connections, each with the QR codes that it shows. */
  #connections = new Map();
  /** @type {Trouble | undefined} */
  #trouble;
  /** @type {Media} */
  #media;

  /** @type {(host: string, port: number) => Promise<void>} */
  async listen(host, port) {
    const server = createServer(async (request, response) => {
      const route = this.routes[request.url];
      if (!route && this.#trouble === "absent") return void response.writeHead(502).end();
      try {
        response.end(await (route ? route(await readText(request)) : this.#media.answer(request)));
      } catch (error) {
        response.writeHead(400).end(String(error));
      }
    });
    const verifyClient = (_, decide) => decide(this.#trouble !== "absent", 502);
    new (require("ws").WebSocketServer)({ server, verifyClient }).on("connection", (socket) => {
      socket.on("error", () => {});
      // A bot may be killed in its handshake.
      accept(socket, this.#authority).then((it) => this.#serve(it), () => {}).catch(console.error);
    });
    await once(server.listen(port, host), "listening");
    this.#media = new Media(`${host}:${server.address().port}`);
  }

  /** @type {(connection: Connection) => Promise<void>} */
  async #serve(connection) {
    const account = this.#accounts.get(connection.key);
    connection.isHung = this.#trouble === "hang";
    this.#connections.set(connection, connection.isNew ? offerCodes(connection) : []);
    if (connection.revision < this.revisionMin) connection.send(node("failure", { reason: "405" }));
    else if (account) connection.send(node("success", { lid: account.device.lid, t: timestamp() }));
    else if (!connection.isNew) connection.send(node("failure", { reason: "401" }));
    try {
      for await (const stanza of connection.stanzas) {
        if (account) await account.receive(connection, stanza, this.#trouble);
        if (child(stanza, "pair-device-sign")) this.#accounts.get(connection.key)?.emit("signed");
        if (!account && child(stanza, "ping")) {
          connection.send(node("iq", { type: "result", id: stanza.attrs.id }));
        }
      }
    } finally {
      this.#connections.delete(connection);
      if (account?.connection === connection) account.connection = undefined;
    }
  }

  /** @param {Trouble} [trouble] lasts until the next call */
  setTrouble(trouble) {
    this.#trouble = trouble;
    for (const connection of this.#connections.keys()) {
      if (trouble === "hang") connection.isHung = true;
      else if (trouble === "absent" || connection.isHung) connection.reset();
    }
  }

  /** @returns {{ real: string, own: string }} WhatsApp's key and the key to trust instead, in hex */
  authorityKeys() {
    const real = baileys.WA_CERT_DETAILS.PUBLIC_KEY.toString("hex");
    const own = this.#authority.public.toString("hex");
    return { real, own };
  }

  /**
   * Returns the variables that lead a gateway here. The library trusts only WhatsApp's key, asks
   * GitHub for its version, and uploads with TLS, so a script changes all three.
   * @returns {Record<string, string>}
   */
  environment() {
    const { address } = this.#media;
    const { real, own } = this.authorityKeys();
    const script = `import http from "node:http"; import https from "node:https";
      const { from } = Buffer, ask = fetch, { request } = https;
      Buffer.from = (data, ...rest) => from(data === "${real}" ? "${own}" : data, ...rest);
      fetch = (url, ...rest) =>
        /WhiskeySockets/.test(url) ? Promise.reject(new Error("offline")) :
        ask(url === "https://web.whatsapp.com/sw.js" ? "http://${address}/sw.js" : url, ...rest);
      https.request = (to, ...rest) =>
        (to.hostname + ":" + to.port === "${address}" ? http.request : request)(to, ...rest);
      (await import("node:module")).syncBuiltinESMExports();`;
    return {
      OPENCLAW_WHATSAPP_WEB_SOCKET_URL: `ws://${address}/`,
      NODE_OPTIONS: `--import=data:text/javascript;base64,${btoa(script.replace(/\s+/g, " "))}`,
    };
  }

  /**
   * Links a device without a QR code. `credentials` is the text of the device's `creds.json`.
   * @type {(number: string, ageS?: number) => { account: Account, credentials: string }}
   */
  link(number, ageS = 0) {
    const account = new Account(number, this.#media);
    const credentials = linkedCredentials(account, ageS);
    this.#accounts.set(credentials.noiseKey.public.toString("base64"), account);
    return { account, credentials: JSON.stringify(credentials, baileys.BufferJSON.replacer) };
  }

  /** @returns {void} */
  replaceCodes() {
    for (const [connection, refs] of this.#connections) {
      if (connection.isNew) refs.push(...offerCodes(connection));
    }
  }

  /** @type {(number: string, code: string) => Promise<Account>} */
  async scan(number, code) {
    const [ref, key, identity, secret] = code.trim().split("#").at(-1).split(",");
    const [connection] = [...this.#connections].find(([, refs]) => refs.includes(ref)) ?? [];
    if (!key || connection?.key !== key) throw new Error("the code is invalid or has expired");
    const account = new Account(number, this.#media);
    this.#accounts.set(key, account);
    connection.send(signDevice(account, Buffer.from(identity, "base64"), secret));
    await once(account, "signed", { signal: AbortSignal.timeout(SCAN_TIMEOUT_MS) });
    // WhatsApp makes each new device connect again.
    connection.send(node("stream:error", { code: "515" }));
    return account;
  }

  /** @param {Account} account */
  unlink(account) {
    const reason = node("conflict", { type: "device_removed" });
    account.connection?.send(node("stream:error", { code: "401" }, [reason]));
    for (const [key, it] of this.#accounts) if (it === account) this.#accounts.delete(key);
  }
}
