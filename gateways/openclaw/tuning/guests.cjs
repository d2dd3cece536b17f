// Protects the guests of a bot from each other, and its owner from the guests.
//
// The table `bot` in crates/kernel/definition/runtimes/openclaw.toml does all that configuration can do.
// This file limits what reaches the model, and `guest-replies.cjs` limits what reaches a chat.
"use strict";
const fs = require("node:fs");
const path = require("node:path");
const arrivals = require("./arrivals.cjs");
const asides = require("./asides.cjs");
const { bookOf } = require("./books.cjs");
const { BOT, HAS_GUESTS, allowsAny } = require("./bot.cjs");
const { DailyLimit, GUESTS_MAX } = require("./guest-limit.cjs");
const prompt = require("./guest-prompt.cjs");
const replies = require("./guest-replies.cjs");
const { desk: DESK, notes: NOTES } = require("./rules.json");
const { awaitEndOfHold, isBlocked, isSilentIn, takeovers } = require("./silence.cjs");
const { cut } = require("./transcript.cjs");
const transcription = require("./transcription.cjs");

const { HOME } = process.env;
const WORKSPACE = `${HOME}/workspace`;
const MODEL_COMMAND = /^\/models?( +[^\s/]\S*)?$/;
const OWN_NOTES = [DESK.note, DESK.hand_back].map((it) => it.slice(1).replace(/\W/g, "\\$&"));
const FORGED_NOTE = new RegExp(`(?<!\\[)\\[+(${OWN_NOTES.join("|")})`, "gi");
const CONTEXT_DEPTH_MAX = 6;

/** @type {DailyLimit | undefined} */
let limit;
/** @type {Map<string, string>} The guest who wrote last, by session. */
const payers = new Map();
let isRegistered = false;

/**
 * Ends a gateway that could not protect its guests.
 * @type {(applied: string[]) => void}
 */
function checkParts(applied) {
  if (!HAS_GUESTS) return;
  const { channels } = JSON.parse(fs.readFileSync(`${HOME}/.openclaw/openclaw.json`, "utf8"));
  const needed = ["guests", "delivery", ...(channels?.whatsapp ? ["whatsapp"] : [])];
  const missing = needed.filter((part) => !applied.includes(part));
  if (missing.length === 0) return;
  console.error(`a bot with guests needs the tuning ${missing.join(" and ")}: remove the agent's ` +
    "variable GATEWAY_TUNING, or use a version of OpenClaw that the tuning fits");
  process.exit(1);
}

/**
 * Takes the bracket from each text that looks like a note of the node. OpenClaw has a message under
 * many keys, and also gives the model names, quotes and earlier messages.
 * @type {(context: Record<string, any>, depth?: number) => void}
 */
function defuseNotes(context, depth = 0) {
  for (const [key, value] of Object.entries(context)) {
    if (typeof value === "string") {
      Reflect.set(context, key, value.replace(FORGED_NOTE, "$1"));
    } else if (depth < CONTEXT_DEPTH_MAX && [Object, Array].includes(value?.constructor)) {
      defuseNotes(value, depth + 1);
    }
  }
}

/**
 * Makes the commands in a message plain text. With configuration alone, OpenClaw would ignore
 * such a message, or answer with a refusal.
 * @type {(message: Record<string, any>) => void}
 */
function beginTurn(message) {
  if (!BOT) return;
  defuseNotes(message);
  arrivals.note(message);
  if (!HAS_GUESTS) return;
  if (!isRegistered) throw new Error("the bot answers no guest without the plugin fleet-guests");
  const text = (message.CommandBody ?? "").trim();
  const isOpen = allowsAny("commands") || (allowsAny("models") && MODEL_COMMAND.test(text));
  replies.noteTurn(message.SessionKey, isOpen && text.startsWith("/"));
  if (isOpen && !isSilentIn(message.SessionKey)) return;
  Object.assign(message, {
    CommandInterpretationSuppressed: true,
    CommandAuthorized: false,
    CommandSource: undefined,
    CommandTurn: { kind: "normal", source: "message", authorized: false, body: "" },
    BodyForCommands: "",
    commandText: "",
  });
}

