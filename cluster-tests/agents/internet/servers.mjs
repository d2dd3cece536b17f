// A small internet in the namespace of a test: a resolver, allowed servers and a foreign server.
//
// The argument is the folder that `prepare` has filled. The file `events` there gets a line for each
// event that a test awaits or forbids. The servers end when their input closes.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { appendFileSync, readFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
import http from "node:http";
import net from "node:net";
import { pipeline } from "node:stream";
import { text } from "node:stream/consumers";
import tls from "node:tls";

const PUBLIC = "198.51.100.254";
const FOREIGN = "203.0.113.254";
const PRIVATE = "10.87.0.254";
/** @type {Record<string, number>} Ports of the stand-ins that other tests use without TLS. */
const STAND_INS = { "api.anthropic.com": 8086, "api.telegram.org": 8087, "web.whatsapp.com": 8090 };
/** @type {Record<string, string>} `#` stands for all other names. */
const ADDRESSES = {
  "#": FOREIGN,
  [["allowed.test", ...Object.keys(STAND_INS)].join("/")]: PUBLIC,
  "private.allowed.test": PRIVATE,
  "loopback.allowed.test": "127.0.0.1",
};

process.chdir(process.argv[2]);
const identity = { key: readFileSync("key.pem"), cert: readFileSync("roots.pem") };

/** @type {(line: string) => void} */
const note = (line) => appendFileSync("events", `${line}\n`);
/** @type {(socket: net.Socket) => unknown} */
const echo = (socket) => pipeline(socket, socket, () => {});

const web = http.createServer(async (request, response) => {
  const { pathname } = new URL(request.url, "http://allowed.test");
  if (pathname === "/away") return void response.writeHead(302, { location: "https://moved.test" }).end();
  if (pathname === "/echo") return void response.end(`${request.headers.host} ${await text(request)}`);
  const file = await readFile(`site${pathname.replace(/\/$/, "/index.html")}`).catch(() => undefined);
  response.writeHead(file ? 200 : 404, { "content-type": "text/html" }).end(file);
});
web.on("upgrade", (_request, socket) => {
  socket.write("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n");
  echo(socket);
});

/** @type {(socket: tls.TLSSocket) => void} */
function answerByName(socket) {
  const port = STAND_INS[socket.servername];
  if (!port) return void web.emit("connection", socket);
  const standIn = net.connect(port, PRIVATE);
  pipeline(socket, standIn, socket, () => {});
}

/** @type {(socket: net.Socket) => void} */
function record(socket) {
  socket.on("data", (bytes) => note(`got ${bytes}`));
  socket.on("error", () => {}).on("close", () => note("closed"));
}

for (const [server, address, port] of [
  [web, PUBLIC, 80],
  [tls.createServer(identity, answerByName), PUBLIC, 443],
  [tls.createServer(identity, answerByName), PRIVATE, 443],
  [net.createServer({ allowHalfOpen: true, noDelay: true }, echo), PUBLIC, 7],
  [net.createServer(record), PUBLIC, 9],
  [tls.createServer(identity, answerByName).on("connection", () => note("foreign")), FOREIGN, 443],
]) {
  await once(server.listen(port, address), "listening");
}
const options = ["no-daemon", "conf-file=/dev/null", "no-resolv", "no-hosts", "local=/#/", "log-queries"];
options.push("bind-interfaces", `listen-address=${PRIVATE}`, `log-facility=${process.cwd()}/queries`);
options.push(...Object.entries(ADDRESSES).map(([names, address]) => `address=/${names}/${address}`));
const resolver = spawn("dnsmasq", options.map((it) => `--${it}`), { stdio: "ignore" });
await text(process.stdin);
resolver.kill();
process.exit(0);
