// Lists the newest tasks of a fleet. A tap on a task shows its prompt and its result.

import { clock, element, refill } from "./dom.js";
import { square } from "./parts.js";
import { explain, read, visitor } from "./server.js";

/** @typedef {{name: string, agent: string, state: string, created: string}} Task */

/** @type {Record<string, [string, string]>} Look and words for each state. */
const STATES = {
  cancelled: ["stopped", "Cancelled"], failed: ["parked", "Failed"], running: ["starting", "In progress"],
  succeeded: ["ready", "Done"], waiting: ["waiting", "Waiting"],
};

/** @type {(name: string) => Promise<(HTMLElement | string | false)[]>} */
async function texts(name) {
  const { text, result, isCut, isGone, isHidden } = visitor.readsResults ? await read("task", name) : { isHidden: true };
  if (isHidden) return [element("p.dim", "Your link does not show the texts of tasks.")];
  return [
    text && element("p.bubble.own", { dir: "auto" }, text),
    result ? element("p.bubble", { dir: "auto" }, result) : element("p.dim", isGone ? "The result is no longer stored." : "There is no result."),
    isCut && element("p.dim", "The result is shortened."),
  ];
}

// Keeps the element of each task, so that an open task stays open.
export class TaskList {
  /** @type {HTMLElement} */
  element = element("div");
  /** @type {Map<string, HTMLDetailsElement>} */
  #rows = new Map();

  /** @type {(task: Task) => HTMLDetailsElement} */
  #row({ name, agent, state, created }) {
    const row = this.#rows.get(name) ?? element("details", element("summary.entry"), element("div.talk"));
    if (row.dataset.state === state) return row;
    row.dataset.state = state;
    const [look, words] = STATES[state] ?? ["stopped", state];
    refill(row.firstChild, square(look), element("span", element("b", words), element("span.dim", ` · ${agent} · ${clock(Date.parse(created))}`)));
    row.ontoggle = async () => {
      if (row.open) refill(row.lastChild, await texts(name).catch((error) => element("p.bad", explain(error))));
    };
    row.ontoggle();
    return row;
  }

  /** @type {(tasks: Task[]) => void} */
  update(tasks) {
    const before = [...this.#rows.keys()].join();
    this.#rows = new Map(tasks.map((task) => [task.name, this.#row(task)]));
    if ([...this.#rows.keys()].join() !== before) this.element.replaceChildren(...this.#rows.values());
  }
}
