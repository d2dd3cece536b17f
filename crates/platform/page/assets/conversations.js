// The list of a bot's conversations.

import { button, count, element, moment, refill, section } from "./dom.js";
import { VERBATIM, outcomeLine, report } from "./forms.js";
import { withoutFileNames } from "./guest-files.js";
import { idOf, waitingWords } from "./health.js";
import { markdown } from "./markdown.js";
import { headline, pathTo } from "./screen.js";
import { call, read } from "./server.js";

/** @import { Agent } from "./health.js" */

// Number of rows at first, and of further rows with each tap.
const ROWS = 100;
// Most conversations that a search covers.
const LOADED_MAX = 50000;
// Longest export in characters, because the browser holds the whole file.
const EXPORT_MAX = 100e6;
export const POLL_MS = 10000;

/** @type {(guest: string) => string} Notifications have the same label, from `guests.rs`. */
export const labelOf = (guest) => (guest.startsWith("web:") ? `Visitor ${guest.slice(4, 8).toUpperCase()}` : guest);

/** @type {(conversation: Api.Conversation) => string} */
export function guestTitle({ guestName, guest, id }) {
  return guestName.trim() || labelOf(guest) || id;
}

/** @type {(agent: Agent) => boolean} Only a running bot can change its conversations. */
export function takesChanges(agent) {
  return agent.shouldRun && agent.state === "ready" && agent.features.includes("edit");
}

/** @type {(name: string, guest: string) => Promise<string>} Saves a file, and says so. */
export async function exportCsv(name, guest) {
  // Spreadsheets recognise UTF-8 by this mark.
  let csv = "\ufeff";
  const request = { name, guest, asCsv: true, pageToken: "" };
  do {
    const page = await call("ConversationService/ExportConversations", request);
    csv += page.csv;
    if (csv.length > EXPORT_MAX) return "The file is too large for a browser. Ask the operator.";
    request.pageToken = page.nextPageToken;
  } while (request.pageToken);
  const href = URL.createObjectURL(new Blob([csv], { type: "text/csv" }));
  const download = `${idOf(name)}-conversations.csv`;
  element("a", { href, download }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60000);
  return `Exported as ${download}.`;
}

/** @type {(name: string) => Promise<Api.Conversation[]>} */
async function loadAll(name) {
  const all = [];
  const request = { name, pageSize: 5000, pageToken: "" };
  do {
    const page = await call("ConversationService/ListConversations", request);
    all.push(...page.conversations);
    request.pageToken = page.nextPageToken;
  } while (request.pageToken && all.length < LOADED_MAX);
  return all;
}

/** @type {(name: string, conversation: Api.Conversation) => HTMLElement} */
function row(name, conversation) {
  const { id, preview, previewAuthor, updateTime, takenOver, blocked, waitTime, isGroup } = conversation;
  const words = previewAuthor === "AUTHOR_BOT" ? markdown(preview).textContent : withoutFileNames(preview);
  const badge = (blocked && "Blocked") || (waitTime && "Waits") || (takenOver && "Taken over");
  const href = `#${name}/chats/${encodeURIComponent(id)}`;
  const top = element("p.line",
    element("b.cut", element("bdi", guestTitle(conversation))),
    isGroup && element("span.badge", "Group"),
    badge && element("span.badge", badge),
    element("span.hint", moment(updateTime)));
  return element("a.entry", { href, "aria-current": String(href === location.hash) },
    element("div", top, element("p.dim.cut", { dir: "auto" }, words)));
}

/**
 * Returns the list. It loads more than the first page only for a search or for further rows.
 * @param {string} name
 */
export function conversationList(name) {
  const label = "Find a guest by name or id";
  const filter = element("input.field", VERBATIM,
    { type: "search", placeholder: label, "aria-label": label, maxlength: 100 });
  const rows = element("div");
  const outcome = outcomeLine();
  /** @type {Api.Conversation[]} */
  let known = [];
  /** @type {Promise<Api.Conversation[]> | null} */
  let loading = null;
  let isPartial = false;
  let shown = ROWS;
  const draw = () => {
    const query = filter.value.trim().toLowerCase();
    const found = known.filter((it) => `${it.guestName} ${it.guest} ${labelOf(it.guest)} ${it.guestAddress} ${it.isGroup ? it.id : ""}`.toLowerCase().includes(query));
    refill(rows, found.slice(0, shown).map((it) => row(name, it)),
      found.length === 0 && element("p.entry.dim", "No guest matches."));
    more.hidden = found.length <= shown && !isPartial;
  };
  const widen = () => report(outcome, async () => {
    if (isPartial) known = await (loading ??= loadAll(name).finally(() => (loading = null)));
    isPartial = false;
    draw();
  });
  const more = button("Show more", () => {
    shown += ROWS;
    return widen();
  });
  filter.addEventListener("input", widen);
  /** @type {(page: Api.ListConversationsResponse) => void} */
  const update = ({ conversations, nextPageToken }) => {
    const isWidened = nextPageToken && (filter.value || shown > ROWS);
    const fresh = new Set(conversations.map((it) => it.id));
    known = [...conversations, ...isWidened ? known.filter((it) => !fresh.has(it.id)) : []];
    if (!isWidened) isPartial = Boolean(nextPageToken);
    draw();
  };
  return { card: element("section", { hidden: "" }, filter, rows, more, outcome), update };
}

/** @type {(name: string) => import("./screen.js").View} */
export function conversationsScreen(name) {
  const title = "Conversations";
  const { head, say, sayFailure } = headline(pathTo(name));
  const list = conversationList(name);
  const outcome = outcomeLine();
  const save = button("Export all", () => report(outcome, () => exportCsv(name, "")));
  const blocked = element("ul");
  const blockedCard = section("Blocked guests", blocked);
  const body = element("div.stack", { hidden: "" },
    element("div", save, outcome), list.card, blockedCard);
  /** @type {(guest: string) => HTMLElement} */
  const unblock = (guest) => button("Unblock", () => report(outcome, async () => {
    await call("ConversationService/UnblockGuest", { name, guest });
    await poll();
  }));
  const poll = async () => {
    const [page, { agent }] = await Promise.all([
      call("ConversationService/ListConversations", { name }), read("member", name),
    ]);
    const isEmpty = page.totalSize === 0;
    say("", isEmpty ? "No conversations" : count(page.totalSize, "conversation"),
      isEmpty ? "A chat appears here when a guest writes to the bot." : waitingWords(agent.waitingGuests));
    list.update(page);
    refill(blocked, page.blockedGuests.map((it) =>
      element("li.entry", element("span", labelOf(it)), takesChanges(agent) && unblock(it))));
    list.card.hidden = save.hidden = isEmpty;
    blockedCard.hidden = page.blockedGuests.length === 0;
    body.hidden = false;
  };
  /** @type {(error: unknown) => void} */
  const fail = (error) => {
    sayFailure(error);
    body.hidden = true;
  };
  return { screen: element("div.fleet", head, body), title, poll, fail, pollMs: POLL_MS };
}
