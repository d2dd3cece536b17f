// The web chat in a visitor's browser: talks to the bot, and to `widget.js` on the shop's page.
//
// The browser keeps the visitor's secret, and each message until the bot has confirmed it.
// All tabs share these messages, and any tab sends them. The bot drops a repeat by its id.

import { TEXTS } from "./visitor-texts.js";
import * as view from "./visitor-view.js";

/** @import { Message, State } from "./visitor-view.js" */

const ADDRESS = location.pathname.replace(/\/$/, "");
const READ_KEY = `${ADDRESS} read`;
const DRAFT_KEY = `${ADDRESS} draft`;
const QUIET_WAIT_S = 50;
// A short wait soon notices that this node has died.
const BUSY_WAIT_S = 3;
const BUSY_MS = 120000;
const SLACK_S = 4;
const RETRY_MS = 500;
const CONTACT_MS = 20000;

const { field } = view;

/** @type {() => string} */
const random = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), (it) => it.toString(16).padStart(2, "0")).join("");

/** @type {{secret: string, unsent: Message[]}} */
const kept = { secret: random(), unsent: [] };
/** @type {Message[]} */
let messages = [];
/** @type {State} */
let state = {};
let version = "";
/** @type {string | undefined} */
let unchangedAt;
let isEmpty = false;
let busyUntil = Date.now() + BUSY_MS;
let refusal = "";
let trouble = "";
let isClosed = false;
let isSending = false;
let isStored = true;
let isVisible = parent === window;
let readId = "";
let interruption = new AbortController();

/** @type {(work: () => unknown) => void} Some browsers give a frame no storage. */
function withStorage(work) {
  try {
    work();
  } catch {
    refusal = TEXTS.forgets;
  }
}

/** @type {() => void} After a failed write, the storage lacks messages of this tab. */
const load = () => withStorage(() => isStored && Object.assign(kept, JSON.parse(localStorage.getItem(ADDRESS) ?? "{}")));

/** @type {(change: (unsent: Message[]) => Message[]) => void} Keeps what other tabs have added. */
function changeUnsent(change) {
  load();
  kept.unsent = change(kept.unsent);
  isStored = false;
  withStorage(() => {
    localStorage.setItem(ADDRESS, JSON.stringify(kept));
    isStored = true;
  });
}

/** @type {() => void} The shop's next page loads this frame again. */
const saveDraft = () => withStorage(() => sessionStorage.setItem(DRAFT_KEY, field.value));

/** @type {(status?: number) => string} */
const refusalOf = (status) => (status === 403 ? TEXTS.declined : TEXTS.refused);

/** @type {() => void} Ends a wait, but no request that carries a message. */
function sendSoon() {
  if (kept.unsent.length === 0) return;
  busyUntil = Date.now() + BUSY_MS;
  if (!isSending) interruption.abort("message");
}

/** @type {() => number} Also marks the answers as read while the visitor sees them. */
function countUnread() {
  withStorage(() => (readId = localStorage.getItem(READ_KEY) ?? ""));
  const lastId = messages.at(-1)?.id;
  const isKnown = !readId || messages.some((it) => it.id === readId);
  // Another tab may have read further than this one has loaded.
  const isSeen = isVisible && !document.hidden && (isKnown || document.hasFocus());
  if (isSeen && lastId && lastId !== readId) {
    readId = lastId;
    withStorage(() => localStorage.setItem(READ_KEY, lastId));
  }
  const lastRead = messages.findLastIndex((it) => it.own || it.id === readId);
  return messages.slice(lastRead + 1).filter((it) => !it.is_notice).length;
}

function draw() {
  const unread = countUnread();
  const all = [...messages, ...kept.unsent.filter(({ id }) => messages.every((it) => it.id !== id))];
  const words = trouble || refusal || (kept.unsent.length > 0 ? TEXTS.sending : "");
  view.draw(all, { ...state, is_writing: state.is_writing && !trouble }, words);
  document.title = unread ? `(${unread}) ${view.TITLE}` : view.TITLE;
  // Only the sites in `origins` can be the parent, and they learn no text of the chat.
  const hasChat = all.length > 0 || !version;
  const told = { color: view.COLOR, ink: view.INK, unread, news: TEXTS.news, hasChat };
  if (parent !== window) parent.postMessage(told, "*");
}

/** @type {(wish: object, signal: AbortSignal) => Promise<Response>} */
function request(wish, signal) {
  const headers = { authorization: `Bearer ${kept.secret}` };
  const body = JSON.stringify(wish);
  return fetch(ADDRESS, { method: "POST", headers, body, signal, credentials: "omit" });
}

/** @type {(wish: object, limitS: number) => Promise<Response>} */
async function post(wish, limitS) {
  const own = (interruption = new AbortController());
  setTimeout(() => own.abort("late"), limitS * 1000);
  const response = await request(wish, own.signal);
  isClosed = response.status === 404;
  return response;
}

