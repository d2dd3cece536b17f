// Lets a gateway treat a route as the provider behind the route. `parts.cjs` has the edits.
//
// OpenClaw uses prompt caching, compaction and web search of a provider only at the provider's own
// address. So the gateway sees that address, and each call turns to the route just before it leaves.
// The configuration file names the route, so that a process without this part still reaches it.
"use strict";

const { FLEET_KEY, FLEET_MODEL_URL, FLEET_URL } = process.env;
/** @type {Record<string, string>} Base addresses by OpenClaw's names of the providers. */
const PROVIDERS = {
  anthropic: "https://api.anthropic.com",
  google: "https://generativelanguage.googleapis.com",
  openai: "https://api.openai.com/v1",
};

/**
 * Returns the variables for the references in a configuration.
 * @param {{ models?: { providers?: Record<string, { baseUrl?: unknown }> } } | null} config
 * @param {NodeJS.ProcessEnv} environment
 * @returns {NodeJS.ProcessEnv}
 */
function withProviderUrl(config, environment) {
  const name = Object.keys(PROVIDERS).find((name) =>
    String(config?.models?.providers?.[name]?.baseUrl).startsWith("${FLEET_MODEL_URL}"));
  return name ? { ...environment, FLEET_MODEL_URL: PROVIDERS[name] } : environment;
}

/**
 * Turns a call with the agent's key from the provider to the route. Other calls stay as they are.
 * @template {{ url: string, init?: RequestInit }} Call
 * @param {Call} call
 * @returns {Call}
 */
function throughRoute(call) {
  const url = String(call.url);
  const base = Object.values(PROVIDERS).find((base) => url.startsWith(`${base}/`));
  if (!base) return call;
  const headers = call.init?.headers ?? {};
  const entries = Symbol.iterator in headers ? [...headers] : Object.entries(headers);
  if (!entries.some(([, value]) => String(value).endsWith(FLEET_KEY))) return call;
  return {
    ...call,
    url: FLEET_MODEL_URL + url.slice(base.length),
    policy: { allowedOrigins: [FLEET_URL] },
    requireHttps: false,
    // The owner's HTTP proxy could not reach this node's loopback.
    mode: "strict",
    useEnvProxyForEligibleUrls: false,
    dispatcherPolicy: undefined,
    resolveDispatcherPolicy: undefined,
    managedProxyBypass: { kind: "configured-local-origin", baseUrl: FLEET_URL },
  };
}

module.exports = { throughRoute, withProviderUrl };
