// Plays scenes against an installed gateway, and prints a line for each. README.md has the format.
//
// Usage: node play.mjs GATEWAY INSTALLATION [OPTION...] [TEXT...]
import { readFileSync, readdirSync } from "node:fs";
import { parseArgs } from "node:util";

import { Crabline, Telegram, WhatsApp } from "./channels.mjs";
import { Discord } from "./discord.mjs";
import { Matrix } from "./matrix.mjs";
import { Signal, Twilio } from "./phones.mjs";
import { Scene, choose } from "./scene.mjs";
import { ROOT, fill } from "./settings.mjs";
import { Stage } from "./stage.mjs";
import { STEPS } from "./steps.mjs";
import { Cloud, Slack, Web, useCrabline } from "./webhooks.mjs";

/** @typedef {import("./settings.mjs").Table} Table */

const SCENES = `${ROOT}/gateways/contract/scenes`;
/** Three successive seeds play every variant. */
const SAMPLE_STRIDE = 3;
const SEED = Number(process.env.FLEET_SEED ?? 0);
const { values: options, positionals: [name, installation, ...wanted] } = parseArgs({
  allowPositionals: true,
  options: {
    quick: { type: "boolean" },
    gate: { type: "boolean" },
    sample: { type: "boolean" },
    accept: { type: "boolean" },
    crabline: { type: "boolean" },
    without: { type: "string" },
    on: { type: "string" },
  },
});
const gateway = await import(`./${name}.mjs`);
const stage = new Stage(name, gateway, installation);
const hasGuests = gateway.hasGuests(installation);
/** @type {Map<string, string>} The reason for each lost promise. */
const losses = new Map();

/** @returns {Table[][]} Each scene, once for each item of its `for_each`. */
function readScenes() {
  return readdirSync(SCENES).flatMap((file) => {
    const { all, ...scenes } = gateway.readYaml(installation, `${SCENES}/${file}`);
    return Object.entries(scenes).map(([title, { for_each = [{}], ...scene }]) => {
      const whole = { ...all, ...scene, title: `${file.split(".")[0]}: ${title}` };
      return for_each.map((variables) => fill(whole, variables));
    });
  });
}

/** @type {(scene: Table, channel: string) => boolean} */
function isWanted({ title, only = [], channels, agent, slow, gate, promise, plain, steps }, channel) {
  // These channels play only the scenes that name them.
  const isApart = ["signal", "matrix"].includes(channel) || (name === "nanobot" && channel === "discord");
  if (channels ? !channels.includes(channel) : isApart) return false;
  if (stage.channels[channel].lacks?.some((it) => JSON.stringify(steps).includes(`"${it}"`))) return false;
  if (!only.every((it) => it === name || it === channel)) return false;
  if (agent?.bot !== null && !hasGuests) return false;
  if (options.accept) return Boolean(promise) && !losses.has(`${channel}-channel`);
  if ((options.quick && slow) || (options.gate && !gate) || (options.crabline && !plain)) return false;
  if (options.without && title.includes(options.without)) return false;
  const isNamed = wanted.length === 0 || wanted.some((it) => title.includes(it));
  return isNamed && (options.on ?? channel) === channel;
}

/** @type {(items: Table[], position: number) => {scene: Table, channel: string}[]} */
function chooseVariants(items, position) {
  const size = options.sample ? "sample" : "whole";
  const channels = Object.keys(stage.channels);
  const variants = items
    .flatMap((item) => channels.map((channel) => ({ scene: choose(item, [name, channel, size]), channel })))
    .filter(({ scene, channel }) => isWanted(scene, channel));
  const stride = options.sample ? Math.min(variants.length, SAMPLE_STRIDE) : 1;
  return variants.filter((_, index) => (SEED + position + index) % stride === 0);
}

/** @returns {Promise<void>} */
async function openChannels() {
  stage.channels.telegram = options.crabline
    ? await new Crabline().open(process.env.FLEET_CRABLINE, stage.host.work)
    : await new Telegram(() => `http://127.0.0.1:${stage.variables.telegram_port}`).open();
  const Caller = { whatsapp_cloud: Cloud, slack: Slack, web: Web, sms: Twilio, signal: Signal, discord: Discord, matrix: Matrix }[options.on];
  if (Caller) {
    const port = name === "openclaw" ? stage.variables.port : stage.variables.webhook_port;
    const channel = await new Caller(() => `http://127.0.0.1:${port}`).open(installation, stage.host.work);
    if (options.crabline) await useCrabline(channel, process.env.FLEET_CRABLINE, stage.host.work);
    stage.channels[options.on] = channel;
    return;
  }
  const library = gateway.whatsappLibrary(installation);
  if (!library || options.crabline || options.on === "telegram") return;
  try {
    stage.channels.whatsapp = await new WhatsApp().open(library, stage.internet);
  } catch (error) {
    if (!options.accept) throw error;
    losses.set("whatsapp-channel", error.message);
  }
}

/** @type {(scene: Table, channel: string) => Promise<boolean>} */
async function play(scene, channel) {
  const played = new Scene(stage, channel, STEPS);
  const beganMs = Date.now();
  const lacking = scene.needs?.find((variable) => !process.env[variable]);
  const error = lacking
    ? new Error(`the scene needs ${lacking}: use cluster-tests/gateways/contract`)
    : await played.play(scene).then(() => undefined, (it) => it);
  const figures = Object.entries(played.figures).map(([key, it]) => `, ${it} ${key}`).join("");
  const line = `${scene.title} (${channel}, ${Math.round((Date.now() - beganMs) / 1000)} s${figures})`;
  console.error(error ? `FAILED ${line}\n  ${error.message}` : `ok ${line}`);
  if (!error) return true;
  console.error(`  the last call: ${JSON.stringify(stage.model.calls.at(-1))?.slice(-8000)}`);
  if (stage.host.child) await stage.host.stop("SIGKILL");
  if (!options.accept || scene.promise === "answers") return false;
  losses.set(scene.promise, error.message);
  return true;
}

if (options.accept) {
  const fitting = readFileSync(`${installation}/tuning/fitting`, "utf8").split(/[\s,]/);
  const parts = new Set(Object.keys({ ...stage.runtime.tuning.parts, ...gateway.PROMISES }));
  for (const part of [...parts].filter((it) => !fitting.includes(it))) {
    const isPromised = gateway.PROMISES[part] && (hasGuests || part !== "guests");
    if (isPromised) losses.set(part, "the tuning does not fit");
    else console.error(`warning: the tuning ${part} does not fit; see docs/reference/gateways.md`);
  }
}
await stage.open();
await openChannels();
const results = [];
for (const [position, items] of readScenes().entries()) {
  for (const { scene, channel } of chooseVariants(items, position)) {
    if (!losses.has(scene.promise)) results.push(await play(scene, channel));
  }
  if (options.accept && results.includes(false)) break;
}
for (const [promise, reason] of losses) {
  const effect = gateway.PROMISES[promise] ?? "customers get no answer";
  console.log(`${promise}: ${effect} (${reason.split("\n")[0]})`);
}
const sample = options.sample ? `, in the sample of FLEET_SEED=${SEED}` : "";
console.error(`${results.filter(Boolean).length} of ${results.length} scenes have passed${sample}`);
process.exit(results.length > 0 && !results.includes(false) ? 0 : 1);
