// The screen on which an owner manages the files that a bot searches, and runs the bot's tests.
import { askFirst, button, count, element, moment, refill, section, size } from "./dom.js";
import { form, labelled, outcomeLine, report } from "./forms.js";
import { headline, offers, pathTo } from "./screen.js";
import { call, explain, read } from "./server.js";

// A phone must send each part within the server's 10 s.
const PART_BYTES = 256 << 10;
const POLL_MS = 30000;

/** @type {(name: string, file: File, showProgress: (share: number) => void) => Promise<void>} */
async function upload(name, file, showProgress) {
  const request = { name, file: file.name, sizeBytes: String(file.size), requestId: crypto.randomUUID() };
  for (let offset = 0; offset === 0 || offset < file.size; offset += PART_BYTES) {
    showProgress(offset / (file.size || 1));
    const bytes = new Uint8Array(await file.slice(offset, offset + PART_BYTES).arrayBuffer());
    const data = btoa(Array.from(bytes, (it) => String.fromCharCode(it)).join(""));
    await call("BotService/PutKnowledge", { ...request, offset: String(offset), data });
  }
}

/** @type {(name: string, refresh: () => Promise<void>) => HTMLElement} */
function uploadCard(name, refresh) {
  const chooser = element("input.field", { type: "file", multiple: "" });
  const outcome = outcomeLine();
  chooser.addEventListener("change", async () => {
    chooser.disabled = true;
    outcome.replaceChildren();
    for (const file of [...chooser.files ?? []]) {
      const line = outcome.appendChild(element("p"));
      await upload(name, file, (share) => refill(line, `Adding ${file.name}: ${Math.round(share * 100)} %`)).then(
        () => refill(line, `The bot knows ${file.name} now.`),
        (error) => line.replaceWith(element("p.bad", explain(error).replace(/^\w+: /, ""))),
      );
    }
    chooser.value = "";
    chooser.disabled = false;
    await refresh();
  });
  const hint = "PDF, Word, Excel, CSV or text, up to 20 MB. A file replaces the one with its name. " +
    "Every guest can learn all that it says.";
  return element("section", labelled("Add files", chooser, hint), outcome);
}

/** @type {(name: string) => HTMLElement} */
function searchCard(name) {
  const words = element("input.field", { type: "search", required: "", maxlength: 200 });
  return element("section", form(labelled("See what the bot finds", words), "Search", async () => {
    const { passages } = await call("BotService/SearchKnowledge", { name, query: words.value });
    if (passages.length === 0) return "No file has any of these words.";
    return passages.map((it) => element("div", element("p.hint", `${it.file} ${it.place}`), element("p", it.text)));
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
  const row = ({ file, sizeBytes, updateTime, warning }) => element("li.entry",
    element("div", element("b", element("bdi", file)), element("p.dim", `${size(Number(sizeBytes))} · ${moment(updateTime)}`),
      warning && element("p.bad", warning)),
    button("Remove", () => report(outcome, async () => {
      if (!await askFirst(`Remove ${file}?`, "The bot will no longer find its text.", "Remove now")) return;
      await call("BotService/DeleteKnowledge", { name, file }).then(poll);
    })));
  const poll = async () => {
    const [{ files }, { agent }] = await Promise.all([call("BotService/ListKnowledge", { name }), read("member", name)]);
    say("", "Knowledge", `The bot searches ${count(files.length, "file")}.`);
    refill(rows, files.map(row));
    list.hidden = search.hidden = files.length === 0;
    tests.hidden = !offers(agent, "tests");
    body.hidden = false;
  };
  const list = element("section", rows, outcome);
  const search = searchCard(name);
  const tests = testsCard(name);
  const body = element("div.stack", { hidden: "" }, uploadCard(name, () => poll().catch(sayFailure)), list, search, tests);
  return { screen: element("div.fleet", head, body), title: "Knowledge", poll, fail: sayFailure, pollMs: POLL_MS };
}
