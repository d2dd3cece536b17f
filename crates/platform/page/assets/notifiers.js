// Lists, adds, tests and removes the notifiers of one fleet.

import { askFirst, button, element, refill, section } from "./dom.js";
import { NAME, SECRET, VERBATIM, choice, form, labelled, outcomeLine, report } from "./forms.js";
import { idOf } from "./health.js";
import { call, change } from "./server.js";

/** @type {[Api.Notifier_Kind, string][]} */
const KINDS = [
  ["KIND_TELEGRAM", "Telegram"], ["KIND_SLACK", "Slack"], ["KIND_DISCORD", "Discord"],
  ["KIND_WEBHOOK", "Webhook"],
];

/** @type {(fleet: string, refresh: () => Promise<void>) => HTMLElement} */
function notifierForm(fleet, refresh) {
  const name = element("input.field", NAME, { value: idOf(fleet) });
  const service = choice(KINDS);
  const token = element("input.field", SECRET, { required: "" });
  const chat = element("input.field", VERBATIM, { required: "" });
  const url = element("input.field", SECRET, { required: "" });
  const slot = element("div.stack");
  const isTelegram = () => service.value === "KIND_TELEGRAM";
  const showFields = () => slot.replaceChildren(...isTelegram()
    ? [labelled("Token of the sending bot", token), labelled("Id of the chat", chat)]
    : [labelled("Address of the webhook", url)]);
  service.addEventListener("change", showFields);
  showFields();
  return form([labelled("Name", name), labelled("Service", service), slot], "Add", async () => {
    const telegram = `https://api.telegram.org/bot${token.value.trim()}/sendMessage`;
    const target = {
      kind: KINDS[service.selectedIndex][0],
      url: isTelegram() ? telegram : url.value.trim(),
      chat: isTelegram() ? chat.value.trim() : "",
      signingKey: "",
    };
    await change("NotifierService/CreateNotifier", { notifierId: name.value, fleet, target });
    token.value = url.value = "";
    await refresh();
    return "Added. Send a test to be sure.";
  });
}

/** @type {(fleet: string, refresh: () => Promise<void>) => import("./manage.js").Card} */
export function notifiersCard(fleet, refresh) {
  const list = element("ul");
  const outcome = outcomeLine();
  /** @type {(notifier: Api.Notifier) => HTMLElement} */
  const row = ({ name, failure }) => element("li.entry",
    element("div", element("b", idOf(name)), failure && element("p.bad", failure)),
    button("Test", () => report(outcome, async () => {
      await call("NotifierService/TestNotifier", { name });
      return "The test message was sent.";
    })),
    button("Remove", () => report(outcome, async () => {
      if (!await askFirst(`Remove ${idOf(name)}?`, "Its messages end.", "Remove now")) return;
      await change("NotifierService/DeleteNotifier", { name }).then(refresh);
    })));
  const summary = element("summary.entry", element("b", "Add a notifier"));
  return {
    card: section("Notifiers", element("p.dim", "They tell the owner of this fleet's problems."),
      list, outcome, element("details", summary, notifierForm(fleet, refresh))),
    async update() {
      const { notifiers } = await call("NotifierService/ListNotifiers", {});
      refill(list, notifiers.filter((it) => it.fleet === fleet).map(row));
    },
  };
}
