// Stands in for WhatsApp's servers, the owner's phone and one customer. Speaks the real protocol (Noise, pairing
// and Signal) with the library of OpenClaw's plugin.
//
// Usage: node whatsapp-service.mjs INSTALLATION HOST PORT
//
//   GET  /environment  answers with the variables that lead a gateway here, as JSON
//   POST /next-code    replaces the QR codes now; the library does so only after 60 s, and then every 20 s
//   POST /scan         links the device whose QR code has the body as its text
//   POST /customer     sends the body from +15550100 to the linked account, and answers with the reply
//   POST /unlink       ends the link, as the phone's list of devices does
import { randomBytes } from "node:crypto";
import { EventEmitter, on, once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { text as readText } from "node:stream/consumers";

const [installation, host, port] = process.argv.slice(2);
const library = resolve(installation, "packages/whatsapp/node_modules/baileys/lib");
const require = createRequire(`${library}/index.js`);
const baileys = await import(`${library}/index.js`);
const { makeLibSignalRepository } = await import(`${library}/Signal/libsignal.js`);
const { WebSocketServer } = require("ws");
const { Curve, proto, getBinaryNodeChild: child } = baileys;
const logger = require("pino")({ level: "silent" });

const SERVER = "s.whatsapp.net";
const DEVICE = { jid: `15550199:1@${SERVER}`, lid: "990199:1@lid" };
const CUSTOMER = `15550100@${SERVER}`;
const PATIENCE_MS = 180_000;
const EMPTY = Buffer.alloc(0);

/** @typedef {{ tag: string, attrs: Record<string, string>, content?: Stanza[] | Uint8Array }} Stanza */
/** @typedef {{ key: string, refs: string[], send: (stanza: Stanza) => void }} Client */

const authority = Curve.generateKeyPair();
const events = new EventEmitter();
/** @type {Set<Client>} The connections that show a code. */
const unlinked = new Set();
/** @type {{ key: string, client?: Client, preKeys?: Stanza, customer?: object } | undefined} */
let linked;

/** @type {(tag: string, attrs?: Stanza["attrs"], content?: Stanza["content"]) => Stanza} */
const node = (tag, attrs = {}, content) => ({ tag, attrs, content });
/** @type {(type: object, fields: object) => Buffer} */
const encoded = (type, fields) => Buffer.from(type.encode(fields).finish());
/** @type {() => string} */
const now = () => String(Math.floor(Date.now() / 1000));
/** @type {(name: string) => Promise<unknown[]>} */
const next = (name) => once(events, name, { signal: AbortSignal.timeout(PATIENCE_MS) });

/** The server's side of the Noise protocol. */
class Noise {
  hash = Buffer.from(baileys.NOISE_MODE);
  salt = this.hash;

  /** @param {Uint8Array} data */
  authenticate(data) {
    if (this.hash !== EMPTY) this.hash = baileys.sha256(Buffer.concat([this.hash, data]));
  }

  /** @param {Uint8Array} secret */
  mix(secret) {
    const keys = baileys.hkdf(Buffer.from(secret), 64, { salt: this.salt, info: "" });
    this.salt = keys.subarray(0, 32);
    this.writing = this.reading = { key: keys.subarray(32), count: 0 };
  }

  /** @returns {void} */
  endHandshake() {
    this.mix(EMPTY);
    this.reading = { key: this.salt, count: 0 };
    this.hash = EMPTY;
  }

  /** @type {(direction: { count: number }) => Buffer} */
  static nonce(direction) {
    const nonce = Buffer.alloc(12);
    nonce.writeUInt32BE(direction.count++, 8);
    return nonce;
  }

  /** @type {(plain: Uint8Array) => Buffer} */
  encrypt(plain) {
    const secret = baileys.aesEncryptGCM(plain, this.writing.key, Noise.nonce(this.writing), this.hash);
    this.authenticate(secret);
    return secret;
  }

  /** @type {(secret: Uint8Array) => Buffer} */
  decrypt(secret) {
    const plain = baileys.aesDecryptGCM(secret, this.reading.key, Noise.nonce(this.reading), this.hash);
    this.authenticate(secret);
    return plain;
  }
}

/** @type {(noise: Noise, read: () => Promise<Buffer>, write: (frame: Buffer) => void) => Promise<object>} */
async function handshake(noise, read, write) {
  const { clientHello } = proto.HandshakeMessage.decode((await read()).subarray(baileys.NOISE_WA_HEADER.length + 3));
  const ephemeral = Curve.generateKeyPair();
  for (const data of [baileys.NOISE_WA_HEADER, clientHello.ephemeral, ephemeral.public]) noise.authenticate(data);
  noise.mix(Curve.sharedKey(ephemeral.private, clientHello.ephemeral));
  const serverHello = { ephemeral: ephemeral.public, static: noise.encrypt(authority.public) };
  noise.mix(Curve.sharedKey(authority.private, clientHello.ephemeral));
  const details = encoded(proto.CertChain.NoiseCertificate.Details, { issuerSerial: 0, key: authority.public });
  const certificate = { details, signature: Curve.sign(authority.private, details) };
  serverHello.payload = noise.encrypt(encoded(proto.CertChain, { leaf: certificate, intermediate: certificate }));
  write(encoded(proto.HandshakeMessage, { serverHello }));
  const { clientFinish } = proto.HandshakeMessage.decode((await read()).subarray(3));
  const key = noise.decrypt(clientFinish.static);
  noise.mix(Curve.sharedKey(ephemeral.private, key));
  const { devicePairingData } = proto.ClientPayload.decode(noise.decrypt(clientFinish.payload));
  noise.endHandshake();
  return { key: key.toString("base64"), isNew: Boolean(devicePairingData) };
}

/** @param {Client} client */
function offerCodes(client) {
  const refs = Array.from({ length: 6 }, () => `2@${randomBytes(73).toString("base64")}`);
  client.refs.push(...refs);
  const list = refs.map((ref) => node("ref", {}, Buffer.from(ref)));
  client.send(node("iq", { from: SERVER, type: "set", id: "codes" }, [node("pair-device", {}, list)]));
}

/**
 * Signs the device in a code. Only the code has the secret, so the device notices a misread code.
 * @type {(code: string) => Promise<string>}
 */
async function scan(code) {
  const [ref, key, identity, secret] = code.trim().split("#").at(-1).split(",");
  const client = [...unlinked].find((it) => it.key === key && it.refs.includes(ref));
  if (!client) throw new Error("the code is invalid or has expired");
  const phone = Curve.generateKeyPair();
  const device = encoded(proto.ADVDeviceIdentity, { rawId: 1, timestamp: Number(now()), keyIndex: 1 });
  const signed = Buffer.concat([baileys.WA_ADV_ACCOUNT_SIG_PREFIX, device, Buffer.from(identity, "base64")]);
  const signature = { accountSignatureKey: phone.public, accountSignature: Curve.sign(phone.private, signed) };
  const details = encoded(proto.ADVSignedDeviceIdentity, { details: device, ...signature });
  const hmac = baileys.hmacSign(details, Buffer.from(secret, "base64"));
  const proof = node("device-identity", {}, encoded(proto.ADVSignedDeviceIdentityHMAC, { details, hmac }));
  const success = node("pair-success", {}, [proof, node("device", DEVICE), node("platform", { name: "android" })]);
  client.send(node("iq", { from: SERVER, type: "set", id: "scan" }, [success]));
  await next("signed");
  linked = { key };
  // WhatsApp makes each new device connect again.
  client.send(node("stream:error", { code: "515" }));
  return "linked";
}

/**
 * Returns the customer's side of a Signal session with the device that has uploaded `preKeys`.
 * @type {(preKeys: Stanza) => Promise<object>}
 */
async function newCustomer(preKeys) {
  const stored = {};
  const keys = {
    get: async (type, ids) => Object.fromEntries(ids.map((id) => [id, stored[type]?.[id]])),
    set: async (data) => Object.keys(data).forEach((type) => Object.assign((stored[type] ??= {}), data[type])),
    transaction: (work) => work(),
  };
  const customer = makeLibSignalRepository({ creds: baileys.initAuthCreds(), keys }, logger);
  const user = node("user", DEVICE, [...preKeys.content, child(preKeys, "list").content[0]]);
  await baileys.parseAndInjectE2ESessions(node("iq", {}, [node("list", {}, [user])]), customer);
  return customer;
}

/** @type {(text: string) => Promise<string>} */
async function ask(text) {
  if (!linked?.client) await next("active");
  linked.customer ??= await newCustomer(linked.preKeys);
  const data = baileys.encodeWAMessage({ conversation: text });
  const { type, ciphertext } = await linked.customer.encryptMessage({ jid: DEVICE.jid, data });
  const head = { from: CUSTOMER, id: baileys.generateMessageID(), type: "text", t: now(), notify: "Ada <b>" };
  linked.client.send(node("message", head, [node("enc", { v: "2", type }, ciphertext)]));
  return (await next("reply"))[0];
}

/** @type {(query: Stanza) => Stanza[] | undefined} */
function resultOf(query) {
  if (child(query, "count")) return [node("count", { value: linked?.preKeys ? "800" : "0" })];
  if (child(query, "digest")) return [node("digest")];
  if (!child(query, "usync")) return undefined;
  const phone = node("devices", {}, [node("device-list", {}, [node("device", { id: "0" })])]);
  return [node("usync", {}, [node("list", {}, [node("user", { jid: CUSTOMER }, [phone])])])];
}

/** @type {(client: Client, stanza: Stanza) => Promise<void>} */
async function receive(client, stanza) {
  const { id, type } = stanza.attrs;
  if (child(stanza, "pair-device-sign")) events.emit("signed");
  if (child(stanza, "registration") && child(stanza, "list")) linked.preKeys = stanza;
  if (stanza.tag === "iq" && type !== "result") {
    client.send(node("iq", { from: SERVER, type: "result", id }, resultOf(stanza)));
  }
  if (child(stanza, "active")) {
    client.send(node("ib", { from: SERVER }, [node("offline", { count: "0" })]));
    linked.client = client;
    events.emit("active");
  }
  if (stanza.tag !== "message") return;
  client.send(node("ack", { from: CUSTOMER, class: "message", id, t: now() }));
  const secret = child(child(stanza, "participants")?.content.find((it) => it.attrs.jid === CUSTOMER), "enc");
  if (!secret) return;
  const plain = await linked.customer.decryptMessage({ ...DEVICE, ...secret.attrs, ciphertext: secret.content });
  const message = proto.Message.decode(baileys.unpadRandomMax16(plain));
  const text = message.conversation || message.extendedTextMessage?.text;
  if (text) events.emit("reply", text);
}

/** @type {(socket: import("ws").WebSocket) => Promise<void>} */
async function serve(socket) {
  const frames = on(socket, "message", { close: ["close"] });
  const write = (frame) => socket.send(Buffer.concat([baileys.encodeBigEndian(frame.length, 3), frame]));
  const noise = new Noise();
  const { key, isNew } = await handshake(noise, async () => (await frames.next()).value[0], write);
  const client = { key, refs: [], send: (stanza) => write(noise.encrypt(baileys.encodeBinaryNode(stanza))) };
  if (isNew) {
    unlinked.add(client);
    offerCodes(client);
  } else if (linked?.key === key) {
    linked.client?.send(node("stream:error", {}, [node("conflict", { type: "replaced" })]));
    client.send(node("success", { lid: DEVICE.lid, t: now() }));
  } else {
    client.send(node("failure", { reason: "401" }));
  }
  for await (const [frame] of frames) {
    await receive(client, await baileys.decodeBinaryNode(noise.decrypt(frame.subarray(3))));
  }
  unlinked.delete(client);
  if (linked?.client === client) linked.client = undefined;
}

/**
 * The library trusts only WhatsApp's key and asks GitHub for its version, so a script replaces both.
 * @type {() => string}
 */
function environment() {
  const [real, own] = [baileys.WA_CERT_DETAILS.PUBLIC_KEY, authority.public].map((key) => key.toString("hex"));
  const script = `const { from } = Buffer, ask = fetch;
    Buffer.from = (data, ...rest) => from(data === "${real}" ? "${own}" : data, ...rest);
    fetch = (url, ...rest) => /WhiskeySockets/.test(url) ? Promise.reject(new Error("offline")) : ask(url, ...rest);`;
  return JSON.stringify({
    OPENCLAW_WHATSAPP_WEB_SOCKET_URL: `ws://${host}:${port}/`,
    NODE_OPTIONS: `--import=data:text/javascript;base64,${btoa(script)}`,
  });
}

/** @returns {void} */
function unlink() {
  linked.client?.send(node("stream:error", { code: "401" }, [node("conflict", { type: "device_removed" })]));
  linked = undefined;
}

const routes = {
  "/environment": environment,
  "/next-code": () => unlinked.forEach(offerCodes),
  "/scan": scan,
  "/customer": ask,
  "/unlink": unlink,
};
const server = createServer(async (request, response) => {
  try {
    response.end(await routes[request.url](await readText(request)));
  } catch (error) {
    response.writeHead(400).end(String(error));
  }
});
new WebSocketServer({ server }).on("connection", (socket) => serve(socket).catch(console.error));
server.listen(Number(port), host);
