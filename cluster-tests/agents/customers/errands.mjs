// Some guests of a bad day send a photo, and some book a table through a tool.
import { createServer } from "node:http";

import { Shop } from "../../../gateways/contract/shop.mjs";
import { OWN_ADDRESS, report, settings } from "./wire.mjs";

const SHOP_PORT = 8085;
/** One of this many messages has a photo, and one a booking. No usual number of bots is a multiple. */
const PERIOD = 13;

/** @type {(event: string, number: number | string) => void} */
const tally = (event, number) => report("tally", { event, number: Number(number) });

/** @type {(message: import("./wire.mjs").Message, takesPhotos: boolean) => string} Returns the text with its errand. */
export function withErrand({ number, text, blocks }, takesPhotos) {
  if (!settings.hasErrands || blocks || !/^Q\d+ C\d+$/.test(text)) return text;
  const errand = ["book", takesPhotos && "photo"][number % PERIOD];
  if (!errand) return text;
  tally(errand === "book" ? "bookings wanted" : "photos sent", number);
  return `${text} ${errand}`;
}

/** @type {(request: {messages: any[], tools?: any[]}) => object[]} Looks at the new photos, and returns the calls that book. */
export function runErrands({ messages, tools = [] }) {
  const turn = messages.slice(messages.findLastIndex((it) => it.role === "assistant") + 1);
  const text = JSON.stringify(turn.filter((it) => it.role === "user"));
  const wishes = (errand) => [...new Set(text.match(new RegExp(`(?<=Q)\\d+(?= C\\d+ ${errand})`, "g")))];
  if (text.includes("data:image/")) wishes("photo").forEach((number) => tally("photos seen", number));
  const name = tools.map((it) => it.function?.name).find((it) => it?.endsWith("book"));
  if (!name || turn.some((it) => it.role === "tool")) return [];
  // The number of the seats tells the shop which message has asked.
  return wishes("book").map((number) => ({ name, arguments: { seats: Number(number) } }));
}

/** @returns {void} */
export function openShop() {
  const shop = new Shop();
  shop.onCall = ({ key, arguments: { seats } }) => {
    if (seats === undefined) return;
    tally("bookings made", seats);
    const isDouble = shop.calls.some((it) => it.arguments.seats === seats && it.key !== key);
    if (isDouble) report("breach", { breach: `message ${seats} has booked twice` });
  };
  createServer((request, response) => shop.serve(request, response)).listen(SHOP_PORT, OWN_ADDRESS);
}
