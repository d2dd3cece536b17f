// Lets the owner talk in place of the model. Both sides' messages go into OpenClaw's transcript, so
// the model knows them when it gets the chat back.
"use strict";
const { hash, randomUUID } = require("node:crypto");
const arrivals = require("./arrivals.cjs");
const { closeSession } = require("./books.cjs");
const { outbox } = require("./delivery.cjs");
const { beginWait, endWait, sendToOwner } = require("./desk.cjs");
const { callGateway } = require("./gateway-client.cjs");
const { comparable } = require("./guest-ids.cjs");
const { importSdk } = require("./helpers.cjs");
const { Records } = require("./records.cjs");
const { Refusal } = require("./refusal.cjs");
const { SessionStore } = require("./session-store.cjs");
const { isBlocked, takeovers } = require("./silence.cjs");
const { OWNER, OWNER_KEY, openMessages } = require("./transcript.cjs");
const { isInTurn, noteAborted } = require("./unanswered.cjs");
const { noteUnsent } = require("./unsent.cjs");

const TAKEOVERS_MAX = 1000;
const SAID_MAX = 2000;
const NO_TOKENS = { input: 0, output: 0, cacheRead: 0, cacheWrite: 0 };

/** @type {(sessionKey: string) => Promise<{ target: Record<string, string>, chat: any }>} */
async function locate(sessionKey) {
  const store = await importSdk("session-store-runtime");
  const [, agentId] = sessionKey.split(":");
  const entry = store.getSessionEntry({ agentId, sessionKey });
  if (!entry) throw new Refusal("not_found", "the gateway has no such conversation");
  const target = { agentId, sessionKey, sessionId: entry.sessionId };
  return { target, chat: store.deliveryContextFromSession(entry) };
}

/** @type {(key: string, message: object) => Promise<void>} OpenClaw skips a repeated message. */
async function append(key, message) {
  const transcripts = await importSdk("session-transcript-runtime");
  const { target } = await locate(key);
  await transcripts.appendSessionTranscriptMessageByIdentity({ ...target, message });
  await transcripts.publishSessionTranscriptUpdateByIdentity(target);
}

/** @type {(key: string) => Promise<void>} Stores the guest's messages that no turn will store. */
async function storeArrivals(key) {
  for (const { id, atMs, text, senderId, senderName, media } of arrivals.admittedIn(key)) {
    await append(key, {
      role: "user", content: text, timestamp: atMs, idempotencyKey: `fleet-guest:${id}`,
      __openclaw: { senderId, senderName, media },
    });
    arrivals.remove(key, id);
    const guest = takeovers().all.get(key)?.guest;
    if (guest && !isBlocked(guest)) beginWait(key, guest);
  }
}

/** @type {(key: string) => Promise<void>} Ends the running turn and the queued ones. */
async function endTurns(key) {
  await callGateway("sessions.abort", { key, clearQueued: true });
  noteAborted(key);
  closeSession(key, takeovers().all.has(key) ? "taken_over" : "blocked");
}

/** @type {(request: { conversation: string, isAnswered?: boolean }) => Promise<void>} */
async function takeOver({ conversation: key, isAnswered }) {
  const session = SessionStore.read((store) => store.session(key));
  const { guest } = session;
  if (!(await locate(key)).chat?.to) {
    throw new Refusal("refused", "the conversation has no chat to which an answer could go");
  }
  if (!takeovers().all.has(key)) {
    if (takeovers().all.size >= TAKEOVERS_MAX) {
      throw new Refusal("refused", `${TAKEOVERS_MAX} chats are taken over; hand one back first`);
    }
    takeovers().putOrThrow({ id: key, atMs: Date.now(), guest: comparable(guest), answered: [] });
  }
  await endTurns(key);
  await storeArrivals(key);
  // The message of an ended turn is no arrival, because the transcript has it already.
  const [open] = SessionStore.read((store) => openMessages(store.entries(session, "DESC")));
  if (open && !isAnswered && !isBlocked(guest)) beginWait(key, comparable(guest));
}

/** @type {() => Records<{ id: string, atMs: number }>} The requests whose texts have left. */
const said = () => Records.of("said");

/** @type {(key: string, id: string, text: string) => Promise<void>} */
const appendAsOwner = (key, id, text) => append(key, {
  ...OWNER, role: "assistant", content: [{ type: "text", text }], api: "openai-completions",
  usage: { ...NO_TOKENS, totalTokens: 0, cost: { ...NO_TOKENS, total: 0 } },
  stopReason: "stop", timestamp: Date.now(), idempotencyKey: OWNER_KEY + id,
});

/**
 * Takes an answer that the owner has sent from the bot's phone. That phone may be a private one, so
 * only a chat with a conversation counts.
 * @type {(guest: string, name: string, text: string) => Promise<void>}
 */
async function takeEcho(guest, name, text) {
  const id = hash("sha1", `${guest} ${name}`);
  const key = SessionStore.read((store) => store.sessions())
    .find((it) => it.key.includes(":direct:") && comparable(it.guest) === comparable(guest))?.key;
  if (!key || said().all.has(id)) return;
  await takeOver({ conversation: key, isAnswered: true });
  await appendAsOwner(key, id, text);
  endWait(key);
  takeovers().put({ ...takeovers().all.get(key), answeredMs: Date.now() });
  said().put({ id, atMs: Date.now() });
  said().trim(0, SAID_MAX);
}

/** @type {(request: Record<string, string>) => Promise<void>} */
async function answer({ op, conversation: key, text, request_id: requestId }) {
  const { guest } = SessionStore.read((store) => store.session(key));
  const takeover = takeovers().all.get(key);
  const id = hash("sha1", `${key} ${requestId || randomUUID()}`);
  // `answered` is old data: release 0.5.0 stored the ids with the takeover.
  if (said().all.has(id) || takeover?.answered.includes(id)) return;
  if (op === "answer") {
    if (!takeover) throw new Refusal("not_taken_over", "the bot still answers in this chat");
  } else if (isBlocked(guest) || !(await locate(key)).chat?.to) {
    throw new Refusal("unsupported", "this guest is blocked, or has no chat service");
  } else if (isInTurn(key)) {
    throw new Refusal("not_now", "it is answering this guest");
  }
  const { target: { agentId }, chat } = await locate(key);
  noteUnsent(id);
  await appendAsOwner(key, id, text);
  const content = { payloads: [{ text }], isTyped: op === "answer" };
  outbox().post(id, { accountId: "default", ...chat, ...content, session: { agentId, key } });
  if (op === "answer") endWait(key);
  if (takeover) takeovers().put({ ...takeover, answeredMs: Date.now() });
  said().put({ id, atMs: Date.now() });
  said().trim(0, SAID_MAX);
}

/** @type {(id: string, act: () => void | Promise<void>) => Promise<void>} Skips a repeat. */
async function once(id, act) {
  if (said().all.has(id)) return;
  await act();
  said().put({ id, atMs: Date.now() });
  said().trim(0, SAID_MAX);
}

/** @type {(request: Record<string, string>) => Promise<void>} */
const tellOwner = ({ text, request_id: requestId }) =>
  once(hash("sha1", `owner ${requestId}`), () => sendToOwner(text));

module.exports = { answer, endTurns, locate, once, storeArrivals, takeEcho, takeOver, tellOwner };
