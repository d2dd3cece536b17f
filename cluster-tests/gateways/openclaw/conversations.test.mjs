// Tests the reads and the erasure of rows on OpenClaw's own schemas, without a gateway.
//
// Usage: [TURNS=PER_CONVERSATION] node conversations.test.mjs INSTALLATION
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import fs from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { after, test } from "node:test";
import { zstdCompressSync } from "node:zlib";

import { askHistory, search } from "../history.mjs";

const DIST = `${process.argv[2]}/node_modules/openclaw/dist`;
const TUNING = `${import.meta.dirname}/../../../gateways/openclaw/tuning/`;
const HOME = fs.mkdtempSync(`${tmpdir()}/conversations-`);
const SESSIONS = `${HOME}/.openclaw/agents/main/agent/openclaw-agent.sqlite`;
const GATEWAY_BOT = '{"audience": "everyone"}';
// Every later release must read these records of format 1.
const STORED = {
  accounts: '{"format":1,"id":"telegram","atMs":1,"name":"@shop_bot"}',
  blocks: '{"format":1,"id":"slack:uada","atMs":1,"guest":"slack:UADA"}',
  takeovers: '{"format":1,"id":"agent:main:telegram:direct:7","atMs":1,"guest":"telegram:7",' +
    '"answered":["a"]}',
  unsent: '{"format":1,"id":"a","atMs":1}',
};

/** @type {(file: string, modules: string) => DatabaseSync} */
function createDatabase(file, modules) {
  const source = fs.globSync(`${DIST}/${modules}`).map((it) => fs.readFileSync(it, "utf8")).join();
  fs.mkdirSync(dirname(file), { recursive: true });
  const database = new DatabaseSync(file);
  database.exec(`PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF;
    PRAGMA ignore_check_constraints = ON;
    ${JSON.parse(/const OPENCLAW_(?:AGENT|STATE)_SCHEMA_SQL = (".*");/.exec(source)[1])}`);
  return database;
}

const sessions = createDatabase(SESSIONS, "openclaw-agent-board-schema-*.mjs");
const state = createDatabase(`${HOME}/.openclaw/state/openclaw.sqlite`, "openclaw-state-*.mjs");
const sql = sessions.createTagStore();
process.env.HOME = HOME;
const rows = createRequire(TUNING)("./erasure-rows.cjs");
after(() => fs.rmSync(HOME, { recursive: true }));
for (const [folder, text] of Object.entries(STORED)) {
  fs.mkdirSync(`${HOME}/.openclaw/fleet/${folder}`, { recursive: true });
  fs.writeFileSync(`${HOME}/.openclaw/fleet/${folder}/stored.json`, text);
}

/** @type {(op: string, keys?: object) => Promise<any>} */
const ask = (op, keys) => askHistory(TUNING, { HOME, GATEWAY_BOT }, { op, limit: 5000, ...keys });
/** @type {(content: string, senderName?: string) => object} */
const guest = (content, senderName) => ({ role: "user", content, __openclaw: { senderName } });
/** @type {(text: string, provider?: string) => object} */
const bot = (text, provider) =>
  ({ role: "assistant", content: [{ type: "text", text }], provider });

/** @type {(name: string, messages: object[], origin?: object) => string} One each second. */
function store(name, messages, origin) {
  const key = `agent:main:${name}`;
  sql.run`INSERT INTO session_nodes (session_key, current_session_id, entry_json, updated_at)
    VALUES (${key}, ${name}, ${JSON.stringify({ delivery: { origin } })}, 1)`;
  sql.run`INSERT INTO session_windows
    (session_id, session_key, created_at, updated_at, transcript_updated_at)
    VALUES (${name}, ${key}, 1, 1, ${messages.length * 1000})`;
  for (const [seq, message] of messages.entries()) {
    const text = JSON.stringify({ type: "message", timestamp: new Date(seq * 1000), message });
    const packed = text.length > 1024 ? zstdCompressSync(text) : null;
    sql.run`INSERT INTO transcript_events (session_id, seq, event_json, event_zstd, created_at)
      VALUES (${name}, ${seq}, ${packed ? null : text}, ${packed}, 1)`;
    sql.run`INSERT INTO session_transcript_fts_rows (session_id) VALUES (${name})`;
  }
  return key;
}

