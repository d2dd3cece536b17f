// A proxy that serves the real names of services on loopback, and reaches nothing else. Also has
// servers for Matrix and mail that refuse every login.
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import http from "node:http";
import net from "node:net";
import { createInterface } from "node:readline";
import { pipeline } from "node:stream";
import { TLSSocket } from "node:tls";

import { PROVIDERS } from "./providers.mjs";

export const WHATSAPP_HOST = "web.whatsapp.com";
export const DOMAIN = "bots.example.com";
export const PROVIDER_HOSTS = Object.values(PROVIDERS).map(({ url }) => new URL(url).host);
const MAKE_IDENTITY = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - " +
  "-subj /CN=stand-in -addext subjectAltName=" +
  [WHATSAPP_HOST, DOMAIN, ...PROVIDER_HOSTS].map((it) => `DNS:${it}`).join();

/** @type {(server: net.Server) => Promise<number>} */
async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return /** @type {net.AddressInfo} */ (server.address()).port;
}

/** @type {http.RequestListener} Knows the device of a token, and refuses all else. */
function serveMatrix({ url }, response) {
  const [status, body] = url.includes("/whoami")
    ? [200, { user_id: "@bot:shop.test", device_id: "FOUND" }]
    : [401, { errcode: "M_UNKNOWN_TOKEN", error: "Unknown token" }];
  response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
}

/** @type {(socket: net.Socket) => void} */
function serveImap(socket) {
  socket.write("* OK\r\n");
  createInterface(socket).on("error", () => socket.destroy()).on("line", (line) => {
    const [tag, command] = line.split(" ");
    const result = command === "LOGIN" ? "NO [AUTHENTICATIONFAILED]" : "OK done";
    socket.write(`* CAPABILITY IMAP4rev1\r\n${tag} ${result}\r\n`);
  });
}

export class Internet {
  /** @type {Map<string, number>} The port on loopback for each name. */
  ports = new Map();
  imapPort = listen(net.createServer(serveImap));

  /** @param {string} folder */
  constructor(folder) {
    const key = execFileSync("openssl", MAKE_IDENTITY.split(" "), { stdio: "pipe" });
    this.certificate = `${folder}/identity.pem`;
    writeFileSync(this.certificate, key);
    const server = http.createServer(serveMatrix).on("connect", ({ url }, socket) => {
      const port = this.ports.get(url.split(":")[0]);
      socket.on("error", () => socket.destroy());
      if (!port) return void socket.end("HTTP/1.1 502 Bad Gateway\r\n\r\n");
      socket.write("HTTP/1.1 200 OK\r\n\r\n");
      const client = new TLSSocket(socket, { isServer: true, key, cert: key });
      pipeline(client, net.connect(port, "127.0.0.1"), client, () => {});
    });
    this.url = listen(server).then((port) => `http://127.0.0.1:${port}`);
  }
}
