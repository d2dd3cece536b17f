// The keys of a step. A step carries its keys out in their order.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHmac } from "node:crypto";
import fs from "node:fs";
import { basename, dirname } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { search } from "../../cluster-tests/gateways/history.mjs";
import { until } from "../../cluster-tests/gateways/host.mjs";
import { makeFile } from "./files.mjs";
import { tokensOf } from "./model.mjs";
import { fits } from "./scene.mjs";
import { ROOT, isTable, mapValues, merge } from "./settings.mjs";

/**
 * @typedef {import("./scene.mjs").Scene} Scene
 * @typedef {import("./scene.mjs").Steps} Steps
 * @typedef {import("./settings.mjs").Table} Table
 */

const RUN_SQL = "import glob, sqlite3, sys; " +
  "sqlite3.connect(glob.glob(sys.argv[1])[0]).executescript(sys.argv[2])";

/** @type {(actual: unknown, expected: unknown) => void} */
const expect = (actual, expected) =>
  assert.ok(fits(actual, expected), `found ${JSON.stringify(actual)?.slice(-4000)}`);
/** @type {(scene: Scene) => Table} */
const lastRequest = ({ stage }) => stage.model.calls.at(-1).request;
/** @type {(scene: Scene, text: string) => number} */
const turnsWith = ({ stage }, text) =>
  stage.model.calls.filter(({ asked }) => new RegExp(`${text}\\b`).test(asked)).length;

/** @type {(scene: Scene, words: string[]) => string[]} Also searches the gateway's output. */
function filesWith({ stage: { host }, photo }, words) {
  const sought = words.flatMap((it) => (it === "PHOTO" ? [photo, photo.toString("base64")] : it));
  const log = fs.readFileSync(`${host.work}/log`);
  return [...search(host.home, sought), ...(sought.some((it) => log.includes(it)) ? ["log"] : [])];
}

/** @type {(scene: Scene, request: Table) => Promise<Table>} Asks about the present guest. */
async function askAsOwner({ stage, guest }, request) {
  const find = () => stage.askHistory({ op: "list", guest: guest.id });
  guest.conversation ??= (await find()).conversations[0]?.id;
  const whole = { guest: guest.id, conversation: guest.conversation, ...request };
  return until(request.op, async () => {
    const reply = await stage.askHistory(whole);
    return (reply.error !== "not_now" || !stage.host.child) && reply;
  });
}

/** @type {(value: any, key?: string) => unknown} Drops the texts that differ in each chat. */
function shapeOf(value, key) {
  if (Array.isArray(value)) return value.map((it) => shapeOf(it));
  if (isTable(value)) return mapValues(value, shapeOf);
  const varies = /^(content|text|system|instructions|prompt_cache_key)$|id$/.test(key);
  return varies ? typeof value : value;
}

