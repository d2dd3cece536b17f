// Runs a whole gateway on loopback, with the stand-ins for Telegram, WhatsApp and a model.
import { randomUUID } from "node:crypto";
import { on } from "node:events";
import { json, text as readText } from "node:stream/consumers";

import { sendReply } from "../model-service.mjs";
import { TelegramBot, readPath } from "../telegram-service.mjs";
import { startWhatsApp } from "../whatsapp-service.mjs";
import { Host, freePort, serve, until } from "../host.mjs";

/**
 * @typedef {object} Question
 * @property {string} channel
 * @property {number} customer
 * @property {number} turns calls of the model
 * @property {number} answers
 */

const OPEN = { dmPolicy: "open", allowFrom: ["*"] };
const CLIENT = { id: "gateway-client", version: "0.1.0", platform: "linux", mode: "backend" };
const CALL_TIMEOUT_MS = 10_000;
const CONTEXT = /<<<BEGIN_OPENCLAW_INTERNAL_CONTEXT>>>.*?<<<END_OPENCLAW_INTERNAL_CONTEXT>>>/g;

/**
 * Sends a request as the host does, and returns the payload of its last response.
 * @type {(gateway: {port: number, token: string}, method: string, params?: object, limitMs?: number) => Promise<any>}
 */
export async function callGateway({ port, token }, method, params = {}, limitMs = CALL_TIMEOUT_MS) {
  const socket = new WebSocket(`ws://127.0.0.1:${port}/`);
  const send = (request) => socket.send(JSON.stringify({ type: "req", ...request }));
  const login = {
    minProtocol: 4, maxProtocol: 4, client: CLIENT, role: "operator", caps: [],
    scopes: ["operator.read", "operator.write", "operator.admin"], auth: { token },
  };
  const options = { close: ["close", "error"], signal: AbortSignal.timeout(limitMs) };
  try {
    for await (const [{ data }] of on(socket, "message", options)) {
      const { event, id, ok, payload, error } = JSON.parse(data);
      if (ok === false) throw new Error(`the gateway refuses ${method}: ${error?.message}`);
      if (event === "connect.challenge") send({ id: "1", method: "connect", params: login });
      if (id === "1") send({ id: "2", method, params });
      if (id === "2" && payload.status !== "accepted") return payload;
    }
    throw new Error(`the gateway has closed the connection before its response to ${method}`);
  } finally {
    socket.close();
  }
}

export class Gateway {
  telegram = new TelegramBot();
  /** @type {Question[]} */
  questions = [];
  /** @type {Record<string, string>} Further variables of the gateway. */
  environment = {};
  #token = randomUUID();
  #port = 0;
  /** @type {Record<string, object>} */
  #channels = {};

  /** @param {string} installation */
  constructor(installation) {
    this.host = new Host(installation);
  }

  /** @type {(settings?: object) => Promise<void>} */
  async addTelegram(settings) {
    const apiRoot = await serve(async (request, response) => {
      const body = await readText(request).catch(() => "");
      await this.telegram.answer(readPath(request.url).method, JSON.parse(body || "{}"), response);
    });
    this.telegram.on("text", (customer, text) => this.#hear(customer, text));
    this.#channels.telegram = { ...OPEN, apiRoot, botToken: "1000:made-up", ...settings };
  }

  /** @returns {Promise<void>} */
  async addWhatsApp() {
    const { installation, home } = this.host;
    this.whatsapp = await startWhatsApp(installation, "127.0.0.1", 0);
    const { account, credentials } = this.whatsapp.link("15550199");
    this.account = account.on("text", ({ phone, text }) => this.#hear(Number(phone), text));
    this.host.write(`${home}/.openclaw/credentials/whatsapp/default/creds.json`, credentials);
    this.#channels.whatsapp = { ...OPEN, groupPolicy: "open" };
  }

  /** @type {(customer: number, text: string) => void} */
  #hear(customer, text) {
    const question = this.questions[/answer (\d+)/.exec(text)?.[1]];
    if (question?.customer === customer) question.answers += 1;
  }

  /** @type {import("node:http").RequestListener} */
  async complete(request, response) {
    const call = await json(request).catch(() => ({ messages: [] }));
    const said = JSON.stringify(call.messages.filter(({ role }) => role === "user"));
    const number = said.replace(CONTEXT, "").match(/(?<=question )\d+/g)?.at(-1);
    if (number) this.questions[number].turns += 1;
    // Telegram gets no preview of a short text.
    const content = `This is answer ${number}, with the kind regards of your shop.`;
    sendReply(call, { content }, response);
  }

  /** @type {(config: object) => object} Lets a subclass change the configuration. */
  adjust(config) {
    return config;
  }

  /** @returns {Promise<void>} */
  async configure() {
    this.#port = await freePort();
    const baseUrl = `${await serve((...call) => this.complete(...call))}/v1`;
    this.environment.FLEET_MODEL_URL ??= baseUrl;
    const models = [{ id: "model", name: "model" }];
    const fleet = { baseUrl, apiKey: "made-up", api: "openai-completions", models };
    const auth = { mode: "token", token: this.#token };
    this.host.write(`${this.host.home}/.openclaw/openclaw.json`, JSON.stringify(this.adjust({
      agents: { defaults: { model: { primary: "fleet/model" } } },
      channels: this.#channels,
      discovery: { mdns: { mode: "off" } },
      gateway: { mode: "local", bind: "loopback", port: this.#port, auth },
      logging: { file: `${this.host.work}/openclaw.log` },
      models: { catalogRefresh: { enabled: false }, providers: { fleet } },
      session: { dmScope: "per-channel-peer" },
      tools: { profile: "minimal" },
      update: { checkOnStart: false },
    })));
  }

  /** @returns {Promise<void>} Ends when the gateway passes the host's probe. */
  async start() {
    if (!this.#port) await this.configure();
    const program = `${this.host.installation}/node_modules/openclaw/openclaw.mjs`;
    await this.host.start([program, "gateway", "run"], {
      ...this.whatsapp?.environment(),
      ...this.environment,
      OPENCLAW_SUPERVISOR_MODE: "external",
      OPENCLAW_NO_RESPAWN: "1",
      OPENCLAW_NO_AUTO_UPDATE: "1",
      OPENCLAW_PACKAGED_COMPILE_CACHE_RESPAWNED: "1",
    });
    await until("a good probe", () => this.call("health").then(({ ok }) => ok, () => false));
  }

  /** @type {(method: string, params?: object, limitMs?: number) => Promise<any>} */
  call(...request) {
    return callGateway({ port: this.#port, token: this.#token }, ...request);
  }

  /** @type {(channel: string, customer: number, traits?: object) => Question} */
  ask(channel, customer, traits) {
    const text = `question ${this.questions.length}`;
    this.questions.push({ channel, customer, turns: 0, answers: 0 });
    if (channel === "telegram") this.telegram.write(customer, text);
    else void this.account.write({ phone: String(customer), text, ...traits });
    return this.questions.at(-1);
  }
}
