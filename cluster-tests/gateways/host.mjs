// Stands in for a host and its keeper: runs one program with the tuning, and copies its HOME.
import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { EventEmitter, once } from "node:events";
import fs from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

/** @typedef {Map<string, { changedMs: number, data: Buffer }>} Copy Files by their paths. */

const SKIPPED = /(\/home\/tmp|\/\.nanobot\/run|\/\.cache|\/\.openclaw\/(cache|tmp)|-shm)$/;
// A file can change twice within one tick of the file system's clock.
const TICK_MS = 50;

/**
 * Polls until `look` returns something.
 * @type {<T>(what: string, look: () => T | Promise<T>, limitMs?: number) => Promise<T>}
 */
export async function until(what, look, limitMs = 240_000) {
  const endMs = Date.now() + limitMs;
  for (let pauseMs = 10; ; pauseMs = Math.min(pauseMs * 1.2, 1000)) {
    const found = await look();
    if (found) return found;
    if (Date.now() > endMs) throw new Error(`waited ${limitMs / 1000} s in vain for ${what}`);
    await sleep(pauseMs);
  }
}

/** @type {(listener: import("node:http").RequestListener) => Promise<string>} */
export async function serve(listener) {
  const server = createServer(listener).listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/** Linux gives no socket a port this low by itself, so a stopped gateway finds its ports free again. */
let lastPort = randomInt(20_000, 32_000);

/** @returns {Promise<number>} */
export async function freePort() {
  const port = (lastPort += 1);
  const server = createServer().listen(port, "127.0.0.1");
  const isFree = await once(server, "listening").catch((error) => {
    if (error.code !== "EADDRINUSE") throw error;
  });
  if (!isFree) return freePort();
  // In Debian 12's Node.js 18, `close` does not return the server.
  server.close();
  await once(server, "close");
  return port;
}

/** @type {(folder: string) => string[]} */
function listFiles(folder) {
  return fs.readdirSync(folder, { withFileTypes: true }).flatMap((entry) => {
    const path = `${folder}/${entry.name}`;
    if (SKIPPED.test(path) || !(entry.isFile() || entry.isDirectory())) return [];
    return entry.isFile() ? [path] : listFiles(path);
  });
}

/** Emits `asked` and `copied` around each copy that the program requests. */
export class Host extends EventEmitter {
  work = fs.mkdtempSync(`${tmpdir()}/gateway-`);
  home = `${this.work}/home`;
  /** @type {Copy} */
  copy = new Map();
  /** @type {import("node:child_process").ChildProcess | undefined} */
  child;
  /** @type {Promise<unknown>} */
  #exit;
  /** @type {Promise<unknown> | undefined} A copy begins only after this promise. */
  keeperReady;
  /** @type {import("node:http").RequestListener} Answers all requests but those for a copy. */
  serveOther = (_, response) => response.writeHead(404).end();
  url = serve(async (request, response) => {
    if (request.url !== "/home/sync") return this.serveOther(request, response);
    await this.keeperReady;
    this.emit("asked");
    this.takeCopy();
    this.emit("copied");
    response.end("{}");
  });

  /** @param {string} installation */
  constructor(installation) {
    super();
    this.installation = fs.realpathSync(installation);
    process.on("SIGTERM", () => process.exit(1));
    process.on("exit", (code) => {
      this.child?.kill("SIGKILL");
      const log = `${this.work}/log`;
      if (code && fs.existsSync(log)) console.error(fs.readFileSync(log, "utf8").slice(-6000));
      fs.rmSync(this.work, { recursive: true, force: true, maxRetries: 5 });
    });
  }

  /** @type {(path: string, data: string | Buffer) => void} */
  write(path, data) {
    fs.mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    fs.writeFileSync(path, data, { mode: 0o600 });
  }

  /** @type {(words: string[], environment: Record<string, string>) => Promise<void>} */
  async start(words, environment) {
    const tuning = `${this.installation}/tuning`;
    const env = {
      HOME: this.home,
      TMPDIR: this.work,
      PATH: `${this.installation}:/usr/bin:/bin`,
      FLEET_URL: await this.url,
      FLEET_CRASHES: "0",
      // The runtime's definition has the same settings for memory.
      MALLOC_ARENA_MAX: "2",
      NODE_OPTIONS: "--max-semi-space-size=2",
      GATEWAY_TUNING: process.env.GATEWAY_TUNING ?? fs.readFileSync(`${tuning}/fitting`, "utf8"),
      ...environment,
    };
    this.run([process.execPath, "--import", `${tuning}/preload.cjs`, ...words], env);
  }

  /** @type {(command: string[], env: Record<string, string>) => void} */
  run([program, ...words], env) {
    const log = fs.openSync(`${this.work}/log`, "a");
    const options = { env, cwd: this.home, stdio: ["ignore", log, log] };
    this.child = spawn(program, words, options);
    fs.closeSync(log);
    this.#exit = once(this.child, "exit").then(([code, signal]) => {
      if (this.child) throw new Error(`the program ended by itself with ${signal ?? code}`);
    });
  }

  /** @returns {Copy} */
  #read() {
    return new Map(listFiles(this.home).map((path) => {
      const { ctimeMs } = fs.statSync(path);
      if (this.copy.get(path)?.changedMs === ctimeMs) return [path, this.copy.get(path)];
      const changedMs = Date.now() - ctimeMs > TICK_MS ? ctimeMs : NaN;
      return [path, { changedMs, data: fs.readFileSync(path) }];
    }));
  }

  /** Freezes the running program for the copy, as a node does. */
  takeCopy() {
    if (!this.child?.kill("SIGSTOP")) return;
    const threads = `/proc/${this.child.pid}/task`;
    const isFrozen = (id) => /\) [TZ]/.test(fs.readFileSync(`${threads}/${id}/stat`, "utf8"));
    for (let copy; !copy; ) {
      try {
        if (fs.readdirSync(threads).every(isFrozen)) this.copy = copy = this.#read();
        else Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1);
      } catch (error) {
        // A thread has ended, or a child of the program has deleted a file.
        if (!["ENOENT", "ESRCH"].includes(error.code)) throw error;
      }
    }
    this.child.kill("SIGCONT");
  }

  /** @type {(signal: NodeJS.Signals) => Promise<unknown>} */
  #end(signal) {
    this.child?.kill(signal);
    this.child = undefined;
    return this.#exit;
  }

  /** @type {(signal?: NodeJS.Signals) => Promise<void>} Ends the program, and keeps its HOME. */
  async stop(signal = "SIGTERM") {
    await this.#end(signal);
    this.copy = this.#read();
  }

  /** @type {(copy?: Copy) => Promise<void>} Kills the program, and sets its HOME back. */
  async cut(copy = this.copy) {
    await this.#end("SIGKILL");
    fs.rmSync(this.home, { recursive: true, maxRetries: 5 });
    for (const [path, { data }] of copy) this.write(path, data);
    this.copy = copy;
  }
}
