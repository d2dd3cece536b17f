// Some guests of a bad day send a photo, and some book a table through a tool. On a worse day, some ask for a refund.
import { createServer } from "node:http";

import { Shop } from "../../../gateways/contract/shop.mjs";
import { OWN_ADDRESS, report, settings } from "./wire.mjs";

const SHOP_PORT = 8085;
/** One of this many messages has each kind of errand. No usual number of bots is a multiple. */
const PERIOD = 13;
/** Most calls of the model for one booking. */
const CALLS_MAX = 3;
/** The words with which a node or a restarted gateway leaves a call to the model. */
const UNSETTLED = /outcome is unknown|was not called|interrupted/i;
/** The event that begins each kind of errand. */
const WISHES = { book: "bookings wanted", photo: "photos sent", refund: "refunds wanted" };

/** @type {(event: string, number: number | string) => void} */
const tally = (event, number) => report("tally", { event, number: Number(number) });

/** @type {(message: import("./wire.mjs").Message, takesPhotos: boolean) => string} Returns the text with its errand. */
export function withErrand({ number, text, blocks }, takesPhotos) {
  if (!settings.hasErrands || blocks || !/^Q\d+ C\d+$/.test(text)) return text;
  const errand = ["book", takesPhotos && "photo", settings.hasRefunds && "refund"][number % PERIOD];
  if (!errand) return text;
  tally(WISHES[errand], number);
  return `${text} ${errand}`;
}

/** @type {(messages: any[], errand: string) => string[]} Returns the numbers of the messages with an errand. */
function wishesIn(messages, errand) {
  const text = JSON.stringify(messages.filter((it) => it.role === "user"));
  return [...new Set(text.match(new RegExp(`(?<=Q)\\d+(?= C\\d+ ${errand})`, "g")))];
}

/** @type {(messages: any[], seats: number) => boolean} Calls again only if each result so far invites that. */
function needsCall(messages, seats) {
  const calls = messages.flatMap((it) => it.tool_calls ?? []).filter((it) => JSON.parse(it.function.arguments).seats === seats);
  const results = messages.filter((it) => calls.some(({ id }) => id === it.tool_call_id));
  return calls.length < CALLS_MAX && results.every((it) => UNSETTLED.test(JSON.stringify(it.content)));
}

/** @type {(request: {messages: any[], tools?: any[]}) => object[]} Looks at the new photos, and returns the calls that book or refund. */
export function runErrands({ messages, tools = [] }) {
  const turn = messages.slice(messages.findLastIndex((it) => it.role === "assistant" && !it.tool_calls) + 1);
  const hasImage = JSON.stringify(turn.filter((it) => it.role === "user")).includes("data:image/");
  if (hasImage) wishesIn(turn, "photo").forEach((number) => tally("photos seen", number));
  if (wishesIn(turn, "link").length > 0 && !turn.some((it) => it.role === "tool")) return [{ name: "link_chat", arguments: {} }];
  return ["book", "refund"].flatMap((errand) => {
    const name = tools.map((it) => it.function?.name).find((it) => it?.endsWith(errand));
    // The number of the seats tells the shop which message has asked.
    const open = wishesIn(turn, errand).map(Number).filter((seats) => needsCall(messages, seats));
    return name ? open.map((seats) => ({ name, arguments: { seats } })) : [];
  });
}

/** @type {(messages: any[]) => string[]} Returns a word like `O17` for each outcome of a refund that this turn must tell. */
export function tellOutcomes(messages) {
  const notesIn = (some) => JSON.stringify(some.filter((it) => it.role === "user")).split("your call of the tool").length - 1;
  const turn = messages.slice(messages.findLastIndex((it) => it.role === "assistant" && !it.tool_calls) + 1);
  if (notesIn(turn) === 0) return [];
  // The notes of a conversation stand for its wishes in their order.
  return wishesIn(messages, "refund").slice(0, notesIn(messages)).map((number) => `O${number}`);
}

/** @returns {void} */
export function openShop() {
  const shop = new Shop();
  shop.onCall = ({ name, key, person, arguments: { seats } }) => {
    if (seats === undefined) return;
    tally(name === "refund" ? "refunds made" : "bookings made", seats);
    if (person) report("booked", { person });
    const isDouble = shop.calls.some((it) => it.arguments.seats === seats && it.key !== key);
    if (isDouble) report("breach", { breach: `message ${seats} has called ${name} twice` });
  };
  createServer((request, response) => shop.serve(request, response)).listen(SHOP_PORT, OWN_ADDRESS);
}
