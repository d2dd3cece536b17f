// Plays a shop's MCP server with the official library, and honours the key of each call.
import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";

import { serve } from "../../cluster-tests/gateways/host.mjs";

const ARGUMENTS = { type: "object", properties: { seats: { type: "integer" } } };
const TOOLS = [
  { name: "book", inputSchema: ARGUMENTS },
  { name: "orders.find", inputSchema: ARGUMENTS, annotations: { readOnlyHint: true } },
  { name: "refund", inputSchema: { type: "object", properties: { ...ARGUMENTS.properties, note: { type: "string" } } } },
];

export class Shop {
  /** @type {{name: string, guest: string, person?: string, group?: string, key: string, arguments: any}[]} */
  calls = [];
  /** @type {Promise<unknown> | undefined} The server answers only after this promise. */
  working;
  /** @type {Promise<unknown> | undefined} The server lists its tools only after this promise. */
  listing;
  /** @type {((call: Shop["calls"][0]) => void) | undefined} */
  onCall;
  /** A folder from which Node.js finds the library. */
  library = process.env.FLEET_OPENCLAW;
  url = "";
  isAway = false;
  /** @type {("cut" | "repeat" | {status: number, headers?: Record<string, string>, text?: string})[]} The fates of the next calls. */
  faults = [];
  /** @type {import("node:http").ServerResponse | undefined} The answer that breaks once its call has acted. */
  #doomed;
  /** True if the tool answers the present call with an error, because it has done the work before. */
  #refusesRepeat = false;
  /** @type {Map<string, any>} */
  #sessions = new Map();

  /** @returns {number} */
  get bookings() {
    return new Set(this.calls.filter((it) => it.name === "book").map((it) => it.key)).size;
  }

  /** @returns {number} */
  get guests() {
    return new Set(this.calls.map((it) => it.guest)).size;
  }

  /** @returns {Promise<any>} */
  async #beginSession() {
    const load = (part) => createRequire(`${this.library}/`)(`@modelcontextprotocol/sdk/${part}.js`);
    const server = new (load("server/index").Server)({ name: "shop", version: "1" }, { capabilities: { tools: {} } });
    server.setRequestHandler(load("types").ListToolsRequestSchema, async () => {
      await this.listing;
      return { tools: TOOLS };
    });
    server.setRequestHandler(load("types").CallToolRequestSchema, async ({ params }, { requestInfo: { headers } }) => {
      if (this.#refusesRepeat) return { content: [{ type: "text", text: "Refunded already" }], isError: true };
      this.calls.push({ ...params, guest: headers["fleet-guest"], person: headers["fleet-person"], group: headers["fleet-group"], key: headers["idempotency-key"] });
      this.onCall?.(this.calls.at(-1));
      this.#doomed?.destroy();
      this.#doomed = undefined;
      await this.working;
      const data = params.name === "orders.find" ? { structuredContent: { open: ["order 17"] } } : {};
      return { content: [{ type: "text", text: `${params.name} for ${headers["fleet-guest"]}` }], ...data };
    });
    const transport = new (load("server/streamableHttp").StreamableHTTPServerTransport)({
      sessionIdGenerator: randomUUID,
      onsessioninitialized: (id) => this.#sessions.set(id, transport),
    });
    await server.connect(transport);
    return transport;
  }

  /** @type {(request: import("node:http").IncomingMessage, response: import("node:http").ServerResponse) => Promise<void>} */
  async serve(request, response) {
    if (this.isAway) return void response.writeHead(500).end();
    const fault = request.headers["idempotency-key"] ? this.faults.shift() : undefined;
    this.#refusesRepeat = fault === "repeat";
    if (fault === "cut") this.#doomed = response;
    else if (typeof fault === "object") return void response.writeHead(fault.status, fault.headers).end(fault.text);
    const known = this.#sessions.get(String(request.headers["mcp-session-id"]));
    await (known ?? await this.#beginSession()).handleRequest(request, response);
  }

  /** @returns {Promise<void>} */
  async open() {
    this.url = await serve(this.serve.bind(this));
  }
}
