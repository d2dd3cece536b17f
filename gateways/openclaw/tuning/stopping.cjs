// Delays SIGTERM until each message that has left the spool has begun its run.
//
// A stopping gateway finishes its runs, but asks all customers behind them to write again. During
// the delay, new messages stay in the spool for the next process.
//
// A stopping gateway whose route reaches no provider ends at once. Its node may be sick, and the
// runs would end there with an apology, while the next node can resume them.
"use strict";
const { subscribe } = require("node:diagnostics_channel");
const { hasQueuedTurns } = require("./unanswered.cjs");

const POLL_MS = 250;
// A follow-up is briefly neither in the spool nor in a run.
const QUIET_POLLS = 12;
// The host kills a gateway after 330 s.
const DELAY_MAX_MS = 300_000;
// The node answers with these statuses if it gets no answer from a provider.
const NO_PROVIDER = [502, 504];

let hasSignal = false;

/** @type {() => boolean} */
const isStopping = () => hasSignal;

/** @returns {boolean} */
function mustWait() {
  try {
    return hasQueuedTurns();
  } catch (error) {
    console.error(`the gateway stops without looking for queued turns: ${error.message}`);
    return false;
  }
}

/** @param {() => void} stop */
function stopWhenQuiet(stop) {
  const endMs = Date.now() + DELAY_MAX_MS;
  let quietPolls = 0;
  const timer = setInterval(() => {
    quietPolls = mustWait() ? 0 : quietPolls + 1;
    // After an abrupt end, the next process resumes all turns.
    if (Date.now() > endMs) process.exit(0);
    if (quietPolls < QUIET_POLLS) return;
    clearInterval(timer);
    stop();
  }, POLL_MS);
}

/** @type {(event: { request: any, response: { statusCode: number } }) => void} */
function noteResponse({ request: { origin, path }, response }) {
  const route = process.env.FLEET_MODEL_URL;
  if (!hasSignal || !route || !NO_PROVIDER.includes(response.statusCode)) return;
  if (!`${new URL(origin).origin}${path}`.startsWith(route)) return;
  console.error("the gateway leaves its turns to the next process, because no provider answers");
  process.exit(0);
}

/** @returns {void} */
function delaySigterm() {
  subscribe("undici:request:headers", noteResponse);
  const { emit } = process;
  process.emit = (event, ...rest) => {
    const pass = () => emit.call(process, event, ...rest);
    if (event !== "SIGTERM") return pass();
    hasSignal = true;
    if (!mustWait()) return pass();
    console.error("the gateway stops as soon as its queued turns have begun");
    stopWhenQuiet(pass);
    return true;
  };
}

module.exports = { delaySigterm, isStopping };
