// Adds the state of delivery to the gateway's responses to the host, as they enter the library
// `ws`. The host's requests are in crates/kernel/definition/runtimes/openclaw.toml.
"use strict";
const { hash } = require("node:crypto");
const { bookOf } = require("./books.cjs");
const { BOT } = require("./bot.cjs");
const { outbox } = require("./delivery.cjs");
const { reportWaits } = require("./desk.cjs");
const { importSdk } = require("./helpers.cjs");
const { Records } = require("./records.cjs");
const retention = require("./retention.cjs");
const { obstacle } = require("./silence.cjs");
const { hasStoredPath } = require("./slack.cjs");
const { TURN_EVENTS, listUnanswered, noteEvent } = require("./unanswered.cjs");

/** @typedef {import("./unanswered.cjs").Unanswered} Unanswered */

const RESPONSE_TO_HOST = '{"type":"res","id":"2","ok":true,';
// Each of these channels loses no message, if its part applies, too.
const PART_OF = { discord: "missed", slack: "stored", telegram: "telegram", whatsapp: "whatsapp" };

/** @type {Promise<unknown> | undefined} */
let subscribed;

/** @returns {Unanswered[]} */
function listUnsent() {
  return [...outbox().records.all.values()].map(({ batch: { channel, accountId }, atMs, detail }) =>
    ({ channel, accountId, cause: "send", progressMs: atMs, detail }));
}

/**
 * WhatsApp's spool has a hash of the account. A turn names no account, and counts for the first.
 * @type {(message: Unanswered, accounts: Record<string, { running?: boolean }>) => string | void}
 */
function accountOf({ accountId }, accounts) {
  const ids = Object.keys(accounts);
  if (!accountId) return ids.find((id) => accounts[id].running) ?? ids[0];
  return ids.find((id) => id === accountId || hash("sha256", id).slice(0, 24) === accountId);
}

/** @type {(channels: Record<string, { accounts?: object }>, applied: string[]) => void} */
function addDelivery(channels, applied) {
  // The first probe shows that the gateway has loaded its configuration and its plugins.
  subscribed ??= importSdk("diagnostic-runtime")
    .then((sdk) => sdk.onInternalDiagnosticEvent(noteEvent, { include: TURN_EVENTS }))
    .catch((error) => console.error(`the gateway cannot report hung turns: ${error.message}`));
  const all = [...listUnsent(), ...listUnanswered()].sort((a, b) => a.progressMs - b.progressMs);
  for (const [channel, { accounts = {} }] of Object.entries(channels)) {
    for (const [id, account] of Object.entries(accounts)) {
      const own = all.filter((it) => it.channel === channel && accountOf(it, accounts) === id);
      const [oldest] = own;
      const spooledMs = Math.min(...own.map((it) => it.spooledMs ?? Infinity));
      const isKept = channel !== "slack" || (id === "default" && hasStoredPath());
      // The host lets only a called account rest, and Slack's plugin does not report its mode.
      if (channel === "slack" && isKept) account.mode = "webhook";
      account.fleet = {
        ...(id === accountOf({}, accounts) && reportWaits(channel)),
        counts: BOT && id === accountOf({}, accounts) ? bookOf(channel).report(spooledMs) : undefined,
        promised: isKept && applied.includes(PART_OF[channel]),
        unanswered: own.length,
        stalled_ms: oldest && Math.max(0, Date.now() - oldest.progressMs),
        cause: oldest?.cause,
        detail: oldest?.detail,
        damaged_file: obstacle() ?? Records.damagedFile(),
        refused: outbox().refused.get(`${channel} ${id}`) ?? 0,
        // Telegram's plugin stops for good only if the service refuses the token.
        login_refused: channel === "telegram" && account.lifecycle === "blocked",
      };
    }
  }
}

/** @type {(text: string, applied: string[]) => string} */
function extend(text, applied) {
  const response = JSON.parse(text);
  const payload = Object(response.payload);
  if (payload.ok && payload.channels) addDelivery(payload.channels, applied);
  // The host wakes a sleeping gateway for its next job. Repeated sends and retention count as jobs.
  if ("nextWakeAtMs" in payload) {
    const dueMs = Math.min(outbox().nextAttemptMs(), retention.nextWakeMs());
    if (dueMs < (payload.nextWakeAtMs ?? Infinity)) payload.nextWakeAtMs = Math.ceil(dueMs);
  }
  return JSON.stringify(response);
}

/** @type {(send: Function, applied: string[]) => Function} */
const send = (sendFrame, applied) => function sendExtended(data, ...rest) {
  try {
    if (data?.startsWith?.(RESPONSE_TO_HOST)) data = extend(data, applied);
  } catch (error) {
    console.error(`the gateway cannot report its unanswered messages: ${error.message}`);
  }
  return sendFrame.call(this, data, ...rest);
};

module.exports = { send };
