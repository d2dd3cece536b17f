// Remembers the last texts of the model, and finds its lines in a reply.
//
// OpenClaw marks only some of its own texts, and appends others to the model's answer. So a reply
// is compared with what the model wrote, which needs no list of OpenClaw's phrases. The texts are
// in the HOME, because the next process may have to send the reply.
"use strict";
const { Records, nextTimeMs } = require("./records.cjs");

const TEXTS_MAX = 8;
const SESSIONS_MAX = 1000;
const KEPT_MS = 3_600_000;
const WORDS = /[\p{L}\p{N}]+/gu;

/**
 * Returns whether a text has the words of a line in their order. OpenClaw cuts tags out of lines.
 * @type {(text: string, line: string) => boolean}
 */
function hasLine(text, line) {
  let end = 0;
  return (line.match(WORDS) ?? line.split(/\s+/)).every((word) => {
    const start = text.indexOf(word, end);
    end = start + word.length;
    return start >= 0;
  });
}

class ModelTexts {
  /** @type {Records<{ id: string, atMs: number, texts: string[] }>} */
  #sessions = new Records("model-texts");

  /** @type {(session: string, text: string) => void} */
  add(session, text) {
    const texts = this.#sessions.all.get(session)?.texts ?? [];
    if (!text.trim() || texts.at(-1)?.includes(text)) return;
    // A young process may still owe the replies of its predecessor, however old they are.
    this.#sessions.trim(performance.now() > KEPT_MS ? Date.now() - KEPT_MS : 0, SESSIONS_MAX);
    this.#sessions.all.delete(session);
    const kept = [...texts, text].slice(-TEXTS_MAX);
    this.#sessions.put({ id: session, atMs: nextTimeMs(), texts: kept });
  }

  /**
   * Returns the lines of a reply that the model wrote in a session.
   * @type {(session: string, reply: string) => string}
   */
  linesIn(session, reply) {
    const texts = this.#sessions.all.get(session)?.texts ?? [];
    const lines = reply.split("\n").filter((line) => texts.some((text) => hasLine(text, line)));
    const kept = lines.join("\n").trimEnd();
    return kept.match(WORDS) || !reply.match(WORDS) ? kept : "";
  }

  /** @type {(text: string) => boolean} Returns whether one session has all of a text. */
  hasAnywhere(text) {
    return this.#sessions.all.keys().some((it) => this.linesIn(it, text) === text.trimEnd());
  }
}

module.exports = { ModelTexts };
