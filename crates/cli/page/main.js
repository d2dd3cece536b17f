// Logs the browser in, chooses the screen by the address, and shows whether the picture is live.

import { agentScreen } from "./agent.js";
import { cluster, follow, logIn, nodeOf } from "./cluster.js";
import { clock, command, element, refill, showAges } from "./dom.js";
import { nodeScreen } from "./node.js";
import { nowScreen, problemsScreen, searchScreen, verdict } from "./now.js";
import { explainSilences, showSilence } from "./silence.js";

// Pause between two readings of what the stream lacks, such as a log.
const POLL_MS = 3000;
const IS_PUBLIC = location.protocol === "https:";

const main = document.querySelector("main");
const search = document.querySelector("#search");
const outage = document.querySelector("#outage");
let current = null;

function screenOf(place) {
  if (/^agents\/[a-z0-9-]+\/[a-z0-9-]+$/.test(place)) return agentScreen(place.slice("agents/".length));
  if (/^nodes\/\d+$/.test(place)) return nodeScreen(place);
  if (place === "problems") return problemsScreen();
  const query = place.startsWith("find/") ? new URLSearchParams(`q=${place.slice("find/".length)}`).get("q") : "";
  if (document.activeElement !== search) search.value = query;
  return query ? searchScreen(query) : nowScreen();
}

async function keepPolling(view) {
  while (view === current && view.poll) {
    // The stream reports a lost connection, and the next reading repairs the rest.
    if (!document.hidden) await view.poll().catch(() => {});
    showAges(cluster.now);
    await new Promise((resume) => setTimeout(resume, POLL_MS));
  }
}

function navigate() {
  if (location.hash.startsWith("#login/")) return location.reload();
  if (!cluster.status) return;
  current = screenOf(location.hash.slice(1));
  current.update(null);
  main.replaceChildren(current.screen);
  showAges(cluster.now);
  scrollTo(0, 0);
  keepPolling(current);
}

function show(changed) {
  const { failure, heard, status } = cluster;
  const silence = heard ? `No leader has answered since ${clock(heard)}.` : "No leader answers.";
  outage.hidden = !failure;
  refill(outage, `${silence} ${failure}`);
  document.body.classList.toggle("stale", Boolean(failure));
  refill(document.querySelector("#connection"), !failure && `live from ${nodeOf(status.leader)?.displayName}`);
  document.title = `${failure ? "No answer" : verdict()} · fleet-cluster`;
  showSilence();
  if (!current) return navigate();
  current.update(changed);
  showAges(cluster.now);
}

function showLogin(heading, ...content) {
  current = null;
  cluster.status = null;
  search.hidden = true;
  outage.hidden = true;
  document.body.classList.remove("stale");
  refill(document.querySelector("#connection"));
  main.replaceChildren(element("div.login", element("h1", heading), ...content));
}

function askForLink(why) {
  const way = IS_PUBLIC ? `fleet-cluster web link --url ${location.origin}` : "fleet-cluster web";
  showLogin("Log in with a link", element("p.lead", `${why} This command makes a new link:`), command(way));
}

// Spends the code in the address. A public link needs a click, because previews of chats open links.
async function spendCode(code) {
  if (IS_PUBLIC) {
    const button = element("button.enter", { type: "button" }, "Log in this browser");
    showLogin("fleet-cluster", element("p.lead", "This link works once. The page only looks."), button);
    await new Promise((resume) => button.addEventListener("click", resume));
  }
  history.replaceState(null, "", `#${sessionStorage.getItem("place") ?? ""}`);
  await logIn(code);
}

function onKey(event) {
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

let why = "This browser is not logged in.";
if (location.hash.startsWith("#login/")) {
  await spendCode(location.hash.slice("#login/".length)).catch((error) => (why = error.message));
}
search.hidden = false;
await explainSilences(follow(show));
sessionStorage.setItem("place", location.hash.slice(1));
askForLink(why);
