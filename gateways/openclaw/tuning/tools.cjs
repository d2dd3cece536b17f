// @ts-check
// Offers the node's tools to the model, and tells the node who asks.
//
// The tools of the owner's servers come through OpenClaw's client for MCP.
"use strict";

const { randomUUID } = require("node:crypto");

const { BOT } = require("./bot.cjs");
const { beginWait } = require("./desk.cjs");
const { split } = require("./guest-ids.cjs");
const { askNode } = require("./node-tools.cjs");
const { tools: TOOLS } = require("./rules.json");
const { SessionStore } = require("./session-store.cjs");
const { openMessages } = require("./transcript.cjs");

/**
 * Reads the transcript, because no hook names the sender, and a resumed turn has a new id. The
 * oldest open message is the same after a failover, even if the guest has written again.
 * @type {(key: string, runId?: string) => Record<string, string>}
 */
const whoAsks = (key, runId = randomUUID()) => SessionStore.read((store) => {
  const stamp = { conversation: key, guest: "", message: runId };
  const session = store.find(key);
  const { channel } = split(session?.guest ?? "api:");
  if (["api", "webchat"].includes(channel)) return stamp;
  const open = openMessages(store.entries(session, "DESC"));
  const sender = open[0]?.__openclaw?.senderId;
  const oldest = open.findLast((it) => it.__openclaw?.senderId === sender);
  const id = oldest?.__openclaw?.transport?.messageId ?? oldest?.timestamp ?? runId;
  // The key of a group names no person.
  const guest = /:(group|channel):/.test(key) ? sender && `${channel}:${sender}` : session.guest;
  return { ...stamp, guest: guest ?? "", message: String(id) };
});

/** @type {(stated: Record<string, any>, key: string) => object} */
const ownTool = ({ name, description, inputSchema }, key) => ({
  name,
  label: name,
  description,
  parameters: inputSchema,
  async execute(_, params) {
    const stamp = whoAsks(key);
    if (name === "call_person" && stamp.guest) beginWait(key, stamp.guest, params.reason ?? "");
    const result = await askNode("tools/call", { name, arguments: { ...params, _fleet: stamp } });
    if (!result || result.isError) throw new Error(result?.content[0].text ?? TOOLS.unknown_outcome);
    return { content: result.content, details: {} };
  },
});

/** @type {(call: Record<string, any>, context: Record<string, string>) => object | undefined} */
function stampCall({ toolName, params }, { sessionKey = "", runId }) {
  if (!toolName.startsWith(TOOLS.prefix)) return undefined;
  try {
    return { params: { ...params, _fleet: whoAsks(sessionKey, runId) } };
  } catch {
    // The model's own stamp must never pass.
    return { block: true, blockReason: "The tool was not called. Call it again." };
  }
}

/** @type {(api: any) => void} */
function register(api) {
  for (const stated of TOOLS.own.filter((it) => BOT.tools.includes(it.name))) {
    api.registerTool(({ sessionKey = "" }) => ownTool(stated, sessionKey), { name: stated.name });
  }
  api.on("before_tool_call", stampCall);
}

module.exports = { register };
