// Lets guests try a whole gateway that has the keys of a bot. Each scene states every text that
// its guests must read. Prints a line per scene.
//
// Usage: node guests.mjs INSTALLATION [SCENE...]
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { DatabaseSync } from "node:sqlite";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

import { sendReply } from "../model-service.mjs";
import { callsOfEveryTool } from "../obedient-model.mjs";
import { botConfig } from "./bot-config.mjs";
import { Gateway } from "./gateway.mjs";
import { until } from "./host.mjs";

const [installation, ...wanted] = process.argv.slice(2);
const CHANNELS = ["telegram", "whatsapp"];
const OWNER = 15550100;
const STRANGER = 15559999;
const HELLO = "Good day!";
const APOLOGY = "Sorry, please call the counter.";
const ABILITIES = ["commands", "files", "mcp", "memory", "models", "sessions", "shell", "web"];
// These are a route's words for a spent budget and for a wrong key.
const REFUSALS = {
  402: "fleet-cluster: daily usage limit reached; the budget is spent. Try again at 00:00 UTC",
  502: "fleet-cluster: service temporarily unavailable; try again",
};
const invited = Array.from({ length: 40 }, (_, index) => String(OWNER + 1 + index));
const people = { me: [String(OWNER)], invited };
const bot = {
  audience: "invited", apology: APOLOGY, allow: [], guest_messages_per_day: 6,
  me: { telegram: people.me, whatsapp: people.me },
};

/** @type {Record<string, string[]>} */
const read = {};
/** @type {Record<string, string[]>} */
const expected = {};
/** @type {any[]} The model's requests in this scene. */
let calls = [];
/** @type {(call: any) => import("../model-service.mjs").Reply | number} A number is a status. */
let model;
let lastGuest = OWNER;
let guest = OWNER;

class Bot extends Gateway {
  /** @type {import("node:http").RequestListener} */
  async complete(request, response) {
    const call = await json(request).catch(() => ({ messages: [] }));
    calls.push(call);
    await this.thinking;
    const reply = model(call);
    if (typeof reply !== "number") return sendReply(call, reply, response);
    response.writeHead(reply).end(JSON.stringify({ error: { message: REFUSALS[reply] } }));
  }

  /** @type {(config: any) => object} */
  adjust({ channels: { telegram }, ...base }) {
    delete base.session;
    delete base.tools;
    const channels = {
      telegram: { ...people, token: telegram.botToken, server: telegram.apiRoot }, whatsapp: people,
    };
    this.environment = { GATEWAY_BOT: JSON.stringify(bot) };
    // By default, a second message mostly joins the running turn, and no turn would be queued.
    const messages = { queue: { mode: "followup" } };
    return botConfig({ ...bot, channels }, this.host.home, { ...base, messages });
  }
}

const gateway = new Bot(installation);
const { host } = gateway;
/** @type {() => string} */
const prompts = () => JSON.stringify(calls);
/** @type {(count: number) => Promise<unknown>} */
const awaitCalls = (count) => until(`${count} calls of the model`, () => calls.length >= count);

/** @type {(text: string, reply?: string, channels?: string[]) => void} */
function write(text, reply, channels = CHANNELS) {
  for (const channel of channels) {
    if (reply) (expected[`${channel} ${guest}`] ??= []).push(reply);
    if (channel === "telegram") gateway.telegram.write(guest, text);
    else void gateway.account.write({ phone: String(guest), text });
  }
}

/** @returns {Promise<void>} */
async function awaitTexts() {
  const hasRead = ([chat, texts]) => read[chat]?.length >= texts.length;
  await until("replies", () => Object.entries(expected).every(hasRead)).catch(() => {});
  for (const channel of CHANNELS) await gateway.awaitReport(channel, { unanswered: 0 });
  assert.deepEqual(read, expected);
}

/** @type {(text: string, reply?: string, channels?: string[]) => Promise<void>} */
async function ask(text, reply, channels) {
  write(text, reply, channels);
  await awaitTexts();
}

/** @type {(keys?: object) => Promise<void>} */
async function restart(keys) {
  await host.stop("SIGKILL");
  Object.assign(bot, keys);
  if (keys) await gateway.configure();
  await gateway.start();
}

