// Runs one real gateway between its chat services, its model and a stand-in for its node.
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readdirSync, renameSync, rmSync } from "node:fs";
import http from "node:http";
import { dirname } from "node:path";
import { pipeline } from "node:stream";
import { isDeepStrictEqual, promisify } from "node:util";

import { Host, freePort, serve, until } from "../../cluster-tests/gateways/host.mjs";
import { Internet, PROVIDER_HOSTS } from "./internet.mjs";
import { Model } from "./model.mjs";
import { PROVIDERS } from "./providers.mjs";
import * as settings from "./settings.mjs";
import { Shop } from "./shop.mjs";
import { Voters } from "./voters.mjs";

/**
 * @typedef {import("./settings.mjs").Table} Table
 * @typedef {import("./settings.mjs").Agent} Agent
 * @typedef {{command: string[], config: Table, env: Record<string, string>}} Launch
 */

const { fill, mapValues, merge } = settings;
// An earlier scene without the key `bot` may have left these.
const TEMPLATES = ["AGENTS.md", "IDENTITY.md"];
const FILES = {
  "SOUL.md": "You are Marta, and serve the guests of a café.",
  "skills/menu/SKILL.md": "---\nname: menu\ndescription: Our prices\n---\nTea costs 3.",
  "MEMORY.md": "A PRIVATE note.",
  "memory/MEMORY.md": "A PRIVATE note.",
};

export class Stage {
  model = new Model();
  shop = new Shop();
  /** @type {Record<string, any>} */
  channels = {};
  /** @type {Agent} */
  agent;
  /** @type {Table} Values for the names in the runtime's file and in scenes. */
  variables;
  /** @type {Launch} */
  launch;
  /** While true, one turn uses up a guest's share of the budget. */
  isShareTiny = false;
  /** While true, the node takes no report of a STOP or an UNLINK. */
  lacksLeader = false;
  /** @type {string[]} The reports that the node has taken, each with method and path. */
  reported = [];
  #modelUrl = "";
  #routeUrl = "";
  /** @type {import("node:child_process").ChildProcess | undefined} */
  #entry;

  /**
   * @param {string} name
   * @param {any} gateway the exports of `nanobot.mjs` or `openclaw.mjs`
   * @param {string} installation
   */
  constructor(name, gateway, installation) {
    this.name = name;
    this.gateway = gateway;
    this.runtime = settings.readRuntime(name);
    this.host = new Host(installation);
    this.internet = new Internet(this.host.work);
    this.voters = new Voters(this.host.work, this.internet.certificate);
  }

