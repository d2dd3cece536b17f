// Stands in for what sets OpenAI apart from compatible servers: its refusals, and the Responses API.

/** @type {(status: number, code: string | null, message: string) => {status: number, error: object}} */
const refusal = (status, code, message) => ({ status, error: { type: "invalid_request_error", code, message } });

/**
 * Returns the error with which OpenAI answers a request, if any.
 * @param {Record<string, any>} request
 * @param {string} account the only account whose encrypted reasoning the server can read
 * @returns {{status: number, error: object} | undefined}
 */
export function refusalOf(request, account) {
  const { model, messages, input, tools } = request;
  if (/^gpt-5(-mini|-nano)?$/.test(model)) return refusal(404, "model_not_found", `${model} has been shut down`);
  if (!/^gpt-(5\.6|6)/.test(model)) return undefined;
  const reasons = (request.reasoning_effort ?? request.reasoning?.effort) !== "none";
  const unsupported = ["max_tokens", ...(reasons ? ["temperature"] : [])].find((it) => it in request);
  if (unsupported) return refusal(400, "unsupported_parameter", `Unsupported parameter: '${unsupported}'`);
  if (messages && tools?.length && reasons) {
    return refusal(400, null, `Function tools with reasoning_effort are not supported for ${model}. Use /v1/responses`);
  }
  if (input?.some((/** @type {any} */ it) => it.type === "reasoning" && it.encrypted_content !== account)) {
    return refusal(400, "invalid_encrypted_content", "The encrypted content could not be verified.");
  }
  return undefined;
}

/**
 * Answers a request to the Responses API with reasoning, and with a text or the call of a tool.
 * @param {{model: string, stream?: boolean}} request
 * @param {{content?: string, tool?: import("./model-service.mjs").Call}} reply
 * @param {string} account
 * @param {import("node:http").ServerResponse} response
 * @returns {void}
 */
export function sendResponse({ model, stream }, { content, tool }, account, response) {
  const said = tool
    ? { id: "fc_1", type: "function_call", call_id: "call_1", name: tool.name, arguments: JSON.stringify(tool.arguments) }
    : { id: "msg_1", type: "message", role: "assistant", content: [{ type: "output_text", text: content }] };
  const output = [{ id: "rs_1", type: "reasoning", summary: [], encrypted_content: account }, said];
  const usage = { input_tokens: 1, output_tokens: 1, total_tokens: 2 };
  const whole = { id: "resp_1", object: "response", status: "completed", model, output, usage };
  if (!stream) {
    response.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify(whole));
    return;
  }
  const events = [
    ...output.map((item, index) => ({ type: "response.output_item.added", output_index: index, item })),
    ...(tool ? [] : [{ type: "response.output_text.delta", item_id: said.id, output_index: 1, delta: content }]),
    ...output.map((item, index) => ({ type: "response.output_item.done", output_index: index, item })),
    { type: "response.completed", response: whole },
  ];
  response.writeHead(200, { "content-type": "text/event-stream" });
  response.end(events.map((it) => `event: ${it.type}\ndata: ${JSON.stringify(it)}\n\n`).join(""));
}
