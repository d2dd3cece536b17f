// Follows the stream of the cluster's changes, and holds the picture that all screens show.

const HAPPENINGS_MAX = 50;
const RETRY_MS = 500;
// The leader sends a line every second, and the server of the page gives up after three.
const SILENCE_MAX_MS = 15000;

export const cluster = {
  status: null,
  agents: new Map(),
  // The latest first.
  happenings: [],
  missedEvents: 0,
  // The leader's time in the last response, so that ages stand still while nothing arrives.
  now: 0,
  // The browser's time of the last response.
  heard: 0,
  failure: "",
};

export class Refusal extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

async function request(path, options = {}, ticket = localStorage.getItem("session")) {
  const headers = ticket ? { authorization: `Bearer ${ticket}` } : {};
  const answer = await fetch(path, { ...options, headers });
  if (!answer.ok) throw new Refusal(answer.status, await answer.text());
  return answer;
}

export async function logIn(code) {
  const { session } = await (await request("login", { method: "POST" }, code)).json();
  if (session) localStorage.setItem("session", session);
}

export async function read(kind, name) {
  return (await request(`data/${kind}/${name}`)).json();
}

// Returns "shop/support" for "fleets/shop/agents/support".
export function agentName(resource) {
  return resource.replace(/^fleets\/(.*)\/agents\//, "$1/");
}

export function nodeOf(resource) {
  return cluster.status.nodes.find((node) => node.name === resource);
}

// Applies the responses of one moment. Returns the names of the changed agents, or null for all.
function apply(responses) {
  let changed = [];
  for (const response of responses) {
    if (response.beginsSnapshot) {
      cluster.agents.clear();
      changed = null;
    }
    for (const name of response.removedAgents.map(agentName)) {
      cluster.agents.delete(name);
      changed?.push(name);
    }
    for (const [name, state, node, problem, since, placed, ready, memory, cpuMillis, rest] of response.agents) {
      cluster.agents.set(name, { name, state, node, problem, since, placed, ready, memory, cpuMillis, rest });
      changed?.push(name);
    }
    cluster.status = response.status ?? cluster.status;
    cluster.happenings = [...response.happenings.reverse(), ...cluster.happenings].slice(0, HAPPENINGS_MAX);
    cluster.missedEvents += Number(response.missedEvents);
    cluster.now = Date.parse(response.time);
  }
  cluster.heard = Date.now();
  cluster.failure = "";
  return changed;
}

async function* responses(token) {
  const abort = new AbortController();
  let timer = setTimeout(() => abort.abort(), 2 * SILENCE_MAX_MS);
  const answer = await request(`data/changes/${token}`, { signal: abort.signal });
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    clearTimeout(timer);
    timer = setTimeout(() => abort.abort(), SILENCE_MAX_MS);
    const lines = (rest + part.value).split("\n");
    rest = lines.pop();
    yield* lines.map((line) => JSON.parse(line));
  }
}

// Calls `show` after each change and each failure. Returns when the browser must log in.
export async function follow(show) {
  let token = "";
  for (;;) {
    let moment = [];
    try {
      for await (const response of responses(token)) {
        moment.push(response);
        if (!response.resumeToken) continue;
        token = response.resumeToken;
        show(apply(moment));
        moment = [];
      }
      cluster.failure ||= "The page keeps trying. To see why, run: fleet-cluster status";
    } catch (error) {
      if (error.status === 401) return;
      cluster.failure = error instanceof Refusal ? error.message : "The command fleet-cluster web does not answer.";
    }
    show([]);
    await new Promise((resume) => setTimeout(resume, RETRY_MS));
  }
}
