// The command of the table `history` in crates/kernel/definition/runtimes/openclaw.toml.
//
// Takes one request as JSON, and prints the response. This process answers reads by itself, so that
// the gateway may sleep. Changes go to `conversation-changes.cjs` inside the gateway.
"use strict";
const { json } = require("node:stream/consumers");
const { BOT } = require("./bot.cjs");
const reads = require("./conversation-reads.cjs");
const { CHANGE_METHOD, callGateway } = require("./gateway-client.cjs");
const { Refusal, toResponse } = require("./refusal.cjs");
const { SessionStore } = require("./session-store.cjs");

/** @type {(request: { op: string }) => object | Promise<object>} */
function respond(request) {
  if (Object.hasOwn(reads, request.op)) {
    return SessionStore.read((store) => reads[request.op](store, request));
  }
  if (BOT) return callGateway(CHANGE_METHOD, request);
  throw new Refusal("unsupported", "OpenClaw changes and erases conversations only as a bot; " +
    "give the agent the key `bot`");
}

json(process.stdin).then(respond).catch(toResponse).then((response) => {
  process.stdout.write(JSON.stringify(response), () => process.exit(0));
});
