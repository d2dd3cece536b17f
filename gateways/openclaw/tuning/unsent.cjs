// Knows which of the owner's answers no service has accepted. Only a success removes a record, so
// every way to lose an answer leaves a mark. A record has no text and names no guest.
"use strict";
const { Records, nextTimeMs } = require("./records.cjs");

const UNSENT_MAX = 2000;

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

module.exports = { noteSent, noteUnsent, undelivered };
