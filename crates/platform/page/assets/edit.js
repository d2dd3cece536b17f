// The form in which an owner edits a bot, with the state of the latest edit.

import { button, element, refill, section } from "./dom.js";
import { SECRET, VERBATIM, choice, draftOf, form, labelled, outcomeLine, report } from "./forms.js";
import { channelTitle } from "./health.js";
import { square } from "./parts.js";
import { headline, pathTo } from "./screen.js";
import { Refusal, call, change, read, visitor } from "./server.js";

/** @type {Record<Api.Bot_Audience, string>} */
const AUDIENCES = {
  AUDIENCE_UNSPECIFIED: "Only me", AUDIENCE_ME: "Only me", AUDIENCE_INVITED: "Invited guests",
  AUDIENCE_EVERYONE: "Everyone",
};

/**
 * Returns the fields of a channel. `edits` returns nothing while they are unchanged.
 * @param {string} name
 * @param {Api.ChannelForm} channel
 */
function channelFields(name, { credentials, invited }) {
  const secrets = Object.entries(credentials).sort().map(([key, isStored]) => {
    const input = element("input.field", SECRET);
    const hint = isStored ? "Leave this empty to keep the stored one." : "Missing. Paste it here.";
    const title = `${channelTitle(name)} ${key.replace("_", " ")}`;
    return { key, isStored, input, label: labelled(title, input, hint) };
  });
  const ids = element("textarea.field", VERBATIM, { rows: 3 }, invited.join("\n"));
  const guests = labelled(`Invited in ${channelTitle(name)}`, ids, "One id on each line.");
  /** @type {() => [string, Api.ChannelEdit][]} */
  const edits = () => {
    const lines = ids.value.split("\n").map((it) => it.trim()).filter(Boolean);
    const wanted = guests.hidden ? invited : [...new Set(lines)];
    const typed = secrets.map((it) => [it.key, it.input.value.trim()]).filter(([, text]) => text);
    const invite = wanted.filter((it) => !invited.includes(it));
    const uninvite = invited.filter((it) => !wanted.includes(it));
    if (typed.length + invite.length + uninvite.length === 0) return [];
    return [[name, { credentials: Object.fromEntries(typed), invite, uninvite }]];
  };
  return { guests, ids, secrets, edits };
}

/**
 * Returns the fields of a bot. `edits` returns only the values that the owner has changed.
 * @param {Api.BotForm} bot
 */
function botFields(bot) {
  const persona = element("textarea.field", { rows: 7, dir: "auto" }, bot.persona);
  const apology = element("textarea.field", { placeholder: bot.defaultApology }, bot.apology);
  const audiences = [...new Set([bot.audience, ...bot.audiences])];
  const audience = choice(audiences.map((it) => [it, AUDIENCES[it]]));
  audience.disabled = audiences.length === 1;
  const names = Object.keys(bot.channels).sort();
  const channels = names.map((it) => channelFields(it, bot.channels[it]));
  const showGuests = () => {
    for (const { guests } of channels) guests.hidden = audience.value !== "AUDIENCE_INVITED";
  };
  audience.addEventListener("change", showGuests);
  showGuests();
  // A text area changes line endings, so its first value may differ from the bot's.
  const first = { persona: persona.value, apology: apology.value };
  /** @type {() => Partial<Api.EditBotRequest>} */
  const edits = () => {
    const ofChannels = channels.flatMap((it) => it.edits());
    return {
      ...persona.value !== first.persona && { persona: persona.value },
      ...apology.value !== first.apology && { apology: apology.value },
      ...audience.selectedIndex > 0 && { audience: audiences[audience.selectedIndex] },
      ...ofChannels.length > 0 && { channels: Object.fromEntries(ofChannels) },
    };
  };
  const secrets = channels.flatMap((it) => it.secrets);
  const parts = [
    ...secrets.filter((it) => !it.isStored).map((it) => it.label),
    labelled("Persona", persona, "Who the bot is and what it knows, such as your opening hours."),
    labelled("Apology", apology, "Guests read this when the bot cannot answer."),
    labelled("Who gets answers", audience),
    ...channels.map((it) => it.guests),
    ...secrets.filter((it) => it.isStored).map((it) => it.label),
  ];
  // No token belongs into the browser's storage.
  const drafted = {
    persona, apology, audience,
    ...Object.fromEntries(names.map((it, at) => [`invited ${it}`, channels[at].ids])),
  };
  const typed = Object.entries(drafted).map(([key, field]) => ({ key, field, stored: field.value }));
  /** @type {() => Record<string, string>} */
  const draft = () => Object.fromEntries(
    typed.filter((it) => it.field.value !== it.stored).map((it) => [it.key, it.field.value]));
  /** @type {(values: Record<string, string>) => void} */
  const restore = (values) => {
    for (const { key, field } of typed) field.value = values[key] ?? field.value;
    audience.value ||= bot.audience;
    showGuests();
  };
  return { bot, etag: bot.etag, parts, edits, draft, restore };
}

