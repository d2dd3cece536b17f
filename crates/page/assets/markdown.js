// Shows the Markdown of a bot, whose words a guest can steer.
//
// The library only parses. This file builds each element, so no text becomes HTML or loads a file.

import { element } from "./dom.js";
import { lexer } from "./vendor/marked.js";

/** @import { Child } from "./dom.js" */
/** @import { MarkedToken, Token, Tokens } from "./vendor/marked.js" */

// Longest parsed text in characters, because crafted texts are slow to parse.
const PARSED_MAX = 16000;
// Deepest nesting of elements, because browsers crash on very deep trees.
const DEPTH_MAX = 16;
const SCHEMES = ["https:", "http:", "mailto:", "tel:"];
/** @type {Record<string, string>} */
const ENTITIES = { "&amp;": "&", "&lt;": "<", "&gt;": ">", "&quot;": '"', "&nbsp;": "\u00a0" };

/** @type {(token: Tokens.Link | Tokens.Image) => Child} Names the target that a label hides. */
function link({ href, text }) {
  const url = URL.canParse(href) && new URL(href);
  if (!url || !SCHEMES.includes(url.protocol)) return text;
  const target = url.host || url.pathname;
  const isEvident = !url.username && [href, target].includes(text);
  const attributes = { href: url.href, target: "_blank", rel: "noopener noreferrer" };
  return element("a", attributes, element("bdi", text), !isEvident && ` (${target})`);
}

/** @type {(token: Tokens.Table, inner: (tokens: Token[]) => Child) => Child} */
function table({ header, rows }, inner) {
  const lines = [header, ...rows].map((cells) =>
    element("tr", cells.map((it) => element(it.header ? "th" : "td", inner(it.tokens)))));
  return element("div.wide", { tabindex: 0 }, element("table", lines));
}

/** @type {(token: MarkedToken, depth: number) => Child} */
function build(token, depth) {
  if (depth > DEPTH_MAX) return token.raw;
  /** @type {(tokens: Token[]) => Child} */
  const inner = (tokens) => tokens.map((it) => build(/** @type {MarkedToken} */ (it), depth + 1));
  switch (token.type) {
    case "space": case "def": return null;
    case "br": case "hr": return element(token.type);
    case "blockquote": case "strong": case "em": case "del":
      return element(token.type, inner(token.tokens));
    case "paragraph": return element("p", inner(token.tokens));
    case "heading": return element("p", element("strong", inner(token.tokens)));
    case "list":
      return element(token.ordered ? "ol" : "ul", { start: token.start }, inner(token.items));
    case "list_item": return element("li", inner(token.tokens));
    case "code": return element("pre", token.text);
    case "codespan": return element("code", token.text);
    case "link": case "image": return link(token);
    case "table": return table(token, inner);
    case "escape": return token.text;
    case "text":
      if (token.tokens) return inner(token.tokens);
      return token.text.replace(/&\w+;/g, (it) => ENTITIES[it] ?? it);
    default: return token.raw;
  }
}

/** @type {(text: string) => HTMLElement} */
export function markdown(text) {
  if (text.length > PARSED_MAX) return element("div", text);
  try {
    const tokens = /** @type {MarkedToken[]} */ (lexer(text));
    return element("div.markdown", tokens.map((it) => build(it, 0)));
  } catch {
    // Deep nesting overflows the stack of the parser.
    return element("div", text);
  }
}
