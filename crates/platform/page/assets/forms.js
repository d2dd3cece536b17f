// Builds forms, and shows the outcome of their calls.

import { element, refill } from "./dom.js";
import { explain, session, visitor } from "./server.js";

/** @import { Child } from "./dom.js" */

/** Attributes of a field whose value a phone must not correct. */
export const VERBATIM = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
export const SECRET = { type: "password", autocomplete: "new-password" };
export const NAME_HINT = "Lower-case letters, digits and hyphens.";
export const NAME = { ...VERBATIM, required: "", pattern: "[a-z0-9\\-]+", title: NAME_HINT };

/** @type {(title: string, control: HTMLElement, hint?: string) => HTMLElement} */
export function labelled(title, control, hint) {
  return element("label.labelled", element("b", title), hint && element("span.dim", hint), control);
}

/** @type {(options: [value: string, title: string][]) => HTMLSelectElement} */
export function choice(options) {
  const all = options.map(([value, title]) => element("option", { value }, title));
  return element("select.field", all);
}

/** @type {() => HTMLElement} Returns a place for `report`. */
export function outcomeLine() {
  return element("div.outcome", { role: "status" });
}

/** @type {(outcome: HTMLElement, work: () => Promise<Child | void>) => Promise<void>} */
export async function report(outcome, work) {
  refill(outcome);
  refill(outcome, await work().catch((error) => element("p.bad", explain(error))) ?? null);
  if (outcome.firstChild) outcome.scrollIntoView({ block: "nearest" });
}

/**
 * Returns a form that shows the result or the error of `work`, and is locked during the work.
 * @type {(fields: Child, verb: string, work: () => Promise<Child | void>) => HTMLFormElement}
 */
export function form(fields, verb, work) {
  const outcome = outcomeLine();
  const submit = element("button.action.main", verb);
  const controls = element("fieldset.stack", fields, submit);
  const made = element("form", controls, outcome);
  made.addEventListener("submit", async (event) => {
    event.preventDefault();
    controls.disabled = true;
    await report(outcome, work);
    controls.disabled = false;
    if (document.activeElement === document.body) submit.focus({ preventScroll: true });
  });
  return made;
}

/**
 * Returns the place of an unsent text, which outlasts Back and a reload, but not the login.
 * @type {(subject: string) => {read: () => string, write: (text: string) => void}}
 */
export function draftOf(subject) {
  const key = `draft ${visitor.name} ${subject}`;
  return {
    read: () => sessionStorage.getItem(key) ?? "",
    write(text) {
      sessionStorage.removeItem(key);
      try {
        if (text && !session.signal.aborted) sessionStorage.setItem(key, text);
      } catch {
        // The storage is full, and the field still has the text.
      }
    },
  };
}

/**
 * Returns the field for a chat message. A text stays the draft of `subject` until `send` succeeds.
 * @type {(subject: string, lengthMax: number, send: (text: string) => Promise<void>) => HTMLFormElement}
 */
export function composer(subject, lengthMax, send) {
  const draft = draftOf(subject);
  let sending = "";
  const unsent = () => [sending, field.value].filter(Boolean).join("\n");
  const attributes = { rows: 1, placeholder: "Write a message", "aria-label": "Message" };
  const field = element("textarea.field", attributes, draft.read());
  const submit = element("button.action.main", "Send");
  const outcome = outcomeLine();
  const made = element("form", element("div.compose", field, submit), outcome);
  field.addEventListener("input", () => {
    const advice = `Write at most ${lengthMax.toLocaleString("en")} characters.`;
    field.setCustomValidity(field.value.length > lengthMax ? advice : "");
    draft.write(unsent());
  });
  field.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    submit.click();
  });
  made.addEventListener("submit", async (event) => {
    event.preventDefault();
    const text = field.value.trim();
    if (!text) return;
    sending = text;
    field.value = "";
    submit.disabled = true;
    await report(outcome, () => send(text).catch((error) => {
      field.value = unsent();
      throw error;
    }));
    sending = "";
    draft.write(unsent());
    submit.disabled = false;
  });
  return made;
}
