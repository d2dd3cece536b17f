// Lists the open and the decided requests, and shows one of them with the buttons that decide.
//
// The list has no such buttons, because a new row could move another request under the finger.

import { labelOf } from "./conversations.js";
import { askFirst, button, count, element, moment, refill, section } from "./dom.js";
import { outcomeLine, report } from "./forms.js";
import { idOf } from "./health.js";
import { square } from "./parts.js";
import { headline, linkButton, pathTo } from "./screen.js";
import { call, change, may, pause } from "./server.js";

/** @import { Child } from "./dom.js" */

const LISTED_MAX = 50;
const DECIDED_MAX = 5;
// A row has the values that begin within this many characters of the arguments.
const SUMMARY_MAX = 100;
// Longest wait for the name of a guest, before the screen shows only the id.
const NAMING_MS = 1000;
// Deeper values stay at this indent, so that they keep room on a phone.
const DEPTH_MAX = 6;
// Characters that show nothing, look like a space, steer the direction, or pile up over other lines.
const HIDDEN = /((?:(?![ \n])[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]|(?<=\p{M}{3})\p{M})+)/u;
// A string, an empty object or array, a sign of JSON's grammar, or a run of anything else.
const TOKEN = /"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|[^"{}[\],:]+|"/gs;

/** @type {Record<string, [string, string]>} Heading and sentence for each end without success. */
const ENDS = {
  REASON_DECLINED: ["Declined", "Nothing was done."],
  REASON_GUEST_GONE: ["Withdrawn", "The guest was blocked or erased."],
  REASON_DEADLINE_PASSED: ["Expired", "The time for this request is over."],
  REASON_TOOL_FAILED: ["Approved, but it failed", "The tool has reported an error."],
  REASON_RECOVERED: [
    "The outcome is unknown",
    "The cluster was recovered, and may have done this. Look in the shop's own records before you do it by hand.",
  ],
  REASON_OUTCOME_UNKNOWN: [
    "Approved, but the outcome is unknown",
    "The shop may have done this. Look in the shop's own records before you do it by hand.",
  ],
};

/** @type {(text: string) => Child} Writes each hidden character as JSON would, and marks it. */
function revealed(text) {
  /** @type {(unit: string) => string} */
  const code = (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return text.split(HIDDEN)
    .map((part, index) => (index % 2 ? element("mark", part.split("").map(code).join("")) : part));
}

/**
 * Gives each value of a JSON text a line. `JSON.parse` would round the long numbers.
 * @type {(json: string) => Child}
 */
function laidOut(json) {
  let depth = 0;
  /** @type {(step: number) => string} */
  const newLine = (step) => `\n${"  ".repeat(Math.max(0, Math.min(DEPTH_MAX, depth += step)))}`;
  return (json.match(TOKEN) ?? []).map((token) => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    if (token === ":") return ": ";
    // A word in Arabic or Hebrew would otherwise swap places with the number beside it.
    return element("bdi", { dir: "ltr" }, revealed(token));
  });
}

/** @type {(json: string) => string} Returns the beginning of a JSON text, and cuts no number. */
function summaryOf(json) {
  let line = "";
  for (const token of json.replace(/^\{|\}$/g, "").match(TOKEN) ?? []) {
    if (line.length > SUMMARY_MAX) return `${line}…`;
    line += token.length > SUMMARY_MAX ? "…" : token.replace(/^[,:]$/, "$& ");
  }
  return line;
}

/** @type {(task: Api.Task) => boolean} */
const isHeld = (task) => task.state === "STATE_WAITING" && task.reason === "REASON_NEEDS_APPROVAL";

/** @type {(task: Api.Task) => boolean} */
const isUntold = (task) => Boolean(task.tool) && task.told === "TOLD_FAILED";

/** @type {(reason: string) => string | undefined} Returns the heading for an end of a request. */
export const endWords = (reason) => ENDS[reason]?.[0];

/** @type {(task: Api.Task) => [look: string, heading: string, sentence: string]} */
function standingOf(task) {
  if (isHeld(task)) return ["unwell", "Needs approval", `Expires ${moment(task.deadlineTime)}.`];
  if (task.state === "STATE_SUCCEEDED") return ["ready", task.approver ? "Approved and done" : "Done", ""];
  if (!task.endTime) return ["starting", task.approver ? "Approved" : "Open", "It is not done yet."];
  const isCancelled = task.state === "STATE_CANCELLED";
  const [heading, sentence] = ENDS[task.reason] ?? [isCancelled ? "Cancelled" : "Failed", ""];
  return [isCancelled ? "stopped" : "parked", heading, sentence];
}

