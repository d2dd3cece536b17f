// The screen for a time in which no leader answers. The last picture would show stopped agents as ready.
// @ts-nocheck: this file is older than the type check.

import { cluster } from "./cluster.js";
import { command, element, refill } from "./dom.js";
import { withCode } from "./parts.js";
import { read } from "./server.js";

const POLL_MS = 500;
// Time for which the last picture stays, so that a change of the leader does not blank the page.
const GRACE_MS = 2000;

/** @type {HTMLElement} */
const screen = document.querySelector("#silence");
/** @type {string[]} The server's sentences about the effect, the silent nodes and the way out. */
let sentences = [];
let isFollowing = true;

/** @returns {boolean} */
function isCurrent() {
  return Boolean(cluster.status) && !cluster.failure;
}

/**
 * Shows either this screen or the picture of the cluster.
 * @returns {void}
 */
export function showSilence() {
  if (isCurrent()) sentences = [];
  const isStale = Boolean(cluster.failure) && Date.now() - cluster.heard > GRACE_MS;
  const isShown = isFollowing && (isStale || sentences.length > 0);
  screen.hidden = !isShown;
  document.querySelector("main").hidden = isShown;
  refill(screen, isShown && element("div.login",
    element("h1", sentences.length > 0 ? "No leader answers" : "The state of the agents is unknown"),
    sentences.map((sentence) => element("p", withCode(sentence))),
    command("fleet-cluster status")));
}

/**
 * Asks the server for an explanation whenever the picture is not current.
 * @returns {Promise<void>}
 */
async function keepExplaining() {
  while (isFollowing) {
    // The banner reports a server that does not answer.
    if (!isCurrent()) sentences = await read("silence", "").catch(() => []);
    showSilence();
    await new Promise((resume) => setTimeout(resume, POLL_MS));
  }
}

/**
 * Explains each silence until `following` ends.
 * @param {Promise<void>} following
 * @returns {Promise<void>}
 */
export async function explainSilences(following) {
  const timer = setInterval(showSilence, POLL_MS);
  keepExplaining();
  await following;
  clearInterval(timer);
  isFollowing = false;
  showSilence();
}