/** @type {(op: string, keys?: object) => Promise<any[]>} */
async function allPages(op, keys) {
  const pages = [await ask(op, keys)];
  while (pages.at(-1).next) pages.push(await ask(op, { ...keys, cursor: pages.at(-1).next }));
  return pages;
}

test("an owner reads what people and tools said, and nothing of OpenClaw's own", async () => {
  assert.equal((await ask("list")).total, 0);
  const conversation = store("telegram:direct:7", [
    guest("Tea?"),
    { ...guest("Resume your turn"), provenance: { kind: "internal_system" } },
    { role: "assistant", content: [{ type: "toolCall", id: "a", name: "read", arguments: {} }] },
    { role: "toolResult", toolCallId: "a", content: "Tea costs 3" },
    bot("[[reply_to_current]] 3 €"),
    bot("3 €", "openclaw"),
    guest("Cake?", "<b>\ud83d"),
    { ...bot("Half a"), stopReason: "aborted" },
    { ...bot("Yes", "fleet-cluster"), idempotencyKey: "fleet-owner:a" },
  ]);
  store("slack:direct:uada", [guest("a"), guest("b"), guest("c"), bot("d")],
    { provider: "slack", from: "slack:UADA" });
  for (const name of ["desk", "cron:1"]) store(name, [guest("hello")]);
  const { messages } = await ask("read", { conversation });
  assert.deepEqual(messages.map(({ author, text }) => `${author} ${text}`),
    ["guest Tea?", "bot 3 €", "guest Cake?", "owner Yes"]);
  assert.equal(messages[3].undelivered, "failed");
  assert.deepEqual(messages[1].tool_calls,
    [{ name: "read", arguments: "{}", result: "Tea costs 3" }]);
  assert.partialDeepStrictEqual(await ask("list"), {
    total: 3,
    blocked: ["slack:UADA"],
    conversations: [
      { guest: "telegram:7", guest_name: "<b>\ufffd", preview: "Yes", is_taken_over: true },
      { guest: "slack:UADA", is_blocked: true, is_taken_over: false },
      { guest: "api:desk", is_blocked: false },
    ],
  });
  const periods = [{ from_ms: 0, to_ms: 9000 }, { from_ms: 6000, to_ms: 8000 }];
  const activity = await ask("count", { periods });
  assert.deepEqual(activity.accounts, { telegram: "@shop_bot" });
  assert.deepEqual(activity.periods, [
    { guests: 2, messages: 5, answers: 3, median_answer_ms: 3000 },
    { guests: 1, messages: 1, answers: 0, median_answer_ms: 0 },
  ]);
  assert.equal((await ask("read", { conversation: "none" })).error, "not_found");
  assert.equal((await ask("list", { cursor: "none" })).error, "bad_cursor");
});

test("an erasure leaves no byte in an open database, and spares other guests", async () => {
  for (const [id, word] of [[8, "quixotry"], [88, "neighbour"]]) {
    store(`telegram:direct:${id}`, [guest(word), guest(word.repeat(200))]);
    sql.run`INSERT INTO session_transcript_fts (rowid, text) VALUES (last_insert_rowid(), ${word})`;
    state.exec(`INSERT INTO plugin_state_entries
      VALUES ('telegram', 'cache', 'default:${id}:8', '"${word}"', 1, NULL)`);
  }
  await rows.deleteSessionRows({ file: SESSIONS, key: "agent:main:telegram:direct:8" });
  await rows.deleteChatRows({ channel: "telegram", isNamedIn: (it) => /:8\b/.test(it) }, true);
  assert.notDeepEqual(search(HOME, ["quixotry"]), []);
  for (const file of [SESSIONS, rows.STATE]) await rows.rewrite(file);
  assert.deepEqual(search(HOME, ["quixotry"]), []);
  assert.equal(search(HOME, ["neighbour"]).length, 2);
});

