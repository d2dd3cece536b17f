// Lets a guest read only the model's words, or the owner's apology.
//
// A text reaches a chat in three ways:
//   reply   A turn hands its reply to its channel. A plugin hook checks the reply.
//   batch   Queued and resumed turns, jobs and notices pass `delivery.cjs`, which calls this file.
//   direct  A channel calls its library, as for a pairing code. The libraries of Telegram and
//           WhatsApp send only while a checked reply or batch is on its way.
// Each check comes before the outbox, so a repeated send needs none.
"use strict";
const { AsyncLocalStorage } = require("node:async_hooks");
const { bookOf } = require("./books.cjs");
const { BOT, HAS_GUESTS, allowsAny } = require("./bot.cjs");
const { importSdk } = require("./helpers.cjs");
const { ModelTexts } = require("./model-texts.cjs");
const { tools: TOOLS } = require("./rules.json");
const { escapeMessage } = require("./signs.cjs");
const { isSilentIn, isSilentTo } = require("./silence.cjs");

/**
 * @typedef {{ text?: string } & Record<string, any>} Payload
 * @typedef {{ kind: string, sessionKey: string, runId?: string }} Origin
 *
 * @typedef {object} Session
 * @property {number} unanswered messages without a reply, which limit the number of apologies
 * @property {boolean} isCommand whether the last message is a command that the owner allows
 */

const NOTICE_FLAGS = ["isReasoning", "isCompactionNotice", "isFallbackNotice", "isStatusNotice"];
const QUOTE_KEYS = ["replyToId", "replyToTag", "replyToCurrent"];
const MEDIA_KEYS = ["mediaUrl", "mediaUrls", "attachments", "audioAsVoice", "trustedLocalMedia"];
const REMEMBERED_MAX = 10_000;
const WRITTEN_CALL = new RegExp(TOOLS.as_text.join("|"));

/** @type {AsyncLocalStorage<{ isOpen: boolean }>} */
const checkedSends = new AsyncLocalStorage();
/** @type {Set<string>} Runs whose guests have got an answer or the apology. */
const servedRuns = new Set();
/** @type {Map<string, Session>} */
const sessions = new Map();
/** @type {Set<string>} Chats of Telegram whose next direct send is the apology. */
const owedChats = new Set();
/** @type {ModelTexts | undefined} */
let opened;

/** @type {() => ModelTexts} */
const modelTexts = () => (opened ??= new ModelTexts());
/** @type {() => boolean} */
const isChecked = () => checkedSends.getStore()?.isOpen === true;
/** @type {() => boolean} A model attaches a file by naming its path, and needs no tool for that. */
const sendsFiles = () => allowsAny("files", "shell");

/** @type {(set: Set<string>, key: string) => void} */
function remember(set, key) {
  if (set.add(key).size > REMEMBERED_MAX) set.delete(set.keys().next().value);
}

/** @type {(key: string, isCommand: boolean) => void} */
function noteTurn(key, isCommand) {
  if (isSilentIn(key)) return;
  sessions.set(key, { unanswered: (sessions.get(key)?.unanswered ?? 0) + 1, isCommand });
  if (sessions.size > REMEMBERED_MAX) sessions.delete(sessions.keys().next().value);
}

/** @type {(payload: Payload, text: string) => Payload | undefined} */
function withText(payload, text) {
  const keys = [...QUOTE_KEYS, ...(sendsFiles() ? MEDIA_KEYS : [])];
  const kept = Object.fromEntries(Object.entries(payload).filter(([key]) => keys.includes(key)));
  return text || kept.mediaUrl || kept.mediaUrls?.length ? { ...kept, text } : undefined;
}

/**
 * Returns what a guest gets in place of a reply.
 * @type {(payload: Payload, origin: Origin) => Payload | undefined}
 */
