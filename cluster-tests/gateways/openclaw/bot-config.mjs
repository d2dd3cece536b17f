// Fills in the table `bot` of the runtime's file as a cluster does, for a gateway without one.
import { execFileSync } from "node:child_process";

const FILE = `${import.meta.dirname}/../../../crates/definition/runtimes/openclaw.toml`;
const READ = "import json, sys, tomllib; print(json.dumps(tomllib.load(open(sys.argv[1], 'rb'))))";

/** @type {(lower: any, upper: any) => any} Merges tables, and joins lists. */
function merge(lower, upper) {
  if (Array.isArray(upper)) return [...(lower ?? []), ...upper];
  if (typeof upper !== "object") return upper;
  const entries = Object.entries(upper).map(([key, value]) => [key, merge(lower?.[key], value)]);
  return { ...lower, ...Object.fromEntries(entries) };
}

/** @type {(bot: any, conditions: any) => boolean} */
function applies(bot, { audience, allowed, denied, channel, has }) {
  const allows = (name) => bot.audience === "me" || bot.allow.includes(name);
  return (!audience || audience.includes(bot.audience)) &&
    (!allowed || allows(allowed)) && (!denied || !allows(denied)) &&
    (!channel || channel in bot.channels) && (!has || has in bot.channels[channel]);
}

/** @type {(bot: any, home: string, entry: any) => object} Secrets stand for themselves. */
function fill(bot, home, { channel, defaults = {}, reserved = {} }) {
  const { me = [], invited = [], ...keys } = bot.channels[channel] ?? {};
  return JSON.parse(JSON.stringify(merge(defaults, reserved)), (_, value) => {
    if (value === "{admitted}") return bot.audience === "everyone" ? ["*"] : [...me, ...invited];
    if (value.provider === "fleet") return value.id.slice(1);
    if (value[0]?.includes("{each_me}")) return me.map((id) => value[0].replace("{each_me}", id));
    if (typeof value !== "string") return value;
    return value.replace(/{(\w+?)(_secret)?}/, (all, name) => ({ home, ...keys })[name] ?? all);
  });
}

/** @type {(bot: any, home: string, base: object) => object} */
export function botConfig(bot, home, base) {
  const runtime = JSON.parse(execFileSync("python3", ["-c", READ, FILE]));
  const { cases, defaults } = runtime.config.model;
  delete defaults.models.providers.fleet.models;
  return [
    defaults,
    ...cases.filter((it) => it.bot && !it.native).map((it) => it.defaults),
    ...runtime.bot.cases.filter((it) => applies(bot, it)).map((it) => fill(bot, home, it)),
  ].reduce(merge, base);
}
