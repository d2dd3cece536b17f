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

/** @type {Record<string, string>} The provider `fleet` names one of these in its header `MARK`. */
const COMPATIBLE = {
  deepseek: "https://api.deepseek.com/v1",
  gemini: "https://generativelanguage.googleapis.com/v1beta/openai",
  groq: "https://api.groq.com/openai/v1",
  mistral: "https://api.mistral.ai/v1",
  openrouter: "https://openrouter.ai/api/v1",
};
const MARK = "x-fleet-provider";

/**
 * Returns the variables for the references in a configuration.
 * @param {{ models?: { providers?: Record<string, any> } } | null} config
 * @param {NodeJS.ProcessEnv} environment
 * @returns {NodeJS.ProcessEnv}
 */
function withProviderUrl(config, environment) {
  const name = Object.keys(PROVIDERS).find((name) =>
    String(config?.models?.providers?.[name]?.baseUrl).startsWith("${FLEET_MODEL_URL}"));
  const url = PROVIDERS[name] ?? COMPATIBLE[config?.models?.providers?.fleet?.headers?.[MARK]];
  return url ? { ...environment, FLEET_MODEL_URL: url } : environment;
}

/**
 * Turns a call with the agent's key from the provider to the route. Other calls stay as they are.
 * @template {{ url: string, init?: RequestInit }} Call
 * @param {Call} call
 * @returns {Call}
 */
function throughRoute(call) {
  const url = String(call.url);
  const bases = Object.values({ ...COMPATIBLE, ...PROVIDERS });
  const base = bases.find((base) => url.startsWith(`${base}/`));
  if (!base) return call;
  const headers = call.init?.headers ?? {};
  const entries = Symbol.iterator in headers ? [...headers] : Object.entries(headers);
  if (!entries.some(([, value]) => String(value).endsWith(FLEET_KEY))) return call;
  return {
    ...call,
    url: FLEET_MODEL_URL + url.slice(base.length),
    init: { ...call.init, headers: entries.filter(([name]) => name !== MARK) },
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
