// The screen of one conversation, where an owner answers, blocks or erases a guest.

import { POLL_MS, conversationList, exportCsv, guestTitle, takesChanges } from "./conversations.js";
import { askFirst, button, element, moment, refill, section } from "./dom.js";
import { composer, outcomeLine, report } from "./forms.js";
import { headline, isFinal, linkButton, pathTo } from "./screen.js";
import { call, change, read } from "./server.js";
import { transcriptOf } from "./transcript.js";

/**
 * @typedef {object} Controls
 * @property {HTMLElement} part
 * @property {(conversation: Api.Conversation, canChange: boolean) => void} update
 */

// Longest answer in characters, as in the API.
const ANSWER_MAX = 4000;
// The same width stands in fleet.css.
const DESKTOP = matchMedia("(min-width: 1000px)");

/** @type {(conversation: Api.Conversation, canChange: boolean) => string} */
function stateWords({ channel, blocked, takenOver, isGroup }, canChange) {
  if (channel === "api") return "This chat came from this page or from a program.";
  if (blocked) return "This guest is blocked.";
  if (takenOver) return "The bot is silent here until you hand the chat back.";
  if (!canChange) return "At present you can only read this chat.";
  return isGroup ? "The bot answers each member who addresses it." : "The bot answers this guest.";
}

