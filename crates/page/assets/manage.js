// The operator's screen of one fleet: missing secrets, access, notifiers and the suspension.

import { askFirst, element, moment, refill, section } from "./dom.js";
import { SECRET, form, labelled } from "./forms.js";
import { idOf } from "./health.js";
import { accessCard } from "./invitations.js";
import { notifiersCard } from "./notifiers.js";
import { headline, pathTo } from "./screen.js";
import { call, change } from "./server.js";

/** @typedef {{card: HTMLElement, update: (summary: Api.FleetSummary) => unknown}} Card */

const POLL_MS = 10000;

/** @type {Map<string, string[]>} The warnings about each fleet that this tab has created. */
export const copyWarnings = new Map();

/** @type {(fleet: string, refresh: () => Promise<void>) => Card} */
function secretsCard(fleet, refresh) {
  const forms = element("div.stack");
  const note = element("p.outcome.dim");
  const card = section("Secrets", forms, note);
  /** @type {Set<string>} A form stays after its use, so that a typo can be corrected. */
  const offered = new Set();
  /** @type {(id: string) => HTMLElement} */
  const secretForm = (id) => {
    const input = element("input.field", SECRET, { required: "" });
    return form(labelled(id, input, "The fleet needs this secret."), `Store ${id}`, async () => {
      const request = { name: `${fleet}/secrets/${id}`, value: input.value.trim() };
      const { routeTrials } = await change("SecretService/SetSecret", request);
      input.value = "";
      await refresh();
      const failures = Object.entries(routeTrials).filter(([, it]) => it.message)
        .map(([route, it]) => element("p.bad", `Route ${route}: ${it.message}`));
      return [element("p", "Stored."), failures];
    });
  };
  return {
    card,
    update({ missingSecretIds, missingChannelSecretIds }) {
      for (const id of missingSecretIds.filter((it) => !offered.has(it))) {
        offered.add(id);
        forms.append(secretForm(id));
      }
      const ids = missingChannelSecretIds.join(", ");
      refill(note, ids && `You or the owner paste these under “Edit the bot”: ${ids}.`);
      card.hidden = offered.size === 0 && !ids;
    },
  };
}

/** @type {(name: string, refresh: () => Promise<void>) => Card} */
function suspensionCard(name, refresh) {
  const effect = "All agents stop, and the owner cannot start them. Chats and files stay.";
  const message = element("input.field", { maxlength: 500 });
  const fields = [element("p.dim", effect), labelled("Message for the owner", message)];
  const suspend = form(fields, "Suspend", async () => {
    if (!await askFirst(`Suspend ${idOf(name)}?`, effect, "Suspend now")) return;
    await change("HostingService/SuspendFleet", { name, message: message.value }).then(refresh);
  });
  const state = element("p");
  const resume = form(state, "Resume", () =>
    change("HostingService/ResumeFleet", { name }).then(refresh));
  return {
    card: section("Suspension", suspend, resume),
    update({ suspendTime, suspendMessage }) {
      refill(state, `Suspended since ${moment(suspendTime)}. ${suspendMessage}`);
      suspend.hidden = Boolean(suspendTime);
      resume.hidden = !suspendTime;
    },
  };
}

/** @type {(fleet: string) => import("./screen.js").View} */
export function manageScreen(fleet) {
  const title = `Manage ${idOf(fleet)}`;
  const back = element("a", { href: "#fleets" }, "Fleets");
  const { head, say, sayFailure } = headline(back, pathTo(fleet));
  const poll = async () => {
    const { summaries } = await call("HostingService/ListFleetSummaries", { parent: fleet });
    await Promise.all(cards.map((it) => it.update(summaries[0])));
    say("", title);
    body.hidden = false;
  };
  const refresh = () => poll().catch(sayFailure);
  const cards = [
    secretsCard(fleet, refresh), accessCard(idOf(fleet), refresh), notifiersCard(fleet, refresh),
    suspensionCard(fleet, refresh),
  ];
  const warnings = (copyWarnings.get(fleet) ?? []).map((it) => element("li", it));
  const body = element("div.stack", { hidden: "" },
    warnings.length > 0 && section("Check the copy", element("ul.points", warnings)),
    cards.map((it) => it.card));
  const screen = element("div.fleet", head, body);
  return { screen, title, poll, fail: sayFailure, pollMs: POLL_MS };
}