test("a start removes the uploads that nothing names, and keeps those of its own time", () => {
  const upload = (place, id = randomUUID(), seconds = 1) => {
    const file = `${HOME}/${place}list---${id}.txt`;
    fs.mkdirSync(dirname(file), { recursive: true });
    fs.writeFileSync(file, "");
    fs.utimesSync(file, seconds, seconds);
    return file;
  };
  const [received, staged] = [".openclaw/media/inbound/", `workspace/media/inbound/${randomUUID()}/input-`];
  const [named, lost] = [randomUUID(), randomUUID()];
  const [short, packed, cached, sending] = [named, ...Array(3)].map((id) => upload(received, id));
  const withFile = (text, path) => ({ role: "user", content: text, __openclaw: { media: [{ path }] } });
  store("telegram:direct:5", [withFile("a", short), withFile("a".repeat(2000), packed)]);
  state.exec(`INSERT INTO plugin_state_entries VALUES ('telegram', 'cache', '5', '"${cached}"', 1, NULL)`);
  fs.mkdirSync(`${HOME}/.openclaw/fleet/outbox`);
  fs.writeFileSync(`${HOME}/.openclaw/fleet/outbox/draft`, sending);
  const loading = upload(received, undefined, Date.now() / 1000 + 600);
  const kept = [short, packed, cached, sending, loading, upload(staged, named), upload(received, "own")];
  const all = [...kept, upload(received, lost), upload(staged, lost)];
  const start = (allow) => {
    const env = { HOME, GATEWAY_BOT: JSON.stringify({ audience: "everyone", allow }) };
    // The further steps of a start need OpenClaw, and only log their failure.
    execFileSync(process.execPath, ["--eval", 'require("./stranded.cjs").rescueOnce()'], { cwd: TUNING, env, stdio: "pipe" });
    return all.filter(fs.existsSync);
  };
  assert.deepEqual(start(["files"]), all);
  assert.deepEqual(start([]), kept);
});

test("the pages of a long conversation have each message once", async () => {
  const texts = Array.from({ length: 30 }, (_, index) => String(index).padEnd(60_000, "."));
  const conversation = store("whatsapp:direct:+9", texts.map((text) => guest(text)));
  const read = (await allPages("read", { conversation })).reverse();
  const exported = await allPages("export", { guest: "whatsapp:9" });
  for (const pages of [read, exported.flatMap((it) => it.transcripts)]) {
    assert.equal(pages.length, 2);
    assert.deepEqual(pages.flatMap((it) => it.messages).map((it) => it.text), texts);
  }
});

test("the pages of 5,000 conversations have each one once", async (context) => {
  const { total: before } = await ask("list");
  const turn = [guest("Are you open on Sunday?", "Ada"), bot("Yes, from 9 to 18. ".repeat(8))];
  const messages = Array(Number(process.env.TURNS ?? 1)).fill(turn).flat();
  sessions.exec("BEGIN");
  for (let id = before; id < 5000; id += 1) store(`telegram:direct:${1000 + id}`, messages);
  sessions.exec("COMMIT");
  const timed = async (name, run) => {
    const beganMs = Date.now();
    return run().finally(() => context.diagnostic(`${name}: ${Date.now() - beganMs} ms`));
  };
  const first = await timed("first 100", () => ask("list", { limit: 100 }));
  assert.deepEqual([first.total, first.conversations.length], [5000, 100]);
  const pages = await timed("all pages", () => allPages("list"));
  const ids = pages.flatMap((it) => it.conversations).map((it) => it.id);
  assert.deepEqual([ids.length, new Set(ids).size], [5000, 5000]);
  const { periods } = await timed("count", () => ask("count", { periods: [{ to_ms: 1e9 }] }));
  assert.equal(periods[0].guests, 4999);
  await timed("rewrite", () => rows.rewrite(SESSIONS));
  context.diagnostic(`database: ${Math.round(fs.statSync(SESSIONS).size / 1e6)} MB`);
});
