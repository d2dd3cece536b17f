// @ts-check
// Calls the tools that the node carries out for a bot.
"use strict";

const http = require("node:http");
const { json } = require("node:stream/consumers");

const { tools: TOOLS } = require("./rules.json");

/** @type {(method: string, params?: object) => Promise<any>} Returns nothing after a failure. */
function askNode(method, params) {
  const { FLEET_URL, FLEET_KEY } = process.env;
  const headers = { authorization: `Bearer ${FLEET_KEY}`, "content-type": "application/json" };
  const signal = AbortSignal.timeout(TOOLS.timeout_s * 1000);
  return new Promise((resolve, reject) => {
    http.request(`${FLEET_URL}/bot/mcp`, { method: "POST", headers, agent: false, signal }, resolve)
      .on("error", reject)
      .end(JSON.stringify({ jsonrpc: "2.0", id: 1, method, params }));
  }).then(json).then((reply) => Object(reply).result, () => undefined);
}

module.exports = { askNode };
