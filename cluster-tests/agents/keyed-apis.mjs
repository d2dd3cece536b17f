// Real Git over HTTP and a real MCP server, which both demand a key, and a client of that server.
//
// Usage: node keyed-apis.mjs SDK serve REPOSITORIES KEY | node keyed-apis.mjs SDK call URL
import { spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { buffer } from "node:stream/consumers";

const [folder, mode, place, key] = process.argv.slice(2);
const sdk = (file) => createRequire(`${folder}/`)(`@modelcontextprotocol/sdk/${file}.js`);

async function answerGit(request, response) {
  const [path, query] = request.url.split("?");
  const env = {
    PATH: process.env.PATH,
    GIT_PROJECT_ROOT: place,
    GIT_HTTP_EXPORT_ALL: "1",
    REMOTE_USER: "git",
    REQUEST_METHOD: request.method,
    PATH_INFO: path,
    QUERY_STRING: query,
    CONTENT_TYPE: request.headers["content-type"],
    HTTP_GIT_PROTOCOL: request.headers["git-protocol"],
  };
  const input = await buffer(request);
  const { stdout } = spawnSync("git", ["http-backend"], { env, input, maxBuffer: 1 << 26 });
  const end = stdout.indexOf("\r\n\r\n");
  const lines = stdout.subarray(0, end).toString().split("\r\n");
  const headers = Object.fromEntries(lines.map((line) => line.split(": ")));
  response.writeHead(parseInt(headers.Status ?? "200"), headers).end(stdout.subarray(end + 4));
}

async function serve() {
  const { McpServer } = sdk("server/mcp");
  const { StreamableHTTPServerTransport } = sdk("server/streamableHttp");
  const tools = new McpServer({ name: "orders", version: "1" });
  tools.registerTool("count", {}, () => ({ content: [{ type: "text", text: "17 orders" }] }));
  const transport = new StreamableHTTPServerTransport({ sessionIdGenerator: randomUUID });
  await tools.connect(transport);
  createServer((request, response) => {
    const isMcp = request.url === "/mcp";
    const login = isMcp ? `Bearer ${key}` : `Basic ${btoa(`git:${key}`)}`;
    if (request.headers.authorization !== login) return response.writeHead(401).end();
    return isMcp ? transport.handleRequest(request, response) : answerGit(request, response);
  }).listen(8086);
}

async function call() {
  const { Client } = sdk("client/index");
  const { StreamableHTTPClientTransport } = sdk("client/streamableHttp");
  const client = new Client({ name: "agent", version: "1" });
  const requestInit = { headers: { Authorization: `Bearer ${process.env.FLEET_KEY}` } };
  await client.connect(new StreamableHTTPClientTransport(new URL(place), { requestInit }));
  console.log((await client.callTool({ name: "count" })).content[0].text);
  await client.close();
}

await (mode === "serve" ? serve() : call());
