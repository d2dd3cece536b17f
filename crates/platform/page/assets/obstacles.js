// Tells an owner of a suspension or a spent budget: until when it lasts, and whom to ask.

import { element, moment } from "./dom.js";
import { notices } from "./health.js";
import { square } from "./parts.js";

/** @import { Problem } from "./health.js" */
/** @import { Budget } from "./usage.js" */

/** @type {(summary: Api.FleetSummary | null) => string} */
function contactOf(summary) {
  return summary?.contact || "the operator";
}

/** @type {(summary: Api.FleetSummary) => import("./dom.js").Child} */
export function suspensionWords(summary) {
  const message = summary.suspendMessage && [summary.suspendMessage, element("br")];
  return [message, `Guests get no answers. Ask ${contactOf(summary)}.`];
}

/** @type {(budgets: Budget[], summary: Api.FleetSummary | null) => string} Empty if none is spent. */
function budgetWords(budgets, summary) {
  const spent = budgets.filter((it) => Number(it.used) >= Number(it.limit));
  if (spent.length === 0) return "";
  const ofFleet = spent.filter((it) => !it.agent);
  const named = ofFleet.length > 0 ? ofFleet : spent.filter((it) => it.agent === spent[0].agent);
  const end = named.map((it) => it.resetTime ?? "").sort().at(-1);
  const subject = named[0].agent ? `The budget of ${named[0].agent}` : "The budget";
  const until = end && ` until ${moment(end)}`;
  return `${subject} is used up${until}. For more, ask ${contactOf(summary)}.`;
}

/** @type {(all: Problem[], budgets: Budget[], summary: Api.FleetSummary | null) => Element[]} */
export function fleetNotices(all, budgets, summary) {
  const spent = budgetWords(budgets, summary);
  const token = summary?.missingChannelSecretIds.length ? "A channel still needs its token." : "";
  const key = summary?.missingSecretIds.length ? `A key is missing. Ask ${contactOf(summary)}.` : "";
  const told = [spent && "BUDGET_SPENT", (token || key) && "SECRET_MISSING"];
  const others = all.filter((it) => !it.reason.startsWith("AGENT_") && !told.includes(it.reason));
  const own = [spent, token, key].filter(Boolean);
  return [...own.map((it) => element("li.notice", square("unwell"), it)), ...notices(others)];
}
