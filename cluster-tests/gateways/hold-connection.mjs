// Keeps a connection to an OpenClaw gateway open, and says when the connection ends.
// Usage: node hold-connection.mjs OPENCLAW_JSON
import { readFileSync } from "node:fs";

const { port, auth } = JSON.parse(readFileSync(process.argv[2], "utf8")).gateway;
const socket = new WebSocket(`ws://127.0.0.1:${port}/`);
const client = { id: "gateway-client", version: "0.1.0", platform: "linux", mode: "backend" };
const params = {
  minProtocol: 4, maxProtocol: 4, client, role: "operator", scopes: ["operator.read"], caps: [], auth: { token: auth.token },
};
socket.onmessage = ({ data }) => {
  const message = JSON.parse(data);
  if (message.event === "connect.challenge") {
    socket.send(JSON.stringify({ type: "req", id: "1", method: "connect", params }));
  } else if (message.id === "1") {
    console.log(message.ok ? "open" : `refused: ${message.error?.message}`);
  }
};
socket.onclose = () => console.log("closed");
