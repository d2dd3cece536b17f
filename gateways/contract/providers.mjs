// The providers of `setup`: their addresses, the keys that they add to an answer, and the requests
// that their documents refuse. No test has compared this file with the real services.
import { refusalOf } from "../../cluster-tests/gateways/openai-service.mjs";

/**
 * @typedef {import("./settings.mjs").Table} Table
 * @typedef {[status: number, message: string] | false | undefined} Refusal
 *
 * @typedef {object} Provider
 * @property {string} url
 * @property {(request: Table) => Refusal} [refuses]
 * @property {Table} [ofMessage]
 * @property {Table} [ofCall]
 */

export const ACCOUNT = "account";
const THOUGHT = "The guest needs help.";
const SIGNATURE = "c2lnbmF0dXJl";
const MISTRAL_KEYS = [
  "model", "messages", "temperature", "top_p", "max_tokens", "stream", "stream_options", "stop",
  "random_seed", "response_format", "tools", "tool_choice", "parallel_tool_calls", "n",
  "presence_penalty", "frequency_penalty", "reasoning_effort", "prompt_cache_key", "safe_prompt",
];
/** @type {Record<string, RegExp>} The models that refuse a type. `enabled` has `budget_tokens`. */
const REFUSED_THINKING = {
  disabled: /^claude-((sonnet|opus)-5-[56]|fable|mythos)/,
  enabled: /^claude-(opus-4-[78]|[a-z]+-5)/,
};

/** @type {(request: Table) => boolean} */
const repeatsThought = ({ messages }) => messages.some((it) => "reasoning_content" in it);
/** @type {(request: Table) => Table[]} */
const stepsWithCalls = ({ messages = [] }) => messages.filter((it) => it.tool_calls);

/** @type {Record<string, Provider>} The local servers refuse none of these requests. */
export const PROVIDERS = {
  openai: {
    url: "https://api.openai.com/v1",
    refuses(request) {
      const refusal = /** @type {Table} */ (refusalOf(request, ACCOUNT));
      return refusal && [refusal.status, refusal.error.message];
    },
  },
  anthropic: {
    url: "https://api.anthropic.com",
    refuses({ model, thinking, max_tokens, messages }) {
      if (REFUSED_THINKING[thinking?.type]?.test(model)) {
        return [400, `thinking.type.${thinking.type} is not supported for this model`];
      }
      return (!max_tokens || messages.at(-1).role === "assistant") && [400, "invalid request"];
    },
  },
  gemini: {
    url: "https://generativelanguage.googleapis.com/v1beta/openai",
    ofCall: { extra_content: { google: { thought_signature: SIGNATURE } } },
    refuses(request) {
      if ("store" in request) return [400, 'Unknown name "store"'];
      const isUnsigned = (it) => !it.tool_calls[0].extra_content?.google?.thought_signature;
      return stepsWithCalls(request).some(isUnsigned) && [400, "missing a thought_signature"];
    },
  },
  openrouter: { url: "https://openrouter.ai/api/v1", ofMessage: { reasoning: THOUGHT } },
  mistral: {
    url: "https://api.mistral.ai/v1",
    refuses(request) {
      const unknown = Object.keys(request).find((it) => !MISTRAL_KEYS.includes(it));
      return (unknown || repeatsThought(request)) && [422, `extra_forbidden: ${unknown}`];
    },
  },
  groq: {
    url: "https://api.groq.com/openai/v1",
    ofMessage: { reasoning: THOUGHT },
    refuses: (request) => repeatsThought(request) && [400, "'reasoning_content' is unsupported"],
  },
  deepseek: {
    url: "https://api.deepseek.com/v1",
    ofMessage: { reasoning_content: THOUGHT },
    refuses: (request) => request.thinking?.type !== "disabled" &&
      stepsWithCalls(request).some((it) => !("reasoning_content" in it)) &&
      [400, "The reasoning_content in the thinking mode must be passed back"],
  },
};
