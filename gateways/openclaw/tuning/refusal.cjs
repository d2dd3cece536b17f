// The error of a request about conversations.
"use strict";

/**
 * @typedef {"not_found" | "not_taken_over" | "bad_cursor" | "unsupported" | "not_now" | "refused"}
 *   Kind
 */

const SQLITE_BUSY = 5;
const SQLITE_PROTOCOL = 15;

class Refusal extends Error {
  /**
   * @param {Kind} kind
   * @param {string} message
   */
  constructor(kind, message) {
    super(message);
    this.kind = kind;
  }
}

/** @type {(error: any) => boolean} Extended codes of SQLite have the plain code in one byte. */
const isPassing = (error) =>
  error.kind === "not_now" || [SQLITE_BUSY, SQLITE_PROTOCOL].includes(error.errcode & 0xff);

/** @type {(error: any) => { error: Kind, message: string }} */
function toResponse(error) {
  // The message of a syntax error would quote a guest's text.
  const message = error instanceof SyntaxError ? "a record is no valid JSON" : error.message;
  if (error instanceof Refusal) return { error: error.kind, message };
  return { error: isPassing(error) ? "not_now" : "refused", message };
}

module.exports = { Refusal, isPassing, toResponse };
