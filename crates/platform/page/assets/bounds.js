// Shows and changes the bounds and the monthly budget of a fleet.

import { element, facts, refill, section } from "./dom.js";
import { choice, form, labelled } from "./forms.js";
import { call, change } from "./server.js";

const GIB = 2 ** 30;

/** Each amount, with its title and the size of its unit. */
const AMOUNTS = /** @type {const} */ ([
  ["agents", "Agents", 1], ["memoryBytes", "Memory in GiB", GIB], ["cpuMillis", "Cores", 1000],
  ["diskBytes", "Disk in GiB", GIB], ["waitingTasks", "Waiting tasks", 1],
]);

/** @type {[Api.Network, string][]} */
const NETWORKS = [["NETWORK_ALL", "All addresses"], ["NETWORK_INTERNET", "Public addresses"], ["NETWORK_LOCAL", "Only its routes"]];

/** Attributes of a field for an amount of money. */
export const MONEY = { inputmode: "decimal", pattern: "[0-9]+(\\.[0-9]+)?", title: "A number like 12.50", maxlength: 20 };

/** @type {(value: string | number | undefined, unit: number) => number} */
function inUnits(value, unit) {
  return Number((Number(value ?? 0) / unit).toFixed(3));
}

/** @type {(answer: Api.GetFleetResponse) => HTMLElement} */
function sheet({ fleet, boundsUsed }) {
  const { bounds, costPerMonth, currency } = /** @type {Api.Fleet} */ (fleet);
  if (!bounds && !costPerMonth) return element("p.dim", "This fleet has no bounds.");
  const amounts = AMOUNTS.map(([key, title, unit]) =>
    [title, Number(bounds?.[key]) > 0 && `${inUnits(boundsUsed?.[key], unit)} of ${inUnits(bounds?.[key], unit)}`]);
  const hosts = bounds?.allowedHosts?.hosts.join(", ");
  const network = bounds && (hosts || (NETWORKS.find(([it]) => it === bounds.network) ?? NETWORKS[0])[1]);
  return facts([...amounts, ["Network", network], ["Budget", costPerMonth && `${costPerMonth} ${currency} a month`]]);
}

/** @type {(name: string, refresh: () => Promise<void>) => import("./manage.js").Card} */
export function boundsCard(name, refresh) {
  const present = element("div");
  const amounts = AMOUNTS.map(([key, title, unit]) =>
    ({ key, title, unit, input: element("input.field", { type: "number", min: 0, max: 1e6, step: unit === 1 ? 1 : 0.001 }) }));
  const network = choice(NETWORKS);
  const budget = element("input.field", MONEY);
  /** @type {Set<EventTarget>} Only these fields are sent, so that the form undoes nobody's change. */
  const edited = new Set();
  for (const field of [...amounts.map((it) => it.input), network, budget]) field.addEventListener("input", () => edited.add(field));
  const fields = [
    element("p.dim", "An empty field stands for no bound."), amounts.map((it) => labelled(it.title, it.input)),
    labelled("Network", network), labelled("Budget for a month", budget),
  ];
  const editor = form(fields, "Save the bounds", async () => {
    const { fleet } = await call("FleetService/GetFleet", { name });
    const typed = amounts.filter((it) => edited.has(it.input)).map((it) => [it.key, Math.round(Number(it.input.value) * it.unit)]);
    const news = [...typed, ...edited.has(network) ? [["network", network.value]] : []];
    const updateMask = [news.length > 0 && "bounds", edited.has(budget) && "costPerMonth"].filter(Boolean).join();
    if (!updateMask) return "You have changed nothing.";
    const wanted = { name, etag: fleet?.etag, bounds: { ...fleet?.bounds, ...Object.fromEntries(news) }, costPerMonth: budget.value };
    await change("ChangeService/UpdateFleet", { fleet: /** @type {Api.Fleet} */ (wanted), updateMask });
    edited.clear();
    await refresh();
    return "Saved.";
  });
  /** @type {(field: HTMLInputElement | HTMLSelectElement, value: string | number) => void} */
  const offer = (field, value) => {
    if (!edited.has(field)) field.value = String(value);
  };
  return {
    card: section("Bounds", present, element("details", element("summary.entry", element("b", "Change the bounds")), editor)),
    async update() {
      const answer = await call("FleetService/GetFleet", { name });
      const bounds = answer.fleet?.bounds;
      refill(present, sheet(answer));
      for (const { key, unit, input } of amounts) offer(input, inUnits(bounds?.[key], unit) || "");
      offer(network, (NETWORKS.find(([it]) => it === bounds?.network) ?? NETWORKS[0])[0]);
      offer(budget, answer.fleet?.costPerMonth ?? "");
    },
  };
}