/** @type {(task: Api.Task) => Promise<string>} Returns the name that the guest has chosen, if any. */
async function nameOfGuest({ agent, toolCall }) {
  if (!toolCall?.guest || !may("ListConversations")) return "";
  const request = { name: agent, guest: toolCall.guest, pageSize: 10 };
  const { conversations } = await call("ConversationService/ListConversations", request);
  // The name of a group is its title.
  return conversations.find((it) => !it.isGroup)?.guestName.trim() ?? "";
}

/** @type {(task: Api.Task, guestName?: string) => HTMLElement} */
function requestRow(task, guestName) {
  const { name, title, agent, createTime, toolCall, equalTask } = task;
  const [look, heading] = standingOf(task);
  // Guests choose their names, so the id stays beside the name.
  const guest = toolCall?.guest ? [guestName, labelOf(toolCall.guest)].filter(Boolean) : [];
  return element("a.entry", { href: `#${name}` },
    square(isUntold(task) ? "unwell" : look),
    element("div", element("b", element("bdi", revealed(title || "A task")), !isHeld(task) && `: ${heading}`),
      toolCall && element("p", { dir: "ltr" }, element("bdo", { dir: "ltr" }, revealed(summaryOf(toolCall.arguments)))),
      element("p.dim", guest.map((it = "") => [element("bdi", revealed(it)), " · "]), `${idOf(agent)} · ${moment(createTime)}`),
      isHeld(task) && equalTask && element("p.bad", "The same request was approved before."),
      isUntold(task) && element("p.bad", "Please tell the guest yourself.")));
}

/**
 * Returns the cards with the open and the decided requests of a fleet or an agent, for a visitor who may decide.
 * @param {string} resource
 */
export function approvalList(resource) {
  const [, fleet, , recipient] = resource.split("/");
  const [openRows, decidedRows] = [element("div"), element("div")];
  /** @type {Record<"open" | "decided", Api.ListTasksResponse | undefined>} */
  const lists = { open: undefined, decided: undefined };
  /** @type {string[]} The tokens of the pages of decided requests up to the shown one. */
  const tokens = [];
  /** @type {(change: () => unknown) => () => Promise<void>} */
  const turning = (change) => async () => {
    change();
    // The next poll of the screen shows a failure.
    await update().catch(() => {});
  };
  const newer = button("Newer", turning(() => tokens.pop()));
  const older = button("Older", turning(() => tokens.push(lists.decided?.nextPageToken ?? "")));
  const pages = element("div.actions", newer, older);
  const open = element("section", { hidden: "" }, element("h2", "Waiting for your approval"), openRows);
  const decided = element("section", { hidden: "" }, element("h2", "Decided requests"), decidedRows, pages);
  /** @type {Map<string, string>} */
  const names = new Map();
  /** @type {(task: Api.Task) => string} */
  const keyOf = ({ agent, toolCall }) => `${agent} ${toolCall?.guest}`;
  /** @type {(task: Api.Task) => HTMLElement} */
  const row = (task) => requestRow(task, names.get(keyOf(task)));
  const show = () => {
    refill(openRows, lists.open?.tasks.map(row),
      lists.open?.nextPageToken && element("p.dim", "Older requests follow once you have decided these."));
    refill(decidedRows, lists.decided?.tasks.map(row));
    open.hidden = !lists.open?.tasks.length;
    decided.hidden = !lists.decided?.tasks.length && tokens.length === 0;
    newer.hidden = tokens.length === 0;
    older.hidden = !lists.decided?.nextPageToken;
    pages.hidden = newer.hidden && older.hidden;
  };
  // A node runs only few readers of conversations at once, so the names come one by one.
  const findNames = async () => {
    for (const task of Object.values(lists).flatMap((it) => it?.tasks ?? [])) {
      if (names.has(keyOf(task)) || !open.isConnected) continue;
      names.set(keyOf(task), await nameOfGuest(task));
      show();
    }
  };
  /** @type {Promise<unknown> | undefined} */
  let naming;
  const update = async () => {
    if (!may("ApproveTask")) return;
    const request = { parent: `fleets/${fleet}`, recipient };
    const pageToken = tokens.at(-1);
    const [held, ended] = await Promise.all([
      call("TaskService/ListTasks", { ...request, needsApproval: true, pageSize: LISTED_MAX }),
      call("TaskService/ListTasks", { ...request, decided: true, pageSize: DECIDED_MAX, pageToken }),
    ]);
    // A slow poll must not undo the turn of a page.
    if (pageToken !== tokens.at(-1)) return;
    Object.assign(lists, { open: held, decided: ended });
    show();
    // The requests must not wait for the node of the bot, which may be lost. The next poll asks again.
    naming ??= findNames().catch(() => {}).then(() => (naming = undefined));
  };
  return { card: open, decided, update };
}

