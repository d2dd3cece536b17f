// Logs the browser in, chooses the screen by the address, and shows whether the picture is live.
// @ts-nocheck: this file is older than the type check.

import { agentScreen } from "./agent.js";
import { approvalScreen } from "./approvals.js";
import { billScreen } from "./bill.js";
import { cluster, follow, nodeOf } from "./cluster.js";
import { conversationScreen } from "./conversation.js";
import { conversationsScreen } from "./conversations.js";
import { clock, command, duration, element, refill, showAges } from "./dom.js";
import { editScreen } from "./edit.js";
import { firstFleetScreen } from "./first-fleet.js";
import { fleetScreen, fleetsScreen } from "./fleet.js";
import { knowledgeScreen } from "./knowledge.js";
import { lossScreen } from "./loss.js";
import { manageScreen } from "./manage.js";
import { memberScreen } from "./member.js";
import { newOwnerScreen } from "./new-owner.js";
import { nodeScreen } from "./node.js";
import { nowScreen, problemsScreen, searchScreen, verdict } from "./now.js";
import { withCode } from "./parts.js";
import { explain, hasProvider, isLoggedInAs, logIn, logOut, may, pause, read, session, visitor } from "./server.js";
import { explainSilences, showSilence } from "./silence.js";

// Pause between two readings of what the stream lacks, such as a log.
const POLL_MS = 3000;
// Age of the last news from which the picture is not live. The leader sends news every second.
const LATE_MS = 3000;
// Pause between two renewals of the session.
const RENEW_MS = 3600000;
const LINK = /^#(login|grant)\/(.*)/;
const OF_MEMBER = /^(fleets\/[a-z0-9-]+\/agents\/[a-z0-9-]+)(?:\/(edit|chats|knowledge)(?:\/(.+))?)?$/;
const IS_PUBLIC = location.protocol === "https:";

const main = document.querySelector("main");
const search = document.querySelector("#search");
const outage = document.querySelector("#outage");
const fleets = document.querySelector("#all-fleets");
const leave = document.querySelector("#leave");
let current = null;
let isLoggedIn = false;
/** @type {AbortController} Aborts when the visitor leaves the current screen. */
let left = new AbortController();

/** @type {(place: string) => import("./screen.js").View | null} Returns null for a screen of the cluster. */
function fleetScreenOf(place) {
  const [, member, part, id] = place.match(OF_MEMBER) ?? [];
  if (part === "edit") return editScreen(member, left.signal);
  if (part === "knowledge") return knowledgeScreen(member);
  if (id) return conversationScreen(member, new URLSearchParams(`id=${id}`).get("id"));
  if (member) return part ? conversationsScreen(member) : memberScreen(member, left.signal);
  if (/^fleets\/[a-z0-9-]+\/tasks\/[0-9a-f]{16}$/.test(place)) return approvalScreen(place);
  const [, managed] = place.match(/^(fleets\/[a-z0-9-]+)\/manage$/) ?? [];
  if (managed && may("SuspendFleet")) return manageScreen(managed);
  if (place === "new-owner" && may("CopyFleet")) return newOwnerScreen();
  if (place === "new-fleet" && may("CopyFleet")) return firstFleetScreen();
  if (place === "bill") return billScreen();
  if (/^fleets\/[a-z0-9-]+$/.test(place)) return fleetScreen(place, left.signal);
  if (place === "fleets") return fleetsScreen();
  if (visitor.seesCluster) return null;
  const [, fleet, agent] = place.match(/^agents\/([a-z0-9-]+)\/([a-z0-9-]+)$/) ?? [];
  if (agent) return memberScreen(`fleets/${fleet}/agents/${agent}`, left.signal);
  return visitor.fleets.length === 1 ? fleetScreen(`fleets/${visitor.fleets[0]}`, left.signal) : fleetsScreen();
}

