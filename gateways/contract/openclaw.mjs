// Tells the runner how to reach an OpenClaw. `nanobot.mjs` has the same exports, but for `forgetArrivals`.
import { randomUUID } from "node:crypto";
import { existsSync, readFileSync, rmSync } from "node:fs";
import { createRequire } from "node:module";

import { callGateway } from "../../cluster-tests/gateways/openclaw/gateway.mjs";
import { mapValues } from "./settings.mjs";

/**
 * @typedef {import("./stage.mjs").Stage} Stage
 * @typedef {import("./settings.mjs").Table} Table
 */

const ANSWER_MS = 240_000;
const OWN_APIS = { openai: "openai-responses", anthropic: "anthropic-messages" };

/** The effect of losing each part. The other parts save only time. */
export const PROMISES = {
  breaker: "three failovers in 5 minutes switch all channels off for minutes",
  delivery: "an answer is lost if its service fails, and status names no unanswered message",
  guests: "bots with an audience beyond `me` do not start, or do not protect their guests",
  missed: "the messages that arrive on Discord while the agent is away are lost",
  slack: "in socket mode, a lost node loses the last messages from Slack",
  stored: "with `app_secret`, the gateway refuses the messages from Slack that have waited for 5 minutes",
  telegram: "with polling, a lost node loses the last messages from Telegram",
  whatsapp: "a stop, a move or a lost node loses messages from WhatsApp",
};

/** @type {(installation: string) => boolean} Guests need the part `delivery`. */
export const hasGuests = (installation) =>
  readFileSync(`${installation}/tuning/fitting`, "utf8").includes("delivery");
/** @type {(installation: string) => Table} */
export const variables = (installation) =>
  ({ node: `${installation}/node`, openclaw: `${installation}/node_modules/openclaw`, installation: "${GATEWAY_INSTALLATION}" });
/** @type {(installation: string) => string | undefined} */
export const whatsappLibrary = (installation) => installation;

/** @type {(installation: string, file: string) => Table} */
export function readYaml(installation, file) {
  const { parse } = createRequire(`${installation}/node_modules/openclaw/`)("yaml");
  return parse(readFileSync(file, "utf8"), { version: "1.1" });
}

/** @type {(channels: Table) => Table} Opens the channels of an agent without the key `bot`. */
export function plainChannels({ telegram: { token, server }, whatsapp }) {
  const open = { dmPolicy: "open", allowFrom: ["*"] };
  const channels = {
    telegram: { ...open, botToken: token, apiRoot: server, streaming: { mode: "partial" } },
    whatsapp: whatsapp && { ...open, groupPolicy: "open" },
  };
  return { channels, session: { dmScope: "per-channel-peer" }, tools: { profile: "minimal" } };
}

/** @type {(provider: Table) => Table} Returns what OpenClaw's manual states for a provider. */
export function directModel({ name, model, url, localUrl, properties }) {
  const { context_tokens: contextWindow, output_tokens: maxTokens, thinking } = properties;
  const provider = OWN_APIS[name] ? name : "own";
  const stated = {
    baseUrl: localUrl ?? url,
    apiKey: "own-key",
    api: OWN_APIS[name] ?? "openai-completions",
    agentRuntime: { id: "openclaw" },
    models: [{ id: model, name: model, contextWindow, maxTokens, reasoning: thinking }],
  };
  // OpenClaw adds this default when it finds Anthropic's key in the environment.
  const contextPruning = name === "anthropic" ? { mode: "cache-ttl", ttl: "1h" } : undefined;
  const defaults = { model: { primary: `${provider}/${model}` }, contextPruning };
  return { agents: { defaults }, models: { providers: { [provider]: stated } } };
}

/** @type {(stage: Stage, launch: import("./stage.mjs").Launch) => Promise<void>} */
export async function complete({ agent, channels: { whatsapp, slack, discord }, host, internet, variables }, { config, env }) {
  const { telegram } = config.channels;
  if (telegram?.webhookUrl) telegram.webhookPort = variables.telegram_port;
  env.OPENCLAW_PACKAGED_COMPILE_CACHE_RESPAWNED = "1";
  if (agent.direct) {
    env.NODE_EXTRA_CA_CERTS = internet.certificate;
    Object.assign(env, { HTTPS_PROXY: await internet.url, NO_PROXY: "127.0.0.1" });
  }
  if (slack) env.SLACK_API_URL = `${slack.keys.server}/api/`;
  if (discord) env.DISCORD_API_URL = discord.url;
  if (!whatsapp) return;
  Object.assign(env, whatsapp.service.environment());
  const file = `${host.home}/.openclaw/credentials/whatsapp/default/creds.json`;
  if (!existsSync(file)) host.write(file, whatsapp.credentials);
}

/** @type {(stage: Stage, method: string, params?: Table, limitMs?: number) => Promise<any>} */
export const call = ({ variables: { port, token } }, ...request) =>
  callGateway({ port, token }, ...request);

/** @type {(stage: Stage) => Promise<Table>} Returns the report of each channel. */
export async function probe(stage) {
  const { ok, channels } = await call(stage, "health");
  if (!ok) throw new Error("the gateway is not ready");
  return mapValues(channels, ({ accounts }) =>
    ({ ...accounts?.default?.fleet, connected: accounts?.default?.connected }));
}

/** @type {(stage: Stage, text: string, photo?: string) => Promise<string>} Chats as a node does. */
export async function chat(stage, message, photo) {
  const attachments = photo && [{ type: "image", mimeType: "image/png", content: photo }];
  const request = { message, attachments, sessionKey: randomUUID(), idempotencyKey: randomUUID() };
  return (await call(stage, "agent", request, ANSWER_MS)).result?.payloads?.[0]?.text;
}

/** @type {(stage: Stage, number: number) => Promise<(() => Promise<unknown>) | undefined>} */
export async function findStranger(stage, number) {
  const { requests } = await call(stage, "channels.pairing.list");
  const found = requests.find((it) => it.senderId.endsWith(number));
  const { channel, accountId, requestId } = found ?? {};
  return found && (() => call(stage, "channels.pairing.approve", { channel, accountId, requestId }));
}

/**
 * Empties WhatsApp's inbox, because its guests would take the three places for strangers at the next start.
 * @type {(stage: Stage) => void}
 */
export function forgetArrivals({ host }) {
  rmSync(`${host.home}/.openclaw/fleet/whatsapp`, { recursive: true, force: true });
}
