// The screen on which an operator creates a fleet with one bot, like `examples/customer.yaml`.

import { MONEY } from "./bounds.js";
import { element } from "./dom.js";
import { NAME, NAME_HINT, VERBATIM, choice, form, labelled } from "./forms.js";
import { newFleetNotes } from "./manage.js";
import { headline } from "./screen.js";
import { call, change } from "./server.js";

const GATEWAYS = ["nanobot", "openclaw"];

/** @type {Record<string, [title: string, settings: object]>} */
const CHANNELS = {
  web: ["Web chat", { forget_after: "30d" }],
  telegram: ["Telegram", { token: "telegram" }],
  whatsapp: ["WhatsApp, linked to a phone", {}],
};

/** @type {(runtimes: string[]) => HTMLElement} */
function fleetForm(runtimes) {
  const required = { ...VERBATIM, required: "", maxlength: 500 };
  const name = element("input.field", NAME);
  const runtime = choice(runtimes.map((it) => [it, it]));
  const channel = choice(Object.entries(CHANNELS).map(([it, [title]]) => [it, title]));
  const persona = element("textarea.field", { required: "", rows: 3 });
  const api = choice([["openai", "OpenAI and compatible"], ["anthropic", "Anthropic"], ["gemini", "Gemini"]]);
  const url = element("input.field", required, { type: "url" });
  const model = element("input.field", required);
  const [input, output, budget] = [0, 1, 2].map(() => element("input.field", required, MONEY));
  const currency = element("input.field", required, { pattern: "[A-Z]{3}", title: "Three capital letters", autocapitalize: "characters" });
  const contact = element("input.field", { maxlength: 500 });
  const fields = [
    labelled("New fleet", name, NAME_HINT), labelled("Runtime", runtime), labelled("Channel", channel, "The bot answers everyone there."),
    labelled("Persona", persona, "The owner can change it."), labelled("Provider's API", api),
    labelled("Provider's address", url, "Such as https://api.openai.com/v1."), labelled("Model", model),
    labelled("Price of input", input, "The owner's price for a million tokens."), labelled("Price of output", output),
    labelled("Budget for a month", budget), labelled("Currency", currency, "Such as EUR."),
    labelled("Your contact", contact, "The page tells the owner whom to ask."),
  ];
  return form(fields, "Create the fleet", async () => {
    const bot = {
      persona: persona.value, audience: "everyone", leave_to_owner: ["persona", "apology", "audience"],
      channels: { [channel.value]: CHANNELS[channel.value][1] },
    };
    const fleet = {
      bounds: { agents: 2, memory_bytes: "4G", cpu_millis: 4000, disk_bytes: "10G", network: "internet", waiting_tasks: 100 },
      limits: { memory_bytes: "2G", cpu_millis: 2000, home_bytes: "5G" },
      models: { main: { api: api.value, url: url.value.trim(), secret: "provider", allowed_models: [model.value.trim()] } },
      prices: { "main/*": { input: input.value, output: output.value } },
      cost_per_month: budget.value, currency: currency.value, contact: contact.value,
      agents: { bot: { runtime: runtime.value, model: `main/${model.value.trim()}`, bot } },
    };
    const manifest = JSON.stringify({ fleets: { [name.value]: fleet } });
    const { notes } = await change("ManifestService/ApplyManifest", { manifest, ifAbsent: true, noWait: true });
    // The next screen asks for the missing secrets.
    newFleetNotes.set(`fleets/${name.value}`, notes.filter((it) => !it.startsWith("missing secret")));
    location.hash = `fleets/${name.value}/manage`;
  });
}

/** @type {() => import("./screen.js").View} */
export function firstFleetScreen() {
  const title = "Create a fleet";
  const { head, say, sayFailure } = headline(element("a", { href: "#fleets" }, "Fleets"));
  const screen = element("div.fleet", head);
  const poll = async () => {
    if (screen.querySelector("form")) return;
    const { nodes } = await call("NodeService/ListNodes", { pageSize: 1000 });
    const runtimes = GATEWAYS.filter((runtime) => nodes.some((it) => runtime in it.runtimes));
    if (runtimes.length === 0) return say("", title, "No node can run a bot yet. Install the package of nanobot or OpenClaw on the nodes.");
    say("", title, "The fleet gets one bot. Then store its key, check its bounds, and invite the owner.");
    screen.append(element("section", fleetForm(runtimes)));
  };
  return { screen, title, poll, fail: sayFailure };
}
