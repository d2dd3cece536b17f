// Repeats the erasures and blocks that an older HOME lacks. The node names them.
"use strict";
const { createHmac } = require("node:crypto");
const fs = require("node:fs");
const { outbox } = require("./delivery.cjs");
const { listPaired } = require("./erasure-rows.cjs");
const { eraseGuest, rewriteFiles, sessionsOf } = require("./erasure.cjs");
const { comparable } = require("./guest-ids.cjs");
const { toResponse } = require("./refusal.cjs");
const { SessionStore } = require("./session-store.cjs");
const { blocks } = require("./silence.cjs");
const { idsOf } = require("./whatsapp-numbers.cjs");

/**
 * Matches `hash_guest` in crates/kernel/control/src/auth/secrets.rs.
 * @type {(key: number[], guest: string) => string}
 */
const hashOf = (key, guest) => createHmac("sha256", Buffer.from(key))
  .update(guest.toLowerCase().replaceAll(":+", ":")).digest("hex").slice(0, 16);

/** @type {(file: string) => void} A file that a power cut brought back would be obeyed again. */
function removeForGood(file) {
  fs.rmSync(file);
  const folder = fs.openSync(process.env.HOME, "r");
  fs.fsyncSync(folder);
  fs.closeSync(folder);
}

/** @type {(file: string) => void} Does not wait, because the outbox would send meanwhile. */
function blockAgain(file) {
  try {
    // OpenClaw has no channel with opt-outs.
    for (const guest of JSON.parse(fs.readFileSync(file, "utf8")).blocks) {
      blocks().putOrThrow({ id: comparable(guest), atMs: Date.now(), guest });
      for (const { key } of sessionsOf(guest)) outbox().drop(key);
    }
    removeForGood(file);
  } catch (error) {
    // OpenClaw would only log the error, and answer the blocked guests.
    console.error(`the bot cannot block the guests of its older HOME: ${toResponse(error).message}`);
    process.exit(1);
  }
}

/** @type {(file: string) => Promise<void>} Must run before the channels and the first turn. */
async function eraseAgain(file) {
  try {
    const { key, guests } = JSON.parse(fs.readFileSync(file, "utf8"));
    const hashes = new Set(guests);
    const isDue = (guest) => idsOf(guest).some((it) => hashes.has(hashOf(key, it)));
    const sessions = SessionStore.read((store) => store.sessionsAndArchives())
      .filter((it) => isDue(it.guest));
    // The outbox sends as soon as this function waits.
    for (const session of sessions) outbox().drop(session.key);
    const due = new Set([...sessions.map((it) => it.guest), ...(await listPaired()).filter(isDue)]);
    for (const guest of due) await eraseGuest({ guest }, false);
    // Also without a guest, because a crash may have come after the last trace of one.
    await rewriteFiles();
    removeForGood(file);
  } catch (error) {
    // OpenClaw would only log the error, and use the erased conversations.
    console.error(`the bot cannot erase the guests of its older HOME: ${toResponse(error).message}`);
    process.exit(1);
  }
}

module.exports = { blockAgain, eraseAgain };