/** @type {(task: Api.Task) => Child} Says whether the guest knows the outcome. */
function tellingOf(task) {
  if (isUntold(task)) return element("p.bad", "The guest may not have heard the outcome. Please tell the guest yourself.");
  if (task.told === "TOLD_SENT") return element("p.dim", "The bot has sent the guest the outcome.");
  return task.told === "TOLD_WAITING" && element("p.dim", "The bot has not sent the guest the outcome yet.");
}

/** @type {(task: Api.Task, guestName: string) => Child} Returns all that an approval would allow. */
function requestCards(task, guestName) {
  const { agent, tool, toolCall, text, inputFileCount, result, equalTask } = task;
  /** @type {(...content: Child[]) => HTMLElement} */
  const exact = (...content) => element("pre.exact", { dir: "ltr" }, content);
  const chat = toolCall?.guest && may("ListConversations")
    && linkButton(`${agent}/chats/${encodeURIComponent(toolCall.conversation)}`, "Read the chat");
  const guest = toolCall?.guest
    ? [guestName && element("p", element("bdi", revealed(guestName))), element("p", element("bdi", revealed(labelOf(toolCall.guest)))), tellingOf(task)]
    : element("p.dim", "No guest of a chat service has asked for this.");
  const content = toolCall ? laidOut(toolCall.arguments) : text && revealed(text);
  return [
    toolCall && section("Guest", guest, element("div.actions", chat)),
    section(tool ? `${idOf(agent)} ${isHeld(task) ? "asks" : "has asked"} to call ${tool}` : `${task.submitter} has a task for ${idOf(agent)}`,
      content ? exact(content) : element("p.dim", task.textsHidden ? "Your link does not show this text." : "The text is no longer stored."),
      inputFileCount > 0 && element("p.dim", `The task has ${count(inputFileCount, "file")}, which this page cannot show.`),
      task.approver && element("p.dim", `Approved by ${task.approver}, ${moment(task.approveTime)}.`)),
    equalTask && section("Approved before",
      element("p.bad", "This guest has made the same request before, and it was approved."),
      element("div.actions", linkButton(equalTask, "Show the earlier request"))),
    // The error of an ordinary task may name a node, which an owner must not learn.
    result && (tool || task.state === "STATE_SUCCEEDED") && section(task.state === "STATE_SUCCEEDED" ? "Result" : "Last error", exact(revealed(result))),
    !toolCall && task.told === "TOLD_FAILED" && element("p.bad", "The result has not reached its place. Please pass it on yourself."),
  ];
}

/** @type {(name: string) => import("./screen.js").View} `name` is the resource name of a task. */
export function approvalScreen(name) {
  const { head, say, sayFailure } = headline(pathTo(name.split("/tasks/")[0]));
  const cards = element("div.stack");
  const outcome = outcomeLine();
  /** @type {(method: "TaskService/ApproveTask" | "TaskService/DeclineTask") => Promise<void>} */
  const decide = async (method) => {
    await report(outcome, async () => void await change(method, { name }));
    await poll().catch(fail);
  };
  const approve = button("Approve", async () => {
    const effect = "The request is carried out as shown. You cannot take this back.";
    if (await askFirst("Approve this request?", effect, "Approve now")) await decide("TaskService/ApproveTask");
  }, true);
  const decline = button("Decline", async () => {
    const effect = "Nothing is done. You cannot take this back.";
    if (await askFirst("Decline this request?", effect, "Decline now")) await decide("TaskService/DeclineTask");
  });
  // The buttons stand below the arguments, so that nobody reaches them without passing the last line.
  const buttons = element("div.actions", approve, decline);
  const body = element("div.stack", { hidden: "" }, cards, buttons, outcome);
  let guestName = "";
  /** @type {Promise<unknown> | undefined} */
  let naming;
  const poll = async () => {
    const { task } = await call("TaskService/GetTask", { name });
    if (!task) return;
    // The request must not wait for the node of the bot, which may be lost.
    naming ??= nameOfGuest(task).then((found) => (guestName = found), () => (naming = undefined));
    await Promise.race([naming, pause(NAMING_MS)]);
    say(...standingOf(task));
    refill(cards, requestCards(task, guestName));
    approve.hidden = !task.toolCall && !task.text;
    buttons.hidden = !isHeld(task) || !may("ApproveTask");
    body.hidden = false;
  };
  /** @type {(error: unknown) => void} */
  const fail = (error) => {
    sayFailure(error);
    body.hidden = true;
  };
  return { screen: element("div.fleet", head, body), title: "Request", poll, fail };
}
