// Runs the changes of conversations inside the gateway, one at a time.
"use strict";
const { BOT } = require("./bot.cjs");
const { outbox } = require("./delivery.cjs");
const { endWait } = require("./desk.cjs");
const { eraseGuest, sessionsOf } = require("./erasure.cjs");
const { CHANGE_METHOD } = require("./gateway-client.cjs");
const { comparable } = require("./guest-ids.cjs");
const { handBack, resume, resumeDuties } = require("./hand-back.cjs");
const { Refusal, toResponse } = require("./refusal.cjs");
const retention = require("./retention.cjs");
const { blocks, obstacle } = require("./silence.cjs");
const { answer, endTurns, storeArrivals, takeOver, tellOwner } = require("./takeover.cjs");
const { idsOf } = require("./whatsapp-numbers.cjs");

const BLOCKS_MAX = 1000;
const QUEUED_MAX = 32;
// With these changes, the owner makes up for a damaged record while all messages wait.
const CHANGES_IN_A_HOLD = ["block", "take_over"];

/** @type {Promise<unknown>} */
let last = Promise.resolve();
let queued = 0;

/** @type {<T>(change: () => Promise<T>) => Promise<T>} */
async function inOrder(change) {
  if (queued >= QUEUED_MAX) throw new Refusal("not_now", `${QUEUED_MAX} changes wait already`);
  queued += 1;
  const result = last.then(change).finally(() => (queued -= 1));
  last = result.catch(() => {});
  return result;
}

/** @type {(request: { guest: string }) => Promise<void>} */
async function block({ guest }) {
  const id = comparable(guest);
  if (!blocks().all.has(id) && blocks().all.size >= BLOCKS_MAX) {
    throw new Refusal("refused", `${BLOCKS_MAX} guests are blocked; unblock one first`);
  }
  blocks().putOrThrow({ id, atMs: Date.now(), guest });
  for (const { key } of sessionsOf(guest)) {
    await endTurns(key);
    await storeArrivals(key);
    outbox().drop(key);
    endWait(key);
  }
}

/** @type {Record<string, (request: any) => Promise<object | void>>} */
const CHANGES = {
  answer,
  block,
  erase: eraseGuest,
  hand_back: handBack,
  resume,
  say: answer,
  take_over: takeOver,
  tell_owner: tellOwner,
  unblock: async ({ guest }) => idsOf(guest).forEach((id) => blocks().deleteOrThrow(id)),
};

/** @type {(request: { op: string }) => Promise<object>} */
async function change(request) {
  if (!Object.hasOwn(CHANGES, request.op)) {
    throw new Refusal("unsupported", `the tuning does not know the request ${request.op}`);
  }
  if (obstacle() && !CHANGES_IN_A_HOLD.includes(request.op)) {
    throw new Refusal("not_now", `it waits until ~/${obstacle()} is repaired or deleted`);
  }
  return (await inOrder(() => CHANGES[request.op](request))) ?? {};
}

/** @type {(api: any) => void} */
function register(api) {
  api.registerGatewayMethod(CHANGE_METHOD, async ({ params, respond }) => {
    respond(true, await change(params).catch(toResponse));
  }, { scope: "operator.admin" });
  api.on("gateway_start", resumeDuties);
  if (BOT.forget_after_s) api.on("gateway_start", () => retention.start(inOrder));
}

module.exports = { inOrder, register };
