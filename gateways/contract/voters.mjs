// The voters behind the cluster's domain, as a gateway sees them: a name, and `/health`.
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import https from "node:https";

import { DOMAIN } from "./internet.mjs";

/** @typedef {"serving" | "private" | "lost" | "no_leader" | "removed"} State */

const PORT = 8443;
const WITH_HOSTS = 'mount --bind "$0" /etc/hosts && exec "$@"';

/** @type {(index: number) => string} */
const addressOf = (index) => `127.0.0.${11 + index}`;

export class Voters {
  /** @type {State[]} */
  #states = [];
  #hosts;
  #identity;

  /**
   * @param {string} folder
   * @param {string} identity the file with the key and the certificate of the domain
   */
  constructor(folder, identity) {
    this.#hosts = `${folder}/hosts`;
    this.#identity = identity;
  }

  /** @type {(index: number) => Promise<unknown>} A lost voter never answers, as without power. */
  #listen(index) {
    const key = readFileSync(this.#identity);
    const server = https.createServer({ key, cert: key }, ({ url, headers }, response) => {
      const state = this.#states[index];
      if (url !== "/health" || !headers.host.startsWith(DOMAIN)) response.writeHead(404).end();
      else if (state !== "lost") response.writeHead(state === "no_leader" ? 503 : 200).end("{}");
    });
    return once(server.listen(PORT, addressOf(index)), "listening");
  }

  /** @type {(states: State[], telegram: import("./channels.mjs").Telegram) => Promise<void>} */
  async set(states, telegram) {
    for (let index = this.#states.length; index < states.length; index += 1) await this.#listen(index);
    Object.assign(this.#states, states);
    const those = (matches) => states.flatMap((it, index) => (matches(it) ? [addressOf(index)] : []));
    const named = those((it) => it !== "removed");
    writeFileSync(this.#hosts, `127.0.0.1 localhost\n${named.map((it) => `${it} ${DOMAIN}\n`).join("")}`);
    telegram.unreachable = those((it) => it !== "serving");
    Object.assign(telegram.bot, { resolved: named[0], reserved: those((it) => it === "private") });
  }

  /** @type {(launch: import("./stage.mjs").Launch) => void} Gives only the gateway these names. */
  surround(launch) {
    launch.command = ["unshare", "--mount", "sh", "-c", WITH_HOSTS, this.#hosts, ...launch.command];
    launch.env.NODE_EXTRA_CA_CERTS = this.#identity;
    launch.env.NO_PROXY = `127.0.0.1,${DOMAIN}`;
  }
}
