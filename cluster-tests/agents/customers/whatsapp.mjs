// The customers on WhatsApp. Customer 2 sends photos, and customer 3 writes in a group.
import { startWhatsApp } from "../../gateways/whatsapp-service.mjs";
import { acknowledge, OWN_ADDRESS, report, settings } from "./wire.mjs";

const PORT = 8090;
const BOT_PHONE = "15550199";
const FIRST_PHONE = 15550100;
const PHOTOGRAPHER = 2;
const GROUP_MEMBER = 3;

/** @type {Awaited<ReturnType<typeof startWhatsApp>>} */
let service;
/** @type {ReturnType<typeof service.link>["account"]} */
let account;
/** @type {string} */
let group;

/** @type {(customer: number) => string} */
const phoneOf = (customer) => String(FIRST_PHONE + customer);

/** @type {(channel: string, linked: typeof account) => void} */
function follow(channel, linked) {
  account = linked;
  group = account.addGroup([phoneOf(GROUP_MEMBER)]);
  account.on("online", () => report("online", { channel }));
  account.on("receipt", ({ number, began }) => acknowledge(number, began));
  account.on("text", ({ phone, text }) => report("text", { channel, customer: phone - FIRST_PHONE, text }));
}

/** @type {import("./wire.mjs").Service} */
export const whatsapp = {
  async open(channel) {
    service = await startWhatsApp(process.env.FLEET_OPENCLAW, OWN_ADDRESS, PORT);
    const linked = service.link(BOT_PHONE);
    follow(channel, linked.account);
    service.routes["/scan"] = async (code) => follow(channel, await service.scan(BOT_PHONE, code));
    const keys = service.authorityKeys();
    report("opened", { channel, secret: linked.credentials, environment: service.environment(), keys });
  },
  send({ customer, number, text }) {
    // A bot for guests takes part in no group.
    const isInGroup = customer === GROUP_MEMBER && !settings.hasGuests;
    const form = { hasPhoto: customer === PHOTOGRAPHER, group: isInGroup ? group : undefined };
    account.write({ phone: phoneOf(customer), text, number, began: performance.now(), ...form });
  },
  setTrouble: (_channel, trouble) => service.setTrouble(trouble === "away" ? "absent" : trouble),
};
