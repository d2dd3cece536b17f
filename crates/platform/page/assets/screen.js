// The parts that the screens of fleets share.

import { element, refill } from "./dom.js";
import { square } from "./parts.js";
import { Refusal, explain, may } from "./server.js";

/** @import { Child } from "./dom.js" */
/** @import { Agent } from "./health.js" */

/**
 * A screen that reads its own data.
 * @typedef {object} View
 * @property {HTMLElement} screen
 * @property {string} title
 * @property {() => Promise<void>} poll
 * @property {(error: unknown) => void} fail Hides whatever is no longer known to be true.
 * @property {number} [pollMs] Pause between two polls, if it differs from the usual pause.
 */

/** The method that each feature of an agent needs. */
const METHODS = {
  admit: "AdmitPerson", chat: "SendMessage", conversations: "ListConversations", edit: "EditBot",
  knowledge: "PutKnowledge",
  link: "LinkChannel",
  tests: "TestBot",
};

/** @type {(agent: Agent, feature: keyof typeof METHODS) => boolean} Asks agent and grant. */
export function offers(agent, feature) {
  return agent.features.includes(feature) && may(METHODS[feature]);
}

/** @type {(place: string, text: string, isMain?: boolean) => HTMLElement} */
export function linkButton(place, text, isMain = false) {
  return element(isMain ? "a.action.main" : "a.action", { href: `#${place}` }, text);
}

/** @type {(agent: Agent) => Child} */
export function botLinks(agent) {
  return [
    offers(agent, "conversations") && linkButton(`${agent.name}/chats`, "Conversations", true),
    offers(agent, "knowledge") && linkButton(`${agent.name}/knowledge`, "Knowledge"),
    offers(agent, "edit") && linkButton(`${agent.name}/edit`, "Edit the bot"),
  ];
}

/** @type {(resource: string) => Child} Returns links to a fleet, and to an agent of the fleet. */
export function pathTo(resource) {
  const [, fleet, , agent] = resource.split("/");
  return [
    element("a", { href: `#fleets/${fleet}` }, fleet),
    agent && element("a", { href: `#${resource}` }, agent),
  ];
}

/** @type {(error: unknown) => boolean} Returns true if waiting will not help. */
export function isFinal(error) {
  return error instanceof Refusal
    && ([400, 403, 404].includes(error.status) || error.reason === "NOT_SUPPORTED");
}

/**
 * Returns the head of a screen, and the functions that fill the head.
 * @param {...Child} path The way back, which stands above the heading.
 */
export function headline(...path) {
  const heading = element("h1", "Loading…");
  const sentence = element("p.lead");
  /** @type {(look: string, words: Child, detail?: Child) => void} */
  const say = (look, words, detail) => {
    refill(heading, look && square(look), words);
    refill(sentence, detail);
  };
  /** @type {(error: unknown) => void} */
  const sayFailure = (error) => {
    const home = element("a.back", { href: "#" }, "Go to the first screen");
    if (isFinal(error)) say("", "Not available", [explain(error), home]);
    else say("waiting", "The state is unknown", `${explain(error)} This page keeps trying.`);
  };
  const words = element("div", { "aria-live": "polite" }, heading, sentence);
  return { head: element("div.head", element("p.path", path), words), say, sayFailure };
}