/** @type {(bot: Api.BotForm, shouldRun: boolean) => [look: string, words: string]} */
function changeStanding({ changeState, undone, channels }, shouldRun) {
  const subject = undone ? "The undo" : "Your edit";
  if (changeState === "STATE_STOPPED") {
    return ["parked", `${subject} failed, so the bot keeps its previous settings.`];
  }
  if (changeState === "STATE_RUNNING") {
    if (Object.values(channels).some((it) => Object.values(it.credentials).includes(false))) {
      return ["waiting", `${subject} is saved, and waits for the missing token.`];
    }
    return ["starting", `${subject} is being tried. If the bot must restart, it waits for a quiet moment.`];
  }
  if (changeState !== "STATE_DONE") return ["stopped", `${subject} was halted or replaced.`];
  if (undone) return ["ready", "Your edit is undone."];
  return ["ready", shouldRun ? "Your edit is in force." : "Your edit applies at the next start."];
}

/** @type {(bot: Api.BotForm) => string} */
function failureAdvice({ changeState, changeMessage }) {
  if (changeState !== "STATE_STOPPED") return "";
  // The cluster's message may name nodes.
  if (visitor.seesCluster) return changeMessage;
  return "If you pasted a token, check it and save again. Otherwise ask the operator.";
}

/** @type {(message: string) => string} Turns the path of a field into the subject of a sentence. */
const inOwnWords = (message) =>
  message.replace(/^\S*?(\w+): /, (_, key) => `The ${key === "invited" ? "list of guests" : key.replace("_", " ")} `);

/** @type {(bot: Api.BotForm) => string} Changes with the values, and not with their trial. */
function versionOf({ etag, channels }) {
  const stored = Object.values(channels).flatMap((it) => Object.values(it.credentials));
  return `${etag} ${stored.filter(Boolean).length}`;
}

/** @type {(name: string, left: AbortSignal) => import("./screen.js").View} */
export function editScreen(name, left) {
  const title = "Edit the bot";
  const { head, say, sayFailure } = headline(pathTo(name));
  const slot = element("div.stack");
  const state = element("p.state", { role: "status" });
  const advice = element("p.outcome.dim");
  const outcome = outcomeLine();
  /** @type {ReturnType<typeof botFields>} */
  let fields;
  /** @type {Api.BotForm} */
  let latest;
  let shouldRun = true;
  const isEdited = () => fields && Object.keys(fields.edits()).length > 0;
  const draft = draftOf(`${name} edit`);
  const discard = button("Discard", () => show(latest, true));
  const unsaved = element("div.line", element("b", "Your changes are not saved yet."), discard);
  const keepDraft = () => {
    draft.write(isEdited() ? JSON.stringify({ etag: fields.etag, values: fields.draft() }) : "");
    unsaved.hidden = !isEdited();
  };
  /** @type {(bot: Api.BotForm | undefined, dropsDraft: boolean) => void} */
  const show = (bot, dropsDraft) => {
    if (!bot) return;
    latest = bot;
    if (dropsDraft || !fields || !isEdited() && versionOf(bot) !== versionOf(fields.bot)) {
      /** @type {{etag: string, values: Record<string, string>} | null} */
      const earlier = fields ? null : JSON.parse(draft.read() || "null");
      fields = botFields(bot);
      if (earlier) fields.restore(earlier.values);
      // With its own etag, a draft overwrites no later change unasked.
      if (earlier && isEdited()) fields.etag = earlier.etag;
      // A draft must not pass for the settings in force. At the top, a new line would move the fields.
      slot.replaceChildren(...earlier ? [unsaved, ...fields.parts] : [...fields.parts, unsaved]);
      keepDraft();
    }
    const [look, words] = changeStanding(bot, shouldRun);
    refill(state, square(look), words);
    refill(advice, failureAdvice(bot));
    undo.hidden = !bot.canUndo;
    trial.hidden = bot.changeNumber === "0";
    body.hidden = false;
  };
  const poll = async () => {
    const before = latest;
    const [answer, { agent }] =
      await Promise.all([call("HostingService/GetBotForm", { name }), read("member", name)]);
    shouldRun = agent.shouldRun;
    say("", title);
    // A save may have overtaken this poll.
    if (latest === before) show(answer.form, false);
  };
  const save = async () => {
    if (!isEdited() && latest.changeState !== "STATE_STOPPED") return "Nothing has changed.";
    const edits = isEdited() ? fields.edits() : { persona: latest.persona };
    try {
      const answer = await change("HostingService/EditBot", { name, etag: fields.etag, ...edits });
      show(answer.form, true);
      if (answer.unchanged) return "The bot has these settings already.";
      return scrollTo(0, 0);
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      if (error.reason === "BOT_INVALID") return element("p.bad", `Not saved. ${inOwnWords(error.message)}.`);
      if (error.reason !== "ETAG_OUTDATED") throw error;
      await poll();
      fields.etag = latest.etag;
      return element("p.bad", "Not saved, because somebody else has changed the bot. "
        + "Discard your changes to see that change, or save again to overwrite the fields that you edited.");
    }
  };
  const undo = button("Undo", () => report(outcome, async () => {
    const request = { name, changeNumber: latest.changeNumber };
    show((await change("HostingService/UndoBotEdit", request)).form, !isEdited());
  }));
  const trial = section("Latest edit", element("div.line", state, undo), advice, outcome);
  const card = element("section.long-form", form(slot, "Save", save));
  const result = /** @type {HTMLElement} */ (card.querySelector(".outcome"));
  slot.addEventListener("input", keepDraft, { capture: true });
  for (const part of [discard, undo]) part.addEventListener("click", () => refill(result));
  const body = element("div.stack", { hidden: "" }, trial, card);
  addEventListener("beforeunload", (it) => isEdited() && it.preventDefault(), { signal: left });
  return { screen: element("div.fleet", head, body), title, poll, fail: sayFailure };
}
