// Draws the web chat. The shop's texts and the bot's answers pass the renderer of the owner's inbox.

import { element } from "./dom.js";
import { markdown } from "./markdown.js";
import { DIRECTION, LANGUAGE, TEXTS } from "./visitor-texts.js";

/**
 * @typedef {{id: string, text: string, own: boolean, is_by_person?: true, is_notice?: true}} Message
 * @typedef {{is_writing?: boolean, is_taken_over?: boolean, waits?: boolean,
 *   name?: string, address?: string}} State
 */

const ICONS = {
  close: "M6 6l12 12M18 6L6 18",
  person: "M12 4a4 4 0 100 8 4 4 0 000-8zM5 21c0-8 14-8 14 0",
  send: "M12 19V5M5 12l7-7 7 7",
};
// Distance from the end within which the chat follows new messages, in pixels.
const FOLLOW_PX = 80;

/** @type {Record<string, unknown> | null} Is null if the bot was away when the page loaded. */
const stated = JSON.parse(document.querySelector("#look")?.textContent ?? "");
export const HAS_LOOK = stated !== null;
const [title, color, greeting, notice] = ["title", "color", "greeting", "notice"]
  .map((it) => String(stated?.[it] || ""));
export const TITLE = title || TEXTS.chat;
export const COLOR = /^#[\da-f]{6}$/.test(color) ? color : "#14609c";

/** @type {(name: keyof typeof ICONS) => HTMLElement} */
const icon = (name) =>
  element("svg", { viewBox: "0 0 24 24", "aria-hidden": "true" }, element("path", { d: ICONS[name] }));

/** @type {(background: string) => string} Returns black or white, whichever has more contrast. */
function inkOn(background) {
  const [red, green, blue] = [1, 3, 5].map((at) => parseInt(background.slice(at, at + 2), 16) / 255)
    .map((it) => (it <= 0.04045 ? it / 12.92 : ((it + 0.055) / 1.055) ** 2.4));
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue > 0.179 ? "#000" : "#fff";
}

/** @type {(message: Message) => HTMLElement} */
function row({ id, text, own, is_by_person: isByPerson }) {
  const author = own ? "you" : isByPerson ? "person" : "bot";
  return element(`div.row.${own ? "own" : author}`, { "data-id": id },
    element("b", author === "person" && icon("person"), TEXTS[author]),
    element("div.bubble", { dir: "auto" }, author === "bot" ? markdown(text) : text));
}

export const field = element("textarea.field",
  { rows: 1, maxlength: 4000, "aria-label": TEXTS.message, placeholder: TEXTS.message });
export const composer = element("form", field,
  element("button.icon", { "aria-label": TEXTS.send }, icon("send")));
export const closer = element("button.icon",
  { type: "button", "aria-label": TEXTS.close, hidden: "" }, icon("close"));
const name = element("input.field",
  { name: "name", autocomplete: "name", maxlength: 64, dir: "auto" });
const address = element("input.field",
  { name: "address", autocomplete: "email", inputmode: "email", dir: "ltr" },
  { maxlength: 200, pattern: ".*(\\S@\\S|\\p{Nd}).*", minlength: 3, required: "" });
export const contactForm = element("form", element("p", TEXTS.invitation),
  element("label", TEXTS.name, name), element("label", TEXTS.address, address),
  element("button", TEXTS.save));
const thanks = element("p");
const changer = element("button", { type: "button" }, TEXTS.change);
const contact = element("div.contact", { hidden: "" },
  element("b", TEXTS.waits), contactForm, thanks, changer);
const log = element("div", { role: "log" });
const dots = element("div.row.writing", { hidden: "" },
  element("div.bubble", element("i"), element("i"), element("i")));
const talk = element("section.talk", { "aria-label": TEXTS.chat, tabindex: 0 },
  notice && element("div.notice", { dir: "auto" }, markdown(notice)),
  greeting && row({ id: "", text: greeting, own: false }), log, dots, contact);
const status = element("p", { role: "status" });
let shownAddress = "";

/** @type {(isShown: boolean) => void} */
export function showContactForm(isShown) {
  contactForm.hidden = !isShown;
  thanks.hidden = changer.hidden = isShown;
}

/** @type {() => void} A new visitor reads from the notice on, and a form keeps its place. */
function scrollToEnd() {
  if (log.firstChild && !contact.matches(":focus-within")) talk.scrollTop = talk.scrollHeight;
}

/** @type {(state: State) => void} */
function drawContact(state) {
  contact.hidden = !state.waits;
  if ((state.address ?? "") === shownAddress) return;
  shownAddress = address.value = state.address ?? "";
  name.value = state.name ?? "";
  thanks.replaceChildren(`${TEXTS.saved} `, element("bdi", { dir: "ltr" }, shownAddress));
  showContactForm(!shownAddress);
}

/** @type {(messages: Message[], state: State, words: string) => void} */
export function draw(messages, state, words) {
  const isFollowing = talk.scrollTop + talk.clientHeight >= talk.scrollHeight - FOLLOW_PX;
  const heightBefore = talk.scrollHeight;
  const all = messages.filter((it) => !(it.is_notice && notice));
  // Known rows stay, so that a screen reader reads only the news.
  const rows = new Map([...log.children].map((it) => [it.getAttribute("data-id"), it]));
  for (const [id, known] of rows) if (all.every((it) => it.id !== id)) known.remove();
  all.forEach((message, index) => {
    const wanted = rows.get(message.id) ?? row(message);
    if (log.children.item(index) !== wanted) log.insertBefore(wanted, log.children.item(index));
  });
  dots.hidden = !state.is_writing;
  drawContact(state);
  const isOwnNew = all.some((it) => it.own && !rows.has(it.id));
  if (isOwnNew || (isFollowing && talk.scrollHeight !== heightBefore)) scrollToEnd();
  const spoken = words || (state.is_writing ? TEXTS.writing : "");
  if (status.textContent === spoken) return;
  status.replaceChildren(words || element("span.unseen", spoken));
}

export const INK = inkOn(COLOR);
Object.assign(document.documentElement, { lang: LANGUAGE, dir: DIRECTION });
document.documentElement.style.cssText = `--shop: ${COLOR}; --on-shop: ${INK}`;
document.body.append(element("main",
  element("header", element("h1", element("bdi", TITLE)), closer), talk, status, composer));
showContactForm(true);
changer.addEventListener("click", () => {
  showContactForm(true);
  address.focus();
});
// An empty field follows the page, and typed text its own script.
field.addEventListener("input", () => (field.dir = field.value ? "auto" : ""));
// A closed widget has no height, and a phone's keyboard takes half of it.
new ResizeObserver(scrollToEnd).observe(talk);
