// Shows the Markdown of a bot, whose words a guest can steer.
//
// The library only parses. This file builds each element, so no text becomes HTML or loads a file.
// Formatting changes no digit, sign or word: a mark that may be a part of the text stays as written.

import { element } from "./dom.js";
import { Lexer, Tokenizer } from "./vendor/marked.js";

/** @import { Child } from "./dom.js" */
/** @import { MarkedToken, Token, Tokens } from "./vendor/marked.js" */

// Longest parsed text in characters, because crafted texts are slow to parse.
const PARSED_MAX = 16000;
// Deepest nesting of elements, because browsers crash on very deep trees.
const DEPTH_MAX = 16;
const SCHEMES = ["https:", "http:", "mailto:", "tel:"];
/** @type {Record<string, string>} */
const ENTITIES = { "&amp;": "&", "&lt;": "<", "&gt;": ">", "&quot;": '"', "&nbsp;": "\u00a0" };
// Marks of emphasis that touch these characters belong to a sum, a code or a name: 2*3, (1+2)*(3+4).
const OPERAND_BEFORE = /[\p{N}\p{Sc}\p{sc=Latin}%#)\]]$/u;
const OPERAND_AFTER = /^[\p{N}\p{Sc}\p{sc=Latin}#([]/u;
// "> 5 guests" and "# 1 in town" are neither a quotation nor a heading.
const COMPARISON = /^[ >]*> *[*_"“„«]*[^\p{L}\s>*_"“„«]/mu;
// After "4 €*", the star of "* incl. VAT" is no bullet.
const FOOTNOTE = /\S\*(?![a-zA-Z\d(#])/;
const STARRED = /\*\*|(?<!\S)\*[^\s*][^*\n]*\*/g;
const HEADING = /^ *(?:#{2,}|# +[*_]*\p{L}).*[^#\s]\s*$|\n *[=-]{3,}\s*$/u;

/** @type {(token: Tokens.Link | Tokens.Image) => Child} Names the target that a label hides. */
function link({ href, text, title, raw }) {
  const url = URL.canParse(href) && new URL(href);
  if (!url || !SCHEMES.includes(url.protocol)) return raw;
  const target = url.host || url.pathname;
  const isEvident = !url.username && [href, target].includes(text);
  const attributes = { href: url.href, target: "_blank", rel: "noopener noreferrer" };
  return [element("a", attributes, element("bdi", text), !isEvident && ` (${target})`), title && ` ${title}`];
}

/** @type {(token: Tokens.Table, inner: (tokens: Token[]) => Child) => Child} */
function table({ header, rows, raw }, inner) {
  // The parser drops the cells that have no heading.
  const cellsOf = (/** @type {string} */ line) => line.trim().replace(/^\||\|$/g, "").split(/(?<!\\)\|/);
  if (raw.split("\n").some((it) => cellsOf(it).length > header.length)) return element("p", raw.trimEnd());
  const lines = [header, ...rows].map((cells) =>
    element("tr", cells.map((it) => element(it.header ? "th" : "td", inner(it.tokens)))));
  return element("div.wide", { tabindex: 0 }, element("table", lines));
}

/** @type {(item: Tokens.ListItem, bullet: string) => string} A browser would count on, and turn a minus into a dot. */
const markerOf = ({ raw }, bullet) => (/^\s*\* +[*_[]*\p{L}/u.test(raw) ? bullet : raw.trim().split(/\s/, 1)[0]);

/** @type {(token: Tokens.Em | Tokens.Strong | Tokens.Del, content: Child, before: string, after: string) => Child} */
function emphasis({ type, raw, text }, content, before, after) {
  const mark = raw.slice(0, (raw.length - text.length) / 2);
  // A single mark also stands in "~5", in "*100#" and before a footnote.
  const isMeant = mark.length > 1 || (type === "em" && /^[*_"“„«]*\p{L}/u.test(text));
  if (isMeant && !OPERAND_BEFORE.test(before.slice(-2)) && !OPERAND_AFTER.test(after)) return element(type, content);
  return text.startsWith(mark[0]) || text.endsWith(mark[0]) ? raw : [mark, content, mark];
}

/** @type {(token: MarkedToken, bullet: string, depth: number, before?: string, after?: string) => Child} */
function build(token, bullet, depth, before = "", after = "") {
  if (depth > DEPTH_MAX) return token.raw;
  /** @type {(tokens: Token[]) => Child} */
  const inner = (tokens) => tokens.map((it, at) =>
    build(/** @type {MarkedToken} */ (it), bullet, depth + 1, tokens[at - 1]?.raw, tokens[at + 1]?.raw));
  const asWritten = () => element("p", token.raw.trimEnd());
  switch (token.type) {
    case "space": return null;
    case "hr": return element("hr");
    case "br": return [token.raw.trim(), element("br")];
    case "strong": case "em": case "del": return emphasis(token, inner(token.tokens), before, after);
    case "blockquote":
      return COMPARISON.test(token.raw) ? asWritten() : element("blockquote", inner(token.tokens));
    case "paragraph": return element("p", inner(token.tokens));
    case "heading":
      return HEADING.test(token.raw) ? element("p", element("strong", inner(token.tokens))) : asWritten();
    case "list": return element(token.ordered ? "ol" : "ul", { role: "list" }, inner(token.items));
    case "list_item":
      return element("li", element("span", `${markerOf(token, bullet)} `), element("div", inner(token.tokens)));
    case "code":
      return element("pre", /^[a-z]*$/.test(token.lang ?? "") ? "" : `${token.lang}\n`, token.text);
    case "codespan": return element("code", token.text);
    case "link": case "image": return link(token);
    case "table": return table(token, inner);
    // Other backslashes belong to paths.
    case "escape": return "*_`|$#~".includes(token.text) ? token.text : token.raw;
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
    const tokenizer = new Tokenizer();
    // "[1]: 555-0100" would define a link, and vanish.
    tokenizer.def = () => undefined;
    const tokens = /** @type {MarkedToken[]} */ (Lexer.lex(text, { gfm: true, tokenizer }));
    const bullet = FOOTNOTE.test(text.replace(STARRED, "")) ? "*" : "•";
    return element("div.markdown", tokens.map((it) => build(it, bullet, 0)));
  } catch {
    // Deep nesting overflows the stack of the parser.
    return element("div", text);
  }
}