/** @type {Steps} What guests do, and what they read. */
const OF_GUESTS = {
  guest: (scene, name) => scene.turnTo(name),
  new_guest: (scene) => scene.turnTo(`Guest ${Object.keys(scene.guests).length}`),
  traits: ({ guest }, traits) => (guest.traits = traits),
  say: ({ channel, guest }, text) => channel.say(guest, text),
  /** Addresses the bot in the group of the guest's `traits`. */
  mention: ({ channel, guest }, text) => channel.mention(guest, text),
  /** OpenClaw compresses a long message. */
  say_often: ({ channel, guest }, word) => channel.say(guest, `${word} `.repeat(350)),
  send: ({ channel, guest }, content) => channel.send(guest, content),
  edit: ({ channel, guest }, text) => channel.edit(guest, text),
  quote: ({ channel, guest }, quote) => channel.quote(guest, quote),
  /** The owner answers in the service's own app. */
  echo: ({ channel, guest }, text) => channel.echo(guest, text),
  file: ({ channel, guest, photo }, wish) => channel.attach(guest, makeFile(wish, photo)),
  update: ({ channel }, content) => channel.update(content),
  /** Makes a request of the web chat's page, and repeats it until the reply fits. */
  visitor: (scene, { gets, ...request }) => scene.await(request.op, () => scene.channel.visit(scene.guest, request), gets),
  block_bot: ({ channel, guest }) => channel.blockBot(guest),
  async read(scene, texts) {
    const chat = scene.guest.traits.group ?? scene.guest.number;
    const expected = (scene.expected[chat] = (scene.expected[chat] ?? []).concat(texts));
    await scene.await("texts", () => scene.heard[chat], { length: `>${expected.length - 1}` });
    expect(scene.heard[chat].slice(0, expected.length), expected);
  },
  anybody_read: ({ heard }, texts) => texts.forEach((it) => expect(heard, `~"${it}"`)),
  /** Sends each kind of message in the library's types. Only a notice may stay without a turn. */
  async every_kind(scene, { samples, skips }) {
    const kinds = scene.channel.kinds(process.env.FLEET_OPENCLAW);
    for (const kind of kinds.filter((it) => !skips.includes(it))) {
      const before = await scene.report();
      scene.channel.send(scene.guest, { [kind]: samples[kind] ?? samples.other });
      await scene.await(kind, () => scene.report(), { received: before.received + 1, open: 0 });
      const isNotice = (await scene.report()).left.notice > (before.left.notice ?? 0);
      assert.ok(isNotice || (await scene.report()).answered > before.answered, `${kind} vanishes`);
      if (!isNotice) await OF_GUESTS.read(scene, "Good day!");
    }
    const { answered, left } = await scene.report();
    Object.assign(scene.figures, { answered, notices: left.notice });
  },
};

/** @type {Steps} How the model behaves, and what it gets. */
const OF_MODEL = {
  model: ({ stage }, behaviour) => (stage.model.behaviour = behaviour),
  long_answer: ({ stage }, words) => (stage.model.behaviour = { text: words.map((it) => `${it} `.repeat(800)).join("\n") }),
  turns: (scene, counts) =>
    scene.await("turns", () => mapValues(counts, (_, text) => turnsWith(scene, text)), counts),
  held_recordings: (scene, count) => scene.await("recordings", () => scene.stage.model.heldRecordings, count),
  request: (scene, expected) => expect(lastRequest(scene), expected),
  request_lacks: (scene, pattern) => expect(lastRequest(scene), `~^(?!.*(${pattern}))`),
  /** Lists each match of a pattern in the last request. */
  request_finds: (scene, [pattern, ...all]) =>
    expect(JSON.stringify(lastRequest(scene)).match(new RegExp(pattern, "g")) ?? [], all),
  asked: ({ stage }, pattern) => expect(stage.model.calls.at(-1).asked, `~${pattern}`),
  tokens: (scene, bound) => expect((scene.figures.tokens = tokensOf(lastRequest(scene))), bound),
  refusals: ({ stage }, all) => expect(stage.model.calls.flatMap((it) => it.refusal ?? []), all),
  models: ({ stage }, all) => expect([...new Set(stage.model.calls.map((it) => it.request.model))], all),
  local_time(scene) {
    const { time_zone: timeZone } = scene.stage.agent.bot;
    const minuteAt = (agoS) =>
      new Date(Date.now() - agoS * 1000).toLocaleString("sv", { timeZone }).slice(0, 16);
    OF_MODEL.asked(scene, [0, 60, 120].map(minuteAt).join("|"));
  },
  /** Compares the first half of the scene's requests with the second, without some keys. */
  same_requests({ stage: { model } }, { except }) {
    const blanks = Object.fromEntries(except.map((key) => [key, null]));
    const shapes = model.calls.map(({ request }) => shapeOf({ ...request, ...blanks }));
    assert.deepEqual(shapes.splice(0, shapes.length / 2), shapes);
  },
};

