// Leads the answers of all channels through the outbox.
//
// OpenClaw sends an answer at most once: its queue drops a send with an unknown result, and any
// answer that a later turn has overtaken. So the outbox stores each answer before the first
// attempt, and OpenClaw takes the answer for delivered. From then on, only the send is repeated.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { randomUUID } = require("node:crypto");
const guestReplies = require("./guest-replies.cjs");
const { beginTurn } = require("./guests.cjs");
const { awaitCopy, importSdk } = require("./helpers.cjs");
const { Outbox } = require("./outbox.cjs");
const { asTyped, keepAngles } = require("./signs.cjs");
const { awaitEndOfHold, obstacle } = require("./silence.cjs");
const { lastFailure } = require("./telegram-sends.cjs");

/**
 * @typedef {import("./outbox.cjs").Answer} Answer
 * @typedef {import("./outbox.cjs").Batch} Batch
 *
 * @typedef {object} Attempt
 * @property {Answer} answer
 * @property {"reply" | "batch" | "ended"} stage
 * @property {number} acceptedParts
 */

const STORED_KEYS = [
  "channel", "to", "payloads", "threadId", "replyToId", "replyToMode", "formatting", "identity",
  "silent", "session", "mirror", "replyPayloadSendingHook", "gatewayClientScopes",
];
const WITHOUT_QUEUE =
  { skipQueue: true, deliveryIntentId: undefined, requireUnknownSendReconciliation: false };
const NO_ANSWER_FLAGS = ["isReasoning", "isCommentary", "isCompactionNotice", "isStatusNotice"];

/** @type {AsyncLocalStorage<Attempt>} */
const attempts = new AsyncLocalStorage();
/** @type {Set<Attempt>} */
const running = new Set();
/** @type {Outbox | undefined} */
let opened;
/** @type {(completion: object, state: string) => Promise<unknown>} */
let settleInSession;

/** @type {() => Outbox} The first call sends what an earlier process has left. */
const outbox = () => (opened ??= new Outbox(sendAgain));
/** @type {() => Attempt | undefined} */
const currentAttempt = () =>
  attempts.getStore()?.stage === "ended" ? undefined : attempts.getStore();
/** @type {(key: string) => boolean} */
const isSendingIn = (key) => running.values().some((it) => it.answer.batch.session?.key === key);

/** @type {<T>(answer: Answer, stage: Attempt["stage"], send: () => Promise<T>) => Promise<T>} */
async function runAttempt(answer, stage, send) {
  const attempt = { answer, stage, acceptedParts: 0 };
  const beganMs = Date.now();
  running.add(attempt);
  try {
    const result = await attempts.run(attempt, send);
    return stage === "batch" ? checkBatch(answer, result) : result;
  } catch (error) {
    throw lastFailure(answer.batch, beganMs) ?? error;
  } finally {
    attempt.stage = "ended";
    running.delete(attempt);
  }
}

/** @type {(answer: Answer, result: any) => object} Throws unless the whole batch has ended. */
function checkBatch(answer, result) {
  if (result.status === "partial_failed") {
    const sent = (result.payloadOutcomes ?? []).filter((it) => it.status === "sent");
    const { batch } = answer;
    batch.payloads = batch.payloads.filter((_, index) => !sent.some((it) => it.index === index));
    answer.partialSends += 1;
  }
  if (result.status === "failed" || result.status === "partial_failed") throw result.error;
  return result;
}

/** @type {(answer: Answer) => Promise<void>} */
async function sendAgain(answer) {
  const { sendDurableMessageBatch } = await importSdk("channel-outbound");
  const { getRuntimeConfig } = await importSdk("runtime-config-snapshot");
  const { channel, isTyped } = answer.batch;
  // OpenClaw ties the original objects to their turn, and would refuse them now.
  const payloads = answer.batch.payloads
    .map((payload) => ({ ...payload, ...(isTyped && { text: asTyped(channel, payload.text) }) }));
  const call = { ...answer.batch, ...WITHOUT_QUEUE, payloads, cfg: getRuntimeConfig() };
  const send = () => sendDurableMessageBatch(call);
  await runAttempt(answer, "batch", () => guestReplies.sendChecked(send));
}

/** @type {(answer: Answer, error: unknown) => void} */
function repeatLater(answer, error) {
  outbox().repeat(answer, error);
  // With an older copy, the next node would run the turn again.
  void awaitCopy();
}

/** @type {(turn: any, payload: any, kind: string) => Batch | undefined} */
function batchOfReply({ channel, accountId, agentId, admission, ctxPayload }, payload, kind) {
  const to = ctxPayload.OriginatingTo ?? ctxPayload.To;
  const isAnswer = kind !== "tool" && !NO_ANSWER_FLAGS.some((flag) => payload[flag]);
  // Only the caller may see the reply to a slash command, but the whole chat would see a repeat.
  const isPrivate = ctxPayload.CommandSource === "native" || admission?.kind === "observeOnly";
  if (!to || !isAnswer || isPrivate) return undefined;
  return {
    channel,
    accountId: accountId ?? ctxPayload.AccountId ?? "default",
    to,
    threadId: ctxPayload.MessageThreadId,
    payloads: [payload],
    session: {
      agentId,
      key: ctxPayload.SessionKey,
      policyKey: ctxPayload.RuntimePolicySessionKey,
      requesterSenderId: ctxPayload.SenderId,
    },
  };
}

