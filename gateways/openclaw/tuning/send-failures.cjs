// Decides whether a failed send is worth another attempt, and when.
"use strict";
const { outbox: LIMITS } = require("./rules.json");

/**
 * @typedef {object} Failure
 * @property {boolean} isFinal
 * @property {string} detail for `status`, so without any text of the chat
 * @property {number} waitMs time that the service has asked for
 */

const CAUSES_MAX = 32;
const FIRST_PAUSE_MS = LIMITS.first_pause_s * 1000;
const USUAL_PAUSE_MAX_MS = LIMITS.usual_pause_max_s * 1000;
const PAUSE_MAX_MS = LIMITS.pause_max_s * 1000;
// A 401 passes when the owner sets a new token.
const PASSING_STATUSES = LIMITS.passing_statuses;
const SLACK_REFUSALS = LIMITS.slack_refusals;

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
 * Doubles the pause up to the usual limit, and later up to a twentieth of the age.
 * @type {(failures: number, ageMs: number, waitMs: number) => number}
 */
function pauseMs(failures, ageMs, waitMs) {
  const doubledMs = FIRST_PAUSE_MS * 2 ** (failures - 1);
  const ownMs = Math.min(doubledMs, Math.max(USUAL_PAUSE_MAX_MS, ageMs / 20));
  return Math.min(Math.max(ownMs, waitMs), PAUSE_MAX_MS);
}

module.exports = { classify, pauseMs };
