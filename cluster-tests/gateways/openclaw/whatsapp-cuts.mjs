// Cuts the power of the real WhatsApp plugin, kills it and stops it while customers write, and
// then restores an old HOME. Fails if any message has no answer. Prints its counts as JSON.
//
// Usage: node whatsapp-cuts.mjs INSTALLATION FAULTS [SEED]
//
// The seed fixes the faults, their triggers and the messages, but not the machine's timing.
// With GATEWAY_TUNING=cache,imports, the run shows what the plugin loses by itself.
import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { startWhatsApp } from "../whatsapp-service.mjs";
import { Host, until } from "../host.mjs";

const [installation, faults, seed = "1"] = process.argv.slice(2);
assert.match(faults ?? "", /^\d{1,4}$/, "usage: whatsapp-cuts.mjs INSTALLATION FAULTS [SEED]");
const PHONES = ["15550101", "15550102", "15550103"];
const STRANGER = "15550109";
const DAY_S = 86_400;
const TIMEOUT_MS = 90_000;

const host = new Host(installation);
const service = await startWhatsApp(installation, "127.0.0.1", 0);
const { account, credentials } = service.link("15550199", 5 * DAY_S);
const group = account.addGroup(PHONES);
/** @type {Map<string, import("../whatsapp/account.mjs").Question & { answers: number }>} */
const questions = new Map();
/** @type {string[]} Texts that answer no question, each after the number of its reader. */
const otherTexts = [];
const counts = { cut: 0, kill: 0, stop: 0, retries: 0 };
let draws = 0;

/** @type {(limit: number) => number} */
const draw = (limit) => hash("sha1", `${seed} ${draws++}`, "buffer").readUInt32BE() % limit;
/** @type {<T>(choices: T[]) => T} */
const pick = (choices) => choices[draw(choices.length)];
/** @type {() => object[]} */
const unanswered = () => [...questions.values()].filter((it) => it.answers === 0);
/** @type {() => Promise<unknown>} The report at the end names what is missing. */
const awaitAnswers = () => until("answers", () => !unanswered()[0], TIMEOUT_MS).catch(() => {});

account.on("retry", () => (counts.retries += 1));
account.on("text", ({ phone, group, text, hasPhoto }) => {
  const asked = questions.get(text);
  if (!asked) otherTexts.push(`${phone} ${text}`);
  else if (asked.phone === phone && asked.group === group && asked.hasPhoto === hasPhoto) {
    asked.answers += 1;
  }
});

/** @type {(traits?: object) => Promise<void>} */
function ask(traits = pick([{}, {}, { group }, { hasPhoto: true }, { damagedAttempts: 1 }])) {
  const text = `question ${questions.size}`;
  questions.set(text, { phone: pick(PHONES), text, hasPhoto: false, answers: 0, ...traits });
  return account.write(questions.get(text));
}

/** @returns {Promise<void>} */
async function askInEachChat() {
  for (const phone of PHONES) await Promise.all([ask({ phone }), ask({ phone, group })]);
  await awaitAnswers();
}

/** @returns {Promise<void>} */
async function start() {
  const words = [`${import.meta.dirname}/whatsapp-bot.mjs`, host.installation];
  await host.start(words, { ...service.environment(), PHONES: PHONES.join() });
  await once(account, "online", { signal: AbortSignal.timeout(TIMEOUT_MS) });
}

/** @type {(kind: "cut" | "kill" | "stop") => Promise<void>} */
async function injure(kind) {
  const [source, event] =
    pick([[account, "receipt"], [account, "text"], [host, "asked"], [host, "copied"]]);
  const delayMs = pick([0, 0, draw(30), draw(400)]);
  // A node also copies a HOME unasked, at any moment.
  const copier = setInterval(() => host.takeCopy(), 100 + draw(900));
  // A third of the faults hit a plugin that still works on the remains of the last fault.
  if (draw(3) > 0) await until("answers", () => !unanswered()[0], 10_000).catch(() => {});
  await ask();
  await sleep(draw(300));
  const end = { cut: () => host.cut(), kill: () => host.stop("SIGKILL"), stop: () => host.stop() };
  const ended = new Promise((resolve) => {
    const hit = () => {
      clearTimeout(timeout);
      source.off(event, hit);
      resolve(delayMs ? sleep(delayMs).then(end[kind]) : end[kind]());
    };
    // A plugin without the tuning never asks for a copy.
    const timeout = setTimeout(hit, 5000);
    source.on(event, hit);
  });
  for (let count = 0; count < 3; count += 1) await ask().then(() => sleep(draw(200)));
  await ended;
  clearInterval(copier);
  counts[kind] += 1;
  await start();
}

host.write(`${host.home}/credentials/creds.json`, credentials);
await start();
await askInEachChat();
host.takeCopy();
const backup = host.copy;
for (let fault = 0; fault < Number(faults); fault += 1) {
  await injure(["cut", "stop", "cut", "kill", "cut"][fault % 5]);
}
await askInEachChat();

await host.cut(backup);
await account.write({ phone: PHONES[0], text: "from before the link", ageS: 5.5 * DAY_S });
await account.write({ phone: STRANGER, text: "hello", ageS: 120 });
await ask({ ageS: 4 * DAY_S });
await ask({ group, hasPhoto: true });
await start();
await askInEachChat();
await until("a code for pairing", () => otherTexts[0], TIMEOUT_MS).catch(() => {});
await host.stop();

const lost = unanswered().length;
const doubled = [...questions.values()].filter((it) => it.answers > 1).length;
console.log(JSON.stringify({ seed, ...counts, messages: questions.size, lost, doubled }));
assert.deepEqual(unanswered(), []);
assert.deepEqual(otherTexts.map((it) => it.split(" ")[0]), [STRANGER], otherTexts.join("\n"));
process.exit(0);
