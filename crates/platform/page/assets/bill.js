// The bill of a month: the exact sums of each fleet, and their lines as CSV.

import { button, element, refill, saveCsv } from "./dom.js";
import { choice, labelled, outcomeLine, report } from "./forms.js";
import { idOf } from "./health.js";
import { headline } from "./screen.js";
import { explain, read } from "./server.js";

/**
 * The answer of `src/bill.rs`. Its numbers are texts, so that none is rounded.
 * @typedef {Record<"fleet" | "calls" | "tokens" | "cost" | "estimatedCalls" | "unpricedCalls", string>} Sums
 * @typedef {{firstDay: string, lastDay: string, fleets: Sums[], csv: string}} Bill
 */

// The present month, and the earlier months that the cluster keeps.
const MONTHS = 14;
const POLL_MS = 60000;

/** @type {() => [value: string, title: string][]} Returns the months in UTC, the latest first. */
function months() {
  const now = new Date();
  return Array.from({ length: MONTHS }, (_, back) => {
    const first = new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - back));
    return [first.toISOString().slice(0, 7), first.toLocaleDateString("en-GB", { month: "long", year: "numeric", timeZone: "UTC" })];
  });
}

/** @type {(number: string, thing: string) => string} */
function exactly(number, thing) {
  return `${BigInt(number).toLocaleString("en")} ${thing}${number === "1" ? "" : "s"}`;
}

/** @type {(sums: Sums, currency?: string) => HTMLElement} */
function describe({ fleet, calls, tokens, cost, estimatedCalls, unpricedCalls }, currency = "") {
  return element("div", element("b", fleet),
    element("p", unpricedCalls === calls ? "No price" : `${cost} ${currency}`, ` · ${exactly(tokens, "token")} · ${exactly(calls, "call")}`),
    unpricedCalls !== "0" && unpricedCalls !== calls && element("p.bad", `The cost lacks ${exactly(unpricedCalls, "call")} without a price.`),
    estimatedCalls !== "0" && element("p.dim", `The tokens of ${exactly(estimatedCalls, "call")} are estimated.`));
}

/** @type {() => import("./screen.js").View} */
export function billScreen() {
  const title = "Bill";
  const { head, say } = headline(element("a", { href: "#fleets" }, "Fleets"));
  const month = choice(months());
  const [list, outcome] = [element("ul"), outcomeLine()];
  /** @type {(text: string, fleet: string) => HTMLElement} The fleet "-" stands for all. */
  const saver = (text, fleet) => button(text, () => report(outcome, async () => {
    const file = `${fleet === "-" ? "all-fleets" : fleet}-${month.value}.csv`;
    saveCsv(file, `${(await read("bill", `${month.value}/fleets/${fleet}`)).csv}\n`);
    return `Saved as ${file}.`;
  }), fleet === "-");
  const all = saver("Save all as CSV", "-");
  /** @type {(words: string) => void} */
  const showNothing = (words) => {
    say("", title, words);
    refill(list);
    all.hidden = true;
  };
  const poll = async () => {
    const asked = month.value;
    const both = await Promise.all([read("bill", `${asked}/fleets/-`), read("fleets")]).catch(explain);
    if (asked !== month.value) return;
    if (typeof both === "string") return showNothing(both);
    const [{ firstDay, lastDay, fleets }, { summaries }] = both;
    if (fleets.length === 0) return showNothing(`No calls were counted from ${firstDay} to ${lastDay}.`);
    const currencies = new Map(summaries.map((it) => [idOf(it.name), it.currency]));
    say("", title, `From ${firstDay} to ${lastDay} in UTC, with deleted and purged fleets.`);
    refill(list, fleets.map((it) => element("li.entry", describe(it, currencies.get(it.fleet)), saver("CSV", it.fleet))));
    all.hidden = false;
  };
  month.addEventListener("change", () => {
    showNothing("Loading…");
    refill(outcome);
    poll();
  });
  showNothing("Loading…");
  const body = element("section.stack", labelled("Month", month), list, all, outcome);
  return { screen: element("div.fleet", head, body), title, poll, fail: (error) => showNothing(explain(error)), pollMs: POLL_MS };
}