/**
 * Wraps the function that hands the reply of a turn to the turn's channel.
 * @type {(deliver: Function, turn: object) => Function}
 */
const replyThroughOutbox = (deliver, turn) => async (payload, info, ...rest) => {
  keepAngles(turn.channel, payload);
  const batch = batchOfReply(turn, payload, info.kind);
  if (!batch) return deliver(payload, info, ...rest);
  const answer = outbox().add(batch);
  const finish = () => outbox().finish(answer);
  try {
    await outbox().flush(batch);
    const result = await runAttempt(answer, "reply", () => deliver(payload, info, ...rest));
    const isOwed = outbox().records.all.has(answer.id) && !result?.suppression;
    const hiddenFailure = isOwed && info.kind === "final" && lastFailure(batch);
    // Telegram answers an edit that changes nothing with 400.
    if (hiddenFailure && hiddenFailure.error_code !== 400) throw hiddenFailure;
    if (!result?.finalization) finish();
    else result.finalization.then(finish, (error) => repeatLater(answer, error));
    return result;
  } catch (error) {
    repeatLater(answer, error);
    return { visibleReplySent: true };
  }
};

/** @type {(channel: string, id: string) => object} Tells OpenClaw that it need not send again. */
function sentResult(channel, id) {
  const receipt = { platformMessageIds: [id], parts: [], sentAt: Date.now() };
  return { status: "sent", results: [{ channel, messageId: id }], receipt };
}

/**
 * OpenClaw reports an abandoned turn right after its start, when the channel may not be connected.
 * @type {(call: any) => object}
 */
function postNotice({ channel, accountId, to, threadId, payloads }) {
  const id = randomUUID();
  outbox().post(id, { channel, accountId: accountId ?? "default", to, threadId, payloads });
  return sentResult(channel, id);
}

/**
 * Wraps the function through which some channels send their replies. Queued and resumed turns use
 * it on every channel. Tools and jobs stay with OpenClaw's queue, because they need the result.
 * @type {(send: Function) => Function}
 */
const batchThroughOutbox = (send) => async (call, deliver, ...rest) => {
  const outer = currentAttempt();
  const isReply = outer
    ? outer.stage === "reply" && outer.answer.batch.channel === call.channel
    : ["final", "block"].includes(call.replyPayloadSendingHook?.kind);
  if (!isReply || call.reusePendingDeliveryIntent) return send(call, deliver, ...rest);
  const stored = Object.fromEntries(STORED_KEYS.map((key) => [key, call[key]]));
  const answer = outbox().add({ ...stored, accountId: call.accountId ?? "default" });
  // The batch replaces the reply, because the batch has the channel's formatting.
  if (outer) outbox().records.delete(outer.answer.id);
  const deliverOnce = async (delivery) => {
    const completion = delivery.deliveryCompletion;
    if (completion?.kind === "pending-final") await settleInSession(completion, "delivered");
    if (!outer) await outbox().flush(answer.batch);
    return deliver({ ...delivery, ...WITHOUT_QUEUE });
  };
  try {
    const result = await runAttempt(answer, "batch", () => send(call, deliverOnce, ...rest));
    outbox().finish(answer);
    return result;
  } catch (error) {
    repeatLater(answer, error);
    return sentResult(call.channel, answer.id);
  }
};

/** @type {(deliver: Function, turn: any) => Function} OpenClaw calls this before each turn. */
function deliverReply(deliver, turn) {
  beginTurn(turn.ctxPayload);
  return (...call) => guestReplies.sendChecked(() => replyThroughOutbox(deliver, turn)(...call));
}

/** @type {(send: Function) => Function} */
const sendMessageBatch = (send) => async (call, ...rest) => {
  // A job's result may be for a blocked guest. The outbox goes on, because a block empties it.
  if (obstacle() && !currentAttempt()) await awaitEndOfHold();
  guestReplies.checkBatch(call);
  for (const payload of call.payloads) keepAngles(call.channel, payload);
  if (guestReplies.isOfAbandonedTurn(call)) return postNotice(call);
  return guestReplies.sendChecked(() => batchThroughOutbox(send)(call, ...rest));
};

/** @type {(send: Function) => Function} OpenClaw 2026.9.5 has no `sendMessageBatch`. */
const withDurableMessageSendContextCore = (send) => (call, ...rest) =>
  sendMessageBatch((batch, deliver) => deliver(batch))(call, (batch) => send(batch, ...rest));

/**
 * Wraps the function that notes the state of an answer in its session.
 * @type {(settle: Function) => Function}
 */
function settlePendingFinalDelivery(settle) {
  settleInSession = settle;
  return async (completion, state, expectedStates, ...rest) => {
    const isFinal = state === "delivered" || state === "suppressed";
    if (isFinal || !currentAttempt()) return settle(completion, state, expectedStates, ...rest);
    await settle(completion, "delivered", undefined, ...rest);
    return { state };
  };
}

module.exports = {
  currentAttempt, deliverReply, isSendingIn, outbox, sendMessageBatch, settlePendingFinalDelivery,
  withDurableMessageSendContextCore,
};
