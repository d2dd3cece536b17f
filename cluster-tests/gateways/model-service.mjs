// Stands in for a model with the chat completions of OpenAI. Its user decides what the model says.

/**
 * @typedef {{name: string, arguments: object}} Call
 * @typedef {{content?: string, tool?: Call | Call[], ofMessage?: object, ofCall?: object, usage?: object}} Reply
 *   `ofMessage` and `ofCall` have the further keys of a provider.
 */

const USAGE = { prompt_tokens: 1, completion_tokens: 1, total_tokens: 2 };

/**
 * Answers a request with a text or with calls of tools, in one piece or as a stream.
 * @param {{messages: object[], model: string, stream?: boolean}} request
 * @param {Reply} reply
 * @param {import("node:http").ServerResponse} response
 * @returns {void}
 */
export function sendReply({ messages, model, stream }, { content, tool, ofMessage, ofCall, usage = USAGE }, response) {
  const calls = [tool || []].flat().map((call, index) => {
    const called = { name: call.name, arguments: JSON.stringify(call.arguments) };
    return { index, id: `call${messages.length}n${index}`, type: "function", function: called, ...ofCall };
  });
  const message = { role: "assistant", ...(calls.length > 0 ? { tool_calls: calls } : { content }), ...ofMessage };
  const end = { index: 0, finish_reason: calls.length > 0 ? "tool_calls" : "stop" };
  const head = { id: "reply", created: 0, model };
  if (!stream) {
    const whole = { ...head, object: "chat.completion", choices: [{ ...end, message }], usage };
    response.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify(whole));
    return;
  }
  const chunks = [
    { choices: [{ index: 0, delta: message, finish_reason: null }] },
    { choices: [{ ...end, delta: {} }] },
    { choices: [], usage },
  ];
  response.writeHead(200, { "content-type": "text/event-stream" });
  for (const chunk of chunks) {
    response.write(`data: ${JSON.stringify({ ...head, object: "chat.completion.chunk", ...chunk })}\n\n`);
  }
  response.end("data: [DONE]\n\n");
}
