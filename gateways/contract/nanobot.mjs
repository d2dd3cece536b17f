// Tells the runner how to reach a nanobot. `openclaw.mjs` has the same exports.
import { execFile, execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { existsSync, readdirSync } from "node:fs";
import { dirname } from "node:path";
import { promisify } from "node:util";

/**
 * @typedef {import("./stage.mjs").Stage} Stage
 * @typedef {import("./settings.mjs").Table} Table
 */

const HELPER = new URL("nanobot_client.py", import.meta.url).pathname;
const LOCAL_NAMES = { lmstudio: "lm_studio", "llama.cpp": "custom" };

/** The effect of losing each part. The other parts save only time. */
export const PROMISES = {
  inbox: "customers lose messages in restarts, failovers and outages",
  health: "the node cannot see failing channels and unanswered messages",
  outcome: "a task succeeds although the model has used up its tool calls",
  images: "the gateway refuses messages with images",
  offline: "the gateway downloads libraries while it runs",
  reload: "the right to delegate takes effect only after a restart",
  accounts: "a bot cannot use Matrix, or its own server for Telegram",
  persons: "an owner cannot admit waiting persons",
  catalog: "`agent tools` does not work",
  models: "GPT-6 refuses calls after a fallback, and on a route that is not native",
  guests: "bots with an audience beyond `me` do not start, or do not protect their guests",
};

/** @type {(installation: string) => boolean} Nodes refuse the older lock for guests. */
export const hasGuests = (installation) => !existsSync(`${installation}/nanobot-0.3.5`);
/** @type {(installation: string) => Table} */
export const variables = (installation) => ({
  nanobot: installation,
  // The build has this program beside the node's code for models.
  runner: `${dirname(process.env.FLEET_MODEL_ENTRY ?? "")}/fleet-runner`,
});
/** @type {(installation: string) => string | undefined} The stand-in needs OpenClaw's library. */
export const whatsappLibrary = () => process.env.FLEET_OPENCLAW;

/** @type {(installation: string, file: string) => Table} */
export const readYaml = (installation, file) =>
  JSON.parse(String(execFileSync(`${installation}/bin/python`, ["-IB", HELPER, "yaml", file])));

/** @type {(channels: Table) => Table} Opens the channels of an agent without the key `bot`. */
export function plainChannels({ telegram }) {
  const { token, server: apiRoot } = telegram;
  const keys = { enabled: true, allowFrom: ["*"], streaming: false, inlineKeyboards: true };
  return { channels: { telegram: { ...keys, token, apiRoot } } };
}

/** @type {(provider: Table) => Table} Returns what nanobot's manual states for a provider. */
export function directModel({ name, model, localUrl }) {
  const provider = LOCAL_NAMES[name] ?? name;
  const providers = { [provider]: { apiKey: "own-key", apiBase: localUrl } };
  return { agents: { defaults: { model, provider } }, providers };
}

/** @type {(stage: Stage, launch: import("./stage.mjs").Launch) => Promise<void>} */
export async function complete(stage, launch) {
  launch.config.gateway.port = stage.variables.second_port;
  for (const [name, { address }] of Object.entries(stage.channels)) {
    if (address) launch.config.channels[name].port = stage.variables.webhook_port;
  }
  const { telegram, msteams } = launch.config.channels;
  if (msteams) Object.assign(msteams, { host: "127.0.0.1", port: stage.variables.webhook_port });
  if (telegram?.webhookUrl) telegram.webhookListenPort = stage.variables.telegram_port;
  launch.env.SSL_CERT_FILE = stage.internet.certificate;
  const { whatsapp, discord } = stage.channels;
  if (discord) launch.command = [launch.command[0], "-IBu", HELPER, "discord", discord.url];
  if (whatsapp || stage.agent.direct) {
    Object.assign(launch.env, { HTTPS_PROXY: await stage.internet.url, NO_PROXY: "127.0.0.1" });
  }
  if (!whatsapp || !stage.agent.bot) return;
  const [python] = launch.command;
  const library = `${stage.host.work}/whatsapp.so`;
  if (!existsSync(library)) {
    whatsapp.awaitScan();
    const { real, own } = whatsapp.service.authorityKeys();
    const words = ["-IB", HELPER, "link", library, real, own];
    await promisify(execFile)(python, words, { env: launch.env, timeout: 120_000 });
  }
  launch.command = [python, "-IBu", HELPER, "gateway", library];
}

/** @type {(stage: Stage) => Promise<Table>} Returns the report of each channel. */
export async function probe({ variables }) {
  const response = await fetch(`http://127.0.0.1:${variables.second_port}/health`);
  const { ready, channels } = /** @type {Table} */ (await response.json());
  if (!ready) throw new Error("the gateway is not ready");
  const reportOf = ([name, { delivery, connected }]) => [name, { ...delivery, connected }];
  return Object.fromEntries(Object.entries(channels).map(reportOf));
}

/** @type {(stage: Stage, request: Table, lastEvent: string) => Promise<Table[]>} */
async function exchange({ variables: { nanobot, port, token } }, request, lastEvent) {
  const run = promisify(execFile)(`${nanobot}/bin/python`, ["-IB", HELPER, "exchange", lastEvent]);
  run.child.stdin.end(JSON.stringify([`ws://127.0.0.1:${port}/?token=${token}`, request]));
  return JSON.parse((await run).stdout);
}

/** @type {(stage: Stage, text: string, photo?: string) => Promise<string>} Chats as a node does. */
export async function chat(stage, content, photo) {
  const media = photo ? [{ data_url: `data:image/png;base64,${photo}` }] : [];
  const request = { type: "message", chat_id: randomUUID(), content, media };
  const events = await exchange(stage, request, "turn_end");
  const reply = events.map((it) => (it.event === "delta" ? it.text : "")).join("");
  return events.at(-1).failure_message ?? events.at(-1).detail ?? reply;
}

/** @type {(stage: Stage, text: string) => Promise<Table[]>} Returns all that a node gets of a turn. */
export const watchChat = (stage, content) =>
  exchange(stage, { type: "message", chat_id: randomUUID(), content }, "turn_end");

/** @type {(stage: Stage) => Promise<Table>} Asks as a node does before a rest. */
export async function askIdle(stage) {
  const { next_job, suspend } = stage.runtime.idle;
  const { at_ms } = (await exchange(stage, next_job.send, next_job.reply.when.event)).at(-1);
  const { detail } = (await exchange(stage, suspend.send, suspend.reply.when.event)).at(-1);
  return { job_in_s: at_ms && (at_ms - Date.now()) / 1000, busy: detail };
}

/**
 * A bot of Telegram has a folder in the inbox, whose name begins with its number.
 * @type {(inbox: string) => boolean}
 */
function hasTelegramUpdates(inbox) {
  if (!existsSync(inbox)) return false;
  const bots = readdirSync(inbox, { withFileTypes: true }).filter((it) => it.isDirectory() && /^\d/.test(it.name));
  return bots.some((bot) => readdirSync(`${inbox}/${bot.name}`).some((it) => it.endsWith(".json")));
}

/** @type {(stage: Stage, number: number) => Promise<(() => Promise<unknown>) | undefined>} */
export async function findStranger(stage, number) {
  const { waiting } = (await exchange(stage, { type: "list_persons" }, "persons")).at(-1);
  // A refused update of Telegram stays in HOME for a moment. After an admission, a restart would answer it.
  if (hasTelegramUpdates(`${stage.host.home}/.nanobot/inbox`)) return undefined;
  const found = waiting.find((it) => it.sender_id.endsWith(number));
  return found && (() => exchange(stage, { type: "admit_person", id: found.code }, "admitted"));
}
