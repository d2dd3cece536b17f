// Puts the inbox and the sender between Baileys, WhatsApp's library, and OpenClaw's plugin.
"use strict";
const { hash } = require("node:crypto");
const { bookOf } = require("./books.cjs");
const { BOT, HAS_GUESTS } = require("./bot.cjs");
const { withoutDirectSends } = require("./guest-replies.cjs");
const { describe, ofWhatsApp } = require("./message-kinds.cjs");
const { countArrival } = require("./reception.cjs");
const { Records } = require("./records.cjs");
const { isBlocked } = require("./silence.cjs");
const { noteReadable, noteUnreadable } = require("./unanswered.cjs");
const { Inbox } = require("./whatsapp-inbox.cjs");
const { madeUpNumber, sendToTrueAddresses } = require("./whatsapp-numbers.cjs");
const { meet, nameOf } = require("./whatsapp-people.cjs");
const { Sender } = require("./whatsapp-sender.cjs");

/**
 * @typedef {import("baileys").WASocket} Socket
 * @typedef {typeof import("baileys")} Baileys
 * @typedef {{ baileys: Baileys, inbox: Inbox, sender: Sender }} Protection
 */

// The spool remembers ids for 7 days, so an older message could get a second answer.
const AGE_MAX_MS = 6 * 24 * 3_600_000;
const VERSION_TIMEOUT_MS = 20_000;

/** @type {Map<string, { arrivals: Records, sender: Sender }>} Linked devices by their folders. */
const devices = new Map();
/** @type {WeakMap<Socket, Protection>} */
const protections = new WeakMap();

/**
 * Returns the newest known version of the client, and asks WhatsApp for the next connection. Baileys
 * asks only GitHub, which `allowed_hosts` may forbid, and WhatsApp refuses an old version.
 * @type {(baileys: Baileys, stated?: number[]) => number[]}
 */
function newestVersion(baileys, stated = baileys.DEFAULT_CONNECTION_CONFIG.version) {
  const records = Records.of("versions");
  const known = records.all.get("whatsapp")?.version;
  const signal = AbortSignal.timeout(VERSION_TIMEOUT_MS);
  void baileys.fetchLatestWaWebVersion({ signal }).then(({ version, isLatest }) => {
    const isNew = isLatest && String(version) !== String(known);
    if (isNew) records.put({ id: "whatsapp", atMs: Date.now(), version });
  });
  return known?.at(-1) > stated.at(-1) ? known : stated;
}

/** @type {(make: Function, baileys: Baileys, config: any) => Socket} */
function makeWASocket(make, baileys, config) {
  const folder = `whatsapp/${hash("sha1", config.auth.creds.signedIdentityKey.public)}`;
  if (!devices.has(folder)) {
    const sender = new Sender(`${folder}/sent`, baileys.proto.Message);
    devices.set(folder, { arrivals: new Records(`${folder}/inbox`), sender });
  }
  const { arrivals, sender } = devices.get(folder);
  const getMessage = async (key) => (await config.getMessage?.(key)) ?? sender.find(key, socket);
  const socket = make({ ...config, getMessage, version: newestVersion(baileys, config.version) });
  // After a 502 in place of the WebSocket, Baileys would wait a minute for its timeout.
  socket.ws.on("unexpected-response", () => socket.ws.socket.terminate());
  sender.attach(socket);
  sendToTrueAddresses(socket);
  socket.sendMessage = withoutDirectSends(socket.sendMessage, (jid) => jid);
  protections.set(socket, { baileys, inbox: new Inbox(socket, arrivals), sender });
  return socket;
}

/**
 * Returns the time from which on messages get answers, in milliseconds since 1970.
 * @type {(socket: Socket, baileys: Baileys) => number}
 */
function endOfHistoryMs(socket, { proto }) {
  const nowMs = Date.now();
  try {
    // The phone signs the time of the link. Stored credentials have these bytes in Base64.
    const details = Buffer.from(socket.authState.creds.account.details, "base64");
    const linkedAtMs = Number(proto.ADVDeviceIdentity.decode(details).timestamp) * 1000;
    if (!linkedAtMs) throw new Error("the credentials have no timestamp");
    return Math.min(nowMs, Math.max(linkedAtMs, nowMs - AGE_MAX_MS));
  } catch (error) {
    console.error(`WhatsApp skips older messages, because the link has no time: ${error.message}`);
    return nowMs;
  }
}

