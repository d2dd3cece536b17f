// Erases the conversations whose last message is older than the bot's `forget_after`.
//
// OpenClaw's own `pruneAfter` only hides a session, and keeps its transcript.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { BOT } = require("./bot.cjs");
const { toResponse } = require("./refusal.cjs");

/** @typedef {<T>(change: () => Promise<T>) => Promise<T>} Queue */

const PAUSE_MS = 3_600_000;
const SLEEP_MAX_MS = 24 * 3_600_000;
const FIRST_RETRY_MS = 5000;
// A timer would otherwise inherit the context of the plugin, which ends at each reload.
const outsidePlugin = AsyncLocalStorage.snapshot();

let wakeMs = Infinity;

/** @type {() => number} Returns when the host must wake a sleeping gateway for the next pass. */
const nextWakeMs = () => Math.max(wakeMs, Date.now());

/** @type {(inOrder: Queue, failures: number) => Promise<void>} */
async function runPass(inOrder, failures) {
  const keptMs = BOT.forget_after_s * 1000;
  const runLater = (pauseMs, count) => setTimeout(runPass, pauseMs, inOrder, count).unref();
  wakeMs = Date.now();
  try {
    await require("./erasure.cjs").eraseOlder(Date.now() - keptMs, inOrder);
    wakeMs = Date.now() + SLEEP_MAX_MS;
    runLater(Math.min(PAUSE_MS, keptMs), 0);
  } catch (error) {
    console.error(`the bot will try again to forget old chats: ${toResponse(error).message}`);
    const pauseMs = Math.min(PAUSE_MS, FIRST_RETRY_MS * 2 ** failures);
    wakeMs = Date.now() + pauseMs;
    runLater(pauseMs, failures + 1);
  }
}

/** @type {(inOrder: Queue) => void} */
function start(inOrder) {
  if (wakeMs === Infinity) void outsidePlugin(runPass, inOrder, 0);
}

module.exports = { nextWakeMs, start };