/** @type {(message: Message, slackS: number) => Promise<void>} */
async function send(message, slackS) {
  const response = await post(message, slackS);
  // A bot that is stopped, for example for a restore, answers 404 until it is back.
  if (response.status >= 500 || response.status === 404) throw new Error();
  if (!response.ok) {
    refusal = refusalOf(response.status);
    field.value = [field.value, message.text].filter(Boolean).join("\n");
    saveDraft();
  } else if (messages.every((it) => it.id !== message.id)) {
    messages.push(message);
    state.is_writing = !state.is_taken_over;
    // The next read replaces this guess, even if the chat looks as before.
    version = "";
    unchangedAt = undefined;
    isEmpty = false;
  }
  changeUnsent((all) => all.filter((it) => it.id !== message.id));
}

/** @type {(slackS: number) => Promise<void>} */
async function receive(slackS) {
  const waitS = Date.now() < busyUntil ? BUSY_WAIT_S : QUIET_WAIT_S;
  // With `is_empty`, the request starts no resting bot.
  const wish = { version, wait_s: waitS, unchanged_at: unchangedAt, is_empty: isEmpty };
  const news = await (await post(wish, waitS + slackS)).json();
  unchangedAt = news.unchanged_at;
  if (!news.messages) return;
  ({ messages, version } = news);
  isEmpty = messages.length === 0;
  state = news.state;
}

/** @type {() => Promise<void>} The notice and the title come only with the page. */
async function reloadWithLook() {
  if (!isStored) return;
  if (!(await fetch(ADDRESS)).ok) throw new Error();
  location.reload();
}

/** @type {(ms: number) => Promise<unknown>} A new message ends the pause. */
const pause = (ms) => new Promise((resume) => {
  (interruption = new AbortController()).signal.onabort = resume;
  setTimeout(resume, ms);
});

/** @type {() => Promise<never>} */
async function keepTalking() {
  for (let failures = 0; ;) {
    const slackS = SLACK_S * Math.min(4, 1 + failures);
    try {
      isSending = kept.unsent.length > 0;
      await (isSending ? send(kept.unsent[0], slackS) : receive(slackS)).finally(() => (isSending = false));
      if (!view.HAS_LOOK) await reloadWithLook();
      failures = 0;
      trouble = "";
      draw();
      if (messages.length + kept.unsent.length === 0) await pause(BUSY_MS);
    } catch {
      if (interruption.signal.reason === "message") continue;
      failures += 1;
      trouble = isClosed ? TEXTS.closed : TEXTS.connecting;
      draw();
      await pause(RETRY_MS * Math.min(20, failures));
    }
  }
}

/** @type {(typed: unknown) => string} Half of an emoji would be no valid text. */
const wellFormed = (typed) =>
  new TextDecoder().decode(new TextEncoder().encode(String(typed).trim()));

/**
 * Writes Arabic, Persian and wide digits of a phone number as 0 to 9. Otherwise the owner could
 * not dial it, and a browser would show its groups in reverse order.
 * @type {(address: string) => string}
 */
const withPlainDigits = (address) => address.includes("@") ? address : address
  .replace(/[\u0660-\u0669\u06f0-\u06f9\uff10-\uff19]/g, (it) => `${it.charCodeAt(0) % 16}`);

/** @type {() => void} A phone's keyboard would cover the greeting. */
function focusField() {
  if (!matchMedia("(pointer: coarse)").matches) field.focus();
}

view.contactForm.addEventListener("submit", async (event) => {
  event.preventDefault();
  const typed = new FormData(view.contactForm);
  const [name, written] = ["name", "address"]
    .map((it) => wellFormed(typed.get(it)).replace(/\p{Cc}/gu, " "));
  const address = withPlainDigits(written);
  const response = await request({ name, address }, AbortSignal.timeout(CONTACT_MS))
    .catch(() => undefined);
  refusal = response?.ok ? "" : refusalOf(response?.status);
  if (response?.ok) {
    Object.assign(state, { name, address });
    view.showContactForm(false);
    focusField();
  }
  draw();
});
view.composer.addEventListener("submit", (event) => {
  event.preventDefault();
  const text = wellFormed(field.value);
  if (!text) return;
  field.value = field.dir = refusal = "";
  changeUnsent((all) => [...all, { id: random(), text, own: true }]);
  saveDraft();
  sendSoon();
  draw();
  field.focus();
});
field.addEventListener("input", saveDraft);
field.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  view.composer.requestSubmit();
});
const close = () => parent.postMessage({ closes: true }, "*");
view.closer.addEventListener("click", close);
addEventListener("keydown", (event) => event.key === "Escape" && !event.isComposing && close());
addEventListener("message", ({ source, data }) => {
  if (source !== parent || typeof data?.isOpen !== "boolean") return;
  isVisible = data.isOpen;
  view.closer.hidden = false;
  if (data.takesFocus) focusField();
  draw();
});
addEventListener("visibilitychange", draw);
addEventListener("storage", () => {
  load();
  sendSoon();
  draw();
});

changeUnsent((all) => all);
withStorage(() => (field.value = sessionStorage.getItem(DRAFT_KEY) ?? ""));
if (field.value) field.dir = "auto";
if (!view.HAS_LOOK) trouble = TEXTS.connecting;
draw();
if (isVisible) focusField();
void keepTalking();
