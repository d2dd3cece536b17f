// Measures a start after a kill with its first answer on Telegram, and the memory after the answer.
// The gateways of all installations run at the same time, so that they meet the same load.
//
// Usage: node start-cost.mjs INSTALLATION...
import { readFileSync, readdirSync } from "node:fs";

import { Gateway } from "./gateway.mjs";
import { until } from "./host.mjs";

const CUSTOMER = 15550101;
const ROUNDS = Number(process.env.ROUNDS ?? 3);
const TICKS_PER_SECOND = 100;

/** @type {(pid: number | string) => { seconds: number, megabytes: number }} With all children. */
function usageOf(pid) {
  const read = (file) => readFileSync(`/proc/${pid}/${file}`, "utf8");
  const ticks = read("stat").split(") ")[1].split(" ").slice(11, 15);
  let seconds = ticks.reduce((sum, it) => sum + Number(it), 0) / TICKS_PER_SECOND;
  let megabytes = (/RssAnon:\s*(\d+)/.exec(read("status"))?.[1] ?? 0) * 1024 / 1e6;
  for (const child of childrenOf(pid).map(usageOf)) {
    seconds += child.seconds;
    megabytes += child.megabytes;
  }
  return { seconds, megabytes };
}

/** @type {(pid: number | string) => string[]} */
function childrenOf(pid) {
  return readdirSync("/proc").filter(Number).filter((other) => {
    try {
      return readFileSync(`/proc/${other}/status`, "utf8").includes(`PPid:\t${pid}\n`);
    } catch {
      return false;
    }
  });
}

/** @type {(gateway: Gateway, start: string) => Promise<void>} */
async function measure(gateway, start) {
  const { host } = gateway;
  await gateway.start();
  const question = gateway.ask("telegram", CUSTOMER);
  await until("an answer", () => question.answers > 0);
  const { seconds, megabytes } = usageOf(host.child.pid);
  const figures = `${seconds.toFixed(1)} core-s, ${megabytes.toFixed()} MB`;
  console.log(`${host.installation}, ${start}: ${figures}`);
  await gateway.awaitReport("telegram", { unanswered: 0 });
  await host.stop("SIGKILL");
}

const gateways = process.argv.slice(2).map((installation) => new Gateway(installation));
for (const gateway of gateways) await gateway.addTelegram();
for (let round = 0; round <= ROUNDS; round += 1) {
  await Promise.all(gateways.map((it) => measure(it, round === 0 ? "new HOME" : "after a kill")));
}
process.exit(0);
