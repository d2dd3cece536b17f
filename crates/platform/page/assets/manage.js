// The operator's screen of one fleet: secrets, bounds, access, notifiers and the suspension.

import { boundsCard } from "./bounds.js";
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
export const newFleetNotes = new Map();

/** @type {(name: string, value: string) => Promise<Api.SetSecretResponse>} */
function store(name, value) {
  return change("SecretService/SetSecret", { name, value }).catch(async (error) => {
    const effect = "Cancel to keep the present key. If you replace it, bots cannot answer until the provider accepts the new key.";
    const title = error.reason === "KEY_REFUSED" ? "The provider refuses this key" : "This key could not be tried";
    if (!["KEY_REFUSED", "KEY_UNTRIED"].includes(error.reason) || !await askFirst(title, effect, "Replace the key")) throw error;
    return change("SecretService/SetSecret", { name, value, allowRefusedKey: true });
  });
}

/** @type {(name: string, refresh: () => Promise<void>) => {part: HTMLElement, state: HTMLElement}} */
function secretForm(name, refresh) {
  const id = idOf(name);
  const input = element("input.field", SECRET, { required: "" });
  const state = element("span.dim");
  const part = form(element("label.labelled", element("b", id), state, input), `Store ${id}`, async () => {
    const { routeTrials, unchanged } = await store(name, input.value.trim());
    input.value = "";
    await refresh();
    const trials = Object.entries(routeTrials).map(([route, it]) =>
      element(it.message ? "p.bad" : "p", `Route ${route}: ${it.message || "the provider has answered a test call."}`));
    return [element("p", unchanged ? "The secret had this value already." : "Stored."), trials];
  });
  return { part, state };
}

/** @type {(secret: Api.Secret) => string} */
function secretState({ setTime, changeNumber, changeStopped }) {
  if (!setTime) return "The fleet needs this secret.";
  const rollout = changeStopped ? "The change that brings it to the agents has stopped. " : "It is on its way to the agents. ";
  return `Set ${moment(setTime)}. ${Number(changeNumber) > 0 ? rollout : ""}A new value replaces it.`;
}

/** @type {(fleet: string, refresh: () => Promise<void>) => Card} */
function secretsCard(fleet, refresh) {
  const forms = element("div.stack");
  const note = element("p.outcome.dim");
  const card = section("Secrets", forms, note);
  /** @type {Map<string, ReturnType<typeof secretForm>>} The forms stay, so that an update loses no input. */
  const offered = new Map();
  return {
    card,
    async update({ missingChannelSecretIds }) {
      const { secrets } = await call("SecretService/ListSecrets", { parent: fleet, showMissing: true, pageSize: 1000 });
      for (const { part } of offered.values()) part.hidden = true;
      for (const secret of secrets.filter((it) => !missingChannelSecretIds.includes(idOf(it.name)))) {
        const { part, state } = offered.get(secret.name) ?? secretForm(secret.name, refresh);
        offered.set(secret.name, { part, state });
        if (!part.parentNode) forms.append(part);
        part.hidden = false;
        refill(state, secretState(secret));
      }
      const ids = missingChannelSecretIds.join(", ");
      refill(note, ids && `You or the owner paste these under “Edit the bot”: ${ids}.`);
      card.hidden = secrets.length === 0 && !ids;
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
    secretsCard(fleet, refresh), boundsCard(fleet, refresh), accessCard(idOf(fleet), refresh),
    notifiersCard(fleet, refresh), suspensionCard(fleet, refresh),
  ];
  const warnings = (newFleetNotes.get(fleet) ?? []).map((it) => element("li", it));
  const body = element("div.stack", { hidden: "" },
    warnings.length > 0 && section("Check the new fleet", element("ul.points", warnings)),
    cards.map((it) => it.card));
  const screen = element("div.fleet", head, body);
  return { screen, title, poll, fail: sayFailure, pollMs: POLL_MS };
}
