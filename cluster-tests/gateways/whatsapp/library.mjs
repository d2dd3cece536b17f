// Loads Baileys from an installation of OpenClaw, and has the words that all other files share.
import { createRequire } from "node:module";
import { resolve } from "node:path";

/** @typedef {import("baileys").BinaryNode} Stanza */

// nanobot's library takes only a text with "@" for an address.
export const SERVER = "@s.whatsapp.net";
const LID_PREFIX = "99";

/** @type {typeof import("baileys")} */
export let baileys;
/** @type {NodeJS.Require} Loads the libraries that Baileys depends on. */
export let require;

/** @type {(installation: string) => Promise<void>} */
export async function loadLibrary(installation) {
  const file = resolve(installation, "packages/whatsapp/node_modules/baileys/lib/index.js");
  require = createRequire(file);
  baileys = await import(file);
}

/** @type {(tag: string, attrs?: Stanza["attrs"], content?: Stanza["content"]) => Stanza} */
export const node = (tag, attrs = {}, content) => ({ tag, attrs, content });
/** @type {(parent: Stanza | undefined, tag: string) => Stanza | undefined} */
export const child = (parent, tag) => baileys.getBinaryNodeChild(parent, tag);
/** @type {(parent: Stanza | undefined, tag: string) => Stanza[]} */
export const children = (parent, tag) => baileys.getBinaryNodeChildren(parent, tag);
/** @type {(type: object, fields: object) => Buffer} */
export const encoded = (type, fields) => Buffer.from(type.encode(fields).finish());
/** @type {(ageS?: number) => string} Returns seconds since 1970. */
export const timestamp = (ageS = 0) => String(Math.floor(Date.now() / 1000) - ageS);

/** @type {(number: string) => string} */
export const phoneJid = (number) => `${number}${SERVER}`;
/** @type {(number: string) => string} Returns the address that hides a phone number. */
export const lidJid = (number) => `${LID_PREFIX}${number}@lid`;
/** @type {(jid: string) => string} */
export const numberOf = (jid) =>
  baileys.jidDecode(jid).user.slice(jid.endsWith("@lid") ? LID_PREFIX.length : 0);
