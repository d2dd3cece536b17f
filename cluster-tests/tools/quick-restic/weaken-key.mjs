// Stores the key of the repository RESTIC_REPOSITORY again, with the least work for scrypt.
// Restic's "References" describe the format of a key.
import { createCipheriv, hash, randomBytes, scryptSync } from "node:crypto";
import { readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";

const QUICK = { N: 2, r: 1, p: 1 };
const BLOCK = 16;

/** @type {(bytes: Buffer) => bigint} */
const littleEndian = (bytes) => BigInt(`0x${Buffer.from(bytes).reverse().toString("hex")}`);

/** @type {(cipher: string, key: Buffer, nonce: Buffer | null, text: Buffer) => Buffer} */
const encrypt = (cipher, key, nonce, text) => createCipheriv(cipher, key, nonce).update(text);

/**
 * Returns Poly1305-AES, which Node.js does not offer by itself.
 * @type {(key: Buffer, nonce: Buffer, text: Buffer) => Buffer}
 */
function authenticate(key, nonce, text) {
  const factor = littleEndian(key.subarray(BLOCK)) & 0x0ffffffc0ffffffc0ffffffc0fffffffn;
  let sum = 0n;
  for (let at = 0; at < text.length; at += BLOCK) {
    const block = Buffer.concat([text.subarray(at, at + BLOCK), Buffer.of(1)]);
    sum = ((sum + littleEndian(block)) * factor) % (2n ** 130n - 5n);
  }
  sum += littleEndian(encrypt("aes-128-ecb", key.subarray(0, BLOCK), null, nonce));
  return Buffer.from(BigInt.asUintN(128, sum).toString(16).padStart(32, "0"), "hex").reverse();
}

/** @type {(salt: string, work: {N: number, r: number, p: number}) => Buffer} */
const derive = (salt, { N, r, p }) =>
  scryptSync(process.env.RESTIC_PASSWORD, Buffer.from(salt, "base64"), 64, { N, r, p, maxmem: 2 ** 30 });

const keys = `${process.env.RESTIC_REPOSITORY}/keys`;
const [name] = readdirSync(keys);
const key = JSON.parse(readFileSync(`${keys}/${name}`, "utf8"));
const data = Buffer.from(key.data, "base64");
const slow = derive(key.salt, key);
const plain = encrypt("aes-256-ctr", slow.subarray(0, 32), data.subarray(0, BLOCK), data.subarray(BLOCK, -BLOCK));

const quick = derive(key.salt, QUICK);
const nonce = randomBytes(BLOCK);
const sealed = encrypt("aes-256-ctr", quick.subarray(0, 32), nonce, plain);
const stored = Buffer.concat([nonce, sealed, authenticate(quick.subarray(32), nonce, sealed)]);
const file = JSON.stringify({ ...key, ...QUICK, data: stored.toString("base64") });
writeFileSync(`${keys}/${hash("sha256", file)}`, file, { mode: 0o400, flush: true });
rmSync(`${keys}/${name}`);
