// @ts-check
// Ends a takeover, and answers the messages that the owner has left open.
// In the same way, the model tells a guest how a call has ended that needed an approval.
//
// OpenClaw has finished with these messages, so a record keeps the duty until the outbox has the answer.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");
const { hash, randomUUID } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");

const { BOT } = require("./bot.cjs");
const { outbox } = require("./delivery.cjs");
const { endWait } = require("./desk.cjs");
const { callGateway } = require("./gateway-client.cjs");
const { awaitCopy } = require("./helpers.cjs");
const { Records } = require("./records.cjs");
const { Refusal, isPassing } = require("./refusal.cjs");
const { desk: DESK } = require("./rules.json");
const { SessionStore } = require("./session-store.cjs");
const { awaitEndOfHold, isBlocked, isSilentIn, takeovers } = require("./silence.cjs");
const { locate, once, storeArrivals } = require("./takeover.cjs");
const { answerToNote, openMessages, shownText } = require("./transcript.cjs");
const { isInTurn } = require("./unanswered.cjs");
const { noteUnsent, undelivered } = require("./unsent.cjs");

/** @typedef {{ id: string, atMs: number, note?: string, request?: string }} Duty */

const TURN_MAX_MS = 900_000;
const ATTEMPTS_MAX = 20;
const PAUSE_MS = 3000;
// The turn outlasts the request that has caused it.
const outsideRequest = AsyncLocalStorage.snapshot();

/** @type {() => ReturnType<typeof Records.of>} */
const duties = () => Records.of("hand-backs");

/** @type {(key: string) => string | undefined} Returns nothing while a message is open. */
const lastAnswer = (key) => SessionStore.read((store) => {
  const entries = () => store.entries(store.session(key), "DESC");
  if (openMessages(entries()).length > 0) return undefined;
  return entries().map(({ message }) => shownText(message)).find(Boolean) ?? "";
});

/** @type {(duty: Duty) => string | undefined} Returns nothing until the model has answered. */
const answerTo = ({ id: key, atMs, note }) => note === undefined
  ? lastAnswer(key)
  : SessionStore.read((store) => answerToNote(store.entries(store.session(key), "DESC"), atMs));

/** @type {(duty: Duty) => Promise<string>} */
async function takeTurn({ id: sessionKey, note = DESK.hand_back }) {
  const request = { message: note, sessionKey, idempotencyKey: randomUUID() };
  for (let attempt = 0; attempt < ATTEMPTS_MAX && duties().all.has(sessionKey); attempt += 1) {
    try {
      const last = (await callGateway("agent", request, TURN_MAX_MS)).result?.payloads?.at(-1);
      return (!last?.isError && last?.text) || BOT.apology;
    } catch (error) {
      if (!isPassing(error)) break;
      await sleep(PAUSE_MS);
    }
  }
  return BOT.apology;
}

/** @type {(duty: Duty) => Promise<void>} */
async function fulfil(duty) {
  const { id: key, atMs } = duty;
  await awaitEndOfHold();
  try {
    const { target: { agentId }, chat } = await locate(key);
    // An earlier process may have ended between the turn and the outbox.
    const text = !isSilentIn(key) && (answerTo(duty) ?? await takeTurn(duty));
    // An outcome waits for the end of a takeover.
    if (duties().all.get(key) !== duty || (duty.note && takeovers().all.has(key))) return;
    const batch = { accountId: "default", ...chat, payloads: [{ text }], session: { agentId, key } };
    // The outbox takes the mark of a note away by this id, but an apology tells no outcome.
    const id = (text !== BOT.apology && duty.request) || `hand-back ${atMs}`;
    if (text && !isSilentIn(key)) outbox().post(id, batch);
    duties().delete(key);
    await awaitCopy();
  } catch (error) {
    console.error(`${key} gets its answer only after the next start: ${error.message}`);
  }
}

/** @type {(request: { conversation: string }) => Promise<void>} */
async function handBack({ conversation: key }) {
  const isTakenOver = takeovers().all.has(key);
  if (isTakenOver) await storeArrivals(key);
  else SessionStore.read((store) => store.session(key));
  const { note, request } = duties().all.get(key) ?? {};
  const isOwed = isTakenOver && (note || lastAnswer(key) === undefined);
  if (isOwed) duties().putOrThrow({ id: key, atMs: Date.now(), note, request });
  takeovers().deleteOrThrow(key);
  endWait(key);
  if (isOwed) void outsideRequest(fulfil, duties().all.get(key));
}

/** @type {(request: Record<string, string>) => Promise<{ answer: string }>} Says how far the answer has come. */
async function resume({ conversation: key, text: note, request_id: requestId }) {
  const { guest } = SessionStore.read((store) => store.session(key));
  const request = hash("sha1", `${key} ${requestId}`);
  const isOwed = () => duties().all.get(key)?.request === request;
  await once(request, async () => {
    if (isOwed()) return;
    if (isBlocked(guest) || !(await locate(key)).chat?.to) {
      throw new Refusal("unsupported", "this guest is blocked, or has no chat service");
    }
    if (takeovers().all.has(key) || duties().all.has(key) || isInTurn(key)) {
      throw new Refusal("not_now", "a person or the bot is answering this guest");
    }
    noteUnsent(request);
    duties().putOrThrow({ id: key, atMs: Date.now(), note, request });
    void outsideRequest(fulfil, duties().all.get(key));
  });
  return { answer: isOwed() ? "waiting" : undelivered(request) || "sent" };
}

/** @type {() => Promise<void>} */
async function resumeDuties() {
  await require("./stranded.cjs").rescueOnce();
  const earlier = duties().all.values().filter((it) => it.atMs < performance.timeOrigin);
  for (const duty of earlier) void outsideRequest(fulfil, duty);
}

module.exports = { handBack, resume, resumeDuties };
