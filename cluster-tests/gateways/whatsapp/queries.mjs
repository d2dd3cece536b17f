// Answers a bot's queries about keys, people and groups.
import { child, children, lidJid, node, numberOf, phoneJid } from "./library.mjs";

/** @typedef {import("./library.mjs").Stanza} Stanza */
/** @typedef {import("./account.mjs").Account} Account */

/** @type {(user: Stanza) => Stanza} */
function person(user) {
  const jid = user.attrs.jid ?? phoneJid(String(child(user, "contact").content).match(/\d+/)[0]);
  const devices = node("devices", {}, [node("device-list", {}, [node("device", { id: "0" })])]);
  const lid = node("lid", { val: lidJid(numberOf(jid)) });
  return node("user", { jid }, [devices, lid, node("contact", { type: "in" })]);
}

/** @type {(account: Account, id: string) => Stanza} */
function group(account, id) {
  const members = [account.number, ...(account.groups.get(id) ?? [])].map((number) =>
    node("participant", { jid: lidJid(number), phone_number: phoneJid(number) }));
  return node("group", { id, subject: "Customers", addressing_mode: "lid" }, members);
}

/** @type {Record<string, (account: Account, query: Stanza) => Stanza | undefined>} */
const ANSWERS = {
  count: (account) => node("count", { value: String(account.preKeys.length) }),
  digest: () => node("digest"),
  registration: (account, query) => void account.storeKeys(query),
  key: (account, query) => node("list", {}, child(query, "key").content.map(({ attrs }) =>
    node("user", { jid: attrs.jid }, account.phone(numberOf(attrs.jid)).bundle()))),
  usync(_, query) {
    const users = children(child(child(query, "usync"), "list"), "user");
    return node("usync", {}, [node("list", {}, users.map(person))]);
  },
  participating: (account) =>
    node("groups", {}, [...account.groups.keys()].map((id) => group(account, id))),
  query: (account, { attrs }) => (attrs.xmlns === "w:g2" ? group(account, attrs.to) : undefined),
  media_conn: (account) => node("media_conn", { auth: "made-up", ttl: "3600", auth_ttl: "3600", max_buckets: "1" }, [
    node("host", { hostname: account.media.publicName ?? account.media.address }),
  ]),
};

/** @type {(account: Account, query: Stanza) => Stanza[] | undefined} */
export function resultOf(account, query) {
  const result = ANSWERS[query.content?.[0]?.tag]?.(account, query);
  return result && [result];
}
