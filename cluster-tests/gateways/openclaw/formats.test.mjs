// Sends random dates, sums, phone numbers and prices through OpenClaw's formatter of each channel.
//
// FLEET_SEED chooses other texts. GATEWAY_TUNING=imports shows what OpenClaw does by itself.
import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";

import { loadFunction } from "./modules.mjs";

const INSTALLATION = process.argv[2];
const DIST = `${INSTALLATION}/node_modules/openclaw/dist`;
const PIECES = JSON.parse(readFileSync(new URL("../formats.json", import.meta.url), "utf8"));
const SEED = Number(process.env.FLEET_SEED ?? 0);
const TEXTS = 300;
const ENTITIES = { "&lt;": "<", "&gt;": ">", "&quot;": '"', "&amp;": "&" };

process.env.GATEWAY_TUNING ??= "imports,signs";
const require = createRequire(`${INSTALLATION}/tuning/`);
require("./preload.cjs");
const signs = require("./signs.cjs");
let throws = 0;

/** @type {(limit: number) => number} */
const dice = (limit) => parseInt(hash("sha1", `${SEED} ${(throws += 1)}`).slice(0, 8), 16) % limit;
/** @type {<T>(items: T[]) => T} */
const choose = (items) => items[dice(items.length)];
/** @type {(kind: string) => string} */
const piece = (kind) => choose(PIECES[kind]).replaceAll("N", () => dice(choose([10, 32, 10_000])));

/** @returns {{text: string, pieces: string[]}} a model's Markdown, and what a guest must read of it */
function makeText() {
  const pieces = [];
  const text = `${choose(PIECES.blocks)}\n\n${choose(PIECES.blocks)}`.replace(/\b[SIP]\b/g, (slot) => {
    const isPlain = slot === "P" || dice(2) === 0;
    pieces.push(piece(slot === "S" ? "starts" : isPlain ? "plain" : "marked"));
    return (isPlain && slot === "I" ? choose(PIECES.styles) : "X").replace("X", () => pieces.at(-1));
  });
  return { text, pieces };
}

/** @type {(text: string) => string} */
const decode = (text) => text.replace(/&\w+;/g, (it) => ENTITIES[it] ?? it);
/** @type {(page: string) => string} A reader of HTML numbers the items of a list itself. */
const shown = (page) => decode(page
  .replace(/<ol(?: start="(\d+)")?>(.*?)<\/ol>/gs, (_, start = 1, items) =>
    items.split("<li>").slice(1).map((it, place) => `${Number(start) + place}. ${it}`).join(""))
  .replace(/<[^>]*>/g, ""));

/** @type {(plugin: string, prefix: string, name: string) => Promise<Function>} */
const ofPlugin = (plugin, prefix, name) => loadFunction(`${DIST}/extensions/${plugin}/dist/.setup/${prefix}-*`, name);
const withoutTags = await loadFunction(`${DIST}/sanitize-text-*.mjs`, "sanitizeForPlainText");
const forTelegram = await loadFunction(`${DIST}/text-chunk-limit-*.mjs`, "markdownToTelegramHtml");
const forWhatsApp = await ofPlugin("whatsapp", "targets-runtime", "markdownToWhatsApp");
const forSlack = await ofPlugin("slack", "session-status", "markdownToSlackMrkdwnChunks");
const forDiscord = await ofPlugin("discord", "send.outbound", "renderDiscordMarkdown");
const { micromark } = createRequire(`${DIST}/extensions/discord/`)("micromark");

/** @type {Record<string, (text: string) => string>} Returns what a guest reads, with each channel's usual tables. */
const CHANNELS = {
  telegram(text) {
    const call = { text: forTelegram(withoutTags(text, { style: "markdown" }), { tableMode: "code" }), parse_mode: "HTML" };
    signs.revealAngles(call);
    return shown(call.text);
  },
  whatsapp: (text) => forWhatsApp(withoutTags(text), "code"),
  slack: (text) => decode(forSlack(text, 4000, { tableMode: "code" }).join("").replace(/<[^<>|]*\|([^<>]*)>/g, "$1")),
  // Discord's apps read Markdown, but none inside an address. A parser of CommonMark stands in for them.
  discord(text) {
    const sent = forDiscord(signs.escapeMessage({ content: text }, { channelId: "discord" }).content, "code");
    return shown(micromark(sent.replace(/https:\S+/g, (it) => it.replaceAll("_", "\\_"))));
  },
};

for (const [channel, format] of Object.entries(CHANNELS)) {
  /** @type {(text: string) => string} */
  const answer = (text) => {
    const payload = { text };
    signs.keepAngles(channel, payload);
    return format(payload.text);
  };

  test(`${channel} changes no digit, sign or word of the model, with FLEET_SEED=${SEED}`, () => {
    for (let count = 0; count < TEXTS; count += 1) {
      const { text, pieces } = makeText();
      const seen = answer(text);
      assert.match(seen.replace(/\s+/g, " "), new RegExp(pieces.map(RegExp.escape).join(".*")), JSON.stringify({ text, seen }));
    }
    assert.match(answer("| Tea | Price |\n|---|---|\n| Green | 4 €* |\n\n* incl. VAT"), /4 €\*.*\* incl\. VAT/s);
    assert.doesNotMatch(answer("### Teas\n1. **Green** costs **2*3 €**, [see](https://shop.test)"), /\*\*|#|\[/);
  });

  test(`${channel} shows a person's text as typed, with FLEET_SEED=${SEED}`, () => {
    for (let count = 0; count < TEXTS; count += 1) {
      const text = `${makeText().text} ${piece("typed")} ${piece("typed")} end`;
      const seen = answer(signs.asTyped(channel, text));
      assert.equal(seen.replace(/\s+/g, " "), text.replace(/\s+/g, " "), JSON.stringify({ text, seen }));
    }
  });
}