/** @type {Steps} How the services and the machine fail. */
const OF_FAULTS = {
  trouble: ({ channel }, trouble) => channel.setTrouble(trouble ?? undefined),
  refuse({ channel: { bot } }, { method = "~", text = "~", status, times = Infinity }) {
    bot.refuses = (called, sent) =>
      fits([called, sent.text], [method, text]) && (times -= 1) >= 0 ? status : undefined;
  },
  /** Gives each voter behind the domain a state of `voters.mjs`. Telegram resolves the first. */
  voters: ({ stage, channel }, states) => stage.voters.set(states, channel),
  failures: ({ channel }, codes) => (channel.failures = codes),
  lacks_history: ({ channel }, lacks) => (channel.lacksHistory = lacks),
  forget_sends: ({ channel }) => (channel.seen.sends = 0),
  health: ({ channel }, health) => (channel.health = health),
  shop_away: ({ stage }, isAway) => (stage.shop.isAway = isAway),
  shop_faults: ({ stage }, faults) => (stage.shop.faults = [...faults]),
  /** Makes each read of a file, or of a folder's files, fail until `release: files`, also for root. */
  unreadable({ held, stage }, path) {
    const isFile = path.endsWith(".json");
    const folder = isFile ? dirname(path) : path;
    const names = isFile ? [basename(path)] : fs.readdirSync(folder).filter((it) => it.endsWith(".json"));
    const [place, aside] = [folder, stage.host.work].map((it) => (name) => `${it}/${name}`);
    assert.ok(names.length > 0, "the folder is empty");
    for (const it of names) {
      fs.renameSync(place(it), aside(it));
      fs.symlinkSync(fs.mkdtempSync(aside("empty")), place(it));
    }
    const earlier = held.files;
    held.files = () => {
      earlier?.();
      names.splice(0).forEach((it) => fs.renameSync(aside(it), place(it)));
    };
  },
  remove: (_, file) => fs.rmSync(file, { recursive: true }),
  rename: (_, [from, to]) => fs.renameSync(from, to),
  repeat: ({ channel }) => channel.repeat(),
  replay: ({ channel, guest }) => channel.replay(guest),
  /** Calls the port for webhooks without a signature. */
  async unsigned({ channel, variables }, { path, body, headers, gets }) {
    const address = (channel.address ?? channel.addressOfWebhook)?.() ?? `http://127.0.0.1:${variables.webhook_port}`;
    const response = await until("a listener", () => fetch(address + path, body && { method: "POST", body, headers }).catch(() => false));
    expect(`${response.status} ${await response.text()}`, gets);
  },
  idle: (scene, expected) =>
    scene.await("the answers about a rest", () => scene.stage.gateway.askIdle(scene.stage), expected),
  oldest_client: ({ channel }, revision) => (channel.service.revisionMin = revision),
  hold({ stage, held }, what) {
    const released = new Promise((resolve) => (held[what] = resolve));
    if (what === "copy") stage.host.keeperReady = released;
    else if (what === "shop") stage.shop.working = released;
    else if (what === "listing") stage.shop.listing = released;
    else if (what === "transcription") stage.model.listening = released;
    else stage.model.thinking = released;
  },
  release: ({ held }, what) => held[what](),
  tiny_share: ({ stage }, isTiny) => (stage.isShareTiny = isTiny),
  file_bytes_max: ({ stage }, limit) =>
    execFileSync("prlimit", [`--pid=${stage.host.child.pid}`, `--fsize=${limit}:`]),
  signal: ({ stage }, signal) => stage.host.child.kill(signal),
  /** Fails if a node would have to kill the gateway. */
  async stop({ stage: { host, runtime } }, signal) {
    const { child } = host;
    const killing = setTimeout(() => child.kill("SIGKILL"), (runtime.policy?.stop_timeout_s ?? 30) * 1000);
    await host.stop(signal);
    clearTimeout(killing);
    assert.ok(signal === "SIGKILL" || child?.signalCode !== "SIGKILL", `the gateway has outlasted ${signal}`);
  },
  copy: ({ stage }) => stage.host.takeCopy(),
  /** Loses the node, and with it all since the last copy. */
  cut: ({ stage: { host } }, { without }) =>
    host.cut(new Map([...host.copy].filter(([path]) => !without || !path.includes(without)))),
  start(scene, changes) {
    scene.before = {};
    return scene.stage.start(merge(scene.stage.agent, changes));
  },
  sql: (_, [file, script]) => execFileSync("python3", ["-c", RUN_SQL, file, script]),
  write: ({ stage }, [file, text]) => stage.host.write(file, text),
  /** Names the present guest as a node does in a HOME that is older than the guest's erasure. */
  erasure_due({ stage: { host }, guest }) {
    const name = ".fleet-erasures-due.json";
    const due = JSON.parse(fs.readFileSync(`${ROOT}/cluster-tests/fixtures/erasures-1/${name}`));
    const hashOf = (id) => createHmac("sha256", Buffer.from(due.key))
      .update(id.toLowerCase().replace(":+", ":")).digest("hex").slice(0, 16);
    assert.deepEqual(due.guests, [hashOf("WhatsApp:+15550001")], "the leader has another hash");
    host.write(`${host.home}/${name}`, JSON.stringify({ ...due, guests: [hashOf(guest.id)] }));
  },
  /** Names the present guest as a node does in a HOME that is older than a block or a STOP. */
  protection_due({ stage: { host, reported }, guest }, list) {
    const name = list === "blocks" ? guest.id : reported.at(-1).split("/").at(-1);
    const due = { blocks: [], opt_outs: [], [list]: [name] };
    host.write(`${host.home}/.fleet-protections-due.json`, JSON.stringify(due));
  },
  lacks_leader: ({ stage }, lacks) => Object.assign(stage, { lacksLeader: lacks, reported: [] }),
  reported: (scene, expected) => scene.await("a report to the node", () => scene.stage.reported.at(-1), expected),
  fixture: (_, [name, into]) =>
    fs.cpSync(`${ROOT}/cluster-tests/fixtures/${name}`, into, { recursive: true }),
  /** Makes the stored waits of a stopped gateway some seconds older. */
  age_waits({ stage: { host } }, seconds) {
    const files = fs.globSync([".nanobot/inbox/waits.json", ".openclaw/fleet/waits/*.json"], { cwd: host.home });
    for (const file of files.map((it) => `${host.home}/${it}`)) {
      const older = (_, key, ms) => key + (ms - seconds * 1000);
      fs.writeFileSync(file, fs.readFileSync(file, "utf8").replace(/("(?:since_ms|atMs)": ?)(\d+)/g, older));
    }
  },
  await_write: (_, folder) => new Promise((resolve) => fs.watch(folder, resolve).unref()),
};