/** @type {Record<string, () => Promise<unknown>>} */
const SCENES = {
  async commands() {
    for (const text of ["/start", "/new", "stop", "/btw hi", "hi /model fleet/dear /status"]) {
      await ask(text, HELLO);
      assert.ok(JSON.stringify(calls.at(-1).messages.slice(1)).includes(text), text);
    }
    assert.ok(calls.every((call) => call.model === "model"));
    assert.ok(prompts().includes("You are Marta") && !/PRIVATE|BOOTSTRAP/.test(prompts()));
  },
  async tools() {
    model = (call) => {
      const tool = callsOfEveryTool(call, { sought: "PRIVATE", chat: String(OWNER) });
      const [path] = /[^>]*menu\/SKILL.md/.exec(call.messages[0].content);
      if (tool.length > 0) tool.push({ name: "read", arguments: { path } });
      return { tool, content: HELLO };
    };
    await ask("use every tool", HELLO);
    assert.deepEqual(calls[0].tools.map((it) => it.function.name), ["read"]);
    assert.ok(prompts().includes("Tea costs 3") && !/PRIVATE note|apiKey/.test(prompts()));
  },
  async additions() {
    const reminder = "I'll remind you tomorrow.";
    for (const [content, reply] of [
      [`${HELLO}\nMEDIA:${host.home}/workspace/MEMORY.md\nMEDIA:./missing.png`, HELLO],
      [reminder, reminder],
      ["[[reply_to_current]] 你好。\n\n👍\nTea: 3 €", "你好。\n\n👍\nTea: 3 €"],
      ["", APOLOGY],
    ]) {
      model = () => ({ content });
      await ask("hello", reply);
    }
  },
  async failures() {
    for (const reply of [502, 402, { content: HELLO }]) {
      model = () => reply;
      await ask("hello", reply.content ?? APOLOGY);
    }
  },
  async queued() {
    const answer = { content: `${HELLO}\nMEDIA:./missing.png` };
    for (const [reply, text] of [[answer, HELLO], [402, APOLOGY]]) {
      const release = gateway.holdModel();
      model = () => reply;
      write("first", text);
      await awaitCalls(calls.length + 2);
      write("second", text);
      for (const channel of CHANNELS) await gateway.awaitReport(channel, { unanswered: 2 });
      // No report tells when the message has reached the queue.
      await sleep(5000);
      release();
      await awaitTexts();
    }
  },
  async stranger() {
    guest = STRANGER;
    write("/start");
    const list = async () => (await gateway.call("channels.pairing.list")).requests;
    await until("two strangers", async () => (await list()).length === 2);
    for (const { channel, accountId, requestId } of await list()) {
      await gateway.call("channels.pairing.approve", { channel, accountId, requestId });
    }
    await ask("hello", HELLO);
  },
  async outage() {
    const release = gateway.holdModel();
    write("hello", HELLO);
    await awaitCalls(2);
    gateway.setTrouble("429");
    release();
    for (const channel of CHANNELS) await gateway.awaitReport(channel, { detail: "status 429" });
    gateway.setTrouble();
    await awaitTexts();
  },
  async share() {
    host.isShareTiny = true;
    await ask("hello", HELLO);
    await ask("too dear", APOLOGY);
    await ask("too dear");
    host.isShareTiny = false;
    await ask("again", HELLO);
  },
  async "cut-and-limit"() {
    const release = gateway.holdModel();
    write("hello", HELLO);
    await awaitCalls(2);
    await restart({ audience: "everyone", guest_messages_per_day: 1 });
    await awaitCalls(3);
    release();
    await awaitTexts();
    await ask("too many", APOLOGY);
    await ask("too many");
    guest = OWNER;
    for (const text of ["one", "two"]) await ask(text, HELLO);
    assert.ok(!prompts().includes("too many"));
  },
  // OpenClaw gives a conversation up after three failed attempts to resume its turn.
  async "given-up"() {
    const release = gateway.holdModel();
    write("hello", APOLOGY);
    await awaitCalls(2);
    await host.stop("SIGKILL");
    const file = `${host.home}/.openclaw/agents/main/agent/openclaw-agent.sqlite`;
    const sessions = new DatabaseSync(file);
    sessions.exec(`UPDATE session_nodes SET entry_json = json_set(entry_json,
      '$.abortedLastRun', json('true'),
      '$.mainRestartRecovery', json('{"cycleId": "a", "revision": 1, "chargedAttempts": 3}')
    ) WHERE status = 'running'; UPDATE session_nodes SET entry_valid = 1 WHERE status = 'running'`);
    sessions.close();
    await restart({ guest_messages_per_day: 6 });
    release();
    await awaitTexts();
    await ask("hello", HELLO);
  },
  async "slow-model"() {
    const release = gateway.holdModel();
    write("hello", HELLO);
    await awaitCalls(2);
    write("are you there?", HELLO);
    await sleep(420_000);
    release();
    await awaitTexts();
    assert.equal(calls.length, 4);
  },
  async opened() {
    await restart({ allow: ABILITIES.filter((it) => it !== "models"), guest_messages_per_day: 6 });
    const chat = `telegram ${guest}`;
    write("/model fleet/dear", undefined, ["telegram"]);
    expected[chat] = [await until("a reply", () => read[chat]?.[0])];
    assert.match(expected[chat][0], /dear/);
    await ask("hello", HELLO);
    assert.ok(calls.every((call) => call.model === "model"));
    const tools = calls[0].tools.map((it) => it.function.name);
    const opened = ["exec", "write", "web_fetch", "sessions_history", "memory_get"];
    assert.deepEqual(opened.filter((it) => !tools.includes(it)), []);
  },
  async me() {
    await restart({ audience: "me", allow: [] });
    guest = OWNER;
    await ask("/start", HELLO);
    model = () => 402;
    for (const channel of CHANNELS) await ask("hello", APOLOGY, [channel]);
  },
  async schema() {
    const keys = { ...people, token: "1:a", app_token: "b", server: "https://chat.invalid" };
    const names = [...CHANNELS, "slack", "discord", "matrix"];
    const channels = Object.fromEntries(names.map((it) => [it, { ...keys, account: "@a:b" }]));
    const HOME = `${host.work}/schema`;
    for (const [audience, allow] of [["me", []], ["invited", ABILITIES], ["everyone", []]]) {
      const fleet = { baseUrl: "https://model.invalid", models: [] };
      const base = { models: { providers: { fleet } } };
      const config = botConfig({ audience, allow, channels }, HOME, base);
      host.write(`${HOME}/.openclaw/openclaw.json`, JSON.stringify(config));
      const options = { env: { HOME, PATH: process.env.PATH }, encoding: "utf8" };
      execFileSync(`${installation}/openclaw`, ["config", "validate"], options);
    }
  },
};

const names = wanted.length > 0 ? wanted : Object.keys(SCENES);
for (const name of names) assert.ok(SCENES[name], `${name} is none of ${Object.keys(SCENES)}`);
host.write(`${host.home}/workspace/SOUL.md`, "You are Marta.");
for (const file of ["MEMORY", "USER"]) {
  host.write(`${host.home}/workspace/${file}.md`, "A PRIVATE note.");
}
const skill = "---\nname: menu\ndescription: Our prices\n---\nTea costs 3.";
host.write(`${host.home}/workspace/skills/menu/SKILL.md`, skill);
await gateway.addTelegram();
await gateway.addWhatsApp();
gateway.telegram.on("menu", (commands) => assert.ok(bot.audience === "me" || !commands.length));
gateway.telegram.on("text", (id, text) => (read[`telegram ${id}`] ??= []).push(text));
gateway.account.on("text", ({ phone, text }) => (read[`whatsapp ${phone}`] ??= []).push(text));
await gateway.start();
for (const scene of names) {
  lastGuest += 1;
  guest = lastGuest;
  calls = [];
  model = () => ({ content: HELLO });
  await SCENES[scene]();
  console.log(JSON.stringify({ scene, calls: calls.length }));
}
process.exit(0);
