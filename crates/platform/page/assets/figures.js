// The table of guests, messages, the time to an answer and cost.

import { duration, element, refill } from "./dom.js";
import { idOf } from "./health.js";
import { read } from "./server.js";
import { amount } from "./usage.js";

/** @import { Child } from "./dom.js" */
/** @import { Agent } from "./health.js" */

// Each count starts a process on the bot's node, so the table counts seldom and for few bots.
const RECOUNT_MS = 60000;
const RETRY_MS = 10000;
const BOTS_MAX = 4;
const PERIODS = /** @type {const} */ (["today", "thisMonth", "lastMonth"]);
const UNKNOWN = "–";

/** @type {(usage?: Api.TokenCounts) => boolean} */
function lacksPrices(usage) {
  return Number(usage?.pricedCalls) < Number(usage?.calls);
}

/** @type {(usage: Api.TokenCounts | undefined, currency: string) => string} */
export function costOf(usage, currency) {
  const cost = Number(usage?.costNanos ?? 0);
  if (!lacksPrices(usage)) return amount(cost, "cost", currency);
  return cost > 0 ? `${amount(cost, "cost", currency)}+` : "no price";
}

/** @type {(summary: Api.FleetSummary) => boolean} A cost of 0 would be untrue without prices. */
export function hasCost(summary) {
  return Boolean(summary.currency) || PERIODS.some((it) => Number(summary[it]?.pricedCalls) > 0);
}

/** @type {(title: string, value: (period: typeof PERIODS[number]) => string | undefined) => Child} */
function row(title, value) {
  const cells = PERIODS.map((it) => element("td", value(it) ?? UNKNOWN));
  return element("tr", element("th", { scope: "row" }, title), cells);
}

/** @type {(activity?: Api.GetActivityResponse) => Child} */
function activityRows(activity) {
  return [
    row("Guests", (it) => activity?.[it]?.guestCount.toLocaleString("en")),
    row("Messages", (it) => activity?.[it]?.messageCount.toLocaleString("en")),
    row("Answer time", (it) => {
      const time = activity?.[it]?.medianAnswerTime;
      return time && (parseFloat(time) < 1 ? "< 1 s" : duration(1000 * parseFloat(time)));
    }),
  ];
}

export class Figures {
  card = element("section.wide", { hidden: "", tabindex: 0, "aria-label": "Figures" });
  /** @type {Map<string, {due: number, activity?: Api.GetActivityResponse}>} */
  #counts = new Map();
  /** @type {string[]} */
  #bots = [];
  /** @type {Api.FleetSummary | null} */
  #summary = null;

  /** @type {(agent: string) => Record<string, string>} Returns a bot's public names by channel. */
  accountsOf(agent) {
    return this.#counts.get(agent)?.activity?.accounts ?? {};
  }

  /** @type {(agents: Agent[], summary: Api.FleetSummary | null) => Promise<void>} Never fails. */
  async update(agents, summary) {
    this.#bots = agents.filter((it) => it.isCounted).map((it) => it.name);
    this.#summary = summary && hasCost(summary) ? summary : null;
    this.#draw();
    await Promise.all(this.#bots.slice(0, BOTS_MAX).map((it) => this.#count(it)));
  }

  /** @type {(bot: string) => Promise<void>} */
  async #count(bot) {
    const known = this.#counts.get(bot);
    if (known && known.due > Date.now()) return;
    this.#counts.set(bot, { ...known, due: Infinity });
    const activity = await read("activity", bot).catch(() => undefined);
    this.#counts.set(bot, { activity, due: Date.now() + (activity ? RECOUNT_MS : RETRY_MS) });
    this.#draw();
  }

  #draw() {
    const summary = this.#summary;
    /** @type {(title: string, rows: Child) => Child} */
    const group = (title, rows) => {
      const heading = element("tr", element("th", { colspan: 4, scope: "rowgroup" }, title));
      return element("tbody", this.#bots.length > 1 && heading, rows);
    };
    const titles = ["Today", "This month", "Last month"].map((it) => element("th", it));
    const bots = this.#bots.slice(0, BOTS_MAX);
    const table = element("table.periods",
      element("thead", element("tr", element("td"), titles)),
      bots.map((it) => group(idOf(it), activityRows(this.#counts.get(it)?.activity))),
      summary && group("All agents", row("Cost", (it) => costOf(summary[it], summary.currency))));
    refill(this.card, table, element("p.hint", "Days are in UTC.",
      bots.length > 0 && " Times are medians. Erased chats do not count.",
      this.#bots.length > BOTS_MAX && " Open another bot to see its figures.",
      PERIODS.some((it) => lacksPrices(summary?.[it])) && " Some requests had no price."));
    this.card.hidden = bots.length === 0 && !summary;
  }
}
