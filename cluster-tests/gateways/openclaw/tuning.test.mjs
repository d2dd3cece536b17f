// Tests the tuning's own logic on a mock clock, without OpenClaw.
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { EventEmitter } from "node:events";
import fs from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { DatabaseSync } from "node:sqlite";
import { after, beforeEach, mock, test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";

const ROOT = `${import.meta.dirname}/../../..`;
const TUNING = `${ROOT}/gateways/openclaw/tuning/`;
const HOME = fs.mkdtempSync(`${tmpdir()}/tuning-`);
const STORE = `${HOME}/.openclaw/fleet`;
const FIXTURE_MS = 1_798_539_010_000;
// Each text can break with a release of OpenClaw. Hook into a library instead of raising this.
const ANCHORS_MAX = 31;

process.env.HOME = HOME;
delete process.env.FLEET_URL;
mock.timers.enable({ apis: ["setTimeout", "setInterval", "Date"], now: FIXTURE_MS });
mock.method(console, "error", () => {});
const require = createRequire(TUNING);
const { Outbox } = require("./outbox.cjs");
const { Records } = require("./records.cjs");
const { listUnanswered, noteEvent } = require("./unanswered.cjs");

beforeEach(() => fs.rmSync(`${HOME}/.openclaw`, { recursive: true, force: true }));
after(() => fs.rmSync(HOME, { recursive: true }));

/** @type {(seconds: number, stepS?: number) => Promise<void>} */
async function pass(seconds, stepS = 1) {
  for (let passed = 0; passed < seconds; passed += stepS) {
    mock.timers.tick(stepS * 1000);
    await settle();
  }
}

/** @type {(outbox: Outbox, to: string, text: string, error?: object) => void} */
function addFailed(outbox, to, text, error = { error_code: 502 }) {
  const batch = { channel: "telegram", accountId: "default", to, payloads: [{ text }] };
  outbox.repeat(outbox.add(batch), error);
}

test("the count of text anchors does not grow", () => {
  const edits = Object.values(require("./parts.cjs").PARTS).flatMap((part) => part.edits);
  const count = edits.filter((edit) => edit.text).length;
  assert.ok(count <= ANCHORS_MAX, `the tuning has ${count} text anchors`);
});

test("an anchor may lie anywhere in its plugin, but not in a library", () => {
  fs.cpSync(`${TUNING}/parts.cjs`, `${HOME}/tuning/parts.cjs`);
  const { PARTS, findFitting } = require(`${HOME}/tuning/parts.cjs`);
  const fits = ["node_modules/bolt", "lib/.hidden", "twice"].map((name) => {
    const folder = `${HOME}/node_modules/openclaw/dist/extensions/discord/${name}`;
    fs.mkdirSync(folder, { recursive: true });
    fs.writeFileSync(`${folder}/any.js`, PARTS.discord.edits[0].text);
    return findFitting(["discord"]).has("discord");
  });
  assert.deepEqual(fits, [false, true, false]);
});

test("records of format 1 go on, beside a damaged file", async () => {
  fs.mkdirSync(STORE, { recursive: true });
  const archive = `${ROOT}/cluster-tests/fixtures/openclaw-records-1.tar.xz`;
  execFileSync("tar", ["-C", STORE, "-xf", archive]);
  fs.writeFileSync(`${STORE}/outbox/damaged.json`, "{");
  const sent = [];
  new Outbox(async ({ batch }) => sent.push(`${batch.to} ${batch.payloads[0].text.slice(8, 16)}`));
  await pass(1);
  assert.deepEqual(sent.sort(), ["+15550101 answer 3", "telegram:15550101 answer 2"]);
  assert.deepEqual(fs.readdirSync(`${STORE}/outbox`), ["damaged.json"]);

  const device = `whatsapp/${fs.readdirSync(`${STORE}/whatsapp`)[0]}`;
  const ws = Object.assign(new EventEmitter(), { isOpen: true });
  const signalRepository = { lidMapping: { getPNForLID: async () => null } };
  const { Inbox } = require("./whatsapp-inbox.cjs");
  const inbox = new Inbox({ ws, signalRepository }, new Records(`${device}/inbox`));
  const texts = [];
  ws.on("CB:message", async ({ attrs, content: [{ content: ciphertext }] }) => {
    texts.push(/question \d/.exec(await signalRepository.decryptMessage({ ciphertext }))[0]);
    if (texts.length === 1) inbox.noteSpooled({ remoteJid: attrs.from, id: attrs.id }, Date.now());
  });
  inbox.open();
  await pass(70);
  assert.deepEqual(texts, ["question 1", "question 3"]);
  assert.equal(fs.readdirSync(`${STORE}/${device}/inbox`).length, 1);
  inbox.close();

  const { Sender } = require("./whatsapp-sender.cjs");
  const sender = new Sender(`${device}/sent`, { decode: String });
  const id = "3EB09667E94F67D6523C83";
  const find = (remoteJid) => sender.find({ id, remoteJid }, { signalRepository });
  assert.match(await find("9915550101:2@lid"), /answer 1/);
  assert.equal(await find("9915550102@lid"), undefined);
});

test("a stored wait, notice and hand-back are read again", () => {
  fs.mkdirSync(STORE, { recursive: true });
  execFileSync("tar", ["-C", STORE, "-xf", `${ROOT}/cluster-tests/fixtures/openclaw-desk-1.tar.xz`]);
  const script = `console.log(JSON.stringify([
    require("./desk.cjs").reportWaits("telegram").waiting_guests,
    require("./asides.cjs").read("agent:main:telegram:direct:11").map((it) => it.kind),
    [...require("./records.cjs").Records.of("hand-backs").all.keys()],
  ]))`;
  const env = { HOME, GATEWAY_BOT: "{}" };
  const read = execFileSync(process.execPath, ["--eval", script], { cwd: TUNING, env });
  assert.deepEqual(JSON.parse(read), [1, ["notice"], ["agent:main:telegram:direct:12"]]);
});

test("a stored note on the outcome of an approval is read again", () => {
  fs.cpSync(`${ROOT}/cluster-tests/fixtures/openclaw-note-1`, `${STORE}/notes`, { recursive: true });
  const script = `require("./records.cjs").Records.of("notes").all.get("agent:main:telegram:direct:13").note`;
  const read = execFileSync(process.execPath, ["--print", script], { cwd: TUNING, env: { HOME } });
  assert.ok(String(read).startsWith(require("./rules.json").desk.note));
});

test("the stored ids of a guest on WhatsApp are read again", () => {
  fs.cpSync(`${ROOT}/cluster-tests/fixtures/whatsapp-people-1/people`, `${STORE}/people`, { recursive: true });
  const script = `require("./whatsapp-numbers.cjs").idsOf("whatsapp:15550101").join()`;
  const read = execFileSync(process.execPath, ["--print", script], { cwd: TUNING, env: { HOME } });
  assert.equal(String(read).trim(), "whatsapp:+15550101,whatsapp:+99977");
});

test("the stored mark of a refused answer is read again", () => {
  fs.cpSync(`${ROOT}/cluster-tests/fixtures/openclaw-refused-1`, `${STORE}/refused`, { recursive: true });
  const script = `require("./unsent.cjs")
    .markRefused("chat", [{ author: "bot", text: "A1", at_ms: 1798980000000 }])[0].undelivered`;
  const read = execFileSync(process.execPath, ["--print", script], { cwd: TUNING, env: { HOME } });
  assert.equal(String(read), "failed\n");
});

test("a failed write ends the gateway, unless the disk still takes smaller writes", () => {
  const record = 'new (require("./records.cjs").Records)("a").put({ id: "x".repeat(2e6) })';
  const row = `require("./failed-disk.cjs").watchDatabases("${HOME}");
    const database = new sqlite.DatabaseSync("${HOME}/" + process.pid);
    assert.throws(() => database.exec("create table a as select zeroblob(2e6)"))`;
  for (const script of [record, row]) {
    const ends = [0, 1e6].map((bytes) => {
      const code = `const sqlite = require("node:sqlite"); ${script}`;
      const command = [`--fsize=${bytes}`, process.execPath, "-e", `{${code}}`];
      const { signal, status } = spawnSync("prlimit", command, { cwd: TUNING });
      return signal ?? status;
    });
    assert.deepEqual(ends, ["SIGKILL", 0], script);
  }
});

test("a chat keeps its order, and waits neither for a hung chat nor for a refusal", async () => {
  const sent = [];
  const backMs = Date.now() + 10_000;
  const outbox = new Outbox(async ({ batch: { to, payloads } }) => {
    if (to === "hung") await new Promise(() => {});
    if (to === "blocked") throw new Error("wrapped", { cause: { error_code: 403 } });
    if (payloads[0].text === "first" && Date.now() < backMs) throw { code: "ECONNRESET" };
    sent.push(payloads[0].text);
  });
  for (const to of ["hung", "blocked", "ada"]) addFailed(outbox, to, "first");
  addFailed(outbox, "ada", "second");
  addFailed(outbox, "bob", "limited", { error_code: 429, parameters: { retry_after: 40 } });
  await pass(41);
  assert.deepEqual(sent, ["first", "second", "limited"]);
  assert.equal(outbox.refused.get("telegram default"), 1);
  assert.equal(outbox.records.all.size, 1);
});

test("pauses grow, and an answer ends after 24 hours", async () => {
  const startMs = Date.now();
  const timesS = [];
  const outbox = new Outbox(async () => {
    timesS.push((Date.now() - startMs) / 1000);
    throw { error_code: 502 };
  });
  addFailed(outbox, "ada", "hello");
  await pass(100);
  assert.deepEqual(timesS, [2, 6, 14, 30, 50, 70, 90]);
  await pass(25 * 3600, 30);
  assert.ok(timesS.length < 200 && timesS.at(-1) > 23 * 3600 && timesS.at(-1) <= 24 * 3600);
  assert.equal(outbox.refused.get("telegram default"), 1);
  assert.deepEqual(fs.readdirSync(`${STORE}/outbox`), []);
});

test("only progress keeps a turn and the messages behind it from stalling", async () => {
  fs.mkdirSync(`${HOME}/.openclaw/state`, { recursive: true });
  const spool = new DatabaseSync(`${HOME}/.openclaw/state/openclaw.sqlite`);
  spool.exec(`PRAGMA journal_mode = WAL; CREATE TABLE channel_ingress_events AS
    SELECT 0 attempts, 0 updated_at,
    'line' channel_id, 'default' account_id, 'pending' status, ${Date.now()} received_at`);
  const note = (type, sessionKey, trigger = "user") =>
    noteEvent({ type, sessionKey, trigger, runId: sessionKey, channel: "line" });
  const stalledS = () => listUnanswered().map((it) => (Date.now() - it.progressMs) / 1000);
  for (const session of ["busy", "hung"]) note("run.started", session);
  note("run.started", "job", "cron");
  await pass(90);
  assert.deepEqual(stalledS(), [90, 90, 90]);
  note("run.progress", "busy");
  note("run.started", "hung");
  assert.deepEqual(stalledS(), [0, 0, 90]);
  for (const session of ["busy", "hung"]) note("run.completed", session);
  spool.exec("UPDATE channel_ingress_events SET status = 'completed'");
  assert.deepEqual(stalledS(), []);
  spool.close();
});
