// Lets guests write on a real Synapse. `matrix_groups.py` runs the server and the guests' clients.
import { spawn } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { createInterface } from "node:readline";

import { OWNER } from "./channels.mjs";
import { ROOT } from "./settings.mjs";

/**
 * @typedef {import("./settings.mjs").Table} Table
 * @typedef {import("./channels.mjs").Sender} Sender
 */

export class Matrix extends EventEmitter {
  prefix = "@u";
  suffix = ":shop.test";
  /** @type {Table} */
  keys;
  unacknowledged = 0;
  /** @type {Record<number, string>} */
  #rooms;
  /** @type {import("node:child_process").ChildProcess} */
  #clients;

  /** @type {(installation: string, work: string) => Promise<this>} */
  async open(_installation, work) {
    const words = ["-B", `${ROOT}/cluster-tests/agents/customers/servers/matrix_groups.py`, `${work}/matrix`];
    this.#clients = spawn(`${process.env.FLEET_CHAT_SERVERS}/bin/python`, words, { stdio: ["pipe", "pipe", "inherit"] });
    this.#clients.on("exit", () => this.emit("error", new Error("Synapse or its clients have ended")));
    createInterface(this.#clients.stdout).on("line", (line) => {
      const { kind, ...details } = JSON.parse(line);
      if (kind === "text") this.emit("text", details.chat, details.text);
      else this.emit(kind, details);
    });
    const [{ rooms, ...account }] = await once(this, "opened");
    this.#rooms = rooms;
    this.keys = { ...account, me: [`@u${OWNER}${this.suffix}`] };
    return this;
  }

  /** @type {(group: number) => string} */
  groupId(group) {
    return this.#rooms[group];
  }

  /** @type {(sender: Sender, text: string, mentions?: boolean) => Promise<unknown>} */
  say({ number, name, traits }, text, mentions = false) {
    this.#clients.stdin.write(`${JSON.stringify({ number, name, group: traits.group, text, mentions })}\n`);
    return once(this, "sent");
  }

  /** @type {(sender: Sender, text: string) => Promise<unknown>} */
  mention(sender, text) {
    return this.say(sender, text, true);
  }
}
