// Notes the name under which guests find the bot, for the owner's page.
"use strict";
const { Records } = require("./records.cjs");

/** @type {() => Records<{ id: string, atMs: number, name: string }>} The id is the channel. */
const accounts = () => Records.of("accounts");

/** @type {(start: Function) => Function} Wraps the method with which grammY learns the name. */
const init = (start) => async function initAndNote(...call) {
  await start.apply(this, call);
  const account = { id: "telegram", atMs: Date.now(), name: `@${this.botInfo.username}` };
  if (accounts().all.get(account.id)?.name !== account.name) accounts().put(account);
};

/** @type {() => Record<string, string>} */
const accountNames = () =>
  Object.fromEntries(accounts().all.values().map((it) => [it.id, it.name]));

module.exports = { accountNames, init };
