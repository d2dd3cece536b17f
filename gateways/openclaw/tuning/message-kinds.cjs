// @ts-check
// Puts each kind of message that OpenClaw would drop into words.
//
// `rules.json` lists only the kinds that need no words, so a new kind still reaches the model.
"use strict";
const { hash } = require("node:crypto");
const { notes, telegram, whatsapp } = require("./rules.json");

/** @typedef {Record<string, any>} Json */

const VISIBLE = new RegExp(notes.visible_keys, "i");
const TEXTS_MAX = 10_000;

/** @type {Map<string, string>} Hashes of texts, because Telegram reports a reaction as an edit. */
const knownTexts = new Map();

/** @type {(all: Json, isKept: (key: string) => unknown) => Json} */
const only = (all, isKept) => Object.fromEntries(Object.entries(all).filter(([it]) => isKept(it)));

/** @type {(key: string, value: unknown) => string[]} */
function visibleValues(key, value) {
  if (key === "contextInfo" || ArrayBuffer.isView(value)) return [];
  if (Array.isArray(value)) return value.flatMap((it) => visibleValues(key, it));
  // WhatsApp's library keeps a large number, such as a price, in an object.
  if (value instanceof Object && !("unsigned" in value)) {
    return Object.entries(value).flatMap((it) => visibleValues(...it));
  }
  return value !== "" && VISIBLE.test(key) ? [`${key}=${value}`] : [];
}

/** @type {(kinds: Json) => string} */
const describe = (kinds) => Object.entries(kinds).map(([kind, value]) => {
  const values = visibleValues(kind, value).join(", ").slice(0, notes.characters_max);
  return values ? `[${kind}: ${values.toWellFormed()}]` : `[${kind}${notes.unseen}]`;
}).join("\n") || `[message${notes.unseen}]`;

/** @type {(message: Json) => void} */
function noteText({ chat, message_id, caption = "", text = caption }) {
  knownTexts.set(`${chat.id} ${message_id}`, hash("sha1", text));
  if (knownTexts.size > TEXTS_MAX) knownTexts.delete(knownTexts.keys().next().value);
}

/** @type {(message: Json) => boolean} */
const isNewText = ({ chat, message_id, caption = "", text = caption }) =>
  text !== "" && knownTexts.get(`${chat.id} ${message_id}`) !== hash("sha1", text);

/** @type {(update: Json) => Json | undefined} Returns a readable message; none for a notice. */
function ofTelegram({ update_id, edited_message: edited, message = edited }) {
  const { caption = "", ...envelope } = only(message, (key) => key.match(telegram.envelope));
  const kinds = only(message, (key) => !key.match(telegram.envelope));
  delete envelope.media_group_id;
  if (edited) {
    // With the id of the original, the edit would count as a repeat.
    const message_id = telegram.first_id_of_edits + (update_id % telegram.first_id_of_edits);
    const text = `${notes.edit} ${kinds.text ?? caption}`;
    return isNewText(edited) ? { ...envelope, message_id, text, date: edited.edit_date } : undefined;
  }
  if (telegram.read_by_gateway.some((kind) => kinds[kind])) return message;
  if (Object.keys(kinds).some((kind) => kind.match(telegram.notices))) return undefined;
  return { ...envelope, text: `${describe(kinds)}\n${caption}`.trim() };
}

/** @type {(text: string, pointers: Json) => string} Adds what a message points at. */
function withNotes(text, pointers) {
  const stated = only(pointers, (key) => pointers[key] && !text.startsWith("/"));
  return Object.keys(stated).length > 0 ? `${text}\n${describe(stated)}`.trim() : text;
}

/** @type {(value?: Json) => Json} */
const pointersOf = ({ contextInfo, matchedText, title, description } = {}) => ({
  quote: contextInfo?.quotedMessage,
  advertisement: contextInfo?.externalAdReply,
  link: matchedText && (title || description) && { text: [title ?? "", description ?? ""] },
});

/** @type {(content: Json, kind: string) => Json} OpenClaw itself passes a quote on. */
function withPointers(content, kind) {
  const field = whatsapp.words_at[kind];
  const stated = content[kind][field] ?? "";
  const words = field ? withNotes(stated, { ...pointersOf(content[kind]), quote: null }) : stated;
  return words === stated ? content : { ...content, [kind]: { ...content[kind], [field]: words } };
}

/** @type {(content: Json) => Json | undefined} Returns a readable message; none for a notice. */
function ofWhatsApp(content) {
  const edited = content.protocolMessage?.editedMessage;
  if (edited) return { conversation: `${notes.edit} ${describe(edited)}` };
  const kinds = only(content, (key) => content[key] && !key.match(whatsapp.notices));
  for (const [kind, it] of Object.entries(kinds)) {
    const hasContent = typeof it === "string" || it.text || it.mediaKey?.length;
    if (whatsapp.read_by_gateway.includes(kind) && hasContent) return withPointers(content, kind);
    if (it.message instanceof Object) return ofWhatsApp(it.message);
  }
  const isNotice = Object.keys(kinds).length === 0 && Object.keys(content).length > 0;
  if (isNotice) return undefined;
  return { conversation: withNotes(describe(kinds), pointersOf(Object.values(kinds)[0])) };
}

module.exports = { describe, noteText, ofTelegram, ofWhatsApp };
