// Turns a WebSocket into a connection that carries stanzas, with the Noise protocol.
import { on } from "node:events";

import { baileys, encoded } from "./library.mjs";

/**
 * @typedef {import("./library.mjs").Stanza} Stanza
 *
 * @typedef {object} Connection
 * @property {string} key the device's public key, in Base64
 * @property {boolean} isNew whether the device asks for QR codes
 * @property {boolean} isHung true drops all stanzas in both directions
 * @property {AsyncIterable<Stanza>} stanzas
 * @property {(stanza: Stanza) => void} send
 * @property {() => void} reset
 */

const EMPTY = Buffer.alloc(0);
const LENGTH_BYTES = 3;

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
    const nonce = Noise.nonce(this.writing);
    const secret = baileys.aesEncryptGCM(plain, this.writing.key, nonce, this.hash);
    this.authenticate(secret);
    return secret;
  }

  /** @type {(secret: Uint8Array) => Buffer} */
  decrypt(secret) {
    const nonce = Noise.nonce(this.reading);
    const plain = baileys.aesDecryptGCM(secret, this.reading.key, nonce, this.hash);
    this.authenticate(secret);
    return plain;
  }
}

/**
 * @param {Noise} noise
 * @param {import("baileys").KeyPair} authority
 * @param {() => Promise<Buffer>} read
 * @param {(frame: Buffer) => void} write
 * @returns {Promise<{ key: string, isNew: boolean }>}
 */
async function handshake(noise, authority, read, write) {
  const { Curve, NOISE_WA_HEADER, proto: { CertChain, ClientPayload, HandshakeMessage } } = baileys;
  const { clientHello } = HandshakeMessage.decode((await read()).subarray(NOISE_WA_HEADER.length));
  const own = Curve.generateKeyPair();
  for (const data of [NOISE_WA_HEADER, clientHello.ephemeral, own.public]) noise.authenticate(data);
  noise.mix(Curve.sharedKey(own.private, clientHello.ephemeral));
  const serverHello = { ephemeral: own.public, static: noise.encrypt(authority.public) };
  noise.mix(Curve.sharedKey(authority.private, clientHello.ephemeral));
  const subject = { issuerSerial: 0, key: authority.public, notBefore: 1, notAfter: 2 ** 32 };
  const details = encoded(CertChain.NoiseCertificate.Details, subject);
  const leaf = { details, signature: Curve.sign(authority.private, details) };
  serverHello.payload = noise.encrypt(encoded(CertChain, { leaf, intermediate: leaf }));
  write(encoded(HandshakeMessage, { serverHello }));
  const { clientFinish } = HandshakeMessage.decode(await read());
  const key = noise.decrypt(clientFinish.static);
  noise.mix(Curve.sharedKey(own.private, key));
  const { devicePairingData, userAgent } = ClientPayload.decode(noise.decrypt(clientFinish.payload));
  noise.endHandshake();
  return { key: key.toString("base64"), isNew: Boolean(devicePairingData), revision: userAgent.appVersion.tertiary };
}

/**
 * @param {import("ws").WebSocket} socket
 * @param {import("baileys").KeyPair} authority signs the server's certificate
 * @returns {Promise<Connection>}
 */
export async function accept(socket, authority) {
  const frames = on(socket, "message", { close: ["close"] });
  const noise = new Noise();
  const read = async () => (await frames.next()).value[0].subarray(LENGTH_BYTES);
  /** @param {Buffer} frame */
  const write = (frame) =>
    socket.send(Buffer.concat([baileys.encodeBigEndian(frame.length, LENGTH_BYTES), frame]));
  async function* decode() {
    for await (const [frame] of frames) {
      if (connection.isHung) continue;
      yield baileys.decodeBinaryNode(noise.decrypt(frame.subarray(LENGTH_BYTES)));
    }
  }
  /** @type {Connection} */
  const connection = {
    ...(await handshake(noise, authority, read, write)),
    isHung: false,
    stanzas: decode(),
    send(stanza) {
      if (!connection.isHung) write(noise.encrypt(baileys.encodeBinaryNode(stanza)));
    },
    reset() {
      connection.isHung = true;
      socket.terminate();
    },
  };
  return connection;
}
