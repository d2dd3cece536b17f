// Decides whether a failed send is worth another attempt, and when.
"use strict";

/**
 * @typedef {object} Failure
 * @property {boolean} isFinal
 * @property {string} detail for `status`, so without any text of the chat
 * @property {number} waitMs time that the service has asked for
 */

const CAUSES_MAX = 32;
const FIRST_PAUSE_MS = 2000;
const USUAL_PAUSE_MAX_MS = 30_000;
const PAUSE_MAX_MS = 15 * 60_000;
// A 401 passes when the owner sets a new token.
const PASSING_STATUSES = [401, 408, 409, 421, 425, 428, 429];
const SLACK_REFUSALS = ["channel_not_found", "is_archived", "not_in_channel", "restricted_action"];

/** @type {(error: unknown) => any[]} */
function causesOf(error) {
  const causes = new Set([Object(error)]);
  for (const { cause, error: inner, original } of causes) {
    if (causes.size > CAUSES_MAX) break;
    for (const it of [cause, inner, original]) if (it instanceof Object) causes.add(it);
  }
  return [...causes];
}

/** @type {(error: unknown) => Failure} */
function classify(error) {
  const causes = causesOf(error);
  // Each service's library has its own name for the status.
  const status = causes.flatMap((it) => [it.error_code, it.httpStatus, it.statusCode, it.status])
    .find((it) => Number.isInteger(it) && it >= 400 && it < 600);
  const isHopeless = causes.some((it) =>
    it.retryable === false || it.code === "ENOENT" || it.name === "LocalMediaAccessError" ||
    SLACK_REFUSALS.includes(it.data?.error));
  const code = causes.findLast((it) => /^(E[A-Z_]+|UND_\w+)$/.test(it.code))?.code;
  const waitS = causes.map((it) => it.parameters?.retry_after ?? it.retryAfter).find(Boolean);
  return {
    isFinal: status ? status < 500 && !PASSING_STATUSES.includes(status) : isHopeless,
    detail: status ? `status ${status}` : code ?? "no confirmation from the service",
    waitMs: Number(waitS) * 1000 || 0,
  };
}

/**
 * Doubles the pause up to 30 s. From an age of 10 minutes on, the pause is a twentieth of the age.
 * @type {(failures: number, ageMs: number, waitMs: number) => number}
 */
function pauseMs(failures, ageMs, waitMs) {
  const doubledMs = FIRST_PAUSE_MS * 2 ** (failures - 1);
  const ownMs = Math.min(doubledMs, Math.max(USUAL_PAUSE_MAX_MS, ageMs / 20));
  return Math.min(Math.max(ownMs, waitMs), PAUSE_MAX_MS);
}

module.exports = { classify, pauseMs };
