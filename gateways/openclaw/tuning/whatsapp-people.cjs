// @ts-check
// Keeps a guest of WhatsApp in one conversation, whether a message shows the number or hides it.
"use strict";
const { BOT } = require("./bot.cjs");
const { comparable } = require("./guest-ids.cjs");
const { isAdmitted } = require("./reception.cjs");
const { SessionStore } = require("./session-store.cjs");
const { blocks } = require("./silence.cjs");
const { idsOf, madeUpNumber, mappedByLibrary, people } = require("./whatsapp-numbers.cjs");

/** @typedef {import("./whatsapp-numbers.cjs").Person} Person */

const PEOPLE_MAX = 10_000;

/** @type {() => Set<string>} Returns the guests who have a conversation. */
const talking = () =>
  new Set(SessionStore.read((store) => store.sessions()).map((it) => comparable(it.guest)));

/** @type {(person: Person) => string[]} */
const bothIds = ({ id, number }) => [id, number].filter(Boolean).map((it) => `whatsapp:${it}`);

/** @type {(number?: string) => boolean} */
const isOwner = (number) => Boolean(BOT.me.whatsapp?.includes(number));

/** @type {(person: Person) => boolean} Blocks and rights must hold without a conversation, too. */
const isKept = (person) =>
  isOwner(person.number) || bothIds(person).some((it) => blocks().all.has(it));

/** @type {(hidden: string, shown?: string) => void} Notes the ids of a message's sender. */
function meet(hidden, shown) {
  const known = people().all.get(hidden);
  const number = shown ?? known?.number ?? mappedByLibrary(hidden)[0];
  // A new number must not end the block of the former one.
  const isBlocked = known?.number && blocks().all.has(`whatsapp:${known.number}`);
  if ((known && known.number === number) || isBlocked || people().lackingFile()) return;
  const talksHidden = (guests = talking()) =>
    guests.has(`whatsapp:${hidden}`) && !guests.has(`whatsapp:${number}`);
  const beganHidden = known?.beganHidden ?? (!number || talksHidden());
  people().put({ id: hidden, atMs: Date.now(), number, beganHidden });
  if (people().all.size <= PEOPLE_MAX) return;
  people().delete(people().all.values().find((it) => !isKept(it)).id);
}

/**
 * Returns the number that names a person's conversation. OpenClaw also checks rights by this name,
 * so a number with rights comes first.
 * @type {(jid: string, resolved: string | null) => Promise<string | null>}
 */
async function nameOf(jid, resolved) {
  const hidden = madeUpNumber(jid);
  const ids = hidden || !resolved ? [hidden] : idsOf(`whatsapp:${resolved}`);
  const known = ids.map((it) => people().all.get(it?.replace("whatsapp:", ""))).find(Boolean);
  const number = resolved ?? known?.number;
  if (!known || !number || isOwner(number)) return number ?? hidden;
  const [first, second] = known.beganHidden ? [known.id, number] : [number, known.id];
  const hasRights = async (it) => isOwner(it) ||
    (BOT.audience !== "everyone" && await isAdmitted("whatsapp", it).catch(() => false));
  return (await hasRights(second)) && !(await hasRights(first)) ? second : first;
}

/** @type {(ids: string[]) => void} Forgets the ids of an erased guest. */
function forget(ids) {
  people().erase((it) => ids.includes(`whatsapp:${it.id}`) && !isKept(it));
}

/** @type {(limitMs: number) => void} Forgets the earlier people who have no conversation. */
function forgetOlder(limitMs) {
  if (people().all.size === 0) return;
  const guests = talking();
  people().erase((it) =>
    it.atMs < limitMs && !isKept(it) && !bothIds(it).some((id) => guests.has(id)));
}

module.exports = { forget, forgetOlder, meet, nameOf };