function screenOf(place) {
  if (/^agents\/[a-z0-9-]+\/[a-z0-9-]+$/.test(place)) return agentScreen(place.slice("agents/".length));
  if (/^nodes\/\d+$/.test(place)) return nodeScreen(place);
  if (/^nodes\/\d+\/loss$/.test(place)) return lossScreen(place.replace("/loss", ""));
  if (place === "problems") return problemsScreen();
  const query = place.startsWith("find/") ? new URLSearchParams(`q=${place.slice("find/".length)}`).get("q") : "";
  if (document.activeElement !== search) search.value = query;
  return query ? searchScreen(query) : nowScreen();
}

async function keepPolling(view) {
  while (view === current && view.poll) {
    // On a screen of the cluster, the stream reports a lost connection.
    if (!document.hidden) await view.poll().catch((error) => view.fail?.(error));
    showAges(cluster.now);
    await new Promise((resume) => {
      setTimeout(resume, view.pollMs ?? POLL_MS);
      if (view === current) document.onvisibilitychange = resume;
    });
  }
}

/** @type {() => void} Ends the streams and the dialog of the current screen. */
function leaveScreen() {
  current = null;
  left.abort();
  left = new AbortController();
  document.querySelector("dialog")?.close();
}

function navigate() {
  if (LINK.test(location.hash)) return location.reload();
  if (!isLoggedIn) return;
  leaveScreen();
  const place = location.hash.slice(1);
  current = fleetScreenOf(place) ?? (cluster.status && screenOf(place));
  if (!current) return;
  if (current.title) document.title = `${current.title} · fleet-cluster`;
  current.update?.(null);
  main.replaceChildren(current.screen);
  showAges(cluster.now);
  scrollTo(0, 0);
  keepPolling(current);
}

/** @type {() => void} */
function showConnection() {
  const { failure, heard, status } = cluster;
  const connection = document.querySelector("#connection");
  const age = Date.now() - heard;
  connection.classList.toggle("late", age > LATE_MS && !failure);
  const words = age > LATE_MS ? `no news for ${duration(age)}` : `live from ${nodeOf(status.leader)?.displayName}`;
  refill(connection, status && !failure && words);
}

/** @type {() => string} Names the part that does not answer. */
function silenceWords() {
  const { heard, isServerAway } = cluster;
  if (!isServerAway) return heard ? `No leader has answered since ${clock(heard)}.` : "No leader answers.";
  const server = IS_PUBLIC ? location.host : "The command fleet-cluster web";
  return heard ? `${server} has not answered since ${clock(heard)}.` : `${server} does not answer.`;
}

function show(changed) {
  const { failure } = cluster;
  outage.hidden = !failure;
  refill(outage, `${silenceWords()} ${failure}`);
  document.body.classList.toggle("stale", Boolean(failure));
  showConnection();
  document.title = `${failure ? "No answer" : current?.title ?? verdict()} · fleet-cluster`;
  showSilence();
  if (!current) return navigate();
  current.update?.(changed);
  showAges(cluster.now);
}

function showLogin(heading, ...content) {
  leaveScreen();
  isLoggedIn = false;
  cluster.status = null;
  document.title = "fleet-cluster";
  for (const part of [search, outage, fleets, leave]) part.hidden = true;
  document.body.classList.remove("stale");
  refill(document.querySelector("#connection"));
  main.replaceChildren(element("div.login", element("h1", heading), ...content));
}

async function askForLogin(why) {
  const way = IS_PUBLIC ? `fleet-cluster web link --url ${location.origin}` : "fleet-cluster web";
  const advice = IS_PUBLIC
    ? [element("p.lead", "If your link no longer works, ask its sender for a new link."), element("details", element("summary.dim", "For operators"), command(way))]
    : [element("p.lead", "This command makes a new link:"), command(way)];
  showLogin("Log in with a link", element("p.lead", why), advice);
  if (!await hasProvider()) return;
  showLogin("Welcome", element("p.lead", why), element("a.enter", { href: "oidc/start" }, "Log in"),
    element("p.lead", "If you were sent a new link, open that link instead."));
}

/**
 * Logs in with the link in the address, and returns the reason of a refusal.
 * A public link needs a click, because previews of chats open links, and other sites can, too.
 * @type {(kind: string, code: string) => Promise<string>}
 */
