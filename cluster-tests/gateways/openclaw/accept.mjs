// Talks to a newly built gateway, and prints a line for each channel or promise that it has lost.
// Fails if the gateway does not start, fails the probe, or gives the host no answer.
//
// Usage: node accept.mjs INSTALLATION [PLUGIN...]
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";

import { Gateway } from "./gateway.mjs";
import { until } from "./host.mjs";

const gateway = new Gateway(process.argv[2]);
const { installation } = gateway.host;
const CUSTOMER = 15550101;
const FIRST_ANSWER_MS = 240_000;
const STEP_MS = 60_000;
/** The parts on which a promise about messages rests. */
const PROMISES = {
  breaker: "three failovers in 5 minutes switch all channels off for minutes",
  delivery: "an answer is lost if its service fails, and status names no unanswered message",
  slack: "in socket mode, a lost node loses the last messages from Slack",
  telegram: "with polling, a lost node loses the last messages from Telegram",
  whatsapp: "a stop, a move or a lost node loses messages from WhatsApp",
};
/** @type {Map<string, string>} */
const losses = new Map();

/** @type {(name: string, consequence: string, test: () => Promise<unknown>) => Promise<void>} */
async function check(name, consequence, test) {
  if (losses.has(name)) return;
  await test().catch((error) => losses.set(name, `${consequence} (${error.message})`));
}

/** @type {(question: import("./gateway.mjs").Question) => Promise<unknown>} */
const answerTo = (question) => until("an answer", () => question.answers > 0, STEP_MS);

/** @returns {Promise<void>} */
async function askAsHost() {
  const message = { message: "hello", sessionKey: "accept", idempotencyKey: "accept" };
  const ask = () => gateway.call("agent", message, FIRST_ANSWER_MS).catch((error) => {
    console.error(error.message);
  });
  const reply = await until("an answer to the host", ask, FIRST_ANSWER_MS);
  if (!reply.result?.payloads?.[0]?.text?.includes("kind regards")) {
    throw new Error(`the host got this in place of the model's answer: ${JSON.stringify(reply)}`);
  }
}

/** @type {(channel: string) => Promise<void>} */
async function copiesBeforeConfirming(channel) {
  const steps = [];
  gateway.host.once("copied", () => steps.push("copy"));
  if (channel === "telegram") gateway.telegram.once("confirmed", () => steps.push("confirmation"));
  else gateway.account.once("receipt", () => steps.push("confirmation"));
  await answerTo(gateway.ask(channel, CUSTOMER, { damagedAttempts: 1 }));
  await until("a confirmation", () => steps.includes("confirmation"), STEP_MS);
  if (steps[0] !== "copy") throw new Error("the gateway confirms a message before the copy");
}

/** @type {(channel: string) => Promise<void>} */
async function repeatsFailedSend(channel) {
  const release = gateway.holdModel();
  const question = gateway.ask(channel, CUSTOMER);
  try {
    await until("a turn", () => question.turns > 0, STEP_MS);
    await gateway.awaitReport(channel, { cause: "turn" }, STEP_MS);
    gateway.setTrouble("502");
    release();
    const report = () => gateway.awaitReport(channel, { cause: "send" }, STEP_MS);
    await until("a failed send", async () => (await report()).detail, STEP_MS);
  } finally {
    release();
    gateway.setTrouble();
  }
  await answerTo(question);
  await gateway.awaitReport(channel, { unanswered: 0 }, STEP_MS);
  if (question.turns > 1) throw new Error("the turn ran again");
}

const fitting = readFileSync(`${installation}/tuning/fitting`, "utf8").trim().split(",");
const { PARTS } = createRequire(import.meta.url)(`${installation}/tuning/parts.cjs`);
for (const part of Object.keys(PARTS).filter((it) => !fitting.includes(it))) {
  if (PROMISES[part]) losses.set(part, `${PROMISES[part]} (the tuning does not fit)`);
  else console.error(`warning: the tuning ${part} does not fit; see docs/reference/tuning.md`);
}
for (const plugin of process.argv.slice(3)) {
  const manifest = `node_modules/openclaw/dist/extensions/${plugin}/openclaw.plugin.json`;
  if (!existsSync(`${installation}/${manifest}`)) losses.set(`${plugin}-channel`, "no such plugin");
}

await gateway.addTelegram();
await check("whatsapp-channel", "the library does not load", () => gateway.addWhatsApp());
await gateway.start();
await askAsHost();
for (const channel of ["telegram", "whatsapp"]) {
  const name = `${channel}-channel`;
  await check(name, "customers get no answer", () => answerTo(gateway.ask(channel, CUSTOMER)));
  if (losses.has(name)) continue;
  await check(channel, PROMISES[channel], () => copiesBeforeConfirming(channel));
  if (losses.has(channel)) continue;
  await check("delivery", PROMISES.delivery, () => repeatsFailedSend(channel));
}
await gateway.host.stop("SIGKILL");
for (const [name, consequence] of losses) console.log(`${name}: ${consequence.split("\n")[0]}`);
process.exit(0);
