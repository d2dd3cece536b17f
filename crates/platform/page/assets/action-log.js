// The card with the tools that the models of an agent or of a fleet ask for.

import { clock, count, element, refill } from "./dom.js";
import { explain, pause, stream } from "./server.js";

/** @typedef {{agent: string, time: string, tool: string, outcome: string}} Action */

// Most actions that the card shows. The server begins with as many.
const SHOWN_MAX = 100;
const RETRY_MS = 3000;

/** @type {Record<string, string>} Words for the outcomes of the node's own calls. */
const OUTCOMES = {
  ok: "succeeded", failed: "failed", skipped: "was skipped in a test", cut: "was interrupted",
  held: "needs an approval", unknown: "may or may not have acted",
};

/** @type {(action: Action, namesAgent: boolean) => HTMLElement} */
function actionRow({ agent, time, tool, outcome }, namesAgent) {
  const name = element("b", tool);
  const call = outcome ? [name, ` ${OUTCOMES[outcome] ?? `ended as ${outcome}`}`] : ["Asked for ", name];
  const words = outcome === "dropped" ? ["Actions are missing here, because a disk was slow or full"] : call;
  const facts = [namesAgent && agent, clock(Date.parse(time))].filter(Boolean).join(" · ");
  return element("li.entry", element("div", element("span", words), element("p.dim", facts)));
}

/** @type {(resource: string, list: HTMLElement, note: HTMLElement, signal: AbortSignal) => Promise<void>} */
async function followActions(resource, list, note, signal) {
  const namesAgent = !resource.includes("/agents/");
  while (!signal.aborted) {
    /** @type {Action[]} Each stream begins with the latest actions. */
    let shown = [];
    try {
      for await (const { actions, unasked } of stream(`data/actions/${resource}`, signal)) {
        shown = [...actions.toReversed(), ...shown].slice(0, SHOWN_MAX);
        refill(list, shown.map((it) => actionRow(it, namesAgent)),
          shown.length === 0 && element("li.entry.dim", "No tool was asked for yet."));
        refill(note, unasked > 0 && `Actions may be missing, because ${count(unasked, "machine")} could not be asked.`);
      }
    } catch (error) {
      if (!signal.aborted) refill(note, explain(error));
    }
    await pause(RETRY_MS);
  }
}

/** @type {(resource: string, left: AbortSignal) => HTMLElement} Follows the actions only while the card is open. */
export function actionsCard(resource, left) {
  const list = element("ol.action-log", { tabindex: 0, "aria-label": "Actions, the latest first" });
  const note = element("p.bad");
  const details = element("details", element("summary.entry", element("b", "Actions")), note, list);
  let closed = new AbortController();
  left.addEventListener("abort", () => closed.abort());
  details.addEventListener("toggle", () => {
    closed.abort();
    closed = new AbortController();
    if (details.open && !left.aborted) followActions(resource, list, note, closed.signal);
  });
  return element("section.slim", details);
}
