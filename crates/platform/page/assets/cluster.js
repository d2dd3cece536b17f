// Follows the stream of the cluster's changes, and holds the picture that all screens show.
// @ts-nocheck: this file is older than the type check.

import { Refusal, session, stream } from "./server.js";

const HAPPENINGS_MAX = 50;
const RETRY_MS = 500;
// The server fills each pause of 5 s, so a longer silence is its own.
const SILENCE_MAX_MS = 7000;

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
  // True if the failure is one of the page's server, which says nothing about the leader.
  isServerAway: false,
};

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

// Calls `show` after each change and each failure. Returns when the browser must log in.
export async function follow(show) {
  let token = "";
  for (;;) {
    let moment = [];
    try {
      for await (const response of stream(`data/changes/${token}`, session.signal, undefined, SILENCE_MAX_MS)) {
        moment.push(response);
        if (!response.resumeToken) continue;
        token = response.resumeToken;
        show(apply(moment));
        moment = [];
      }
      cluster.isServerAway = false;
      cluster.failure = "The page keeps trying. To see why, run: fleet-cluster status";
    } catch (error) {
      if (session.signal.aborted) return;
      cluster.isServerAway = !(error instanceof Refusal) || error.reason === "PROXY";
      cluster.failure = cluster.isServerAway ? "The page keeps trying." : error.message;
    }
    show([]);
    await new Promise((resume) => setTimeout(resume, RETRY_MS));
  }
}
