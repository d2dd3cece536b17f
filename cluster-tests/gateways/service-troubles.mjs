// The ways in which a chat service with an HTTP API fails.

/**
 * @typedef {import("node:http").ServerResponse} Response
 * @typedef {"502" | "429" | "hang" | "reset" | "away"} Trouble
 *   "502" and "away" hit every call. The others hit only sends, so that the channel looks well.
 */

const BAD_GATEWAY = "<html><body><h1>502 Bad Gateway</h1></body></html>";

/** The present trouble of one service. */
export class Troubles {
  /** @type {Trouble | undefined} */
  #trouble;
  /** @type {Set<Response>} */
  #open = new Set();
  /** @type {object} */
  #rateLimit;

  /** @param {object} rateLimit the body of the service's 429 */
  constructor(rateLimit) {
    this.#rateLimit = rateLimit;
  }

  /**
   * Begins a trouble, or ends it. A call that hangs is never answered.
   * @param {Trouble} [trouble]
   * @returns {void}
   */
  set(trouble) {
    this.#trouble = trouble;
    if (trouble === "away") this.#open.forEach((response) => response.destroy());
  }

  /**
   * Answers a call with the status and the JSON that `serve` returns, unless the trouble hits it.
   * @param {Response} response
   * @param {boolean} isSend
   * @param {() => Promise<[number, string | Buffer]>} serve
   * @returns {Promise<void>}
   */
  async answer(response, isSend, serve) {
    const trouble = isSend || ["502", "away"].includes(this.#trouble) ? this.#trouble : undefined;
    const json = { "content-type": "application/json" };
    this.#open.add(response);
    response.on("close", () => this.#open.delete(response));
    if (trouble === "away") response.destroy();
    else if (trouble === "502") response.writeHead(502, { "content-type": "text/html" }).end(BAD_GATEWAY);
    else if (trouble === "429") response.writeHead(429, json).end(JSON.stringify(this.#rateLimit));
    else if (trouble !== "hang") {
      const [status, body] = await serve();
      if (trouble === "reset") response.destroy();
      else response.writeHead(status, json).end(body);
    }
  }
}
