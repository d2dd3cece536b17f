// Knows which answers no service has accepted. A record has no text and names no guest.
//
// Only a success removes the record of an owner's answer or of a note, so every loss leaves a mark.
// An answer of the bot has no id in the transcript, so its words and its time identify it.
"use strict";
const { hash, randomUUID } = require("node:crypto");
const { Records, nextTimeMs } = require("./records.cjs");

const UNSENT_MAX = 2000;
const NEAR_MS = 600_000;

/** @type {() => Records<{ id: string, atMs: number }>} */
const unsent = () => Records.of("unsent");

/** @type {(id: string) => void} */
function noteUnsent(id) {
  unsent().putOrThrow({ id, atMs: nextTimeMs() });
  unsent().trim(0, UNSENT_MAX);
}

/** @type {(id: string) => void} */
const noteSent = (id) => unsent().delete(id);

/** @type {(id: string) => "" | "waiting" | "failed"} */
function undelivered(id) {
  // The outbox comes first, so that an answer that leaves meanwhile does not look failed.
  const waits = Records.of("outbox").all.has(id);
  if (!unsent().all.has(id)) return "";
  return waits ? "waiting" : "failed";
}

/** @type {() => Records<{ id: string, atMs: number, digest: string }>} */
const refused = () => Records.of("refused");
/** @type {(key: string, text: string) => string} */
const digestOf = (key, text) => hash("sha1", `${key} ${text.replace(/\s/g, "")}`);

/** @type {(key: string | undefined, text: string, atMs: number) => void} */
function noteRefused(key, text, atMs) {
  if (!key) return;
  refused().put({ id: randomUUID(), atMs, digest: digestOf(key, text) });
  refused().trim(0, UNSENT_MAX);
}

/** @type {<T extends import("./transcript.cjs").Message[]>(key: string, messages: T) => T} */
function markRefused(key, messages) {
  const own = messages.filter((it) => it.author === "bot" && refused().all.size > 0);
  const byDigest = Map.groupBy(own, (it) => digestOf(key, it.text));
  for (const { digest, atMs } of refused().all.values()) {
    const gapMs = (it) => Math.abs(it.at_ms - atMs);
    const [nearest] = (byDigest.get(digest) ?? []).sort((a, b) => gapMs(a) - gapMs(b));
    if (nearest && gapMs(nearest) < NEAR_MS) nearest.undelivered = "failed";
  }
  return messages;
}

module.exports = { markRefused, noteRefused, noteSent, noteUnsent, undelivered };