async function useLink(kind, code) {
  const isOfGrant = kind === "grant";
  const words = isOfGrant ? "This link is your key, so keep it to yourself." : "This link works once. The page only looks.";
  const name = code.match(/^FG1\.\w+\.([a-z0-9-]{1,40})\./)?.[1];
  let failure = null;
  do {
    if (IS_PUBLIC || isOfGrant || failure) {
      const button = element("button.enter", { type: "button" }, "Log in this browser");
      showLogin(name ? `Welcome, ${name}` : "fleet-cluster", element("p.lead", words), button, failure && element("p.bad", explain(failure)));
      await new Promise((resume) => button.addEventListener("click", resume));
    }
    failure = await logIn(code).catch((error) => error);
  } while (failure && failure.status !== 401);
  history.replaceState(null, "", `#${isOfGrant ? "" : sessionStorage.getItem("place") ?? ""}`);
  // An earlier session may belong to another grant, so a refused link must not lead there.
  // Owners do open their used invitation again, in the browser that it has logged in.
  if (failure && isOfGrant && !await isLoggedInAs(name)) session.abort(failure.message);
  return failure?.message ?? "";
}

/** @type {() => Promise<void>} Waits until the visitor's rights are known, or the session has ended. */
async function identify() {
  let isWaiting = true;
  const explainWait = async () => {
    const sentences = await read("silence").catch(() => []);
    const lines = [...sentences, "The service does not answer right now. This page keeps trying."];
    if (isWaiting) showLogin("The state is unknown", lines.map((line) => element("p", withCode(line))));
  };
  const timer = setTimeout(explainWait, POLL_MS);
  while (!isLoggedIn && !session.signal.aborted) {
    try {
      Object.assign(visitor, await read("visitor"));
      isLoggedIn = true;
    } catch {
      if (!session.signal.aborted) await pause(POLL_MS);
    }
  }
  isWaiting = false;
  clearTimeout(timer);
}

/** @type {() => Promise<void>} Shows the screens until the session ends. */
async function showScreens() {
  search.hidden = !visitor.seesCluster;
  fleets.hidden = !visitor.seesCluster;
  leave.hidden = !IS_PUBLIC;
  refill(leave, visitor.seesCluster ? "Log out" : `Log out ${visitor.name}`);
  // The screen reports a lost connection, and the next renewal is early enough.
  const renewal = setInterval(() => read("visitor").catch(() => {}), RENEW_MS);
  const ticker = setInterval(showConnection, 500);
  navigate();
  if (visitor.seesCluster) await explainSilences(follow(show));
  else await new Promise((resume) => session.signal.addEventListener("abort", resume));
  clearInterval(renewal);
  clearInterval(ticker);
}

function onKey(event) {
  if (search.hidden || event.target.closest(".field, dialog")) return;
  if (event.key === "Escape") {
    search.blur();
    location.hash = "";
  } else if (event.target === search && ["Enter", "ArrowDown"].includes(event.key)) {
    event.preventDefault();
    main.querySelector(".row")?.[event.key === "Enter" ? "click" : "focus"]();
    search.blur();
  } else if (event.key === "/" && event.target !== search) {
    event.preventDefault();
    search.select();
  }
}

async function onClick({ target }) {
  if (!target.matches(".command")) return;
  await navigator.clipboard.writeText(target.textContent);
  target.classList.add("copied");
  setTimeout(() => target.classList.remove("copied"), 1500);
}

addEventListener("hashchange", navigate);
addEventListener("keydown", onKey);
addEventListener("click", onClick);
search.addEventListener("input", () => location.replace(`#find/${encodeURIComponent(search.value)}`));
leave.addEventListener("click", () => logOut().catch(() => refill(leave, "Not logged out. Try again")));

const link = location.hash.match(LINK);
const refusal = link && await useLink(link[1], link[2]);
await identify();
const wasLoggedIn = isLoggedIn;
if (isLoggedIn) await showScreens();
// The next person at this browser must not find the chats.
sessionStorage.clear();
sessionStorage.setItem("place", location.hash.slice(1));
await askForLogin(!wasLoggedIn && refusal || session.signal.reason);
