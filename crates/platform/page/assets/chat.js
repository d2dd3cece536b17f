// The visitor's own chat with one agent. The tab keeps the chat until the visitor logs out.

import { element, section } from "./dom.js";
import { composer } from "./forms.js";
import { markdown } from "./markdown.js";
import { Refusal, session, stream, visitor } from "./server.js";

/**
 * @typedef {{question: string, answer: string, note: string}} Exchange
 * @typedef {{card: HTMLElement, setObstacle: (words: string) => void}} Chat
 */

// Longest message, longest shown answer, and longest stored chat, in characters.
const TEXT_MAX = 16000;
const ANSWER_MAX = 200000;
const STORED_MAX = 500000;
const EXCHANGES_MAX = 100;
const INTERRUPTED = "The answer was interrupted. The agent may have got your message.";

/** @type {Map<string, Chat>} Chats by agent, so that an answer outlives a change of the screen. */
const chats = new Map();

/** @type {(key: string, exchanges: Exchange[]) => void} */
function store(key, exchanges) {
  if (session.signal.aborted) return;
  while (exchanges.length > EXCHANGES_MAX || JSON.stringify(exchanges).length > STORED_MAX) {
    exchanges.shift();
  }
  try {
    sessionStorage.setItem(key, JSON.stringify(exchanges));
  } catch {
    // The storage is full, and an outdated chat would mislead.
    sessionStorage.removeItem(key);
  }
}

/** @type {(exchange: Exchange) => HTMLElement} */
function bubbles({ question, answer, note }) {
  return element("div.exchange",
    element("p.bubble.own", { dir: "auto" }, question),
    answer && element("div.bubble", { dir: "auto" }, markdown(answer)),
    note && element("p.dim", note));
}

/** @type {(agent: string, exchange: Exchange, talk: HTMLElement) => Promise<void>} */
async function converse(agent, exchange, talk) {
  const shown = talk.appendChild(bubbles({ ...exchange, note: "" }));
  const bubble = shown.appendChild(element("p.bubble", { dir: "auto", "aria-busy": "true" }));
  while (talk.children.length > EXCHANGES_MAX) talk.children[0].remove();
  talk.scrollTop = talk.scrollHeight;
  const action = { method: "SendMessage", text: exchange.question };
  let note = "";
  try {
    for await (const part of stream(`act/${agent}`, session.signal, action)) {
      const answer = part.reply ?? exchange.answer + (part.delta ?? "");
      exchange.answer = answer.length > ANSWER_MAX ? `${answer.slice(0, ANSWER_MAX)}…` : answer;
      bubble.textContent = exchange.answer;
      talk.scrollTop = talk.scrollHeight;
      if (part.isRepeated) note = "The first answer was lost, so the agent may have acted twice.";
      if (part.reply === undefined) continue;
      exchange.note = note || (answer ? "" : "The agent has finished without a word.");
      return;
    }
    throw new Error("the stream ended without a reply");
  } catch (error) {
    if (error instanceof Refusal) exchange.note = "Not answered.";
    throw error;
  } finally {
    shown.replaceWith(bubbles(exchange));
    talk.scrollTop = talk.scrollHeight;
  }
}

/** @type {(agent: string) => Chat} */
function newChat(agent) {
  const key = `chat ${visitor.name} ${agent}`;
  /** @type {Exchange[]} */
  const exchanges = JSON.parse(sessionStorage.getItem(key) ?? "[]");
  const attributes = { role: "log", "aria-label": "Messages", tabindex: 0 };
  const talk = element("div.talk.chat", attributes, exchanges.map(bubbles));
  new ResizeObserver(() => talk.scrollTo(0, talk.scrollHeight)).observe(talk);
  const obstacle = element("p.dim");
  const form = composer(agent, TEXT_MAX, (question) => {
    const exchange = { question, answer: "", note: INTERRUPTED };
    exchanges.push(exchange);
    store(key, exchanges);
    return converse(agent, exchange, talk).finally(() => store(key, exchanges));
  });
  return {
    card: section("Your own chat", talk, obstacle, form),
    setObstacle(words) {
      obstacle.textContent = words;
      form.hidden = Boolean(words);
    },
  };
}

/** @type {(agent: string) => Chat} */
export function chatWith(agent) {
  const chat = chats.get(agent) ?? newChat(agent);
  chats.set(agent, chat);
  return chat;
}
