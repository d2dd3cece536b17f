// Calls the agents of in_process/chat_clients.rs with the defaults of Vercel's AI SDK.
// The argument is the folder in which the SDK is installed.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

const require = createRequire(`${process.argv[2]}/`);
const { convertToModelMessages, generateText, readUIMessageStream, streamText } = require("ai");
const { createOpenAI } = require("@ai-sdk/openai");
const { createOpenAICompatible } = require("@ai-sdk/openai-compatible");

const settings = { baseURL: process.env.OPENAI_BASE_URL, apiKey: process.env.OPENAI_API_KEY };
assert(settings.baseURL, "OPENAI_BASE_URL must name the node under test");
const openai = createOpenAI(settings);
const providers = [openai, openai.chat, createOpenAICompatible({ name: "fleet", ...settings })];

/** @type {(content: string) => {role: string, content: string}} */
const said = (content) => ({ role: "user", content });

/** @type {() => Promise<void>} Continues with `response.messages`, and then with a UI message. */
async function converse() {
  const model = openai("shop/web-*");
  const messages = [said("talk one")];
  messages.push(...(await generateText({ model, messages })).response.messages, said("talk two"));
  const stream = streamText({ model, messages }).toUIMessageStream();
  let shown;
  for await (const message of readUIMessageStream({ stream })) shown = message;
  assert.equal(shown.parts.at(-1).text, "TALK TWO");
  messages.push(...(await convertToModelMessages([shown])), said("talk three"));
  assert.match((await generateText({ model, system: "be brief", messages })).text, /TALK THREE$/);
}

/** @type {(provider: (name: string) => object, number: number) => Promise<void>} */
async function failAndCut(provider, number) {
  const failing = { model: provider("bank/clerk"), prompt: `${number} fail` };
  let streamed;
  const onError = ({ error }) => (streamed = error);
  await Promise.all([
    assert.rejects(generateText(failing), /no paper/),
    streamText({ ...failing, onError }).consumeStream(),
  ]);
  assert.match(streamed.message, /no paper/);
  for (const [prompt, reason] of [["whole", "stop"], ["half…", "length"]]) {
    const call = { model: provider("shop/web-1"), prompt };
    assert.equal((await generateText(call)).finishReason, reason);
    assert.equal(await streamText(call).finishReason, reason);
  }
}

/** @type {(provider: (name: string) => object) => Promise<void>} */
async function watch(provider) {
  const call = { model: provider("shop/web-1"), prompt: "a b", headers: { "Fleet-Events": "true" } };
  const stream = streamText(call);
  assert.equal(await stream.text, "A B");
  // This provider knows only OpenAI's own fields of a chat.
  if (provider !== openai.chat) assert.match(await stream.reasoningText, /read began.*read failed/s);
}

await converse();
await Promise.all(providers.map(watch));
await Promise.all(providers.map(failAndCut));
