// Reads the parameters of a call in all four encodings that Telegram's Bot API takes.
import { buffer } from "node:stream/consumers";

/** A form has only texts, and "false" must not count as true. */
const NUMBERS = ["offset", "limit", "timeout"];
const FLAGS = ["drop_pending_updates"];

/**
 * Returns the parameters from the query, and from a body with JSON or a plain or multipart form.
 * @param {import("node:http").IncomingMessage} request
 * @returns {Promise<Record<string, any>>}
 */
export async function readParameters(request) {
  const type = request.headers["content-type"] ?? "";
  const body = await buffer(request);
  const parameters = Object.fromEntries(new URL(request.url, "http://telegram").searchParams);
  if (type.includes("json")) {
    Object.assign(parameters, JSON.parse(String(body) || "{}"));
  } else if (type.includes("form")) {
    const form = await new Response(body, { headers: { "content-type": type } }).formData();
    Object.assign(parameters, Object.fromEntries(form));
  }
  for (const [name, value] of Object.entries(parameters)) {
    if (NUMBERS.includes(name)) parameters[name] = Number(value);
    if (FLAGS.includes(name)) parameters[name] = /^(true|yes|1)$/i.test(value);
    if (name === "commands" && typeof value === "string") parameters[name] = JSON.parse(value);
  }
  return parameters;
}
