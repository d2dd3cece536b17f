// Functions that the edited modules of OpenClaw call. `parts.cjs` has the edits.
"use strict";
// This file loads before OpenClaw, which may later redirect `request` to the owner's proxy.
const { Agent, request } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");

const { FLEET_URL, FLEET_KEY, PORT_BASE, PORT_COUNT } = process.env;
// With their pauses, these attempts outlast a daemon that is away for 30 s.
const COPY_ATTEMPTS = 120;
const COPY_RETRY_MS = 250;
// Slack expects an acknowledgement within 3 s.
const SLACK_WAIT_MS = 2000;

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
 * Waits until another node has the HOME, the node gives up or stays away, or `signal` aborts.
 *
 * A call has no timeout, because a node holds it while the leader prepares a fence.
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
async function awaitCopy(signal) {
  if (!FLEET_URL) return;
  for (let attempt = 0; attempt < COPY_ATTEMPTS; attempt += 1) {
    if (signal?.aborted || (await requestCopy(signal))) return;
    await sleep(COPY_RETRY_MS, undefined, { signal }).catch(() => {});
  }
  console.error("the node does not answer; the gateway acknowledges without a copy of the HOME");
}

/**
 * Waits for the copy for as long as Slack allows.
 * @returns {Promise<void>}
 */
async function awaitCopyForSlack() {
  const timeout = AbortSignal.timeout(SLACK_WAIT_MS);
  await awaitCopy(timeout);
  if (timeout.aborted) {
    console.error(`no copy of the HOME after ${SLACK_WAIT_MS} ms; acknowledging without one`);
  }
}

/**
 * Returns a Slack event whose `ack` returns at once, and acknowledges after the copy.
 * @param {{ ack: () => Promise<void> }} event
 * @returns {{ ack: () => Promise<void> }}
 */
function withAckAfterCopy(event) {
  const ack = async () => {
    awaitCopyForSlack()
      .then(() => event.ack())
      .catch((error) => console.error(`cannot acknowledge an event of Slack: ${error.message}`));
  };
  return { ...event, ack };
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
  awaitCopy, importSdk, setTimeoutOfRunningTime, withAckAfterCopy, withoutNodeValues,
};
