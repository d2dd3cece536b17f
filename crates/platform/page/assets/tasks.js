// Lists the newest tasks of a fleet. A tap on a task shows its prompt and its result, or leads to its request.
// @ts-nocheck: this file is older than the type check.

import { endWords } from "./approvals.js";
import { clock, count, element, refill } from "./dom.js";
import { markdown } from "./markdown.js";
import { square } from "./parts.js";
import { linkButton } from "./screen.js";
import { explain, read, visitor } from "./server.js";
import { amount } from "./usage.js";

/** @typedef {{name: string, title: string, agent: string, state: string, reason: string, isRequest: boolean, created: string,
 *   usage: import("./usage.js").Day}} Task */

/** @type {Record<string, [string, string]>} Look and words for each state. */
const STATES = {
  cancelled: ["stopped", "Cancelled"], failed: ["parked", "Failed"], running: ["starting", "In progress"],
  succeeded: ["ready", "Done"], waiting: ["waiting", "Waiting"],
};

/** @type {(name: string) => Promise<(HTMLElement | string | false)[]>} */
async function texts(name) {
  const { text, result, files, isCut, isGone, isHidden } = visitor.readsResults ? await read("task", name) : { isHidden: true };
  if (isHidden) return [element("p.dim", "Your link does not show the texts of tasks.")];
  return [
    text && element("p.bubble.own", { dir: "auto" }, text),
    result && element("div.bubble", { dir: "auto" }, markdown(result)),
    isGone && element("p.dim", "The result is no longer stored."),
    !isGone && !result && !isCut && !files && element("p.dim", "There is no result."),
    !isGone && isCut && element("p.dim", "This page cannot show the whole result."),
    !isGone && files > 0 && element("p.dim", `The result has ${count(files, "file")}, which this page cannot show.`),
  ];
}

/** @type {(task: Task, currency: string) => string} */
function facts({ agent, created, usage: { tokens, cost, unpriced } }, currency) {
  const costs = cost > 0 && `cost ${amount(cost, "cost", currency)}${unpriced > 0 ? " + unpriced calls" : ""}`;
  return [agent, clock(Date.parse(created)), tokens > 0 && `${amount(tokens, "tokens")} tokens`, costs].filter(Boolean).join(" · ");
}

// Keeps the element of each task, so that an open task stays open.
export class TaskList {
  /** @type {HTMLElement} */
  element = element("div");
  /** @type {Map<string, HTMLDetailsElement>} */
  #rows = new Map();

  /** @type {(task: Task, currency: string) => HTMLDetailsElement} */
  #row(task, currency) {
    const { name, title, state, reason, isRequest } = task;
    const row = this.#rows.get(name) ?? element("details", element("summary.entry"), element("div.talk"));
    const line = facts(task, currency);
    const [look, usual] = STATES[state] ?? ["stopped", state];
    const hasOwnWords = isRequest || reason === "REASON_DECLINED";
    const words = reason === "REASON_NEEDS_APPROVAL" ? "Needs approval" : (hasOwnWords && endWords(reason)) || usual;
    if (row.dataset.words === words && row.dataset.line === line) return row;
    Object.assign(row.dataset, { words, line });
    refill(row.firstChild, square(look), element("span", element("b", words), element("span.dim", ` · ${line}`),
      title && element("br"), title && element("bdi", title)));
    row.ontoggle = async () => {
      if (isRequest) refill(row.lastChild, element("div.actions", linkButton(name, "Show the request")));
      else if (row.open) refill(row.lastChild, await texts(name).catch((error) => element("p.bad", explain(error))));
    };
    row.ontoggle();
    return row;
  }

  /** @type {(tasks: Task[], currency: string) => void} */
  update(tasks, currency) {
    const before = [...this.#rows.keys()].join();
    this.#rows = new Map(tasks.map((task) => [task.name, this.#row(task, currency)]));
    if ([...this.#rows.keys()].join() !== before) this.element.replaceChildren(...this.#rows.values());
  }
}
