// Stores the encrypted photos that messages refer to.
import { randomBytes, randomUUID } from "node:crypto";
import { buffer } from "node:stream/consumers";

import { baileys } from "./library.mjs";

/** A PNG of one pixel. */
export const PHOTO = Buffer.from(
  "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAIAAACQd1PeAAAADElEQVR4nGP4z8AAAAMBAQDJ/pLvAAAAAElFTkSuQmCC",
  "base64",
);
const MAC_BYTES = 10;

export class Media {
  /** @type {Map<string, Buffer>} */
  #files = new Map();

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
    const mediaKey = randomBytes(32);
    const { cipherKey, iv, macKey } = await baileys.getMediaKeys(mediaKey, "image");
    const secret = baileys.aesEncrypWithIV(PHOTO, cipherKey, iv);
    const mac = baileys.hmacSign(Buffer.concat([iv, secret]), macKey).subarray(0, MAC_BYTES);
    const url = this.#store(Buffer.concat([secret, mac]));
    const fileLength = PHOTO.length;
    return { imageMessage: { url, mediaKey, caption, fileLength, mimetype: "image/png" } };
  }

  /** @type {(request: import("node:http").IncomingMessage) => Promise<Buffer | string>} */
  async answer(request) {
    if (request.method === "GET") return this.#files.get(request.url);
    return JSON.stringify({ url: this.#store(await buffer(request)) });
  }
}
