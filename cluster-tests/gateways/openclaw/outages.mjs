// Lets Telegram and WhatsApp fail just when a whole gateway has its answers ready. Each answer must
// arrive after exactly one turn, and the gateway must report what waits. Prints a line per scene.
//
// Usage: node outages.mjs INSTALLATION [SCENE...]
import assert from "node:assert/strict";
import { watch } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { Gateway } from "./gateway.mjs";
import { until } from "./host.mjs";

/** @typedef {import("./gateway.mjs").Question} Question */

const [installation, ...wanted] = process.argv.slice(2);
const CHANNELS = ["telegram", "whatsapp"];
const ADA = 15550101;
const BOB = 15550102;
const gateway = new Gateway(installation);

/** @type {(customer?: number) => Question[]} */
const ask = (customer = ADA) => CHANNELS.map((channel) => gateway.ask(channel, customer));
/** @type {(expected: object) => Promise<object[]>} */
const reports = (expected) => Promise.all(CHANNELS.map((it) => gateway.awaitReport(it, expected)));
/** @type {(asked: Question[], count: "turns" | "answers") => Promise<unknown>} */
const awaitAll = (asked, count) => until(count, () => asked.every((it) => it[count] > 0))
  .catch(() => assert.fail(`some ${count} are missing: ${JSON.stringify(asked)}`));

/** @type {(trouble: string, meanwhile?: () => Promise<unknown>) => Promise<void>} */
async function outage(trouble, meanwhile = () => sleep(10_000)) {
  const release = gateway.holdModel();
  const asked = ask();
  await awaitAll(asked, "turns");
  await reports({ cause: "turn" });
  gateway.setTrouble(trouble);
  release();
  await meanwhile();
  // The next turn must not displace the waiting answer.
  asked.push(...ask());
  gateway.setTrouble();
  await awaitAll(asked, "answers");
  assert.deepEqual(asked.filter((it) => it.turns !== 1), []);
}

/** @type {(end: () => Promise<void>) => () => Promise<void>} */
const restartWith = (end) => async () => {
  await reports({ cause: "send", unanswered: 1, detail: "status 429" });
  const { nextWakeAtMs } = await gateway.call("cron.status");
  assert.ok(nextWakeAtMs && nextWakeAtMs < Date.now() + 60_000, "a sleeper would send nothing");
  await end();
  await gateway.start();
};

/** @type {Record<string, () => Promise<unknown>>} */
const SCENES = {
  "bad-gateway": () => outage("502"),
  "rate-limit": () => outage("429"),
  hang: () => outage("hang", () => sleep(25_000)),
  reset: () => outage("reset", () => sleep(3000)),
  away: () => outage("away"),
  async blocked() {
    gateway.telegram.blockedBy.add(BOB);
    gateway.account.blocked.add(String(BOB));
    ask(BOB);
    await awaitAll(ask(), "answers");
    await reports({ refused: 1, unanswered: 0 });
  },
  async unreadable() {
    const group = gateway.account.addGroup([String(ADA)]);
    const ignored = gateway.ask("whatsapp", ADA, { group });
    gateway.ask("whatsapp", ADA, { damagedAttempts: 1000 });
    await gateway.awaitReport("whatsapp", { cause: "unreadable", unanswered: 1 });
    await sleep(10_000);
    await awaitAll([gateway.ask("whatsapp", ADA, { hasPhoto: true })], "answers");
    assert.equal(ignored.turns, 0);
  },
  failover: () => outage("429", restartWith(() => gateway.host.cut())),
  "long-absence": () => outage("away", async () => {
    await sleep(300_000);
    for (const it of await reports({ cause: "send" })) assert.ok(it.stalled_ms > 200_000);
  }),
  async "cut-turn"() {
    const release = gateway.holdModel();
    const asked = ask();
    await awaitAll(asked, "turns");
    gateway.host.takeCopy();
    await gateway.host.cut();
    gateway.setTrouble("429");
    await gateway.start();
    // OpenClaw resumes one turn at a time.
    const { channel } = await until("a resumed turn", () => asked.find((it) => it.turns > 1));
    await gateway.awaitReport(channel, { cause: "turn" });
    release();
    await reports({ cause: "send" });
    gateway.setTrouble();
    await awaitAll(asked, "answers");
    // OpenClaw tells its customers of a resumed turn.
    gateway.otherTexts.length = 0;
  },
  async "cut-before-outbox"() {
    const { host } = gateway;
    const outbox = `${host.home}/.openclaw/fleet/outbox`;
    const release = gateway.holdModel();
    const asked = [...ask(), ...ask(15550103)];
    await awaitAll(asked, "turns");
    gateway.setTrouble("429");
    release();
    await new Promise((resolve) => watch(outbox, resolve));
    host.takeCopy();
    await host.cut(new Map([...host.copy].filter(([path]) => !path.startsWith(outbox))));
    gateway.setTrouble();
    await gateway.start();
    await awaitAll(asked, "answers");
    gateway.otherTexts.length = 0;
  },
  async "stop-without-provider"() {
    gateway.isProviderAway = true;
    const asked = ask();
    await awaitAll(asked, "turns");
    await gateway.host.stop();
    assert.deepEqual(gateway.otherTexts, []);
    gateway.isProviderAway = false;
    await gateway.start();
    await awaitAll(asked, "answers");
    gateway.otherTexts.length = 0;
  },
  async "busy-stop"() {
    const asked = [];
    let stopped;
    for (let count = 0; count < 8; count += 1) {
      asked.push(...ask(15550200 + count));
      if (count === 2) stopped = awaitAll([asked[1]], "turns").then(() => gateway.host.stop());
      await sleep(700);
    }
    await awaitAll([asked[1]], "turns");
    asked.push(...ask());
    await stopped;
    await gateway.start();
    await awaitAll(asked, "answers");
  },
};

const names = wanted.length > 0 ? wanted : Object.keys(SCENES);
for (const name of names) assert.ok(SCENES[name], `${name} is none of ${Object.keys(SCENES)}`);
await gateway.addTelegram({ streaming: { mode: "partial" } });
await gateway.addWhatsApp();
await gateway.start();
await awaitAll(ask(), "answers");
for (const scene of names) {
  const first = gateway.questions.length;
  await SCENES[scene]();
  await reports({ unanswered: 0, promised: true });
  const answers = CHANNELS.map((channel) => [channel, gateway.questions.slice(first)
    .filter((it) => it.channel === channel).map((it) => it.answers)]);
  console.log(JSON.stringify({ scene, answers: Object.fromEntries(answers) }));
  assert.deepEqual(gateway.otherTexts, []);
}
process.exit(0);