function checkReply(payload, { kind, sessionKey, runId }) {
  if (isSilentIn(sessionKey)) return undefined;
  if (!HAS_GUESTS) return payload;
  // The message of a resumed turn has reached an earlier process.
  const session = sessions.get(sessionKey) ?? { unanswered: 1, isCommand: false };
  if (session.isCommand && !runId && !payload.isError) return payload;
  if (kind === "tool" || NOTICE_FLAGS.some((flag) => payload[flag])) return undefined;
  const isFailure = payload.isError || payload.text === BOT.apology;
  const lines = modelTexts().linesIn(sessionKey, payload.text ?? "");
  const answer = isFailure ? undefined : withText(payload, lines);
  // OpenClaw can report a message as failed, and still queue its turn.
  if (kind !== "final" || servedRuns.has(runId) || session.unanswered === 0) return answer;
  session.unanswered -= 1;
  if (runId) remember(servedRuns, runId);
  if (!answer) console.error(`${sessionKey} gets the apology in place of: ${payload.text}`);
  return answer ?? { text: BOT.apology };
}

/**
 * Archives a conversation that OpenClaw has given up, because a guest cannot say `/new`.
 * @type {(chat: { channel: string, to: string }) => Promise<void>}
 */
async function archiveConversation({ channel, to }) {
  const store = await importSdk("session-store-runtime");
  const idOf = (target) => target?.replace(`${channel}:`, "");
  const agentId = "main";
  for (const { sessionKey, entry } of store.listSessionEntries({ agentId, readOnly: true })) {
    const chat = store.deliveryContextFromSession(entry);
    if (entry.status !== "failed" || chat?.channel !== channel) continue;
    if (idOf(chat.to) !== idOf(to)) continue;
    await store.deleteSessionEntry({ agentId, sessionKey, archiveTranscript: true });
  }
}

/** @type {(batch: any) => boolean} */
const isOfAbandonedTurn = (batch) => batch.deliveryIntentId?.endsWith(":failed-notice") === true;

/** @type {(payload: Payload, batch: any) => Payload | undefined} */
function checkInBatch(payload, batch) {
  if (batch.replyPayloadSendingHook) return checkReply(payload, batch.replyPayloadSendingHook);
  // The owner has run `openclaw message send`.
  if (batch.gatewayClientScopes?.length > 0) return payload;
  const person = batch.to?.replace(`${batch.channel}:`, "");
  if (isSilentTo(`${batch.channel}:${person}`)) return undefined;
  if (isOfAbandonedTurn(batch)) {
    archiveConversation(batch).catch((error) => {
      console.error(`the conversation with ${batch.to} stays closed: ${error.message}`);
    });
    return { text: BOT.apology };
  }
  // A job has a session of its own.
  const { text = "", isError } = payload;
  return !isError && modelTexts().hasAnywhere(text) ? withText(payload, text) : undefined;
}

/** @type {<T>(send: () => Promise<T>) => Promise<T>} Lets `send` use the channels' libraries. */
async function sendChecked(send) {
  // A timer that starts during the send keeps this context.
  const context = { isOpen: true };
  try {
    return await checkedSends.run(context, send);
  } finally {
    context.isOpen = false;
  }
}

/**
 * Changes the payloads in place, because OpenClaw tracks these objects. It skips an empty payload.
 * @type {(batch: { payloads: Payload[] }) => void}
 */
function checkBatch(batch) {
  if (!HAS_GUESTS || isChecked()) return;
  for (const payload of batch.payloads) {
    const checked = { text: "", ...checkInBatch(payload, batch) };
    for (const key of Object.keys(payload)) delete payload[key];
    Object.assign(payload, checked);
  }
}

/** @type {(send: Function, chatOf: (first: any) => unknown) => Function} */
const withoutDirectSends = (send, chatOf) => !HAS_GUESTS ? send : async (...call) => {
  if (isChecked() || owedChats.delete(String(chatOf(call[0])))) return send(...call);
  throw new Error("a bot with guests sends no text of the gateway");
};

