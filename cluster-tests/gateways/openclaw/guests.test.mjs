// Tests the tuning `guests` through its plugin hooks, without OpenClaw.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import fs from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { after, mock, test } from "node:test";

const TUNING = `${import.meta.dirname}/../../../gateways/openclaw/tuning/`;
const HOME = fs.mkdtempSync(`${tmpdir()}/guests-`);
const DAY_MS = 86_400_000;
// Every later release must read these records of format 1.
const STORED = {
  guests: '{"format":1,"id":"telegram 7","atMs":1,"messages":2,"lastIds":["b"],"refusedId":"c"}',
  "model-texts": '{"format":1,"id":"earlier","atMs":1,"texts":["Good day!"]}',
};

process.env.HOME = HOME;
process.env.GATEWAY_BOT = JSON.stringify({
  audience: "everyone", apology: "Sorry.", allow: [], guest_messages_per_day: 2,
  me: { telegram: ["1"] },
});
for (const [folder, text] of Object.entries(STORED)) {
  fs.mkdirSync(`${HOME}/.openclaw/fleet/${folder}`, { recursive: true });
  fs.writeFileSync(`${HOME}/.openclaw/fleet/${folder}/stored.json`, text);
}
mock.timers.enable({ apis: ["Date"], now: 2 });
mock.method(console, "error", () => {});
after(() => fs.rmSync(HOME, { recursive: true }));
const require = createRequire(TUNING);
const replies = require("./guest-replies.cjs");
/** @type {Record<string, Function>} */
const hooks = {};
require("./guests.cjs").register({
  on: (name, hook) => (hooks[name] = hook), registerHook() {}, registerGatewayMethod() {},
});

test("a guest over the limit gets one apology, and a repeated message counts once", async () => {
  const write = async (senderId, ids) => (await Array.fromAsync(ids, async (messageId) => {
    const claim = await hooks.before_dispatch({ channel: "telegram", senderId, messageId });
    return claim ? claim.text ?? "silence" : "turn";
  })).join(" ");
  assert.equal(await write("7", "bd"), "turn silence");
  assert.equal(await write("8", "aabcd"), "turn turn turn Sorry. silence");
  assert.equal(await write("1", "abc"), "turn turn turn");
  mock.timers.tick(DAY_MS);
  assert.equal(await write("8", "efg"), "turn turn Sorry.");
});

test("a guest reads the model's lines, or one apology", () => {
  const read = (runId, payload, sessionKey = "ada") =>
    hooks.reply_payload_sending({ payload, kind: "final", sessionKey, runId }).payload;
  const text = "Tea: 3 €\n\n```\n  你好\n```\n👍";
  hooks.llm_output({ assistantTexts: [`[[tag]] ${text}`] }, { sessionKey: "ada" });
  assert.equal(read("a", { text: "Compacting", isCompactionNotice: true }), undefined);
  assert.deepEqual(read("a", { text: `${text}\nNote: no job`, mediaUrl: "/notes" }), { text });
  assert.equal(read("a", { text: "A tool failed", isError: true }), undefined);
  assert.deepEqual(read("b", { text: "```\nAn unmarked error\n```" }), { text: "Sorry." });
  assert.equal(read("b", { text: "Another error" }), undefined);
  assert.deepEqual(read("c", { text }, "bob"), { text: "Sorry." });
  assert.deepEqual(read("d", { text: "Good day!" }, "earlier"), { text: "Good day!" });
  replies.noteTurn("eve", false);
  const twice = [undefined, "e"].map((run) => read(run, { isError: true }, "eve")?.text);
  assert.deepEqual(twice, ["Sorry.", undefined]);
  const batch = { payloads: [{ text: "I'm continuing your request" }, { text }] };
  replies.checkBatch(batch);
  assert.deepEqual(batch.payloads, [{ text: "" }, { text }]);
});

test("a library sends only checked texts, and the apology for Telegram's own error", async () => {
  const send = replies.withoutDirectSends(async () => "sent", (chat) => chat);
  assert.equal(await replies.sendChecked(() => send(7)), "sent");
  assert.equal(hooks.message_sending({ to: "7" }, { channelId: "telegram" }).content, "Sorry.");
  assert.equal(await send(7), "sent");
  await assert.rejects(send(7));
});

test("a block and a takeover silence replies, apologies and notices", async () => {
  const { blocks, takeovers } = require("./silence.cjs");
  const keyOf = (id) => `agent:main:telegram:direct:${id}`;
  blocks().putOrThrow({ id: "telegram:20", atMs: 1 });
  takeovers().putOrThrow({ id: keyOf(21), atMs: 1, guest: "telegram:21" });
  for (const [to, cancel] of [["20", true], ["21", true], ["22", undefined]]) {
    const reply = { payload: { isError: true }, kind: "final", sessionKey: keyOf(to) };
    assert.equal(hooks.reply_payload_sending(reply).cancel, cancel);
    assert.equal(hooks.message_sending({ to }, { channelId: "telegram" }).cancel, cancel);
    const batch = { channel: "telegram", to, payloads: [{ text: "Good day!" }] };
    replies.checkBatch(batch);
    assert.equal(batch.payloads[0].text, cancel ? "" : "Good day!");
  }
  const claim = await hooks.before_dispatch({ channel: "telegram", senderId: "20" });
  assert.deepEqual(claim, { handled: true });
});

test("only the files of skills can be read", () => {
  const skills = `${HOME}/workspace/skills`;
  fs.mkdirSync(skills, { recursive: true });
  for (const file of ["menu", "../skills-notes"]) fs.writeFileSync(`${skills}/${file}`, "");
  fs.symlinkSync("../skills-notes", `${skills}/link`);
  const good = ["skills/menu", "~/workspace/skills/menu", `${skills}/menu`];
  const all = [...good, "skills/link", "skills/../skills-notes", ".", undefined];
  assert.deepEqual(all.filter((path) => !hooks.before_tool_call({ params: { path } }).block), good);
});

test("a bot with guests ends without the parts that protect them", () => {
  fs.writeFileSync(`${HOME}/.openclaw/openclaw.json`, '{"channels": {"whatsapp": {}}}');
  const script = 'require("./guests.cjs").checkParts(["guests"])';
  const { status, stderr } = spawnSync(process.execPath, ["--eval", script], { cwd: TUNING });
  assert.equal(status, 1);
  assert.match(String(stderr), /needs the tuning delivery and whatsapp/);
});