/** @type {Steps} What the node and the owner ask, and what they get. */
const OF_OWNER = {
  report: (scene, { of, ...expected }) => scene.await("a report", () => scene.report(of), expected),
  service: (scene, expected) => scene.await("the service", () => {
    const { seen, unacknowledged } = scene.channel;
    return { ...seen, unacknowledged };
  }, expected),
  async shop(scene, expected) {
    await scene.await("the shop", () => scene.stage.shop, expected);
    scene.figures.calls = scene.stage.shop.calls.length;
  },
  /** Gives the bot a list in which "Item N" costs "N.50". */
  price_list({ stage }, length) {
    const rows = Array.from({ length }, (_, number) => `Item ${number};${number}.50\n`);
    const text = `Product;Price\n${rows.join("")}`;
    const part = { file: "prices.csv", size: text.length, offset: 0, data: btoa(text), request_id: `${length}` };
    const input = JSON.stringify({ op: "put_knowledge", ...part });
    const program = `${dirname(process.env.FLEET_MODEL_ENTRY)}/fleet-knowledge`;
    execFileSync(program, { input, env: { HOME: stage.host.home } });
  },
  edit_bot: ({ stage }, bot) => stage.editBot(bot),
  is_photo: ({ reply, photo }) => expect(reply.data, photo.toString("base64")),
  /** The owner reads of a waiting guest on each channel. */
  async owner_reads(scene, text) {
    const { guest } = scene;
    scene.turnTo("owner");
    await OF_GUESTS.read(scene, text);
    scene.guest = guest;
  },
  forget_typing: ({ channel }) => (channel.seen.typings = 0),
  settle: (scene) => scene.settle(),
  async owner(scene, { gets = { error: null }, ...request }) {
    const ask = async () => (scene.reply = await askAsOwner(scene, request));
    if (["list", "read"].includes(request.op) || gets.answer) await scene.await(request.op, ask, gets);
    else expect(await ask(), gets);
  },
  transcript: (scene, lines) => scene.await("the transcript", async () => {
    const { messages = [] } = await askAsOwner(scene, { op: "read" });
    return messages.filter((it) => it.text).map(({ author, text, undelivered }) =>
      `${author}: ${text}${undelivered ? ` (${undelivered})` : ""}`);
  }, lines),
  /** Keeps a part of the last reply in a variable. */
  keep: ({ variables, reply }, [name, ...path]) =>
    (variables[name] = path.reduce((part, key) => part[key], reply)),
  /** Keeps the last code for a link that the present guest has read. */
  keep_code: ({ variables, heard, guest }, name) =>
    (variables[name] = heard[guest.number].join().match(/LINK-\w{5}-\w{5}/g).at(-1)),
  keep_guest: ({ variables, guest }, name) => (variables[name] = guest.id),
  keep_number: ({ variables, guest }, name) => (variables[name] = String(guest.number)),
  async stranger({ stage, guest }, decision) {
    const admit = await until("a stranger", () => stage.gateway.findStranger(stage, guest.number));
    if (decision === "admit") await admit();
  },
  async chat({ stage, photo }, { text, with_photo, gets }) {
    const send = () => stage.gateway.chat(stage, text, with_photo && photo.toString("base64"));
    // A gateway refuses chats for a moment after its start.
    expect(await until("a reply", () => send().catch(console.error)), gets);
  },
  async watch_chat({ stage }, { text, gets }) {
    expect(await stage.gateway.watchChat(stage, text), gets);
  },
  wakes_in_s: (scene, bound) => scene.await("the next job", async () => {
    const { nextWakeAtMs } = await scene.stage.gateway.call(scene.stage, "cron.status");
    return ((nextWakeAtMs ?? Infinity) - Date.now()) / 1000;
  }, bound),
  json: (scene, [file, expected]) =>
    scene.await(file, () => (scene.reply = JSON.parse(fs.readFileSync(file, "utf8"))), expected),
  folder: (scene, [folder, expected]) => scene.await(folder, () => fs.readdirSync(folder), expected),
  home_has: (scene, words) => expect(filesWith(scene, words).length, ">0"),
  home_lacks: (scene, words) => expect(filesWith(scene, words), []),
  home_loses: (scene, words) => scene.await("an erasure", () => filesWith(scene, words), []),
  /** Lets OpenClaw check the settings of channels that have no stand-in here. */
  valid_config({ stage }, changes) {
    const { config, env } = stage.prepare(merge(stage.agent, changes));
    const HOME = `${stage.host.work}/schema`;
    stage.host.write(`${HOME}/${stage.runtime.config.path}`, JSON.stringify(config));
    execFileSync("openclaw", ["config", "validate"], { env: { HOME, PATH: env.PATH } });
  },
};