/** @type {(event: any, context: { channelId: string }) => object | undefined} */
function checkMessage({ to, metadata }, { channelId }) {
  // OpenClaw looks for the names of files once more after the check of a reply.
  if (metadata?.mediaUrls?.length > 0 && !sendsFiles()) return { cancel: true };
  if (isChecked() || channelId !== "telegram") return undefined;
  if (isSilentTo(`telegram:${to}`)) return { cancel: true };
  // Telegram's plugin has a text of its own for a turn that ends without a reply.
  remember(owedChats, String(to));
  bookOf(channelId).close("apology", (it) => it.chat === String(to));
  return { content: BOT.apology };
}

/** @type {(content: unknown) => string} */
const textIn = (content) =>
  (Array.isArray(content) ? content : []).map((it) => (it.type === "text" ? it.text : "")).join("");
/** @type {(text: string) => string} Either of the two tags may be missing. */
const withoutReasoning = (text) => text.replace(/<(think|thinking|thought)>.*?<\/\1>/gs, "")
  .split(/<\/(?:think|thinking|thought)>/).at(-1).split(/<(?:think|thinking|thought)>/)[0];

/** @type {(content: unknown) => boolean} Returns whether a text has the call of a tool. */
const writesCall = (content) => WRITTEN_CALL.test(withoutReasoning(textIn(content)));

/** @type {(event: { message: any }, context: { sessionKey?: string }) => void} */
function noteMessage({ message: { role, provider, stopReason, content } }, { sessionKey }) {
  // OpenClaw also writes its own texts into a transcript, as the provider "openclaw".
  const isOfModel = role === "assistant" && provider !== "openclaw" && stopReason !== "error";
  if (!isOfModel || !sessionKey || writesCall(content)) return;
  modelTexts().add(sessionKey, withoutReasoning(textIn(content)));
}

/**
 * Gives a failed turn a text. Without one, OpenClaw sends the refused message as a part of each
 * later turn, where the node cannot leave it out. A model would also imitate its written call.
 * @type {(event: { message: any }) => object | undefined}
 */
function endFailedTurn({ message }) {
  // Only an owner's model may choose to say nothing.
  const endings = HAS_GUESTS ? ["error", "stop", "length"] : ["error"];
  if (!endings.includes(message.stopReason) || !Array.isArray(message.content)) return undefined;
  const isBlank = (it) => it.type === "thinking" || it.text?.trim() === "";
  const isWrittenCall = HAS_GUESTS && writesCall(message.content);
  if (isWrittenCall) console.error(TOOLS.as_text_cause);
  else if (!message.content.every(isBlank)) return undefined;
  const content = [{ type: "text", text: BOT.apology }];
  return { message: { ...message, stopReason: "error", content } };
}

/** @type {(api: any) => void} */
function register(api) {
  api.on("before_message_write", endFailedTurn);
  api.on("message_sending", escapeMessage);
  api.on("reply_payload_sending", ({ payload, ...origin }) => {
    if (origin.channel === "webchat") return undefined;
    if (!HAS_GUESTS) {
      if (!isChecked() && isSilentIn(origin.sessionKey)) return { cancel: true };
      const hasFailed = payload.isError && origin.kind === "final";
      return hasFailed ? { payload: { text: BOT.apology } } : undefined;
    }
    if (isChecked()) return undefined;
    const checked = checkReply(payload, origin);
    return checked ? { payload: checked } : { cancel: true };
  });
  if (!HAS_GUESTS) return;
  api.on("message_sending", checkMessage);
  // The first hook has each message of the model, and the second has them as OpenClaw joins them.
  api.on("before_message_write", noteMessage);
  api.on("llm_output", ({ assistantTexts, lastAssistant }, { sessionKey }) => {
    if (!sessionKey || lastAssistant?.stopReason === "error") return;
    // OpenClaw takes reasoning for the answer if nothing follows its closing tag.
    const last = textIn(lastAssistant?.content);
    if (last.trim() && !withoutReasoning(last).trim()) return;
    if (writesCall(lastAssistant?.content)) return;
    modelTexts().add(sessionKey, assistantTexts.join("\n"));
  });
}

module.exports = {
  checkBatch, checkReply, isOfAbandonedTurn, noteTurn, register, sendChecked, withoutDirectSends,
};
