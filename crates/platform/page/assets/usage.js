// Draws the usage of a fleet against its budgets.
// @ts-nocheck: this file is older than the type check.

import { element } from "./dom.js";

/**
 * @typedef {{setting: string, limit: string, used: string, agent: string, resetTime?: string}} Budget
 * @typedef {{tokens: number, cost: number, unpriced: number}} Day
 * @typedef {{isKnown: boolean, today: string, days: Record<string, Day>, budgets: Budget[]}} Usage
 */

// Most budgets with a bar. The fullest budgets come first.
const BUDGETS_MAX = 8;
// Share of a budget from which the cluster warns.
const LOW_SHARE = 0.8;

/** @type {(value: number, unit: string, currency?: string) => string} A cost comes in billionths of the currency. */
export function amount(value, unit, currency = "") {
  if (unit === "tokens") return value.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 3 });
  const style = currency && { style: "currency", currency };
  const format = { ...style, minimumFractionDigits: 2, maximumFractionDigits: 2 };
  if (value > 0 && value < 1e7) return `< ${(0.01).toLocaleString("en", format)}`;
  return (value / 1e9).toLocaleString("en", format);
}

/** @type {(budget: Budget, currency: string) => HTMLElement} */
function budgetBar({ setting, limit, used, agent }, currency) {
  const [unit, , period] = setting.split("_");
  const title = `${unit === "cost" ? "Budget" : "Tokens"} ${period === "day" ? "today" : "this month"}${agent && ` of ${agent}`}`;
  const share = Math.min(1, used / limit);
  return element("li.budget",
    element("p.bar", element("span", title), element("span.dim", `${Math.floor(100 * share)} % of ${amount(Number(limit), unit, currency)}`)),
    element("svg", { "aria-hidden": "true" },
      element(share >= 1 ? "rect.spent" : share >= LOW_SHARE ? "rect.low" : "rect.runs", { width: `${100 * share}%`, height: "100%" })));
}

/**
 * Draws a column for each day of the month. Under a monthly budget, the columns add up.
 * @type {(usage: Usage, today: string, unit: string, currency: string, budget?: Budget) => HTMLElement}
 */
function chart({ days }, today, unit, currency, budget) {
  const [year, month, day] = today.split("-").map(Number);
  const length = new Date(Date.UTC(year, month, 0)).getUTCDate();
  const addsUp = budget?.setting.endsWith("month");
  const values = [];
  for (let date = 1; date <= day; date += 1) {
    const used = days[`${today.slice(0, 8)}${String(date).padStart(2, "0")}`]?.[unit] ?? 0;
    values.push(used + (addsUp ? values.at(-1) ?? 0 : 0));
  }
  const highest = Math.max(...values);
  const mark = budget ? Number(budget.limit) : highest;
  // The smallest usage still gets a visible column.
  const y = (value) => 100 - (value && Math.max(1.5, 98 * value / Math.max(mark, highest)));
  const column = (value, index) => element(budget && value >= mark ? "rect.spent" : "rect.runs",
    { x: index + 0.15, width: 0.7, y: y(value), height: 100 - y(value) });
  const title = `${unit === "cost" ? "Cost" : "Tokens"} ${addsUp ? "so far" : "per day"}`;
  const legend = `${budget ? "budget" : "highest"} ${amount(mark, unit, currency)}`;
  const label = `${title}: ${amount(values.at(-1), unit, currency)} today, ${legend}`;
  const name = new Date(today).toLocaleDateString("en-GB", { month: "short", timeZone: "UTC" });
  return element("figure.chart",
    element("figcaption.bar", element("span", title), element("span.mark", legend)),
    element("svg", { viewBox: `0 0 ${length} 100`, preserveAspectRatio: "none", role: "img", "aria-label": label },
      values.map(column), element("line.gap", { x1: 0, x2: length, y1: y(mark), y2: y(mark) })),
    element("p.bar", element("span", `1 ${name}`), element("span", "days in UTC"), element("span", `${length} ${name}`)));
}

/** @type {(usage: Usage, currency: string) => (HTMLElement | false)[]} */
export function usagePanel(usage, currency) {
  if (!usage.isKnown && usage.budgets.length === 0) return [element("p.dim", "No usage has been counted.")];
  const { today } = usage;
  const days = Object.entries(usage.days).filter(([day]) => day.startsWith(today.slice(0, 8)));
  const sum = (field) => days.reduce((all, [, day]) => all + day[field], 0);
  const budgets = usage.budgets.toSorted((a, b) => b.used / b.limit - a.used / a.limit);
  const tightest = budgets.find((it) => !it.agent);
  const unit = tightest?.setting.split("_")[0] ?? (sum("cost") > 0 ? "cost" : "tokens");
  const bars = budgets.slice(0, BUDGETS_MAX).map((it) => budgetBar(it, currency));
  return [
    bars.length > 0 ? element("ul", bars) : element("p.dim", "No budget is set."),
    sum(unit) > 0 && chart(usage, today, unit, currency, tightest),
    element("p.hint", `The AI model has read and written ${amount(sum("tokens"), "tokens")} tokens.`),
  ];
}