/** @type {Steps} */
export const STEPS = {
  ...OF_GUESTS,
  ...OF_MODEL,
  ...OF_FAULTS,
  ...OF_OWNER,
  /** Runs steps for each item of a list, or for each number up to one. `{it}` is the item. */
  async each(scene, { of, steps }) {
    for (const it of Array.isArray(of) ? of : Array.from({ length: of }, (_, index) => index + 1)) {
      Object.assign(scene.variables, { it }, isTable(it) && it);
      await scene.run(steps);
    }
  },
  /** Runs steps again after a failure, at most `times` times. */
  async retry(scene, { times, steps }) {
    await scene.run(steps).catch((error) => {
      if (times === 0) throw error;
      return STEPS.retry(scene, { times: times - 1, steps });
    });
  },
  /** Keeps the present time in a variable, rounded down to a second as the services do. */
  now: ({ variables }, name) => (variables[name] = Date.now() - (Date.now() % 1000)),
  async timed(scene, { steps, limit_s = Infinity }) {
    const beganMs = Date.now();
    await scene.run(steps);
    scene.figures.seconds = (Date.now() - beganMs) / 1000;
    expect(scene.figures.seconds, `<${limit_s}`);
  },
  /** Lets a fault last, or shows that something does not happen. */
  pause_s: (_, seconds) => sleep(seconds * 1000),
};
