// @ts-check
// Gives a message one turn although the spool makes two attempts at it.
//
// After a new connection, the spool takes back a message whose turn has not begun, and dispatches
// it again. OpenClaw would skip the second attempt as a duplicate, and then end the first, because
// that attempt no longer owns the message. Nobody would answer.
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");

/**
 * @typedef {{ onAdopted: () => Promise<void> | void }} Lifecycle the spool's side of an attempt
 * @typedef {{ abortSignal?: AbortSignal, turnAdoptionLifecycle?: Lifecycle }} ReplyOptions
 */

// OpenClaw announces the end of an attempt to nobody.
const POLL_MS = 200;

/**
 * Claims a message once no other attempt has it, so that the spool keeps it until then. A message
 * that has had its turn stays a duplicate.
 * @type {(claim: Function, options: ReplyOptions | undefined, ...call: unknown[]) => Promise<object>}
 */
async function claimAfterFirstAttempt(claim, { abortSignal, turnAdoptionLifecycle } = {}, ...call) {
  for (;;) {
    const result = claim(...call);
    if (result.status !== "inflight" || !turnAdoptionLifecycle || abortSignal?.aborted) return result;
    await sleep(POLL_MS);
  }
}

/**
 * Tells the spool that the session has stored a message. The turn goes on even if the spool has
 * taken the message back, because the session refuses each later attempt.
 * @type {(lifecycle: Lifecycle | undefined) => Promise<void>}
 */
async function adopt(lifecycle) {
  try {
    await lifecycle?.onAdopted();
  } catch (error) {
    if (error.name !== "IngressAdoptionLostError" || error.code !== "reclaimed") throw error;
  }
}

module.exports = { adopt, claimAfterFirstAttempt };
