// Functions that the edited modules of OpenClaw call. `parts.cjs` has the edits.
"use strict";
// This file loads before OpenClaw, which may later redirect `request` to the owner's proxy.
const { Agent, request } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");

const { FLEET_URL, FLEET_KEY, PORT_BASE, PORT_COUNT } = process.env;
const COPY_RETRY_MS = 250;

/**
 * Asks the node to copy the HOME, and returns whether the node's answer is final.
 * @param {AbortSignal | undefined} signal
 * @returns {Promise<boolean>}
 */
function requestCopy(signal) {
  const headers = { authorization: `Bearer ${FLEET_KEY}` };
  const options = { method: "POST", headers, agent: new Agent(), signal };
  return new Promise((resolve) => {
    const call = request(`${FLEET_URL}/home/sync`, options, (response) => {
      response.resume();
      resolve(response.statusCode === 200);
    });
    call.on("error", () => resolve(false)).end();
  });
}

/**
 * Waits until the node allows an acknowledgement, or `signal` aborts.
 *
 * A call has no timeout, because a node holds it until a keeper has the HOME.
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
async function awaitCopy(signal) {
  if (!FLEET_URL) return;
  while (!signal?.aborted && !(await requestCopy(signal))) {
    await sleep(COPY_RETRY_MS, undefined, { signal }).catch(() => {});
  }
}

/**
 * Imports a module of the interface that OpenClaw offers to plugins.
 * @param {string} name
 * @returns {Promise<any>}
 */
function importSdk(name) {
  return import(`../node_modules/openclaw/dist/plugin-sdk/${name}.js`);
}

/**
 * Works like `setTimeout`, but a freeze of any length counts as one step.
 * @param {() => void} callback
 * @param {number} limitMs
 * @returns {NodeJS.Timeout}
 */
function setTimeoutOfRunningTime(callback, limitMs) {
  const stepMs = Math.min(limitMs, 1000);
  let leftMs = limitMs;
  const timer = setInterval(() => {
    leftMs -= stepMs;
    if (leftMs > 0) return;
    clearInterval(timer);
    callback();
  }, stepMs);
  return timer;
}

/**
 * Returns a configuration with placeholders for the agent's ports and for the node's entry.
 * @param {object} config
 * @returns {object}
 */
function withoutNodeValues(config) {
  return JSON.parse(JSON.stringify(config), (key, value) => {
    if (typeof value === "string") return value.replace(`${FLEET_URL}/`, "{entry}/");
    if (typeof value !== "number" || !/port$/i.test(key)) return value;
    const offset = value - Number(PORT_BASE);
    return offset >= 0 && offset < Number(PORT_COUNT) ? `{port ${offset}}` : value;
  });
}

module.exports = {
  ...require("./route.cjs"),
  awaitCopy, importSdk, setTimeoutOfRunningTime, withoutNodeValues,
};
