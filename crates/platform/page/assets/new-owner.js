// The screen on which an operator copies a fleet for a new owner.

import { element } from "./dom.js";
import { NAME, NAME_HINT, VERBATIM, choice, form, labelled, report } from "./forms.js";
import { channelTitle } from "./health.js";
import { newFleetNotes } from "./manage.js";
import { headline } from "./screen.js";
import { call, change, read } from "./server.js";

/** @type {(fleet: string) => Promise<string[]>} Returns the channels that need an owner's id. */
async function privateChannels(fleet) {
  const { agents } = await call("AgentService/ListAgents", { parent: `fleets/${fleet}` });
  const bots = agents.flatMap((it) => it.spec?.bot ?? []);
  const channels = bots.filter((it) => it.audience !== "AUDIENCE_EVERYONE")
    .flatMap((it) => Object.entries(it.channels));
  // A copy has no channel with an account.
  return [...new Set(channels.filter(([, it]) => !it.account).map(([name]) => name))].sort();
}

/** @type {(fleets: string[]) => HTMLElement} */
function copyForm(fleets) {
  const source = choice(fleets.map((it) => [it, it]));
  if (fleets.includes("template")) source.value = "template";
  const name = element("input.field", NAME);
  const ids = element("div.stack");
  const askForIds = () => report(ids, async () => {
    source.disabled = true;
    const channels = await privateChannels(source.value).finally(() => (source.disabled = false));
    return channels.map((it) => labelled(`The owner's id in ${channelTitle(it)}`,
      element("input.field", VERBATIM, { name: it, required: "" })));
  });
  source.addEventListener("change", askForIds);
  askForIds();
  const hint = "The copy has its personas, files, prices and bounds, but no secrets, chats or "
    + "linked accounts.";
  const fields = [labelled("Fleet to copy", source, hint), labelled("New fleet", name, NAME_HINT)];
  return form([fields, ids], "Create the fleet", async () => {
    const typed = [...ids.querySelectorAll("input")].map((it) => [it.name, it.value.trim()]);
    const { warnings } = await change("HostingService/CopyFleet",
      { name: `fleets/${source.value}`, fleetId: name.value, ownerIds: Object.fromEntries(typed) });
    newFleetNotes.set(`fleets/${name.value}`, warnings);
    location.hash = `fleets/${name.value}/manage`;
  });
}

/** @type {() => import("./screen.js").View} */
export function newOwnerScreen() {
  const title = "Take an owner on";
  const { head, say, sayFailure } = headline(element("a", { href: "#fleets" }, "Fleets"));
  const screen = element("div.fleet", head);
  const poll = async () => {
    if (screen.querySelector("form")) return;
    const fleets = Object.keys((await read("fleets")).sizes);
    if (fleets.length === 0) return location.replace("#new-fleet");
    say("", title, "Copy a fleet. Then store its keys, and invite the owner.");
    screen.append(element("section", copyForm(fleets)));
  };
  return { screen, title, poll, fail: sayFailure };
}
