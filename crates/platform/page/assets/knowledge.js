// The screen on which an owner manages the files that a bot searches, and runs the bot's tests.
import { askFirst, button, count, element, moment, openDialog, refill, section, size } from "./dom.js";
import { choice, form, labelled, outcomeLine, report } from "./forms.js";
import { headline, offers, pathTo } from "./screen.js";
import { Refusal, call, explain, read } from "./server.js";

// A phone must send each part within the server's 10 s.
const PART_BYTES = 256 << 10;
const POLL_MS = 30000;

/** @type {(passage: Api.KnowledgePassage) => HTMLElement} */
function passage({ file, place, text }) {
  return element("div", element("p.hint", element("bdi", file), " ", element("bdi", place)),
    element("p.passage", { dir: "auto" }, text));
}

/** @type {(name: string, file: File, showProgress: (share: number) => void) => Promise<Api.PutKnowledgeResponse>} */
async function upload(name, file, showProgress) {
  const request = { name, file: file.name, sizeBytes: String(file.size), requestId: crypto.randomUUID() };
  for (let offset = 0; ; offset += PART_BYTES) {
    showProgress(offset / (file.size || 1));
    const bytes = new Uint8Array(await file.slice(offset, offset + PART_BYTES).arrayBuffer());
    const data = btoa(Array.from(bytes, (it) => String.fromCharCode(it)).join(""));
    const stored = await call("BotService/PutKnowledge", { ...request, offset: String(offset), data });
    if (offset + PART_BYTES >= file.size) return stored;
  }
}

/** @type {(stored: Api.KnowledgeFile) => HTMLElement} */
function preview(stored) {
  const { file, warning, passageCount, firstPassages } = stored;
  return element("div.stack", { "data-version": versionOf(stored) },
    element("b", `The bot knows ${file} now.`), warning && element("p.bad", warning),
    element("p.dim", `Check how the bot reads it. These are ${firstPassages.length} of ${count(passageCount, "passage")}:`),
    firstPassages.map(passage));
}

/** @type {(file: string) => string} Is equal for "Prices.xlsx", "prices (1).xlsx" and "prices copy.csv". */
const stemOf = (file) => file.toLowerCase().replace(/( ?\(\d+\)|[ _-]+copy( \d+)?)*\.\w+$/, "");

/**
 * Asks which stored file each new file replaces, because a new price list can have any name.
 * @type {(chosen: string[], stored: string[]) => Promise<Map<string, string> | undefined>}
 */
async function askForReplaced(chosen, stored) {
  const others = stored.filter((it) => !chosen.includes(it));
  const added = others.length > 0 ? chosen.filter((it) => !stored.includes(it)) : [];
  const answers = new Map(added.map((file) => {
    const answer = choice([["", "Add it beside the other files"], ...others.map((it) =>
      /** @type {[string, string]} */ ([it, `Replace ${it}`]))]);
    answer.value = others.find((it) => stemOf(it) === stemOf(file)) ?? "";
    return [file, answer];
  }));
  if (answers.size > 0) {
    const content = element("div.stack",
      element("p", "The bot searches all its files. With two price lists, it also finds the old prices."),
      [...answers].map(([file, answer]) => labelled(file, answer)));
    const dialog = openDialog("Does this replace a file?", content,
      button("Cancel", () => dialog.close()), button("Continue", () => dialog.close("yes"), true));
    await new Promise((resume) => dialog.addEventListener("close", resume));
    if (dialog.returnValue !== "yes") return undefined;
  }
  return new Map([...answers].map(([file, answer]) => [file, answer.value]));
}

/** @type {(stored: Api.KnowledgeFile) => string} */
const versionOf = ({ file, updateTime }) => `${updateTime} ${file}`;

/** @type {(name: string, outcome: HTMLElement) => Promise<void>} Gets the vectors that the files lack. */
function embed(name, outcome) {
  return report(outcome, async () => {
    refill(outcome, element("p", "Preparing the search for other words…"));
    for (let before = Infinity; ;) {
      const { passageCount, unembeddedCount: rest } = await call("BotService/EmbedKnowledge", { name });
      if (rest === 0) return element("p", "The bot also finds other words now.");
      // A model that gives other vectors each time would cost money without end.
      if (rest >= before) throw new Refusal(409, "The files or the model keep changing. Try again.");
      before = rest;
      refill(outcome, element("p", `Preparing the search for other words: ${passageCount - rest} of ${passageCount}`));
    }
  });
}

