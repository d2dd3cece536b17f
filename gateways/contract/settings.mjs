// Fills in a runtime's file as a node does. A build of runtimes has no Rust, and so no real node.
import { execFileSync } from "node:child_process";
import { fileURLToPath } from "node:url";

/**
 * @typedef {Record<string, any>} Table
 *
 * @typedef {object} Agent the key `agent` of a scene
 * @property {Table | null} bot
 * @property {Table} [config]
 * @property {string} provider
 * @property {string} model
 * @property {Table} properties as in `fleet-cluster.model`
 * @property {boolean} [direct] true if the gateway calls the provider itself
 * @property {string} [idle]
 * @property {number[]} [groups] the group chats that each channel with groups names
 * @property {import("./voters.mjs").State[]} [voters]
 */

export const ROOT = fileURLToPath(new URL("../..", import.meta.url));
const READ_TOML =
  "import json, sys, tomllib; print(json.dumps(tomllib.load(open(sys.argv[1], 'rb'))))";

/** @type {(value: unknown) => boolean} */
export const isTable = (value) => value instanceof Object && !Array.isArray(value);
/** @type {(table: Table, change: (value: any, key: string) => unknown) => Table} */
export const mapValues = (table, change) =>
  Object.fromEntries(Object.entries(table).map(([key, value]) => [key, change(value, key)]));
/** @type {(agent: Agent) => string} */
export const formatOf = ({ provider }) => (provider === "anthropic" ? provider : "openai");

/** @type {(name: string) => Table} */
export function readRuntime(name) {
  const file = `${ROOT}/crates/kernel/definition/runtimes/${name}.toml`;
  return JSON.parse(execFileSync("python3", ["-c", READ_TOML, file], { encoding: "utf8" }));
}

/** @type {(lower: any, upper: any, joinsLists?: boolean) => any} */
export function merge(lower, upper, joinsLists = false) {
  if (joinsLists && Array.isArray(upper)) return [...new Set([...(lower ?? []), ...upper])];
  if (!isTable(upper)) return upper === undefined ? lower : upper;
  return { ...lower, ...mapValues(upper, (it, key) => merge(lower?.[key], it, joinsLists)) };
}

/** @type {(layers: Table[], joinsLists?: boolean) => Table} */
const mergeAll = (layers, joinsLists) => layers.reduce((all, it) => merge(all, it, joinsLists), {});

/** @type {(template: any, variables: Table) => any} Replaces `{name}` in keys and values. */
export function fill(template, variables) {
  if (Array.isArray(template)) return template.map((it) => fill(it, variables));
  if (isTable(template)) return Object.fromEntries(fill(Object.entries(template), variables));
  if (typeof template !== "string") return template;
  const only = /^{(\w+)}$/.exec(template)?.[1];
  if (only in variables) return variables[only];
  return template.replace(/{(\w+)}/g, (all, name) => variables[name] ?? all);
}

/** @type {(pattern: string, model: string) => boolean} */
const matches = (pattern, model) =>
  pattern.endsWith("*") ? model.startsWith(pattern.slice(0, -1)) : pattern === model;
/** @type {(config: any, part: any) => boolean} */
const contains = (config, part) => !isTable(part) ? config === part :
  Object.keys(part).every((key) => config?.[key] !== undefined && contains(config[key], part[key]));

/** @type {(runtime: Table, agent: Agent, variables: Table) => Table} */
function withBot(runtime, { bot, config }, variables) {
  const allows = (name) => bot.audience === "me" || bot.allow.includes(name);
  // A scene lists all tools by name, as the gateway's variable does.
  const keyOf = (tool) => ({ search_knowledge: "knowledge", call_person: tool })[tool] ?? "tools";
  const stated = { ...bot, tools: false };
  for (const tool of bot.tools ?? []) stated[keyOf(tool)] = true;
  const cases = runtime.bot.cases.filter(({ audience, allowed, denied, channel, has }) =>
    (!audience || audience.includes(bot.audience)) && (!allowed || allows(allowed)) &&
    (!denied || !allows(denied)) && (!channel || bot.channels[channel]) &&
    (!has || (bot.channels[channel] ?? stated)[has]));
  const filled = cases.map((it) => {
    const { me = [], ...keys } = bot.channels[it.channel] ?? {};
    const admitted = bot.audience === "everyone" ? ["*"] : me;
    const secrets = { token_secret: it.channel, app_token_secret: it.channel, app_secret_secret: `${it.channel}-app` };
    const webhook = `${keys.webhook}/a/${variables.fleet}/${variables.agent}/${it.channel}`;
    return fill(it, { ...variables, ...bot, ...keys, ...secrets, webhook, admitted, each_me: me[0] });
  });
  const joined = (key) => mergeAll(filled.map((it) => it[key]), true);
  return mergeAll([joined("defaults"), config, joined("reserved")]);
}

