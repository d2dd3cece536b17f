// The ways in which a provider with the format of OpenAI fails.

/** @typedef {(response: import("node:http").ServerResponse) => unknown} Trouble */

/** @type {(type: string, code: string | null, message: string) => string} */
function errorBody(type, code, message) {
  return JSON.stringify({ error: { message, type, param: null, code } });
}

/** @type {(status: number, body: string, type?: string) => Trouble} */
function answer(status, body, type = "application/json") {
  return (response) => response.writeHead(status, { "content-type": type }).end(body);
}

const INVALID = "invalid_request_error";
const QUOTA = "insufficient_quota";
const BROKEN = errorBody("server_error", null, "The server had an error.");

/** @type {Record<string, Trouble>} */
export const TROUBLES = {
  "empty account": answer(429, errorBody(QUOTA, QUOTA, "You exceeded your current quota.")),
  "no credits": answer(402, '{"error":{"code":402,"message":"Insufficient credits"}}'),
  "error in a stream": answer(200, `: waiting\n\ndata: ${BROKEN}\n\n`, "text/event-stream"),
  "low balance": answer(400, errorBody(INVALID, null, "Your credit balance is too low.")),
  hang: () => {},
  "wrong key": answer(401, errorBody(INVALID, "invalid_api_key", "Incorrect API key provided.")),
  "retired model": answer(404, errorBody(INVALID, "model_not_found", "The model does not exist.")),
  "rate limit": answer(429, errorBody("requests", "rate_limit_exceeded", "Rate limit reached.")),
  outage: answer(503, "<html><h1>Service Unavailable</h1></html>", "text/html"),
  reset: (response) => response.socket.destroy(),
};