/** @type {(conversation: Api.Conversation) => import("./dom.js").Child} Repeats nothing of the title. */
function aboutGuest({ guest, guestName, guestAddress: address, isGroup, channel }) {
  if (isGroup) return `Group on ${channel}. All members read your answers.`;
  if (!guest.startsWith("web:")) return guestName.trim() && guest;
  // A visitor must add no recipient and no text to the owner's mail.
  const href = (/^[\w.+'-]+@[\w.-]+$/.test(address) && `mailto:${address}`) ||
    (/^\+?[\d ()/.-]+$/.test(address) && `tel:${address.replace(/[^+\d]/g, "")}`);
  const shown = element("bdi", address);
  return ["Web chat", address && [" · ", href ? element("a.address", { href }, shown) : shown, " (not verified)"]];
}

/** @type {(name: string, conversation: string, refresh: () => Promise<void>) => Controls} */
function takeoverControls(name, conversation, refresh) {
  const request = { name, conversation };
  const state = element("p.dim", { role: "status" });
  const outcome = outcomeLine();
  const takeOver = button("Take over", () => report(outcome, () =>
    call("ConversationService/TakeOverConversation", request).then(refresh)), true);
  const handBack = button("Hand back", () => report(outcome, () =>
    call("ConversationService/HandBackConversation", request).then(refresh)));
  const settle = button("Mark as done", () => report(outcome, () =>
    call("ConversationService/HandBackConversation", request).then(refresh)));
  const wait = element("p.notice");
  const answer = composer(`${name} ${conversation}`, ANSWER_MAX, (text) =>
    change("ConversationService/AnswerConversation", { ...request, text }).then(refresh));
  return {
    part: element("div.stack", wait, answer, element("div.line.wrap", state, takeOver, handBack, settle), outcome),
    update(shown, canChange) {
      const isOpen = canChange && shown.channel !== "api" && !shown.blocked;
      refill(state, stateWords(shown, canChange));
      const reason = shown.waitReason && ["The bot says: ", element("bdi", shown.waitReason)];
      refill(wait, element("span", `Waits for you since ${moment(shown.waitTime)}. `, reason));
      wait.hidden = !shown.waitTime;
      settle.hidden = !isOpen || !shown.waitTime || shown.takenOver;
      takeOver.hidden = !isOpen || shown.takenOver;
      answer.hidden = handBack.hidden = !isOpen || !shown.takenOver;
    },
  };
}

/**
 * @param {string} name
 * @param {() => Promise<void>} refresh
 * @param {(remains: string[]) => void} showErasure
 * @returns {Controls}
 */
function guestControls(name, refresh, showErasure) {
  const request = { name, guest: "" };
  const outcome = outcomeLine();
  const save = button("Export", () => report(outcome, () => exportCsv(name, request.guest)));
  const block = button("Block", () => report(outcome, async () => {
    const effect = "The bot drops this guest's messages until you unblock the guest.";
    if (!await askFirst("Block this guest?", effect, "Block now")) return;
    await call("ConversationService/BlockGuest", request).then(refresh);
  }));
  const unblock = button("Unblock", () => report(outcome, () =>
    call("ConversationService/UnblockGuest", request).then(refresh)));
  const erase = button("Erase", () => report(outcome, async () => {
    const effect = "The bot loses this guest's chats, also linked ones, with files, admission and turns in groups. " +
      "You cannot undo this.";
    if (!await askFirst("Erase this guest?", effect, "Erase now")) return;
    showErasure((await call("ConversationService/EraseGuest", request)).remains);
  }));
  const obstacle = element("p.dim", "Only a running bot can block or erase a guest.");
  const actions = element("div.actions", save, block, unblock, erase);
  const members = element("select.field", { "aria-label": "Member of the group" });
  const part = section("This guest", members, obstacle, actions, outcome);
  /** @type {Controls["update"]} */
  const update = (conversation, canChange) => {
    const { isGroup, speakers, channel } = conversation;
    // Rows are only added, so that a new message never changes whom a button acts on.
    for (const { guest, guestName } of speakers) {
      if ([...members.options].some((it) => it.value === guest)) continue;
      members.append(element("option", { value: guest }, guestName ? `${guest} · ${guestName}` : guest));
    }
    members.hidden = !isGroup;
    members.onchange = () => update(conversation, canChange);
    const chosen = speakers.find((it) => it.guest === members.value) ?? { guest: members.value, blocked: false };
    const { guest, blocked } = isGroup ? chosen : conversation;
    request.guest = guest;
    // An export without a guest would have all conversations.
    part.hidden = !guest;
    block.hidden = !canChange || channel === "api" || blocked;
    unblock.hidden = !canChange || !blocked;
    erase.hidden = !canChange;
    obstacle.hidden = canChange;
  };
  return { part, update };
}

/** @type {(name: string, id: string) => import("./screen.js").View} */
export function conversationScreen(name, id) {
  const back = element("a", { href: `#${name}/chats` }, "Conversations");
  const { head, say, sayFailure } = headline(pathTo(name), back);
  const transcript = transcriptOf({ name, conversation: id });
  let isErased = false;
  let polls = 0;
  const list = conversationList(name);
  let listedAt = 0;
  const listOthers = async () => {
    if (!DESKTOP.matches || Date.now() < listedAt + POLL_MS) return;
    listedAt = Date.now();
    list.update(await call("ConversationService/ListConversations", { name }));
    list.card.hidden = false;
  };
  const poll = async () => {
    if (isErased) return;
    const number = ++polls;
    const [conversation, { agent }] = await Promise.all([transcript.load(), read("member", name), listOthers()]);
    if (isErased || number !== polls || !conversation) return;
    say("", element("bdi.cut", guestTitle(conversation)), aboutGuest(conversation));
    for (const it of [takeover, guest]) it.update(conversation, takesChanges(agent));
    body.hidden = chat.hidden = false;
  };
  /** @type {(error: unknown) => void} A draft and the outcome of an erasure stay visible. */
  const fail = (error) => {
    if (isErased) return;
    sayFailure(error);
    chat.hidden ||= isFinal(error);
  };
  const refresh = () => {
    listedAt = 0;
    return poll().catch(fail);
  };
  const takeover = takeoverControls(name, id, refresh);
  const guest = guestControls(name, refresh, (remains) => {
    isErased = list.card.hidden = true;
    say("", "The guest is erased");
    const places = element("ul.points", remains.map((it) => element("li", it)));
    refill(body, section("Where the words may remain", places),
      linkButton(`${name}/chats`, "Back to the conversations"));
  });
  const chat = element("section.conversation", transcript.log, transcript.news, takeover.part);
  const body = element("div.stack", { hidden: "" }, chat, guest.part);
  // The title names no guest, because browsers keep titles in their history.
  return { screen: element("div.fleet.inbox", head, body, list.card), title: "Conversation", poll, fail };
}
