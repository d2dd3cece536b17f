// A model provider that repeats what it is told, in the shape of the OpenAI chat completions API. It also says how
// the conversation began, which shows that the agent remembers it. It signs with the name in a system prompt's
// "Sign as NAME.", and names a key that begins with "key-". It answers "run: BASE64" with a call of the exec
// tool, and then repeats the output. The account of "key-empty" has no credit.
// Usage: node echo-model.mjs HOST PORT
import { createServer } from "node:http";

import { sendReply } from "./model-service.mjs";

const [host, port] = process.argv.slice(2);
const BODY_BYTES_MAX = 4 * 1024 * 1024;

// Everything that the person said. OpenClaw adds messages and lines of context of its own.
function said(messages) {
  const texts = messages.filter((message) => message.role === "user").map(({ content }) => {
    const text = typeof content === "string" ? content : content.map((part) => part.text ?? "").join("\n");
    return text.replace(/<<<BEGIN_OPENCLAW_INTERNAL_CONTEXT>>>[^]*?<<<END_OPENCLAW_INTERNAL_CONTEXT>>>/g, "").trim();
  });
  // A message from a chat service lies between lines of context, so a customer begins with "question".
  return texts.filter(Boolean).map((text) => text.match(/^question .*/gm)?.at(-1) ?? text.split("\n")[0]);
}

createServer((request, response) => {
  let body = "";
  request.on("data", (chunk) => {
    body += chunk;
    if (body.length > BODY_BYTES_MAX) request.destroy();
  });
  request.on("end", () => {
    if (!request.url.endsWith("/chat/completions")) {
      response.writeHead(404).end();
      return;
    }
    if (request.headers.authorization === "Bearer key-empty") {
      response.writeHead(402, { "content-type": "application/json" });
      response.end(JSON.stringify({ error: { code: 402, message: "Insufficient credits" } }));
      return;
    }
    const { messages = [], model = "echo-1", stream } = JSON.parse(body);
    const texts = said(messages);
    const first = texts.length > 1 ? ` (you began with: ${texts[0]})` : "";
    const name = model === "echo-1" ? "echo" : model;
    const instructions = JSON.stringify(messages.filter(({ role }) => role === "system" || role === "developer"));
    const marks = [/Sign as (\w+)\./.exec(instructions), /^Bearer (key-\w+)$/.exec(request.headers.authorization)];
    const ending = marks.filter(Boolean).map((mark) => ` / ${mark[1]}`).join("");
    const output = messages.findLast(({ role }) => role === "tool");
    const script = !output && /run: ([\w+/=]+)$/.exec(texts.at(-1));
    const content = `${name}: ${output ? JSON.stringify(output.content) : texts.at(-1) ?? ""}${first}${ending}`;
    const tool = script && stream && { name: "exec", arguments: { command: atob(script[1]), yieldMs: 120000 } };
    sendReply({ messages, model, stream }, { content, tool }, response);
  });
}).listen(Number(port), host);