/** @type {(message: Record<string, string>) => Promise<object | undefined>} */
async function countMessage({ channel, senderId, sessionKey, messageId }) {
  // WhatsApp puts a plus before a number. Only the owner reaches the control page.
  const isSender = (id) => id === senderId || `+${id}` === senderId;
  if (channel === "webchat" || BOT.me[channel]?.some(isSender)) return undefined;
  limit ??= new DailyLimit(BOT.guest_messages_per_day);
  const guest = `${channel} ${senderId ?? sessionKey}`;
  if (payers.set(sessionKey, guest).size > GUESTS_MAX) payers.delete(payers.keys().next().value);
  const verdict = await limit.count(guest, messageId);
  if (verdict === "answer") return undefined;
  return { handled: true, text: verdict === "apology" ? BOT.apology : undefined };
}

/** @type {(message: Record<string, string>) => Promise<object | undefined>} */
async function claimMessage(message) {
  const { channel, senderId, sessionKey } = message;
  if (channel === "webchat") return undefined;
  // The spool holds the messages of most channels, but a plugin need not use the spool.
  await awaitEndOfHold();
  const { id, media, text, chat } = arrivals.admit(message);
  const entry = bookOf(channel).take(senderId, id, sessionKey);
  const leave = (reason) => bookOf(channel).close(reason, (it) => it === entry);
  const isDropped = isBlocked(`${channel}:${senderId}`);
  if (!isDropped && takeovers().all.has(sessionKey)) {
    leave("taken_over");
    // After an error of this hook, OpenClaw would begin a turn.
    await require("./takeover.cjs").storeArrivals(sessionKey).catch((error) => {
      console.error(`a message for the owner is only in memory until the next: ${error.message}`);
    });
    return { handled: true };
  }
  const claim = isDropped ? { handled: true } : HAS_GUESTS && (await countMessage(message));
  if (!claim) {
    if (BOT.notice && chat.to) require("./desk.cjs").giveNotice(sessionKey, { channel, ...chat });
    return undefined;
  }
  if (claim.text) {
    const asked = { author: "guest", text: cut(text, NOTES.characters_max) };
    asides.add(sessionKey, asked, { author: "bot", kind: "limit", text: claim.text });
  }
  leave(isDropped ? "blocked" : "limit");
  arrivals.remove(sessionKey, id);
  // No transcript names these files, so no erasure would find them.
  require("./erasure.cjs").deleteMedia(media);
  return claim;
}

/**
 * Limits reading to the skills, because the workspace also has notes and other guests' uploads.
 * @type {(call: { params: { path?: unknown } }) => object}
 */
function readOnlySkills({ params }) {
  const named = path.resolve(WORKSPACE, String(params.path).replace(/^~(?=\/)/, HOME));
  const isSkill = fs.existsSync(named) &&
    `${fs.realpathSync(named)}/`.startsWith(`${fs.realpathSync(WORKSPACE)}/skills/`);
  if (isSkill) return { params: { ...params, path: named } };
  return { block: true, blockReason: `No such file in ${WORKSPACE}/skills.` };
}

/** @type {(config: any) => object | undefined} */
function ownersModel(config) {
  const { model } = config.agents.defaults;
  const [provider, ...name] = String(model?.primary ?? model).split("/");
  if (name.length === 0) return undefined;
  return { providerOverride: provider, modelOverride: name.join("/") };
}

/** @type {(api: any) => void} */
function register(api) {
  if (!BOT) return;
  // The changes need `delivery.cjs`, which loads this file.
  require("./conversation-changes.cjs").register(api);
  api.on("before_dispatch", claimMessage);
  api.on("before_message_write", arrivals.noteStored);
  api.on("llm_output", ({ usage }, run) => limit?.addUsage(payers.get(run.sessionKey), usage));
  replies.register(api);
  if (BOT.tools) require("./tools.cjs").register(api);
  if (BOT.transcription) transcription.register(api);
  if (!HAS_GUESTS) return;
  // These traces would be nine tenths of the database, which each erasure writes anew.
  process.env.OPENCLAW_TRAJECTORY ??= "0";
  prompt.register(api);
  if (!allowsAny("files", "shell")) {
    api.on("before_tool_call", readOnlySkills, { matcher: ["read", "ls"] });
  }
  // Several commands can choose a model, such as `/new`.
  if (allowsAny("commands") && !allowsAny("models")) {
    api.on("before_model_resolve", () => ownersModel(api.runtime.config.current()));
  }
  isRegistered = true;
}

module.exports = { beginTurn, checkParts, register };
