// Stands in for OpenAI's embeddings, and refuses the requests that OpenAI refuses.

const INPUTS_MAX = 2048;
/** About 8,192 tokens. */
const TEXT_BYTES_MAX = 32000;
const KEYS = ["model", "input", "encoding_format", "dimensions", "user"];
/** Each dimension stands for one topic. */
const TOPICS = [/rain|umbrella/i, /thirsty|tea/i, /./];

/** @typedef {import("node:http").IncomingMessage} Request */
/** @typedef {import("node:http").ServerResponse} Response */

/** @type {(request: Request, parameters: Record<string, any>) => [status: number, code: string] | undefined} */
function refusalOf(request, parameters) {
  const texts = [parameters.input].flat();
  if (request.headers.authorization !== "Bearer key-of-the-test") return [401, "invalid_api_key"];
  if (request.method !== "POST" || Object.keys(parameters).some((it) => !KEYS.includes(it))) return [400, "unknown_parameter"];
  if (!parameters.model?.startsWith("vectors")) return [404, "model_not_found"];
  const isValid = texts.every((it) => typeof it === "string" && it && Buffer.byteLength(it) <= TEXT_BYTES_MAX);
  return isValid && texts.length > 0 && texts.length <= INPUTS_MAX ? undefined : [400, "invalid_value"];
}

export class EmbeddingModel {
  callsLeft = Infinity;
  isReplaced = false;
  /** Refuses a whole call for one long text, as llama.cpp does, or for one rude word. */
  isFussy = false;

  /** @type {(state: string) => void} */
  enter(state) {
    this.callsLeft = state === "down" ? 3 : Infinity;
    this.isFussy = state === "fussy";
    this.isReplaced ||= state === "other";
  }

  /** @type {(request: Request, parameters: Record<string, any>, response: Response) => void} */
  answer(request, parameters, response) {
    const has = (test) => this.isFussy && [parameters.input].flat().some(test);
    const fuss = has((it) => it.length > 600) && [500, "input is too large to process"] || has((it) => /rude/.test(it)) && [400, "filtered"];
    const [status, code] = fuss || refusalOf(request, parameters) || (this.callsLeft-- > 0 ? [200] : [500, "server_error"]);
    response.writeHead(status, { "content-type": "application/json" });
    if (code) return void response.end(JSON.stringify({ error: { code, message: code } }));
    const data = [parameters.input].flat().map((text, index) => {
      const topic = TOPICS.findIndex((it) => it.test(text));
      const embedding = TOPICS.map((_, at) => (at === topic ? 0.9 : -0.1));
      return { object: "embedding", index, embedding: this.isReplaced ? embedding.reverse() : embedding };
    });
    const usage = { prompt_tokens: 10 * data.length, total_tokens: 10 * data.length };
    response.end(JSON.stringify({ object: "list", model: parameters.model, data, usage }));
  }
}