/** @type {(name: string, refresh: () => Promise<void>) => {card: HTMLElement, update: (listed: Api.ListKnowledgeResponse) => void}} */
function uploadCard(name, refresh) {
  const chooser = element("input.field", { type: "file", multiple: "" });
  const outcome = outcomeLine();
  const progress = outcomeLine();
  const rest = element("div.stack", { hidden: "" });
  /** @type {(work: () => Promise<void>) => Promise<void>} */
  const whileLocked = async (work) => {
    chooser.disabled = rest.hidden = true;
    await work();
    chooser.value = "";
    chooser.disabled = false;
    await refresh();
  };
  chooser.addEventListener("change", () => whileLocked(async () => {
    outcome.replaceChildren();
    progress.replaceChildren();
    let unembedded = 0;
    const chosen = [...chooser.files ?? []];
    const replaced = await call("BotService/ListKnowledge", { name }).then(
      ({ files }) => askForReplaced(chosen.map((it) => it.name), files.map((it) => it.file)),
      (error) => refill(outcome, element("p.bad", `Nothing was added. ${explain(error)}`)));
    if (!replaced) return;
    /** @type {Set<string>} */
    const outdated = new Set();
    for (const file of chosen) {
      const line = outcome.appendChild(element("p"));
      await upload(name, file, (share) => refill(line, `Adding ${file.name}: ${Math.round(share * 100)} %`)).then(
        (stored) => {
          unembedded = stored.unembeddedCount;
          outdated.add(replaced.get(file.name) ?? "");
          if (stored.file) line.replaceWith(preview(stored.file));
        },
        (error) => line.replaceWith(element("p.bad", explain(error).replace(/^\w+: /, ""))),
      );
    }
    // A file goes only once its successor is stored.
    for (const file of [...outdated].filter(Boolean)) {
      await call("BotService/DeleteKnowledge", { name, file }).catch((error) =>
        outcome.append(element("p.bad", `The bot may still have ${file}. Remove it below. ${explain(error)}`)));
    }
    if (unembedded > 0) await refresh().then(() => embed(name, progress));
  }));
  /** @type {(listed: Api.ListKnowledgeResponse) => void} */
  const update = ({ files, unembeddedCount: passages }) => {
    const present = files.map(versionOf);
    const stale = [...outcome.querySelectorAll("[data-version]")]
      .filter((it) => !chooser.disabled && !present.includes(it.getAttribute("data-version") ?? ""));
    for (const it of stale) it.remove();
    if (stale.length > 0) refill(progress);
    rest.hidden = passages === 0 || chooser.disabled;
    refill(rest, element("p.bad", `The bot finds ${count(passages, "passage")} only by the exact words.`),
      button("Continue", () => whileLocked(() => embed(name, progress))));
  };
  const hint = "PDF, Word, Excel, CSV or text, up to 20 MB. A file replaces the one with its name. " +
    "Every guest can learn all that it says.";
  return { card: element("section", labelled("Add files", chooser, hint), outcome, progress, rest), update };
}

/** @type {(name: string) => HTMLElement} */
function searchCard(name) {
  const words = element("input.field", { type: "search", required: "", maxlength: 200, dir: "auto" });
  const field = labelled("Try a question", words, "You see what the bot finds in the files for it.");
  return element("section", form(field, "Search", async () => {
    const { passages, otherPassages, matchCount, warning } = await call("BotService/SearchKnowledge", { name, query: words.value });
    const counted = matchCount > passages.length ? `The bot gets ${passages.length} of ${matchCount} matches.` : "";
    return [
      warning && element("p.bad", `The bot searches only by words: ${warning}.`),
      passages.length === 0 && element("p", "No file has any of these words."),
      otherPassages.length === 0 && counted && element("p", counted),
      passages.map(passage),
      otherPassages.length > 0 && element("details",
        element("summary", "The files are short, so the bot also gets all the rest."), otherPassages.map(passage)),
    ];
  }));
}

/** @type {(name: string) => HTMLElement} */
function testsCard(name) {
  return section("Tests", form(element("p.dim", "The bot answers the operator's questions."), "Run the tests", async () => {
    const { results } = await call("BotService/TestBot", { name });
    return results.map(({ message, reply, failure }) => element("div", element("b", message), element("p.dim", reply),
      failure ? element("p.bad", `Failed: ${failure}.`) : element("p", "Passed.")));
  }));
}

/** @type {(name: string) => import("./screen.js").View} */
export function knowledgeScreen(name) {
  const { head, say, sayFailure } = headline(pathTo(name));
  const rows = element("ul");
  const outcome = outcomeLine();
  /** @type {(stored: Api.KnowledgeFile) => HTMLElement} */
  const row = ({ file, sizeBytes, updateTime, warning, outdated }) => element("li.entry",
    element("div", element("b", element("bdi", file)), element("p.dim", `${size(Number(sizeBytes))} · ${moment(updateTime)}`),
      outdated && element("p.bad", "Add this file again. An earlier release may have misread it, so the bot does not use it."),
      warning && element("p.bad", warning)),
    button("Remove", () => report(outcome, async () => {
      if (!await askFirst(`Remove ${file}?`, "The bot will no longer find its text.", "Remove now")) return;
      await call("BotService/DeleteKnowledge", { name, file }).then(poll);
    })));
  let polls = 0;
  let shownFiles = "";
  const poll = async () => {
    const number = ++polls;
    const [listed, { agent }] =
      await Promise.all([call("BotService/ListKnowledge", { name }), read("member", name)]);
    if (number !== polls) return;
    const { files } = listed;
    // A search and a test say nothing about other files than theirs.
    const version = files.map(versionOf).join("\n");
    if (version !== shownFiles) for (const it of [search, tests]) it.querySelector(".outcome")?.replaceChildren();
    shownFiles = version;
    say("", "Knowledge", `The bot searches ${count(files.length, "file")}.`);
    refill(rows, files.map(row));
    update(listed);
    list.hidden = search.hidden = files.length === 0;
    tests.hidden = !offers(agent, "tests");
    body.hidden = false;
  };
  const list = element("section", rows, outcome);
  const search = searchCard(name);
  const tests = testsCard(name);
  const { card, update } = uploadCard(name, () => poll().catch(sayFailure));
  const body = element("div.stack", { hidden: "" }, card, list, search, tests);
  return { screen: element("div.fleet", head, body), title: "Knowledge", poll, fail: sayFailure, pollMs: POLL_MS };
}
