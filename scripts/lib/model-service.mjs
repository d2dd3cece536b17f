// Stands in for a model with the chat completions of OpenAI. Its user decides what the model says.

/** @typedef {{content?: string, tool?: {name: string, arguments: object}}} Reply */

const USAGE = { prompt_tokens: 1, completion_tokens: 1, total_tokens: 2 };

/**
 * Answers a request with a text or with the call of a tool, in one piece or as a stream.
 * @param {{messages: object[], model: string, stream?: boolean}} request
 * @param {Reply} reply
 * @param {import("node:http").ServerResponse} response
 * @returns {void}
 */
export function sendReply({ messages, model, stream }, { content, tool }, response) {
  const called = tool && { name: tool.name, arguments: JSON.stringify(tool.arguments) };
  const call = { index: 0, id: `call${messages.length}`, type: "function", function: called };
  const message = { role: "assistant", ...(tool ? { tool_calls: [call] } : { content }) };
  const end = { index: 0, finish_reason: tool ? "tool_calls" : "stop" };
  const head = { id: "reply", created: 0, model };
  if (!stream) {
    const whole = { ...head, object: "chat.completion", choices: [{ ...end, message }], usage: USAGE };
    response.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify(whole));
    return;
  }
  const chunks = [
    { choices: [{ index: 0, delta: message, finish_reason: null }] },
    { choices: [{ ...end, delta: {} }] },
    { choices: [], usage: USAGE },
  ];
  response.writeHead(200, { "content-type": "text/event-stream" });
  for (const chunk of chunks) {
    response.write(`data: ${JSON.stringify({ ...head, object: "chat.completion.chunk", ...chunk })}\n\n`);
  }
  response.end("data: [DONE]\n\n");
}
