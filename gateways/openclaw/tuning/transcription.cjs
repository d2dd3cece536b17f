// @ts-check
// Sends voice notes to the bot's `transcription`. OpenClaw itself knows only the route of `model`.
"use strict";
const { once } = require("node:events");
const { Agent, request } = require("node:http");
const { extname } = require("node:path");
const { json } = require("node:stream/consumers");
const { BOT } = require("./bot.cjs");

/** @typedef {{ buffer: Buffer, fileName: string, mime?: string, timeoutMs: number }} Recording */

/** @type {(recording: Recording) => Promise<{ text: string }>} */
async function transcribeAudio({ buffer, fileName, mime, timeoutMs }) {
  const [route, ...model] = BOT.transcription.split("/");
  // Providers judge by the ending, and not all know Telegram's.
  const name = `voice${extname(fileName).replace(/^\.(oga|opus)$/, ".ogg")}`;
  const form = new FormData();
  form.set("model", model.join("/"));
  form.set("file", new Blob([new Uint8Array(buffer)], { type: mime }), name);
  const encoded = new Response(form);
  const body = await encoded.bytes();
  const { FLEET_URL, FLEET_KEY } = process.env;
  const headers = { ...Object.fromEntries(encoded.headers), authorization: `Bearer ${FLEET_KEY}` };
  // `fetch` would follow the owner's proxy, which cannot reach this node's loopback.
  const options = { method: "POST", headers, agent: new Agent(), signal: AbortSignal.timeout(timeoutMs) };
  const call = request(`${FLEET_URL}/models/${route}/audio/transcriptions`, options);
  const [response] = await once(call.on("error", () => {}).end(body), "response");
  const { text } = /** @type {{ text?: string }} */ (await json(response));
  if (!text) throw new Error(`route ${route} gives no text (status ${response.statusCode})`);
  return { text };
}

/** @type {(api: any) => void} */
function register(api) {
  const id = "fleet-guests";
  const resolveAuth = () => ({ kind: "none", source: id });
  api.registerMediaUnderstandingProvider({ id, capabilities: ["audio"], resolveAuth, transcribeAudio });
}

module.exports = { register };
