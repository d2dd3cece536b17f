// Stores the encrypted photos that messages refer to.
import { createHash, randomBytes, randomUUID } from "node:crypto";
import { buffer } from "node:stream/consumers";

import { baileys } from "./library.mjs";

/** A PNG of one pixel. */
export const PHOTO = Buffer.from(
  "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAIAAACQd1PeAAAADElEQVR4nGP4z8AAAAMBAQDJ/pLvAAAAAElFTkSuQmCC",
  "base64",
);
const MAC_BYTES = 10;

/** @type {(data: Buffer) => Buffer} */
const sha256 = (data) => createHash("sha256").update(data).digest();

export class Media {
  /** @type {Map<string, Buffer>} */
  #files = new Map();
  /** @type {string | undefined} The host for a library that downloads only with TLS. */
  publicName;

  /** @param {string} address host and port of the service */
  constructor(address) {
    this.address = address;
  }

  /** @type {(file: Buffer) => string} */
  #store(file) {
    const path = `/mms/${randomUUID()}`;
    this.#files.set(path, file);
    return `http://${this.address}${path}`;
  }

  /** @type {(caption: string) => Promise<import("baileys").proto.IMessage>} */
  async photoMessage(caption) {
    return { imageMessage: { ...(await this.upload(PHOTO, "image")), caption, mimetype: "image/png" } };
  }

  /** @type {(data: Buffer, kind: string) => Promise<object>} Returns the keys with which a message names a file. */
  async upload(data, kind) {
    const mediaKey = randomBytes(32);
    const { cipherKey, iv, macKey } = await baileys.getMediaKeys(mediaKey, kind);
    const secret = baileys.aesEncrypWithIV(data, cipherKey, iv);
    const mac = baileys.hmacSign(Buffer.concat([iv, secret]), macKey).subarray(0, MAC_BYTES);
    const file = Buffer.concat([secret, mac]);
    const url = this.#store(file);
    const directPath = this.publicName && `${new URL(url).pathname}?ccb=1`;
    return { url, directPath, mediaKey, fileLength: data.length, fileSha256: sha256(data), fileEncSha256: sha256(file) };
  }

  /** @type {(request: import("node:http").IncomingMessage) => Promise<Buffer | string>} */
  async answer(request) {
    if (request.method === "GET") return this.#files.get(request.url.split("?")[0]);
    return JSON.stringify({ url: this.#store(await buffer(request)) });
  }
}
