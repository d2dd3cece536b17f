// Keeps a formatter from taking the signs of dates, sums, phone numbers and prices for Markdown.
//
// `hide` replaces each such sign by a character that no parser knows, and `reveal` puts the sign
// back behind the parser. gateways/nanobot/tuning/fleet_signs.py has the same rules.
"use strict";

const SIGNS = "*_~^<>+-.)#|[`\\&=: \t";
// Unicode reserves these characters for such a use. The first stands for a piece of code.
const GAP = "\ufdd0";
const STAND_INS = [...SIGNS].map((_, place) => String.fromCharCode(0xfdd1 + place)).join("");
// Telegram's plugin takes `<b>` for a tag even behind the parser, so only grammY gets this `<`.
const LATE_ANGLE = "\ufdef";
// A parser encodes the characters in a link's address.
const STAND_IN = new RegExp(`[${STAND_INS}]|%EF%B7%[9A][0-9A-F]`, "g");

const KEPT = /(^ *```[^`\n]*\n.*?^ *```|^~~~\w*\n.*?^~~~|`[^`\n]+`|\\\S)/ms;
// The marks of lists and quotes with which a line begins.
const LEAD = /^(?:[ \t]*(?:>|(?:[-*+]|\d{1,9}[.)])(?=\s|$)))*/;
const AMOUNT = /^\s*[*_~(]*[-+]?[\d€$£¥₹=]/;
const STARRED = /\*\*|(?<!\S)\*[^\s*][^*\n]*\*/g;
const FOOTNOTE = /\S\*(?![a-zA-Z\d(#])/;
const LOOSE_UNDERSCORE = /(?<![a-zA-Z\d])_|_(?![a-zA-Z\d])/.source;
// These brackets look like a link without having an address.
const NO_LINK = /\[(?=[^[\]]{0,500}\](?:\((?![^\s)]{0,500}[a-z][:./])|:(?! *https?:)))/.source;
const INLINE = new RegExp(`[*~^]|^#(?= +\\d)|${LOOSE_UNDERSCORE}|${NO_LINK}`, "g");
// OpenClaw takes a line with `MEDIA:` for the name of a file.
const TYPED = new RegExp(
  `[*~^<|[\`\\\\]|${LOOSE_UNDERSCORE}|&(?=#?\\w+;)|^[ \\t]*[-=#]|^[ \\t]+|(?<=MEDIA):`, "gi");
const BEFORE_EMPHASIS = `\\s(["'“„«|/:–—*_~\\-\\u2e80-\\ud7ff\\uff00-\\uffef${STAND_INS}`;
// OpenClaw deletes each word in angle brackets, and converts only these tags.
const TAGS = "a|b|blockquote|br|code|del|details|div|em|h[1-6]|i|ins|li|ol|p|pre|s|span|strike|" +
  "strong|summary|tg-[a-z]+|u|ul";
const NO_TAG = new RegExp(`<(?!(?:${TAGS})(?:/?>| /| [a-z-]+=| expandable))(?=[a-z][\\w.-]*[\\s/>])`, "gi");

// The plugins of these channels format with OpenClaw's parser.
const PARSED_CHANNELS = ["slack", "telegram", "whatsapp"];
// Discord reads Markdown itself, and the plugin for Matrix has a parser of its own.
const ESCAPED_CHANNELS = ["discord", "matrix"];

/** @type {(text: string) => string} */
const hidden = (text) => text.replace(/./gs, (it) => STAND_INS[SIGNS.indexOf(it)] ?? it);

/**
 * Finds a hidden mark on both sides of some words. One star before a digit is no emphasis.
 * @type {(mark: string) => [string, RegExp]}
 */
function pairOf(mark) {
  const own = hidden(mark[0]);
  const first = mark === "*" ? `\\s${own}\\d` : `\\s${own}`;
  // An address can have underscores around a part of its path.
  const before = mark === "_" ? `${own}/:-` : own;
  const opening = `(?<![^${BEFORE_EMPHASIS}])(?<![${before}])${hidden(mark)}(?![${first}])`;
  const closing = `(?<![\\s${own}])${hidden(mark)}(?![a-zA-Z\\d(#${own}])`;
  return [mark, new RegExp(`${opening}(.{1,500}?)${closing}`, "g")];
}

const PAIRS = ["***", "**", "~~", "*", "_"].map(pairOf);

/** @type {(line: string) => string} A table loses its styles, and a struck price must not look valid. */
const hideInLine = (line) => PAIRS.filter(([mark]) => mark !== "~~" || !line.includes("|"))
  .reduce((text, [mark, pair]) => text.replace(pair, `${mark}$1${mark}`), line.replace(INLINE, hidden));

/** @type {(text: string) => [string, string][]} Returns the lead and the rest of each line. */
const splitLines = (text) => text.split("\n").map((line) => {
  const [lead] = LEAD.exec(line);
  return [lead, line.slice(lead.length)];
});

/** @type {(line: [string, string]) => boolean} */
const isSign = ([lead, rest]) =>
  lead.includes("+") || (/[-*>]$/.test(lead) && AMOUNT.test(rest)) || (lead + rest).trim() === "-";

/**
 * Markdown keeps only a list's first number, and draws one bullet for `+`, `-` and `*`.
 * @type {(lines: [string, string][]) => boolean}
 */
function hasPlainLists(lines) {
  const numbers = lines.map(([lead]) => lead).filter((lead) => /\d/.test(lead));
  const countsUp = numbers.every((lead, place) => lead === `${parseInt(numbers[0], 10) + place}.`);
  // After "4 €*", the star of "* incl. VAT" is no bullet.
  const hasFootnote = lines.some(([lead]) => lead.includes("*")) &&
    lines.some(([, rest]) => FOOTNOTE.test(rest.replace(STARRED, "")));
  return countsUp && !hasFootnote && !lines.some(isSign);
}

/** @type {(table: string) => string} A table drops the cells beyond its headings. */
function hideIfRagged(table) {
  const widthOf = (row) => row.trim().replace(/^\||\|$/g, "").split("|").length;
  const isEven = new Set(table.split("\n").map(widthOf)).size === 1;
  return isEven ? table : table.replaceAll("|", hidden("|"));
}

/** @type {(text: string, change: (prose: string) => string) => string} */
function outsideCode(text, change) {
  const pieces = text.replaceAll(GAP, "").split(KEPT);
  const kept = pieces.filter((_, place) => place % 2 === 1);
  const prose = pieces.filter((_, place) => place % 2 === 0).join(GAP);
  return change(prose).replaceAll(GAP, () => kept.shift());
}

/** @type {(text: string) => string} Hides the signs in a model's text that are not surely Markdown. */
const hide = (text) => outsideCode(text, (prose) => {
  const lines = splitLines(prose);
  const asLead = hasPlainLists(lines) ? String : hidden;
  return lines.map(([lead, rest]) => asLead(lead) + hideInLine(rest)).join("\n")
    .replace(/^(?=.*\|).*(?:\n(?=.*\|).*)+/gm, hideIfRagged);
});

/** @type {(text: string) => string} */
const hideAll = (text) =>
  splitLines(text).map(([lead, rest]) => (hidden(lead) + rest).replace(TYPED, hidden)).join("\n");

/** @type {(text: string, escape?: (sign: string) => string) => string} */
const reveal = (text, escape = String) => text.replace(STAND_IN, (found) => {
  const sign = SIGNS[STAND_INS.indexOf(decodeURI(found))];
  return sign ? escape(sign) : found;
});

/**
 * Reveals the signs as Markdown, and leaves addresses alone. Plain spaces could begin a block of code.
 * @type {(text: string) => string}
 */
const withBackslashes = (text) => reveal(text.replace(/https?:\/\/\S+/g, (it) => reveal(it)),
  (sign) => (sign.trim() ? `\\${sign}` : "\xa0"));

/** @type {(token: any) => void} */
function revealToken(token) {
  token.content = reveal(token.content);
  for (const attribute of token.attrs ?? []) {
    if (typeof attribute[1] === "string") attribute[1] = reveal(attribute[1]);
  }
  token.children?.forEach(revealToken);
}

/** @type {(create: Function) => Function} Wraps the maker of OpenClaw's parsers, which keeps them. */
const createMarkdownIt = (create) => (options) => {
  const parser = create(options);
  parser.parse = (source, ...rest) => {
    // A person's text has hidden signs already.
    const text = source.search(STAND_IN) >= 0 ? source : hide(source);
    const tokens = Object.getPrototypeOf(parser).parse.call(parser, text, ...rest);
    tokens.forEach(revealToken);
    return tokens;
  };
  return parser;
};

/** @type {() => boolean} */
const isApplied = () => Boolean(globalThis[Symbol.for("gateway-tuning")]?.applied.includes("signs"));

/** @type {(channel: string, text: string) => string} Makes a person's text arrive as it was typed. */
function asTyped(channel, text) {
  if (ESCAPED_CHANNELS.includes(channel)) return withBackslashes(hideAll(text));
  if (!PARSED_CHANNELS.includes(channel) || !isApplied()) return text;
  return hideAll(channel === "telegram" ? text.replaceAll("<", LATE_ANGLE) : text);
}

/** @type {(call: { text?: unknown, parse_mode?: string }) => void} Takes a call of Telegram. */
function revealAngles(call) {
  if (typeof call.text !== "string") return;
  call.text = call.text.replaceAll(LATE_ANGLE, call.parse_mode ? "&lt;" : "<");
}

/** @type {(channel: string, payload: { text?: string }) => void} Runs before OpenClaw's filters. */
function keepAngles(channel, payload) {
  if (!["telegram", "whatsapp"].includes(channel) || !payload.text?.includes("<")) return;
  payload.text = outsideCode(payload.text, (prose) => prose.replace(NO_TAG, "&lt;"));
}

/** @type {(event: { content: string }, context: { channelId: string }) => object | undefined} */
function escapeMessage({ content }, { channelId }) {
  if (!ESCAPED_CHANNELS.includes(channelId) || !content) return undefined;
  return { content: withBackslashes(hide(content)) };
}

module.exports = { asTyped, createMarkdownIt, escapeMessage, keepAngles, revealAngles };
