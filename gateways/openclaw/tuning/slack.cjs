// Lets Slack forget an event only after the next node would have it, too.
"use strict";
const { subscribe } = require("node:diagnostics_channel");
const fs = require("node:fs");
const { BOT } = require("./bot.cjs");
const { awaitCopy } = require("./helpers.cjs");

/** @typedef {{ ack: () => Promise<void>, body?: { type?: string } }} Event */

const STORED_PATH = "/slack";
const NO_LISTENER = [404, 405];
const CALL_LIMIT_MS = 30_000;

/**
 * Returns an event whose `ack` returns at once, and acknowledges after the copy. Slack repeats an
 * event whose copy takes more than 3 s.
 * @type {(event: Event) => Event}
 */
function withAckAfterCopy(event) {
  if (event.body?.type !== "event_callback") return event;
  const ack = async () => {
    awaitCopy()
      .then(() => event.ack())
      .catch((error) => console.error(`cannot acknowledge an event of Slack: ${error.message}`));
  };
  return { ...event, ack };
}

/**
 * Wraps the function that connects Bolt's receiver for socket mode to the plugin's spool. In HTTP
 * mode, the node holds the response.
 * @type {(connect: Function) => Function}
 */
const init = (connect) => function connectToSpool(app) {
  return connect.call(this, { processEvent: (event) => app.processEvent(withAckAfterCopy(event)) });
};

/** @type {(body: string) => boolean} */
function isEvent(body) {
  try {
    return JSON.parse(body).type === "event_callback";
  } catch {
    return false;
  }
}

/**
 * Bolt refuses a signature after 5 minutes, but an event may have waited in the cluster for longer.
 * The spool drops a repeated event. It does not know buttons and commands, so these still age.
 * @type {(verify: Function) => Function}
 */
const verifySlackRequest = (verify) => (request) => {
  const signedMs = request.headers["x-slack-request-timestamp"] * 1000;
  return verify(isEvent(request.body) ? { ...request, nowMilliseconds: signedMs } : request);
};

/**
 * Answers 503 while the plugin does not listen, as during a start or a reload, or is slow to store
 * an event. The cluster then queues the event, but takes a 404 for the bot's last word.
 * @returns {void}
 */
function askForRepeats() {
  subscribe("http.server.request.start", ({ request, response }) => {
    if (request.method !== "POST" || request.url.split("?")[0] !== STORED_PATH) return;
    const { writeHead } = response;
    response.writeHead = (status, ...rest) =>
      writeHead.call(response, NO_LISTENER.includes(status) ? 503 : status, ...rest);
  });
}

/**
 * The plugin limits only its reads, and the outbox cannot repeat a send that hangs.
 * @type {(call: Function) => Function}
 */
const apiCall = (call) => function callWithLimit(...words) {
  this.timeout ||= CALL_LIMIT_MS;
  return call.apply(this, words);
};

/** @returns {boolean} whether this is a bot with `app_secret` */
function hasStoredPath() {
  if (!BOT) return false;
  const { channels } = JSON.parse(fs.readFileSync(process.env.OPENCLAW_CONFIG_PATH, "utf8"));
  return channels?.slack?.mode === "http" && channels.slack.webhookPath === STORED_PATH;
}

module.exports = { apiCall, askForRepeats, hasStoredPath, init, verifySlackRequest };
