// Stands in for the calls with which `setup` and a starting bot try the tokens of Slack, Discord and Meta.
//
// Each right secret ends with "ofthetest". Port 443 plays slack.com and discord.com.
// Usage: node logins.mjs PORT IDENTITY.pem
import { createHmac } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createTlsServer } from "node:https";

/**
 * @typedef {import("node:http").IncomingMessage} Request
 * @typedef {[status: number, body: unknown, headers?: Record<string, string>]} Reply
 */

const [port, identityFile] = process.argv.slice(2);
const SLACK_SCOPES = new Map([
  ["Bearer xoxb-ofthetest", "chat:write,im:history,im:read,im:write,users:read"],
  ["Bearer xoxb-mute-ofthetest", "im:history"],
  ["Bearer xapp-ofthetest", "connections:write"],
  ["Bearer xapp-mute-ofthetest", "authorizations:read"],
]);
const DISCORD_FLAGS = new Map([["Bot discord.ofthetest", 1 << 19], ["Bot deaf.ofthetest", 0]]);
const META_TOKEN = "EAAofthetest";
const META_PROOF = createHmac("sha256", "metaofthetest").update(META_TOKEN).digest("hex");

/** @type {(request: Request, url: URL) => Reply} */
function slack({ method, headers }, { pathname }) {
  const scopes = SLACK_SCOPES.get(headers.authorization);
  /** @type {(error: string) => Reply} */
  const refuse = (error) => [200, { ok: false, error }];
  if (headers.authorization?.includes("busy")) return [429, { ok: false, error: "ratelimited" }];
  if (!scopes) return refuse("invalid_auth");
  if (pathname === "/api/auth.test") return [200, { ok: true, user: "ida", team: "Cafe", user_id: "UBOT" }, { "x-oauth-scopes": scopes }];
  if (pathname !== "/api/apps.connections.open") return refuse("unknown_method");
  if (method !== "POST") return refuse("insecure_request");
  if (!headers.authorization.includes("xapp-")) return refuse("not_allowed_token_type");
  return scopes === "connections:write" ? [200, { ok: true, url: "wss://slack.com/link" }] : refuse("missing_scope");
}

/** @type {(request: Request, url: URL) => Reply} */
function discord({ headers }, { pathname }) {
  const flags = DISCORD_FLAGS.get(headers.authorization);
  if (!/^DiscordBot \(.+, .+\)/.test(headers["user-agent"])) return [403, { message: "internal network error", code: 40333 }];
  if (flags === undefined) return [401, { message: "401: Unauthorized", code: 0 }];
  if (pathname !== "/api/v10/oauth2/applications/@me") return [404, { message: "404: Not Found", code: 0 }];
  return [200, { id: "1002", name: "Ida", flags, owner: { id: "1003" }, team: { owner_user_id: "4711" } }];
}

/** @type {(request: Request, url: URL) => Reply} The app demands the proof of its secret. */
function meta({ headers }, { pathname, searchParams }) {
  /** @type {(message: string, code?: number) => Reply} */
  const refuse = (message, code = 100) => [code === 190 ? 401 : 400, { error: { message, code } }];
  const token = headers.authorization?.replace("Bearer ", "");
  const proof = searchParams.get("appsecret_proof");
  const id = pathname.split("/")[2];
  if (token !== META_TOKEN) return refuse(`Malformed access token ${token}`, 190);
  if (!proof) return refuse("API calls from the server require an appsecret_proof argument");
  if (proof !== META_PROOF) return refuse("Invalid appsecret_proof provided in the API argument");
  if (id === "1001") return [200, { id, display_phone_number: "+1 555-0199" }];
  if (id !== "me" && id !== "2002") return refuse(`Object with ID '${id}' does not exist`);
  return searchParams.has("fields") ? refuse("Tried accessing nonexisting field") : [200, { id }];
}

/** @type {(request: Request, response: import("node:http").ServerResponse) => void} */
function serve(request, response) {
  const url = new URL(request.url, "http://127.0.0.1");
  const service = request.headers.host === "discord.com" ? discord : url.pathname.startsWith("/api/") ? slack : meta;
  const [status, body, headers] = service(request, url);
  response.writeHead(status, { "content-type": "application/json", ...headers }).end(JSON.stringify(body));
}

const identity = readFileSync(identityFile);
createTlsServer({ key: identity, cert: identity }, serve).listen(443, "127.0.0.1", () => {
  createServer(serve).listen(Number(port), "127.0.0.1");
});
