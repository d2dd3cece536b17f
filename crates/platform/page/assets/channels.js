// Shows the channels of an agent, links them by QR code, and admits people.
// @ts-nocheck: this file is older than the type check.

import { askFirst, button, element, openDialog, refill, section } from "./dom.js";
import { channelStanding, channelTitle } from "./health.js";
import { square } from "./parts.js";
import { offers } from "./screen.js";
import { act, explain, stream } from "./server.js";

// Light modules around a QR code, which scanners need.
const MARGIN = 4;

/** @type {(rows: string[]) => SVGElement} */
function qrCode(rows) {
  const side = rows.length + 2 * MARGIN;
  const runs = rows.flatMap((row, y) => [...row.matchAll(/1+/g)]
    .map(({ 0: { length }, index }) => `M${index + MARGIN} ${y + MARGIN}h${length}v1h-${length}z`));
  return element("svg.qr", { viewBox: `0 0 ${side} ${side}`, role: "img", "aria-label": "QR code" }, element("path", { d: runs.join("") }));
}

/** @type {(agent: string, channel: string, relink: boolean) => Promise<void>} */
async function link(agent, channel, relink) {
  const title = channelTitle(channel);
  if (relink && !await askFirst(`Link ${title} again?`, "Guests get no answers there until you have scanned a new code.", "Unlink and continue")) return;
  const way = channel.startsWith("whatsapp") ? "In WhatsApp, open Linked devices, tap Link a device, and scan this code." : `Scan this code with ${title}.`;
  const content = element("div.stack", { role: "status" }, element("p.dim", "Getting a code. This can take half a minute."));
  const closed = new AbortController();
  const dialog = openDialog(`Link ${title}`, content, button("Close", () => dialog.close()));
  dialog.addEventListener("close", () => closed.abort());
  try {
    for await (const { code, linked } of stream(`act/${agent}`, closed.signal, { method: "LinkChannel", channel, relink })) {
      if (linked !== undefined) return refill(content, element("p.notice", square("ready"), `${title} is linked.`));
      refill(content, element("p", way), qrCode(code.rows),
        element("p.dim", `The code renews itself. If ${title} is on this phone, open your link on a second screen.`));
    }
    throw new Error("the stream ended without a link");
  } catch (error) {
    refill(content, element("p.bad", explain(error)), element("p.dim", "Close this window, and try again."));
  }
}

/** @type {(agent: import("./health.js").Agent, channel: import("./health.js").Channel, account?: string) => HTMLElement} */
export function channelRow(agent, channel, account) {
  const { name, state, message } = channel;
  const { look, words } = channelStanding(channel);
  const relink = state !== "not-linked";
  const isLinkable = agent.shouldRun && offers(agent, "link") && (!relink || name.startsWith("whatsapp") && state !== "off");
  return element("li.entry", square(look),
    element("div", element("b", channelTitle(name)), account && ` ${account}`, element("p.dim", words, state === "failing" && message && `: ${message}`)),
    isLinkable && button(relink ? "Link again" : "Link", () => link(agent.name, name, relink), !relink));
}

/** @type {(agent: string, person: {channel: string, id: string, sender: string, displayName: string}) => HTMLElement} */
function personRow(agent, { channel, id, sender, displayName }) {
  const outcome = element("p");
  const admit = button("Admit", async () => {
    try {
      await act(agent, { method: "AdmitPerson", channel, id });
      admit.remove();
      refill(outcome, "Admitted. The next message gets an answer.");
    } catch (error) {
      refill(outcome, element("span.bad", explain(error)));
    }
  }, true);
  const name = displayName && [" · calls themselves ", element("bdi", displayName)];
  return element("li.entry", element("div", element("b", sender), element("p.dim", channelTitle(channel), name), outcome), admit);
}

/** @type {(agent: string) => HTMLElement} The list loads on a click, because the question wakes the agent. */
export function peopleCard(agent) {
  const list = element("div", { role: "status" }, element("p.dim", "New people may have to wait until you admit them."));
  const load = async () => {
    try {
      const { persons } = await act(agent, { method: "ListWaitingPersons" });
      list.replaceChildren(persons.length > 0 ? element("ul", persons.map((it) => personRow(agent, it))) : element("p.dim", "Nobody is waiting."));
    } catch (error) {
      refill(list, element("p.bad", explain(error)));
    }
  };
  return section("People", list, element("div.actions", button("See who is waiting", load)));
}
