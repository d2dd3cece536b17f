// Rescues the answers that a crash has caught between the end of their turn and the outbox.
//
// OpenClaw resumes only sessions that are "running", and marks a session as "done" before it sends
// the answer. So each start looks for sessions that still owe an answer.
"use strict";
const fs = require("node:fs");
const { BOT } = require("./bot.cjs");
const { outbox } = require("./delivery.cjs");
const { checkReply } = require("./guest-replies.cjs");
const { importSdk } = require("./helpers.cjs");
const { AGE_MAX_MS } = require("./outbox.cjs");
const { Records } = require("./records.cjs");

const AGENTS = `${process.env.HOME}/.openclaw/agents`;
// The node writes these files into a HOME that is older than a block or an erasure.
const DUE_BLOCKS = `${process.env.HOME}/.fleet-protections-due.json`;
const DUE_ERASURES = `${process.env.HOME}/.fleet-erasures-due.json`;
const ENDED = { status: "done", abortedLastRun: false, restartRecoveryDeliveryContext: undefined };

/** @type {Promise<void> | undefined} */
let rescued;

/** @type {(entry: any) => boolean} */
function owesAnswer(entry) {
  const { pendingFinalDelivery: pending, status, updatedAt } = entry;
  if (updatedAt > performance.timeOrigin || Date.now() - updatedAt > AGE_MAX_MS) return false;
  if (!pending) return status === "done" && Boolean(entry.restartRecoveryDeliveryContext);
  const isOpen = ({ state }) => state !== "delivered" && state !== "suppressed";
  return ["done", "running"].includes(status) && pending.context?.to &&
    pending.deliveries?.some(isOpen);
}

/**
 * Moves a finished text to the outbox, or lets OpenClaw resume the turn. Returns changed fields.
 * @type {(agentId: string, sessionKey: string, entry: any) => object}
 */
function rescue(agentId, sessionKey, { pendingFinalDelivery: pending }) {
  if (!pending) return { status: "running" };
  const isStored = pending.deliveries.length === 1 && outbox().records.all.values()
    .some(({ batch, atMs }) => batch.session?.key === sessionKey && atMs >= pending.createdAt);
  if (!isStored && !pending.text) {
    return { status: "running", pendingFinalDelivery: { ...pending, deliveries: undefined } };
  }
  if (!isStored) {
    const { channel, to, accountId = "default", threadId } = pending.context;
    const context = { channelId: channel, accountId, conversationId: to, sessionKey };
    const answer = outbox().add({
      channel, to, accountId, threadId,
      payloads: [checkReply({ text: pending.text }, { kind: "final", sessionKey }) ?? {}],
      session: { agentId, key: sessionKey },
      replyPayloadSendingHook: { kind: "final", channel, sessionKey, context },
    });
    outbox().repeat(answer, new Error("the last process ended before the send"));
  }
  const deliveries = pending.deliveries.map(({ id }) => ({ id, state: "delivered" }));
  return { status: "running", pendingFinalDelivery: { ...pending, deliveries } };
}

/** @returns {Promise<void>} */
async function rescueAll() {
  if (BOT && fs.existsSync(DUE_BLOCKS)) require("./restores.cjs").blockAgain(DUE_BLOCKS);
  if (BOT && fs.existsSync(DUE_ERASURES)) await require("./restores.cjs").eraseAgain(DUE_ERASURES);
  if (BOT) require("./uploads.cjs").sweepUploads();
  for (const database of fs.globSync("*/agent/*.sqlite", { cwd: AGENTS })) {
    const [agentId] = database.split("/");
    try {
      const { listSessionEntries, patchSessionEntry } = await importSdk("session-store-runtime");
      const all = listSessionEntries({ agentId, readOnly: true, hydrateSkillPromptRefs: false });
      // `hand-back.cjs` runs these turns again, and a second run could call a tool twice.
      for (const { sessionKey } of all.filter((it) => Records.of("hand-backs").all.has(it.sessionKey))) {
        await patchSessionEntry({ agentId, sessionKey, update: () => ENDED, preserveActivity: true });
      }
      for (const { sessionKey } of all.filter(({ entry }) => owesAnswer(entry))) {
        const update = (entry) => (owesAnswer(entry) ? rescue(agentId, sessionKey, entry) : null);
        await patchSessionEntry({ agentId, sessionKey, update, preserveActivity: true });
      }
    } catch (error) {
      console.error(`the gateway cannot look for unsent answers of ${agentId}: ${error.message}`);
    }
  }
}

/** @type {() => Promise<void>} */
const rescueOnce = () => (rescued ??= rescueAll());

/** @type {(mark: Function) => Function} */
const markStartupOrphanedMainSessionsForRecovery = (mark) => async (...call) => {
  await rescueOnce();
  return mark(...call);
};

module.exports = { rescueOnce, markStartupOrphanedMainSessionsForRecovery };