/** @type {(protection: Protection, accountId: string, message: any) => boolean} */
function admit({ baileys, inbox, sender }, accountId, { key, message, messageStubType }) {
  // The echo of a send comes before its acknowledgement, when the plugin does not know the id yet.
  if (key.fromMe && sender.ownIds.has(key.id)) return false;
  const phone = [key.remoteJid, key.remoteJidAlt].find((jid) => jid?.endsWith("@s.whatsapp.net"));
  const number = phone && `+${baileys.jidDecode(phone).user}`;
  const hidden = madeUpNumber(key.remoteJid) ?? madeUpNumber(key.remoteJidAlt);
  if (BOT && hidden && !key.fromMe) meet(hidden, number);
  if ([number, hidden].some((it) => it && isBlocked(`whatsapp:${it}`))) {
    bookOf("whatsapp").leave("blocked");
    // The inbox need not wait for the spool's write.
    inbox.noteSpooled(key, 0);
    return false;
  }
  const isUnreadable = !baileys.getContentType(message ?? undefined) &&
    messageStubType === baileys.WAMessageStubType.CIPHERTEXT;
  // In a group, most messages are not for the bot.
  if (!key.fromMe && !baileys.isJidGroup(key.remoteJid)) {
    const chat = { channel: "whatsapp", accountId, id: key.remoteJid };
    if (!isUnreadable) noteReadable(chat);
    else if (inbox.isAwaited(key)) noteUnreadable(chat);
  }
  // The spool would take the note of an unreadable message for the message, and drop the retry.
  return !isUnreadable;
}

/** @type {(received: any) => object} A notice stays as it is, because some approve a command. */
function readable(received) {
  const { key, message } = received;
  // A linked device does not get a photo that may be seen once.
  if (!BOT || key.fromMe || !(message || key.isViewOnce)) return received;
  return { ...received, message: ofWhatsApp(message ?? {}) ?? message };
}

/**
 * Counts a message once the spool has found that it is no repeat.
 * @type {(received: any, session: any) => Promise<void>}
 */
async function count({ key, message, messageTimestamp }, { resolveInboundJid, connectedAtMs }) {
  const isHistory = messageTimestamp * 1000 < connectedAtMs;
  if (!message || !ofWhatsApp(message)) return bookOf("whatsapp").leave("notice");
  if (isHistory) return bookOf("whatsapp").leave("too_old");
  const person = await resolveInboundJid(key.participant || key.remoteJid);
  await countArrival("whatsapp", person, key.id, !/@(lid|s\.whatsapp\.net)$/.test(key.remoteJid));
}

/** @type {(received: any, session: any) => Promise<void>} Takes what the owner sends by hand. */
async function passEcho({ key, message }, { resolveInboundJid }) {
  const content = message && ofWhatsApp(message);
  if (!content || !/@(lid|s\.whatsapp\.net)$/.test(key.remoteJid)) return;
  const person = await resolveInboundJid(key.remoteJid);
  if (BOT.me.whatsapp?.includes(person)) return;
  const text = content.conversation || content.extendedTextMessage?.text || describe(content);
  // These modules belong to the part `guests`, which an agent without guests may lack.
  const { takeEcho } = require("./takeover.cjs");
  const { inOrder } = require("./conversation-changes.cjs");
  await inOrder(() => takeEcho(`whatsapp:${person}`, key.id, text))
    .catch((error) => console.error(`the bot misses an answer of its owner: ${error.message}`));
}

/**
 * Wraps the function that connects a socket to the spool. The plugin takes messages from before
 * `connectedAtMs` for history, and sends neither an answer nor a code for pairing.
 * @type {(create: Function) => Function}
 */
const createWhatsAppMessageDeliveryCoordinator = (create) => (options) => {
  const { sock, socketSession, accountId, durableInboundQueue: spool } = options;
  const protection = protections.get(sock);
  const { baileys, inbox } = protection;
  const listen = (event, listener) => {
    if (event !== "messages.upsert") return socketSession.listen(event, listener);
    const stop = socketSession.listen(event, (batch) => {
      const messages = batch.messages.filter((it) => admit(protection, accountId, it));
      listener({ ...batch, messages: messages.map(readable) });
    });
    inbox.open();
    return () => {
      inbox.close();
      stop();
    };
  };
  const resolveInboundJid = async (jid) => {
    const number = await socketSession.resolveInboundJid(jid);
    return BOT ? nameOf(jid, number) : number ?? madeUpNumber(jid);
  };
  const connectedAtMs = endOfHistoryMs(sock, baileys);
  const session = { ...socketSession, listen, resolveInboundJid, connectedAtMs };
  const enqueue = async (id, payload, ...rest) => {
    if (HAS_GUESTS && payload.message.key.fromMe) await passEcho(payload.message, session);
    const result = await spool.enqueue(id, payload, ...rest);
    inbox.noteSpooled(payload.message.key, result.record?.completedAt ?? Date.now());
    if (BOT && !result.duplicate && !payload.message.key.fromMe) await count(payload.message, session);
    return result;
  };
  return create({
    ...options,
    socketSession: session,
    // After a reconnect, this shorter window would replace `connectedAtMs`.
    appendReplyWindow: undefined,
    durableInboundQueue: { ...spool, enqueue },
  });
};

/**
 * Lifts the limit of 12 attempts, with which an outage of 4 minutes ends the channel for good.
 * @type {(resolve: Function) => Function}
 */
const resolveReconnectPolicy = (resolve) => (...call) => ({ ...resolve(...call), maxAttempts: 0 });

module.exports = { createWhatsAppMessageDeliveryCoordinator, makeWASocket, resolveReconnectPolicy };