  /** @returns {Promise<void>} */
  async open() {
    const { host, internet, runtime } = this;
    this.#modelUrl = await serve((request, response) =>
      this.model.serve(request, response).catch(() => response.destroy()));
    for (const it of PROVIDER_HOSTS) internet.ports.set(it, Number(new URL(this.#modelUrl).port));
    await this.shop.open();
    host.serveOther = (request, response) => this.#serveAsNode(request, response);
    this.variables = {
      ...this.gateway.variables(host.installation),
      home: host.home,
      workspace: `${host.home}/${runtime.schema.workspace}`,
      fleet: "shop",
      agent: "bot",
      token: randomUUID(),
      port: await freePort(),
      second_port: await freePort(),
      webhook_port: await freePort(),
      telegram_port: await freePort(),
      secret_token: "secret-of-the-test",
      entry_url: await host.url,
      entry_key: "fk.shop.bot",
      secrets: `${host.work}/secrets.json`,
      script: runtime.script,
      matrix_url: await internet.url,
      imap_port: await internet.imapPort,
    };
    for (const [name, text] of Object.entries(FILES)) {
      host.write(`${this.variables.workspace}/${name}`, text);
    }
    this.editBot({});
  }

  /** @type {(bot: Table) => void} Writes persona and skills as a node does; by default the usual ones. */
  editBot({ persona = FILES["SOUL.md"], skills = { menu: FILES["skills/menu/SKILL.md"] } }) {
    const { host, variables: { workspace } } = this;
    const replace = (file, text) => {
      host.write(`${dirname(file)}/.fleet-new`, text);
      renameSync(`${dirname(file)}/.fleet-new`, file);
    };
    for (const name of readdirSync(`${workspace}/skills`).filter((it) => !skills[it])) {
      rmSync(`${workspace}/skills/${name}`, { recursive: true });
    }
    replace(`${workspace}/SOUL.md`, persona);
    for (const [name, text] of Object.entries(skills)) replace(`${workspace}/skills/${name}/SKILL.md`, text);
    replace(`${host.home}/.fleet-bot.json`, JSON.stringify({ persona, skills: JSON.stringify(skills) }));
  }

  /** @type {http.RequestListener} */
  #serveAsNode(request, response) {
    const { url, method, headers } = request;
    if (url.startsWith("/budget/guest")) {
      response.end(JSON.stringify({ spent: this.isShareTiny && /input=[1-9]/.test(url) }));
      return;
    }
    if (url.startsWith("/home/")) {
      if (!this.lacksLeader) this.reported.push(`${method} ${url}`);
      response.writeHead(this.lacksLeader ? 503 : 200).end("{}");
      return;
    }
    // A scene's 402 stands for the node's own refusal at a spent budget.
    const base = this.model.behaviour.status === 402 ? this.#modelUrl : this.#routeUrl;
    const call = http.request(base + url, { method, headers, agent: false }, (answer) => {
      pipeline(answer, response.writeHead(answer.statusCode, answer.headers), () => {});
    });
    response.on("close", () => call.destroy());
    request.pipe(call.on("error", () => response.destroy()));
  }

  /** @returns {Promise<void>} Puts a node's real code in front of the model, if a build has it. */
  async #openRoute() {
    this.#entry?.kill();
    this.#routeUrl = this.#modelUrl;
    if (!process.env.FLEET_MODEL_ENTRY) return;
    const limit = String(this.agent.bot?.history_tokens ?? 0);
    const words = [this.host.work, settings.formatOf(this.agent), this.#modelUrl, limit];
    const { home, entry_url: node } = this.variables;
    const tools = { names: this.agent.bot?.tools, server: this.shop.url, idempotent: this.agent.idempotent, node, home };
    const patience = { audience: this.agent.bot?.audience, timeout_s: this.agent.timeout_s };
    this.#entry = spawn(process.env.FLEET_MODEL_ENTRY, [...words, JSON.stringify({ ...tools, ...patience })]);
    this.#routeUrl = `http://127.0.0.1:${Number(await once(this.#entry.stdout, "data"))}`;
  }

  /** @type {(stated: Agent) => Launch} */
  prepare(stated) {
    const { gateway, runtime, variables } = this;
    const channels = mapValues(this.channels, (it) =>
      ({ ...it.keys, groups: it.groupId && stated.groups?.map((group) => it.groupId(group)) }));
    const own = stated.bot ? { bot: { channels } } : { config: gateway.plainChannels(channels) };
    const agent = merge(own, fill(stated, variables));
    if (agent.direct) {
      const { provider: name, model } = agent;
      const url = PROVIDERS[name]?.url;
      const localUrl = url ? undefined : `${this.#modelUrl}/v1`;
      const properties = settings.propertiesOf(runtime, agent);
      agent.config = gateway.directModel({ name, model, url, localUrl, properties });
    }
    const secrets = Object.entries(agent.bot?.channels ?? channels)
      .flatMap(([name, it]) => [[name, it.token], [`${name}-app`, it.app_secret]]);
    this.host.write(variables.secrets, JSON.stringify(Object.fromEntries(secrets)));
    return {
      command: fill(runtime.command, variables),
      config: settings.configOf(runtime, agent, variables),
      env: settings.environmentOf(runtime, agent, variables),
    };
  }

  /** @type {(agent: Agent) => Promise<void>} Keeps a gateway that has these settings already. */
  async start(agent) {
    const { host, runtime } = this;
    if (host.child && isDeepStrictEqual(agent, this.agent)) return;
    if (host.child) await host.stop("SIGKILL");
    if (agent.bot?.audience === "invited" && this.agent?.bot?.audience !== "invited") this.gateway.forgetArrivals?.(this);
    this.agent = agent;
    this.model.provider = agent.provider;
    await this.#openRoute();
    for (const it of runtime.directories) mkdirSync(`${host.home}/${it}`, { recursive: true });
    for (const it of TEMPLATES) rmSync(`${this.variables.workspace}/${it}`, { force: true });
    this.launch = this.prepare(agent);
    await this.gateway.complete(this, this.launch);
    if (agent.idle) this.launch.env.FLEET_IDLE = agent.idle;
    if (agent.voters) {
      await this.voters.set(agent.voters, this.channels.telegram);
      this.voters.surround(this.launch);
    }
    for (const ending of ["", ...(runtime.config.own?.copies ?? [])]) {
      host.write(`${host.home}/${runtime.config.path}${ending}`, JSON.stringify(this.launch.config));
    }
    host.run(this.launch.command, this.launch.env);
    await until("a good probe", () => this.gateway.probe(this).catch(() => false));
  }

  /** @type {(request: Table) => Promise<Table>} Runs the command of the table `history`. */
  async askHistory(request) {
    const { command: [program, ...words], environment } = fill(this.runtime.history, this.variables);
    const env = { ...this.launch.env, ...environment, NODE_OPTIONS: "" };
    const run = promisify(execFile)(program, words, { env, cwd: this.host.home });
    run.child.stdin.end(JSON.stringify({ guest: "", cursor: "", limit: 100, ...request }));
    return JSON.parse((await run).stdout);
  }
}
