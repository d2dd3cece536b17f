"""Keeps `fleet_people` up to date in the gateway."""

import sqlite3
from contextlib import closing, suppress

import fleet_people
from fleet_bot import BOT, comparable
from fleet_controls import controls, look
from fleet_inbox import inbox
from fleet_patch import find
from fleet_people import FILES, Person, holders, ids_of, name_of, people
from fleet_service import CLOUD
from fleet_sessions import DATA, Sessions, all_ids, guest_id, split_guest, stores

PEOPLE_MAX: int = 10_000


def is_among(channel: str, name: str, stated: list[str]) -> bool:
    return comparable(channel, name) in {comparable(channel, it) for it in stated}


def is_kept(channel: str, name: str) -> bool:
    """A block and the owner's rights must hold for each id, also without a conversation."""
    is_owner = is_among(channel, name, BOT.me.get(channel, []))
    return is_owner or controls().is_blocked(guest_id(channel, name))


def standing(channel: str, name: str) -> int:
    """Ranks an id by what the owner has decided about it, because all of that goes by name."""
    running = inbox().manager.get_channel(channel)
    is_invited = is_among(channel, name, running.config.allow_from if running else [])
    is_admitted = is_invited or bool(find("nanobot.pairing:is_approved")(channel, name))
    is_blocked = guest_id(channel, name) in controls().blocked
    return 4 * is_blocked + 2 * is_among(channel, name, BOT.me.get(channel, [])) + is_admitted


def join(channel: str, names: list[str], number: str, user_id: str, talking: set[str]) -> str:
    """Among ids of equal standing, prefers one in `talking`, the guests with a conversation."""

    def rank(name: str) -> int:
        guest = guest_id(channel, name)
        is_taken_over = guest in controls().taken_over.values()
        return 4 * standing(channel, name) + 2 * is_taken_over + (guest in talking)

    name = fleet_people.join(channel, names, number, user_id, rank)
    if len(known := people[channel]) > PEOPLE_MAX:
        del known[next(it for it in known if not is_kept(channel, it))]
    return name


def save(channel: str) -> None:
    inbox().store.write(FILES[channel], people[channel])


async def meet(channel: str, number: str, user_id: str) -> str:
    """Returns the name of the guest whom a message names by these ids."""
    names = holders(channel, number, user_id)
    if len(names) == 1 and {number, user_id} <= {"", *(present := people[channel][names[0]][:2])}:
        # The owner may have admitted the guest under the other id since the last message.
        ids = [it for it in ids_of(channel, names[0]) if it in (names[0], *present)]
        if max(ids, key=lambda it: standing(channel, it)) == names[0]:
            return names[0]
        number, user_id = present
    # An erasure must not see a guest under two names.
    async with controls().lock:
        talking = await look(Sessions.guests_on, channel)
        name = join(channel, holders(channel, number, user_id), number, user_id, talking)
        save(channel)
        return name


async def follow_change(name: str, number: str, user_id: str) -> None:
    """The first message with the new ids may have overtaken the notice of their change."""
    async with controls().lock:
        talking = await look(Sessions.guests_on, CLOUD)
        # The earlier ids may go to another person.
        people[CLOUD][name] = people[CLOUD].get(name, Person())._replace(user_id="", number="")
        names = list(dict.fromkeys([name, *holders(CLOUD, number, user_id)]))
        join(CLOUD, names, number, user_id, talking)
        save(CLOUD)


def read_library() -> list[tuple[str, str]]:
    """Returns each number and hidden id that the library of a linked WhatsApp has paired.

    Must run before the channel starts, because two copies of SQLite in one process break each
    other's locks.
    """
    if channel := inbox().manager.get_channel("whatsapp"):
        uri = f"{channel.connect_database_path().absolute().as_uri()}?mode=rw"
        # The file is missing before the first link, and the channel reports a damaged one.
        with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as db:
            return db.execute("SELECT pn, lid FROM whatsmeow_lid_map").fetchall()
    return []


def join_stored(pairs: list[tuple[str, str]]) -> None:
    """Joins the conversations and blocks of a linked WhatsApp that are stored under either id.

    Does not wait, because the outbox would send meanwhile.
    """
    if not pairs and not (DATA / "whatsapp-auth").exists():
        return
    with closing(Sessions(next(iter(stores()), None))) as sessions:
        stored = sorted(sessions.on("whatsapp"), key=lambda it: -it.updated_ms)
    talking = {it.guest for it in stored}
    wanted = {split_guest(it)[1] for it in talking | controls().blocked if it[:9] == "whatsapp:"}
    # A new link empties the library's list, but a conversation shows both ids, too.
    hidden = (it for it in stored if it.chat.endswith("@lid"))
    shown = [(split_guest(it.guest)[1], it.chat.removesuffix("@lid")) for it in hidden]
    paired = {it for each in people["whatsapp"].values() if all(each[:2]) for it in each[:2]}
    count = len(paired)
    for pair in (*pairs, *shown):
        if pair[0] != pair[1] and paired.isdisjoint(pair) and not wanted.isdisjoint(pair):
            join("whatsapp", holders("whatsapp", *pair), *pair, talking)
            paired.update(pair)
    if len(paired) > count:
        save("whatsapp")


async def forget(guests: set[str]) -> None:
    """Keeps the ids of a guest who has another conversation."""
    for channel, known in people.items():
        persons = (person for own, person in map(split_guest, guests) if own == channel)
        if names := {name_of(channel, it) for it in persons} & known.keys():
            talking = await look(Sessions.guests_on, channel)
            gone = (it for it in names if talking.isdisjoint(all_ids(guest_id(channel, it))))
            if [known.pop(it) for it in gone if not is_kept(channel, it)]:
                save(channel)
