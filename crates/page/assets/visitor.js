// The web chat in a visitor's browser. Texts enter the page only as text nodes.
//
// The browser keeps the visitor's secret, and each message until the bot has confirmed it.

/** @typedef {{id: string, text: string, own: boolean}} Message */

const ADDRESS = location.pathname.replace(/\/$/, "");
const QUIET_WAIT_S = 50;
// A short wait soon notices that this node has died.
const BUSY_WAIT_S = 3;
const BUSY_MS = 120000;
const SLACK_S = 4;
const RETRY_MS = 500;

const log = /** @type {HTMLElement} */ (document.querySelector("[role=log]"));
const state = /** @type {HTMLElement} */ (document.querySelector("[role=status]"));
const field = /** @type {HTMLTextAreaElement} */ (document.querySelector("textarea"));
const form = /** @type {HTMLFormElement} */ (field.form);

/** @type {() => string} */
const random = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), (it) => it.toString(16).padStart(2, "0")).join("");

/** @type {{secret: string, unsent: Message[]}} */
const kept = { secret: random(), unsent: [] };
/** @type {Message[]} */
let messages = [];
let version = "";
/** @type {string | undefined} */
let unchangedAt;
let busyUntil = Date.now() + BUSY_MS;
let refusal = "";
let isClosed = false;
let interruption = new AbortController();

/** @type {(work: () => unknown) => void} Some browsers give a frame no storage. */
function withStorage(work) {
  try {
    work();
  } catch {
    refusal = "This browser will forget the chat when you leave the page.";
  }
}

const save = () => withStorage(() => localStorage.setItem(ADDRESS, JSON.stringify(kept)));

/** @type {(message: Message) => HTMLElement} */
function bubble({ id, text, own }) {
  const made = Object.assign(document.createElement("p"), { className: own ? "own" : "" });
  made.dataset.id = id;
  made.append(Object.assign(document.createElement("b"), { textContent: own ? "You: " : "Answer: " }));
  made.append(Object.assign(document.createElement("bdi"), { textContent: text }));
  return made;
}

/** @type {(trouble?: string) => void} Keeps known rows, so that a screen reader reads only the news. */
function draw(trouble) {
  const all = [...messages, ...kept.unsent.filter(({ id }) => messages.every((it) => it.id !== id))];
  const rows = new Map([...log.querySelectorAll("p")].map((it) => [it.dataset.id, it]));
  for (const [id, row] of rows) if (all.every((it) => it.id !== id)) row.remove();
  all.forEach((message, index) => {
    const row = rows.get(message.id) ?? bubble(message);
    if (log.children.item(index) !== row) log.insertBefore(row, log.children.item(index));
  });
  if (all.some((it) => !rows.has(it.id))) log.scrollTop = log.scrollHeight;
  const progress = kept.unsent.length > 0 ? "Sending…" : all.at(-1)?.own && "Sent. Waiting for an answer…";
  const words = trouble || refusal || progress || "";
  if (state.textContent !== words) state.textContent = words;
}

/** @type {(wish: object, limitS: number) => Promise<Response>} */
async function post(wish, limitS) {
  const own = (interruption = new AbortController());
  setTimeout(() => own.abort("late"), limitS * 1000);
  const headers = { authorization: `Bearer ${kept.secret}` };
  const response = await fetch(ADDRESS, { method: "POST", headers, body: JSON.stringify(wish), signal: own.signal, credentials: "omit" });
  isClosed = response.status === 404;
  return response;
}

/** @type {(message: Message, slackS: number) => Promise<void>} */
async function send(message, slackS) {
  const response = await post(message, slackS);
  // A bot that is stopped, for example for a restore, answers 404 until it is back.
  if (response.status >= 500 || response.status === 404) throw new Error();
  if (!response.ok) {
    refusal = await response.text();
    field.value = [field.value, message.text].filter(Boolean).join("\n");
  } else if (messages.every((it) => it.id !== message.id)) {
    messages.push(message);
  }
  kept.unsent.shift();
  save();
}

/** @type {(slackS: number) => Promise<void>} */
async function receive(slackS) {
  const waitS = Date.now() < busyUntil ? BUSY_WAIT_S : QUIET_WAIT_S;
  const news = await (await post({ version, wait_s: waitS, unchanged_at: unchangedAt }, waitS + slackS)).json();
  unchangedAt = news.unchanged_at;
  if (news.messages) ({ messages, version } = news);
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
      await (kept.unsent.length > 0 ? send(kept.unsent[0], slackS) : receive(slackS));
      failures = 0;
      draw();
      if (messages.length + kept.unsent.length === 0) await pause(BUSY_MS);
    } catch {
      if (interruption.signal.reason === "message") continue;
      failures += 1;
      draw(isClosed ? "This chat is closed right now. This page keeps trying." : "Connecting again…");
      await pause(RETRY_MS * Math.min(20, failures));
    }
  }
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  // Half of an emoji would be no valid text.
  const text = new TextDecoder().decode(new TextEncoder().encode(field.value.trim()));
  if (!text) return;
  field.value = refusal = "";
  busyUntil = Date.now() + BUSY_MS;
  if (kept.unsent.push({ id: random(), text, own: true }) === 1) interruption.abort("message");
  save();
  draw();
  field.focus();
});
field.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  form.requestSubmit();
});
addEventListener("focus", () => field.focus());

withStorage(() => Object.assign(kept, JSON.parse(localStorage.getItem(ADDRESS) ?? "{}")));
save();
draw();
void keepTalking();

export {};
