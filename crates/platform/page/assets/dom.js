// Builds elements and formats numbers. Texts enter the page only as text nodes, so none becomes markup.
// @ts-nocheck: this file is older than the type check.

const SVG_TAGS = new Set(["svg", "rect", "path", "line"]);
const MINUTE = { hour: "2-digit", minute: "2-digit" };
const TIME = new Intl.DateTimeFormat("en-GB", MINUTE);
const DAY_AND_TIME = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", ...MINUTE });
const DATE_AND_TIME = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });

/**
 * @typedef {{[attribute: string]: string | number}} Attributes
 * @typedef {Node | string | number | false | null | undefined | Attributes | Child[]} Child
 */

/**
 * @template {string} S
 * @typedef {S extends `${infer Tag}.${string}` ? ElementOf<Tag>
 *   : S extends keyof HTMLElementTagNameMap ? HTMLElementTagNameMap[S] : HTMLElement} ElementOf
 */

/**
 * Returns an element. `selector` is a tag with classes, such as "p.dim". A plain object sets attributes.
 * @type {<S extends string>(selector: S, ...children: Child[]) => ElementOf<S>}
 */
export function element(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const made = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  made.classList.add(...classes);
  for (const child of children.flat(Infinity)) {
    if (child?.constructor === Object) {
      for (const [name, value] of Object.entries(child)) made.setAttribute(name, value);
    } else if (child || child === 0) {
      made.append(child);
    }
  }
  return made;
}

// Replaces the children of an element only if they differ, so that focus and selected text stay.
/** @type {(parent: Element, ...children: Child[]) => void} */
export function refill(parent, ...children) {
  const fresh = element("div", ...children);
  const withoutAges = (it) => it.innerHTML.replace(/(data-since="\d+">)[^<]*/g, "$1");
  if (withoutAges(fresh) !== withoutAges(parent)) parent.replaceChildren(...fresh.childNodes);
}

/** @type {(number: number, thing: string) => string} */
export function count(number, thing) {
  return `${number.toLocaleString("en")} ${thing}${number === 1 ? "" : "s"}`;
}

export function duration(milliseconds) {
  const seconds = Math.max(0, Math.floor(milliseconds / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const number = bytes / 1024 ** power;
  return `${number.toFixed(power > 0 && number < 10 ? 1 : 0)} ${units[power]}`;
}

// Returns the time of day, or the date for an earlier day.
export function clock(milliseconds) {
  const date = new Date(milliseconds);
  if (date.toDateString() === new Date().toDateString()) return date.toLocaleTimeString("en-GB");
  return date.toLocaleDateString("en-GB", { day: "numeric", month: "short" });
}

/** @type {(timestamp?: string) => string} Returns the local time, with the date unless that is today. */
export function moment(timestamp) {
  if (!timestamp) return "";
  const date = new Date(timestamp);
  const now = new Date();
  if (date.toDateString() === now.toDateString()) return TIME.format(date);
  return (date.getFullYear() === now.getFullYear() ? DAY_AND_TIME : DATE_AND_TIME).format(date);
}

// Returns an element whose text `showAges` keeps current.
export function since(milliseconds) {
  return element("time", { "data-since": milliseconds });
}

export function showAges(now) {
  for (const time of document.querySelectorAll("[data-since]")) {
    const text = duration(now - time.dataset.since);
    if (time.textContent !== text) time.textContent = text;
  }
}

// Returns a button that copies a command.
export function command(text) {
  return element("button.command", { type: "button", title: "Copy this text" }, text);
}

// Returns a list of facts, without those that have no value.
export function facts(pairs) {
  const known = pairs.filter(([, value]) => value?.length !== 0 && value);
  return element("dl.facts", known.map(([name, value]) => [element("dt", name), element("dd", value)]));
}

/** @type {(title: string, ...children: Child[]) => HTMLElement} */
export function section(title, ...children) {
  return element("section", element("h2", title), ...children);
}

/** @type {(text: string, work: () => unknown, isMain?: boolean) => HTMLElement} The button ignores clicks during its work. */
export function button(text, work, isMain = false) {
  const made = element(isMain ? "button.action.main" : "button.action", { type: "button" }, text);
  made.addEventListener("click", async () => {
    if (made.hasAttribute("aria-disabled")) return;
    made.setAttribute("aria-disabled", "true");
    try {
      await work();
    } finally {
      made.removeAttribute("aria-disabled");
    }
  });
  return made;
}

/** @type {(title: string, content: HTMLElement, ...buttons: HTMLElement[]) => HTMLDialogElement} */
export function openDialog(title, content, ...buttons) {
  const dialog = element("dialog", { "aria-label": title }, element("h2", title), content, element("div.actions", buttons));
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** @type {(question: string, effect: string, consent: string) => Promise<boolean>} */
export function askFirst(question, effect, consent) {
  const dialog = openDialog(question, element("p", effect), button("Cancel", () => dialog.close()), button(consent, () => dialog.close("yes"), true));
  return new Promise((resume) => dialog.addEventListener("close", () => resume(dialog.returnValue === "yes")));
}

/** @type {(file: string, csv: string) => void} Hands a text to the browser as a download. */
export function saveCsv(file, csv) {
  // Spreadsheets recognise UTF-8 by this mark.
  const href = URL.createObjectURL(new Blob(["\ufeff", csv], { type: "text/csv" }));
  element("a", { href, download: file }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60000);
}
