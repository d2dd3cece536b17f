// @ts-check
// Keeps the texts of a chat that the model does not get, such as the notice.
//
// Each chat has a file that is read on demand, because a bot can have thousands of chats.
"use strict";

const { hash } = require("node:crypto");
const fs = require("node:fs");

const { desk: DESK } = require("./rules.json");

/** @typedef {import("./transcript.cjs").Message} Message */

const FOLDER = `${process.env.HOME}/.openclaw/fleet/asides`;

/** @type {(key: string) => string} */
const fileOf = (key) => `${FOLDER}/${hash("sha1", key)}.json`;

/** @type {(key: string) => Message[]} */
function read(key) {
  try {
    return [...JSON.parse(fs.readFileSync(fileOf(key), "utf8"))];
  } catch {
    return [];
  }
}

/** @type {(key: string, ...added: Partial<Message>[]) => void} */
function add(key, ...added) {
  const timed = added.map((it) => ({ at_ms: Date.now(), tool_calls: [], ...it }));
  // The first aside may be the notice, which a guest must get only once.
  const [first, ...rest] = [...read(key), ...timed];
  try {
    fs.mkdirSync(FOLDER, { recursive: true, mode: 0o700 });
    const text = JSON.stringify([first, ...rest.slice(-DESK.asides_max)]);
    fs.writeFileSync(`${fileOf(key)}.new`, text, { flush: true });
    fs.renameSync(`${fileOf(key)}.new`, fileOf(key));
  } catch (error) {
    console.error(`the owner will not see a text of ${key}: ${error.message}`);
  }
}

/** @type {(key: string, messages: Message[]) => Message[]} */
function mergeInto(key, messages) {
  for (const aside of read(key)) {
    const position = messages.findLastIndex((it) => it.at_ms <= aside.at_ms) + 1;
    // A guest has written before the bot says anything.
    messages.splice(Math.max(1, position), 0, aside);
  }
  return messages;
}

/** @type {(key: string) => void} */
function erase(key) {
  for (const ending of ["", ".new"]) fs.rmSync(fileOf(key) + ending, { force: true });
}

module.exports = { add, erase, mergeInto, read };
