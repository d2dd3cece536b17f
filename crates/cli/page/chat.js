// The chat with one agent. The page stores no message, and forgets the chat when it is loaded again.

import { element, section } from "./dom.js";
import { explain, session, stream } from "./server.js";

// Longest message, and longest shown answer, in characters.
const TEXT_MAX = 16000;
const ANSWER_MAX = 200000;
const BUBBLES_MAX = 200;

/** @type {Map<string, HTMLElement>} The chats by agent, so that an answer outlives a look at another screen. */
const chats = new Map();

/** @type {(agent: string, text: string, talk: HTMLElement) => Promise<void>} Fails without a complete answer. */
async function converse(agent, text, talk) {
  const bubble = element("p.bubble", { dir: "auto", "aria-busy": "true" });
  talk.append(element("p.bubble.own", { dir: "auto" }, text), bubble);
  while (talk.children.length > BUBBLES_MAX) talk.firstChild.remove();
  talk.scrollTop = talk.scrollHeight;
  try {
    for await (const { delta = "", reply, isRepeated } of stream(`act/${agent}`, session.signal, { method: "SendMessage", text })) {
      const answer = reply ?? bubble.textContent + delta;
      bubble.textContent = answer.length > ANSWER_MAX ? `${answer.slice(0, ANSWER_MAX)}…` : answer;
      if (isRepeated) talk.append(element("p.dim", "The first answer was lost, so the agent may have acted twice."));
      if (reply === "") talk.append(element("p.dim", "The agent has finished without a word."));
      talk.scrollTop = talk.scrollHeight;
      if (reply !== undefined) return;
    }
    throw new Error("the stream ended without a reply");
  } finally {
    bubble.removeAttribute("aria-busy");
    if (!bubble.textContent) bubble.remove();
  }
}

/** @type {(agent: string) => HTMLElement} */
export function chatCard(agent) {
  if (chats.has(agent)) return chats.get(agent);
  const talk = element("div.talk.chat", { role: "log", "aria-label": "Messages", tabindex: 0 });
  const field = element("textarea.field", { rows: 1, placeholder: "Write a message", "aria-label": "Message" });
  const send = element("button.action.main", "Send");
  const form = element("form.compose", field, send);
  field.addEventListener("input", () => {
    field.setCustomValidity(field.value.length > TEXT_MAX ? `Write at most ${TEXT_MAX.toLocaleString("en")} characters.` : "");
  });
  field.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    send.click();
  });
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const text = field.value.trim();
    if (!text) return;
    field.value = "";
    send.disabled = true;
    await converse(agent, text, talk).catch((error) => {
      talk.append(element("p.bad", explain(error), !error.status && " The agent may have got your message."));
      talk.scrollTop = talk.scrollHeight;
      field.value ||= text;
    });
    send.disabled = false;
  });
  return chats.set(agent, section("Chat", talk, form)).get(agent);
}
