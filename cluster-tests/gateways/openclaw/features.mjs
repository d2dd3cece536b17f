// Uses tools, cron, the browser, the channels and plugins in HOME of one whole gateway: first with
// modules that run at first use, then without. The first gateway must log no further problem.
//
// Usage: node features.mjs INSTALLATION
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { json } from "node:stream/consumers";

import { sendReply } from "../model-service.mjs";
import { Gateway } from "./gateway.mjs";
import { serve, until } from "../host.mjs";
import { startDiscord, startSlack } from "./team-chats.mjs";

const installation = process.argv[2];
const CUSTOMER = 15550101;
const STEP_MS = 240_000;
const OPEN = { dmPolicy: "open", allowFrom: ["*"] };
// These warnings depend on the load of the machine.
const ABOUT_LOAD = /\bslow |fetch timeout|liveness|timings|stages|memory pressure|timed out/;
// OpenClaw drops a maintenance of its sessions if a turn happens to write meanwhile.
const OVERTAKEN = "SQLite automatic maintenance inputs changed before commit";
const SDK = '"openclaw/plugin-sdk/runtime-config-snapshot"';
// The configuration lies in a variable of a module, so a second instance would have none.
const plugin = (id) => `{ id: "${id}", register(api) {
  api.registerGatewayMethod("${id}.port", ({ respond }) =>
    respond(true, { port: getRuntimeConfigSnapshot()?.gateway.port }));
} }`;
/** OpenClaw has a loader for each of these kinds of files. */
const PLUGINS = {
  mjs: `import { getRuntimeConfigSnapshot } from ${SDK}; export default ${plugin("mjs")}`,
  cjs: `const { getRuntimeConfigSnapshot } = require(${SDK}); module.exports = ${plugin("cjs")}`,
  ts: `import { getRuntimeConfigSnapshot } from ${SDK}; enum E {} export default ${plugin("ts")}`,
};
const page = await serve((_, response) => {
  response.setHeader("content-type", "text/html").end("<title>Menu</title><h1>Lentil soup</h1>");
});

class FullGateway extends Gateway {
  /** @type {import("../model-service.mjs").Call[]} Calls that the model has yet to make. */
  calls = [];
  /** @type {string[]} */
  results = [];

  /** @type {import("node:http").RequestListener} */
  async complete(request, response) {
    const call = await json(request).catch(() => ({ messages: [] }));
    const said = JSON.stringify(call.messages.filter(({ role }) => role === "user"));
    const usesTools = said.includes("use the tools");
    const results = call.messages.filter(({ role }) => role === "tool");
    if (usesTools) this.results = results.map(({ content }) => JSON.stringify(content));
    const content = `Regards, answer ${said.match(/(?<=question )\d+/g)?.at(-1)}`;
    sendReply(call, { content, tool: usesTools && this.calls.shift() }, response);
  }

  /** @type {(config: any) => object} */
  adjust(config) {
    this.port = config.gateway.port;
    const slack = { ...OPEN, botToken: "xoxb-made-up", appToken: "xapp-made-up" };
    const discord = { ...OPEN, token: "made-up", voice: { enabled: false } };
    const a2a = { enabled: true, peers: { ada: { token: "made-up" } } };
    const ssrfPolicy = { allowedHostnames: ["127.0.0.1"] };
    const entries = Object.fromEntries(Object.keys(PLUGINS).map((id) => [id, { enabled: true }]));
    return {
      ...config,
      browser: { headless: true, noSandbox: true, executablePath: "/usr/bin/chromium", ssrfPolicy },
      channels: { ...config.channels, slack, discord, a2a },
      plugins: { entries },
      tools: { profile: "full", toolSearch: false },
    };
  }

  /** @returns {Promise<void>} */
  async open() {
    await this.addTelegram();
    await this.addWhatsApp();
    this.slack = await startSlack(installation, "hello");
    this.discord = await startDiscord(installation, "hello");
    this.environment.SLACK_API_URL = this.slack.url;
    this.environment.DISCORD_API_URL = this.discord.url;
    this.environment.FLEET_TUNING_REPORT = `${this.host.work}/report`;
    for (const [id, code] of Object.entries(PLUGINS)) {
      const folder = `${this.host.home}/.openclaw/extensions/${id}`;
      const about = { name: id, version: "1.0.0", openclaw: { extensions: [`./index.${id}`] } };
      const manifest = { id, activation: { onStartup: true }, configSchema: { type: "object" } };
      this.host.write(`${folder}/index.${id}`, code);
      this.host.write(`${folder}/package.json`, JSON.stringify(about));
      this.host.write(`${folder}/openclaw.plugin.json`, JSON.stringify(manifest));
    }
    await this.start();
    assert.match(readFileSync(this.environment.FLEET_TUNING_REPORT, "utf8"), /imports/);
  }