/** @type {(runtime: Table, agent: Agent) => Table} */
export function propertiesOf(runtime, { model, properties }) {
  const unlisted = Object.entries(runtime.config.model.unlisted ?? {});
  return { ...unlisted.find(([pattern]) => matches(pattern, model))?.[1], ...properties };
}

/** @type {(runtime: Table, agent: Agent, stated: Table, node: Table) => Table[]} */
function modelCases(runtime, agent, stated, node) {
  const table = runtime.config.model;
  const format = formatOf(agent);
  const { context_tokens, output_tokens, images, thinking } = propertiesOf(runtime, agent);
  const variables = {
    model: agent.model,
    model_api: table.apis[format],
    model_maker: format,
    model_provider: agent.provider,
    model_url: `${node.entry_url}/models/main`,
    model_url_reference: "${FLEET_MODEL_URL}",
    model_key: node.entry_key,
    model_context_tokens: context_tokens,
    model_output_tokens: output_tokens,
    model_images: images,
    model_input: images ? ["text", "image"] : undefined,
    model_thinking: thinking,
  };
  const facts = { api: format, native: agent.provider === format, listed: false, bot: !!agent.bot };
  return fill([table, ...table.cases], variables).filter((it) =>
    Object.entries(facts).every(([key, fact]) => (it[key] ?? fact) === fact) &&
    (it.providers?.includes(agent.provider) ?? true) &&
    (it.models?.some((pattern) => matches(pattern, agent.model)) ?? true) &&
    !it.unless?.some((part) => contains(stated, part)));
}

/** @type {(runtime: Table, agent: Agent, variables: Table) => Table} */
export function configOf(runtime, agent, variables) {
  const { defaults, reserved, secrets } = fill(runtime.config, variables);
  const stated = agent.bot ? withBot(runtime, agent, variables) : agent.config;
  const cases = agent.direct ? [] : modelCases(runtime, agent, stated, variables);
  const ofModel = (key) => cases.map((it) => it[key]);
  return mergeAll([
    ...ofModel("defaults"), defaults, stated, reserved, secrets, ...ofModel("reserved"),
  ]);
}

/** @type {(runtime: Table, agent: Agent, variables: Table) => Record<string, string>} */
export function environmentOf(runtime, { bot, model }, variables) {
  const own = fill({ ...runtime.environment, ...runtime.reserved_environment }, variables);
  const me = bot && mapValues(bot.channels, (it) => it.me);
  const named = Object.entries(bot?.channels ?? {}).filter(([, it]) => it.groups?.length > 0);
  const groups = named.length > 0 ? mapValues(Object.fromEntries(named), (it) => it.groups) : undefined;
  return {
    ...own,
    PATH: `${own.PATH}:/usr/bin:/bin`,
    HOME: variables.home,
    PORT_BASE: variables.port,
    PORT_COUNT: runtime.ports,
    FLEET_CRASHES: "0",
    FLEET_URL: variables.entry_url,
    FLEET_KEY: variables.entry_key,
    FLEET_MODEL: model,
    FLEET_MODEL_URL: `${variables.entry_url}/models/main`,
    [runtime.tuning.variable]: Object.keys(runtime.tuning.parts).join(),
    ...(bot && { [runtime.bot.variable]: JSON.stringify({ ...bot, channels: undefined, me, groups }) }),
  };
}
