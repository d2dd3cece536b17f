// Loads and shows the messages of one conversation. Only the bot's texts are Markdown.

import { button, element, moment } from "./dom.js";
import { outcomeLine, report } from "./forms.js";
import { guestFile, withoutFileNames } from "./guest-files.js";
import { markdown } from "./markdown.js";
import { call } from "./server.js";

/** @type {Record<Api.ConversationMessage_Author, string>} */
const AUTHORS = {
  AUTHOR_UNSPECIFIED: "Unknown", AUTHOR_GUEST: "Guest", AUTHOR_BOT: "Bot", AUTHOR_OWNER: "Owner",
};
/** @type {Record<Api.ConversationMessage_Undelivered, string>} */
const MARKS = {
  UNDELIVERED_UNSPECIFIED: "",
  UNDELIVERED_WAITING: "Not delivered yet. The bot keeps trying.",
  UNDELIVERED_FAILED: "Not delivered. The bot has stopped trying.",
};
/** @type {Partial<Record<Api.ConversationMessage_Kind, string>>} */
const KINDS = { KIND_APOLOGY: "after a failure", KIND_LIMIT: "at the daily limit", KIND_NOTICE: "first notice" };
// Distance from the end within which the transcript follows new messages, in pixels.
const FOLLOW_PX = 40;

/** @type {(used: Api.ConversationToolCall) => HTMLElement} */
function toolCall(used) {
  return element("details.tool",
    element("summary", "Used the tool ", element("bdi", used.tool.replace(/^bot__/, "")), " (inner step)"),
    element("pre", used.arguments),
    element("pre", used.result || "No result."));
}

/** @type {(name: string, message: Api.ConversationMessage) => HTMLElement} */
function messageRow(name, { author, createTime, text: stored, toolCalls, undelivered, kind, files, guest, guestName }) {
  const isStep = kind === "KIND_STEP";
  const text = !isStep && (files.length > 0 ? withoutFileNames(stored) : stored);
  const rest = [KINDS[kind], moment(createTime)].filter(Boolean).join(" · ");
  // The members of a group choose their names, so the id stays beside the name.
  const member = author === "AUTHOR_GUEST" && guest && [guestName && [element("bdi", guestName), " · "], guest];
  const about = [member || AUTHORS[author], rest && ` · ${rest}`];
  const bubble = author === "AUTHOR_OWNER" ? "div.bubble.own" : "div.bubble";
  return element(author === "AUTHOR_GUEST" ? "div.message" : "div.message.outgoing",
    isStep && stored && element("details.tool", element("summary", "Wrote a note (inner step)"), element("pre", stored)),
    toolCalls.map(toolCall),
    (text || files.length > 0) && element("p.hint", about),
    files.map((it) => guestFile(name, it)),
    text && element(bubble, { dir: "auto" }, author === "AUTHOR_BOT" ? markdown(text) : text),
    MARKS[undelivered] && element("p.bad", MARKS[undelivered]));
}

/** @param {{name: string, conversation: string}} request */
export function transcriptOf(request) {
  const rows = element("div.exchange");
  const outcome = outcomeLine();
  const earlier = button("Show earlier messages", () => report(outcome, async () => {
    pages += 1;
    const fromEnd = log.scrollHeight - log.scrollTop;
    await load();
    log.scrollTop = log.scrollHeight - fromEnd;
  }));
  const attributes = { role: "log", "aria-label": "Messages", tabindex: 0 };
  const log = element("div.talk.chat", attributes, earlier, outcome, rows);
  new ResizeObserver(() => log.scrollTo(0, log.scrollHeight)).observe(log);
  const news = button("Show new messages", () => log.scrollTo(0, log.scrollHeight));
  const isFollowing = () => log.scrollTop + log.clientHeight >= log.scrollHeight - FOLLOW_PX;
  news.hidden = true;
  log.addEventListener("scroll", () => (news.hidden ||= isFollowing()));
  let pages = 1;
  let shownVersion = "";
  /** @type {WeakMap<Element, string>} */
  const keys = new WeakMap();

  /**
   * Keeps known rows, so that open tools stay open and a screen reader reads only the news.
   * @type {(messages: Api.ConversationMessage[]) => void}
   */
  const draw = (messages) => {
    const isAtEnd = isFollowing();
    const last = rows.lastChild;
    const wanted = messages.map((it) => JSON.stringify(it));
    for (const row of [...rows.children]) if (!wanted.includes(keys.get(row) ?? "")) row.remove();
    wanted.forEach((key, index) => {
      const present = rows.children.item(index);
      if (present && keys.get(present) === key) return;
      keys.set(rows.insertBefore(messageRow(request.name, messages[index]), present), key);
    });
    while (rows.children.length > wanted.length) rows.lastChild?.remove();
    if (isAtEnd) log.scrollTop = log.scrollHeight;
    else if (rows.lastChild !== last) news.hidden = false;
  };

  const load = async () => {
    const latest = await call("ConversationService/GetConversation", request);
    const version = JSON.stringify([pages, latest.messages]);
    if (version === shownVersion) return latest.conversation;
    // A new message shifts all pages, so the earlier pages are read again.
    let pageToken = latest.nextPageToken;
    for (let number = 1; number < pages && pageToken; number += 1) {
      const page = await call("ConversationService/GetConversation", { ...request, pageToken });
      latest.messages.unshift(...page.messages);
      pageToken = page.nextPageToken;
    }
    earlier.hidden = !pageToken;
    draw(latest.messages);
    shownVersion = version;
    return latest.conversation;
  };
  return { log, news, load };
}
