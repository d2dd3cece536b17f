// Calls the server of the page, and knows who is logged in.

// Longest wait for data, or for the next line of a stream. The server fills each pause of 5 s.
const SILENCE_MAX_MS = 15000;

/**
 * The name and the rights of the person who is logged in. `methods` are the allowed calls of the API.
 * @type {{name: string, fleets: string[], seesCluster: boolean, readsLogs: boolean, readsResults: boolean, methods: string[]}}
 */
export const visitor = { name: "", fleets: [], seesCluster: false, readsLogs: false, readsResults: false, methods: [] };

/** @type {AbortController} Aborts when the session ends, with a sentence as the reason. */
export const session = new AbortController();

export class Refusal extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** @type {(status: number, message: string) => never} */
function refuse(status, message) {
  if (status === 401) session.abort(message);
  throw new Refusal(status, message);
}

/** @type {(error: Error) => string} Returns a sentence about a failed request. */
export function explain(error) {
  return error instanceof Refusal ? error.message : "The connection was lost.";
}

/** @type {(milliseconds: number) => Promise<void>} */
export function pause(milliseconds) {
  return new Promise((resume) => setTimeout(resume, milliseconds));
}

/** @type {(path: string, options: RequestInit, ticket?: string | null) => Promise<Response>} */
function send(path, options, ticket = localStorage.getItem("session")) {
  const headers = ticket ? { authorization: `Bearer ${ticket}` } : {};
  // Under the page's own policy, some browsers would send `Origin: null`.
  return fetch(path, { ...options, headers, referrerPolicy: "same-origin" });
}

/** @type {(path: string, options: RequestInit) => Promise<Response>} */
async function request(path, options) {
  const answer = await send(path, options);
  if (answer.ok) return answer;
  const isOfProxy = !answer.headers.get("content-type")?.startsWith("text/plain");
  return refuse(answer.status, isOfProxy ? "The service does not answer right now." : await answer.text());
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

/** @type {(kind: string, name?: string) => Promise<any>} */
export async function read(kind, name = "") {
  return (await request(`data/${kind}/${name}`, { signal: AbortSignal.timeout(SILENCE_MAX_MS) })).json();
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
 * @returns {AsyncGenerator<any>}
 */
export async function* stream(path, signal, action) {
  const end = new AbortController();
  const abort = () => end.abort();
  signal.throwIfAborted();
  signal.addEventListener("abort", abort, { signal: end.signal });
  let timer = setTimeout(abort, 2 * SILENCE_MAX_MS);
  try {
    const answer = await request(path, { signal: end.signal, ...action && { method: "POST", body: JSON.stringify(action) } });
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      clearTimeout(timer);
      timer = setTimeout(abort, SILENCE_MAX_MS);
      const lines = (rest + part.value).split("\n");
      rest = lines.pop();
      for (const value of lines.filter(Boolean).map((line) => JSON.parse(line))) {
        yield "error" in value ? refuse(value.status, value.error) : value;
      }
    }
  } finally {
    clearTimeout(timer);
    abort();
  }
}
