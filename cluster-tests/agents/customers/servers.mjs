// Matrix and mail, with the real servers and the customers of the folder `servers`.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import { buffer } from "node:stream/consumers";
import { fileURLToPath } from "node:url";

import { Troubles } from "../../gateways/service-troubles.mjs";
import { OWN_ADDRESS, report, settings } from "./wire.mjs";

const SYNAPSE = "http://127.0.0.1:8009";
const MATRIX_PORT = 8008;

/** @type {Troubles} */
const matrixTroubles = new Troubles({ errcode: "M_LIMIT_EXCEEDED", error: "Too Many Requests", retry_after_ms: 3000 });
/** @type {Map<string, import("node:stream").Writable>} */
const inputs = new Map();

/**
 * Starts the program of a channel, whose reports go straight to the judge.
 * @type {(channel: string) => void}
 */
function start(channel) {
  const program = fileURLToPath(new URL(`servers/${channel}.py`, import.meta.url));
  const options = { stdio: ["pipe", "pipe", "inherit"] };
  const child = spawn(`${settings.chatServers}/bin/python`, ["-B", program, `${settings.folder}/${channel}`], options);
  createInterface({ input: child.stdout }).on("line", (line) => console.log(line));
  child.on("exit", () => process.exit(1));
  inputs.set(channel, child.stdin);
}

/** @type {(order: {channel: string}) => void} */
function tell(order) {
  inputs.get(order.channel).write(`${JSON.stringify(order)}\n`);
}

/**
 * Passes a call of the bot to Synapse, as the reverse proxy of a homeserver does.
 * @type {(request: import("node:http").IncomingMessage, response: import("node:http").ServerResponse) => Promise<void>}
 */
async function passToSynapse(request, response) {
  const { method, url, headers: { authorization } } = request;
  const body = method === "GET" ? undefined : await buffer(request);
  const isSend = url.includes("/send/");
  await matrixTroubles.answer(response, isSend, async () => {
    const answer = await fetch(SYNAPSE + url, { method, body, headers: authorization ? { authorization } : {} });
    if (isSend && answer.status === 403) report("refused", { channel: "matrix" });
    return [answer.status, Buffer.from(await answer.arrayBuffer())];
  });
}

/** @type {import("./wire.mjs").Service} */
export const matrix = {
  async open(channel) {
    const proxy = createServer((request, response) => passToSynapse(request, response).catch(() => response.destroy()));
    proxy.keepAliveTimeout = 75_000;
    await once(proxy.listen(MATRIX_PORT, OWN_ADDRESS), "listening");
    start(channel);
  },
  send: tell,
  setTrouble: (_channel, trouble) => matrixTroubles.set(trouble),
};

/** @type {import("./wire.mjs").Service} */
export const mail = { open: start, send: tell, setTrouble: (channel, trouble) => tell({ channel, trouble }) };
