// Calls the server of the page, and knows who is logged in.

// Longest wait for data, or for the next line of a stream. The server fills each pause of 5 s.
const SILENCE_MAX_MS = 15000;
// Longest wait for a change. The server waits for 270 s while an agent wakes.
const CHANGE_MAX_MS = 280000;

/** @import { Agent, Health } from "./health.js" */
/** @import { Usage } from "./usage.js" */

/**
 * The answers of `src/fleets.rs`. `.ci/lint` generates the types in `Api` from the protos.
 * @typedef {{health: Health, summary: Api.FleetSummary | null, usage: Usage | null}} OfFleet
 * @typedef {{name: string, paused: boolean, next: string | null}} Schedule
 * @typedef {object} Data
 * @property {Api.GetActivityResponse} activity
 * @property {import("./bill.js").Bill} bill
 * @property {Api.GetLastLossResponse} loss
 * @property {OfFleet & {agent: Agent}} member
 * @property {OfFleet & {agents: Agent[], tasks: import("./tasks.js").Task[], schedules: Schedule[]}} fleet
 * @property {{sizes: Record<string, number>, summaries: Api.FleetSummary[], health: Health}} fleets
 */

/**
 * @typedef {<M extends keyof Api.Calls>(method: M, fields: Partial<Api.Calls[M]["request"]>)
 *   => Promise<Api.Calls[M]["response"]>} Call
 */

/**
 * The name and the rights of the person who is logged in. `methods` are the allowed calls of the API.
 * @type {{name: string, fleets: string[], seesCluster: boolean, readsLogs: boolean, readsResults: boolean, methods: string[]}}
 */
export const visitor = { name: "", fleets: [], seesCluster: false, readsLogs: false, readsResults: false, methods: [] };

/** @type {AbortController} Aborts when the session ends, with a sentence as the reason. */
export const session = new AbortController();

/** @type {(method: string) => boolean} */
export function may(method) {
  return visitor.methods.includes(method);
}

export class Refusal extends Error {
  /**
   * @param {number} status
   * @param {string} message
   * @param {string | null} [reason] The reason of the API, such as "ETAG_OUTDATED".
   */
  constructor(status, message, reason) {
    super(message);
    this.status = status;
    this.reason = reason;
  }
}

/** @type {(status: number, message: string, reason?: string | null) => never} */
function refuse(status, message, reason) {
  if (status === 401) session.abort(message);
  throw new Refusal(status, message, reason);
}

/** @type {(error: unknown) => string} Returns a sentence about a failed request. */
export function explain(error) {
  return error instanceof Refusal ? error.message : "The connection was lost.";
}

/** @type {(milliseconds: number) => Promise<void>} */
export function pause(milliseconds) {
  return new Promise((resume) => setTimeout(resume, milliseconds));
}

/** @type {(path: string, options: RequestInit, ticket?: string | null) => Promise<Response>} */
function send(path, options, ticket = localStorage.getItem("session")) {
  /** @type {HeadersInit} */
  const headers = ticket ? { authorization: `Bearer ${ticket}` } : {};
  // Under the page's own policy, some browsers would send `Origin: null`.
  return fetch(path, { ...options, headers, referrerPolicy: "same-origin" });
}

/** @type {(path: string, options: RequestInit) => Promise<Response>} */
async function request(path, options) {
  const answer = await send(path, options);
  if (answer.ok) return answer;
  const isOfProxy = !answer.headers.get("content-type")?.startsWith("text/plain");
  const message = isOfProxy ? "The service does not answer right now." : await answer.text();
  return refuse(answer.status, message, isOfProxy ? "PROXY" : answer.headers.get("fleet-reason"));
}

/** @type {() => Promise<boolean>} Returns true if people can log in at a provider. */
export function hasProvider() {
  const answer = send("login", { signal: AbortSignal.timeout(SILENCE_MAX_MS) });
  return answer.then(async (it) => (await it.json()).hasProvider).catch(() => false);
}

/** @type {(name?: string) => Promise<boolean>} */
export function isLoggedInAs(name) {
  const answer = send("data/visitor/", { signal: AbortSignal.timeout(SILENCE_MAX_MS) });
  return answer.then(async (it) => it.ok && (await it.json()).name === name).catch(() => false);
}

/** @type {(code: string) => Promise<void>} A refused code leaves an earlier session in force. */
export async function logIn(code) {
  const answer = await send("login", { method: "POST" }, code);
  if (!answer.ok) throw new Refusal(answer.status, await answer.text());
  const ticket = (await answer.json()).session;
  if (ticket) localStorage.setItem("session", ticket);
}

/** @type {() => Promise<void>} */
export async function logOut() {
  await request("logout", { method: "POST" });
  localStorage.removeItem("session");
  session.abort("You have logged out.");
}

/** @type {<K extends string>(kind: K, name?: string) => Promise<K extends keyof Data ? Data[K] : unknown>} */
export async function read(kind, name = "") {
  return (await request(`data/${kind}/${name}`, { signal: AbortSignal.timeout(SILENCE_MAX_MS) })).json();
}

/** @type {Call} Makes a unary call of the API. */
export async function call(method, fields) {
  const signal = AbortSignal.timeout(/\/(Get|List)/.test(method) ? SILENCE_MAX_MS : CHANGE_MAX_MS);
  const body = JSON.stringify(fields);
  return (await request(`call/${method}`, { method: "POST", body, signal })).json();
}

/** The latest change, until it has succeeded. */
let unfinished = { content: "", requestId: "" };

/** @type {Call} Makes a call with a request id, so that a second tap after a failure acts once. */
export async function change(method, fields) {
  const content = JSON.stringify([method, fields]);
  if (unfinished.content !== content) unfinished = { content, requestId: crypto.randomUUID() };
  const attempt = unfinished;
  const response = await call(method, { ...fields, requestId: attempt.requestId });
  attempt.content = "";
  return response;
}

/** @type {(agent: string, action: {method: string}, signal?: AbortSignal) => Promise<any>} */
export async function act(agent, action, signal) {
  return (await request(`act/${agent}`, { method: "POST", body: JSON.stringify(action), signal })).json();
}

/**
 * Yields the values of a streamed answer, and throws the error with which the stream ends.
 * @param {string} path
 * @param {AbortSignal} signal Ends the stream.
 * @param {{method: string}} [action]
 * @param {number} [silenceMs] Longest wait for the next line.
 * @returns {AsyncGenerator<any>}
 */
export async function* stream(path, signal, action, silenceMs = SILENCE_MAX_MS) {
  const end = new AbortController();
  const abort = () => end.abort();
  signal.throwIfAborted();
  signal.addEventListener("abort", abort, { signal: end.signal });
  let timer = setTimeout(abort, 2 * SILENCE_MAX_MS);
  try {
    const answer = await request(path, { signal: end.signal, ...action && { method: "POST", body: JSON.stringify(action) } });
    if (!answer.body) return;
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      clearTimeout(timer);
      timer = setTimeout(abort, silenceMs);
      const lines = (rest + part.value).split("\n");
      rest = lines.pop() ?? "";
      for (const value of lines.filter(Boolean).map((line) => JSON.parse(line))) {
        yield "error" in value ? refuse(value.status, value.error) : value;
      }
    }
  } finally {
    clearTimeout(timer);
    abort();
  }
}