  /** @type {(steps: [tool: string, input: object, result: RegExp][]) => Promise<void>} */
  async useTools(steps) {
    this.calls = steps.map(([name, input]) => ({ name, arguments: input }));
    const id = randomUUID();
    const message = { message: "use the tools", sessionKey: id, idempotencyKey: id };
    await this.call("agent", message, STEP_MS);
    const wrong = steps.map(([name], index) => `${name}: ${this.results[index]}`)
      .filter((result, index) => !steps[index][2].test(result));
    assert.equal(wrong.length, 0, wrong.join("\n"));
  }

  /** @returns {Set<string>} The warnings and errors in the log, without numbers and ids. */
  problems() {
    const lines = readFileSync(`${this.host.work}/openclaw.log`, "utf8").trim().split("\n");
    return new Set(lines.filter((line) => !line.includes(OVERTAKEN))
      .map((line) => JSON.parse(line.replaceAll(this.host.work, "")))
      .filter(({ _meta }) => ["WARN", "ERROR", "FATAL"].includes(_meta.logLevelName))
      .filter(({ message }) => !ABOUT_LOAD.test(message))
      .map(({ message }) => message.replace(/[\w.-]*\d[\w.-]*/g, "N")));
  }
}

/** @type {(service: import("./team-chats.mjs").Service) => Promise<unknown>} */
const awaitPost = ({ calls }) => until("a post", () => calls.some((it) => it.includes("Regards")));
/** @type {(question: import("./gateway.mjs").Question) => Promise<unknown>} */
const awaitAnswer = (question) => until("an answer", () => question.answers > 0);

/** @type {Record<string, (gateway: FullGateway) => Promise<unknown>>} */
const FEATURES = {
  telegram: (gateway) => awaitAnswer(gateway.ask("telegram", CUSTOMER)),
  whatsapp: (gateway) => awaitAnswer(gateway.ask("whatsapp", CUSTOMER)),
  slack: (gateway) => awaitPost(gateway.slack),
  discord: (gateway) => awaitPost(gateway.discord),
  async a2a(gateway) {
    const message = { messageId: "1", role: "ROLE_USER", parts: [{ text: "hello" }] };
    const response = await fetch(`http://127.0.0.1:${gateway.port}/a2a/v1`, {
      method: "POST",
      headers: { authorization: "Bearer made-up", "content-type": "application/json" },
      body: JSON.stringify({ jsonrpc: "2.0", id: "1", method: "SendMessage", params: { message } }),
    });
    assert.match(await response.text(), /Regards/);
  },
  async plugins(gateway) {
    for (const id of Object.keys(PLUGINS)) {
      assert.deepEqual(await gateway.call(`${id}.port`, {}, STEP_MS), { port: gateway.port }, id);
    }
  },
  tools: (gateway) => gateway.useTools([
    ["write", { path: "MEMORY.md", content: "Ada likes tea." }, /wrote/],
    ["edit", { path: "MEMORY.md", edits: [{ oldText: "tea", newText: "soup" }] }, /replaced/],
    ["read", { path: "MEMORY.md" }, /likes soup/],
    ["exec", { command: "node --print '111 * 111'" }, /12321/],
    ["memory_get", { path: "MEMORY.md" }, /likes soup/],
    ["memory_search", { query: "Ada" }, /results/],
    ["sessions_list", {}, /agent:main/],
    ["session_status", {}, /fleet\/model/],
  ]),
  browser: (gateway) => gateway.useTools([
    // On a busy machine, Chromium starts only after the tool's timeout.
    ["browser", { action: "start" }, /running|timed out/],
    ["browser", { action: "open", targetUrl: page }, /targetId/],
    ["browser", { action: "snapshot" }, /Lentil soup/],
    ["browser", { action: "act", request: { kind: "evaluate", fn: "() => 111 * 111" } }, /12321/],
    ["browser", { action: "stop" }, /running\W+false/],
  ]),
  async cron(gateway) {
    const question = { channel: "telegram", customer: CUSTOMER, turns: 0, answers: 0 };
    await gateway.call("cron.add", {
      name: "reminder",
      schedule: { kind: "at", at: new Date(Date.now() + 2000) },
      sessionTarget: "isolated",
      payload: { kind: "agentTurn", message: `question ${gateway.questions.push(question) - 1}` },
      delivery: { mode: "announce", channel: "telegram", to: String(CUSTOMER) },
    }, STEP_MS);
    await awaitAnswer(question);
  },
};

/** @type {(lazy: "on" | "off") => Promise<Set<string>>} Returns the logged problems. */
async function useAll(lazy) {
  const gateway = new FullGateway(installation);
  gateway.environment.GATEWAY_LAZY_MODULES = lazy;
  await gateway.open();
  for (const [feature, use] of Object.entries(FEATURES)) {
    const failure = await use(gateway).then(() => undefined, (error) => error.message);
    console.log(JSON.stringify({ lazy, feature, failure }));
    if (failure) process.exitCode = 1;
  }
  // A stop warns of the work that it happens to meet.
  const problems = gateway.problems();
  await gateway.host.stop();
  return problems;
}

const withPart = await useAll("on");
if (process.exitCode) process.exit();
const further = [...withPart.difference(await useAll("off"))];
assert.deepEqual(further, []);
process.exit();
