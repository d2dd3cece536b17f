"""Keeps `fleet_people` up to date in the gateway."""

import fleet_people
from fleet_bot import BOT
from fleet_controls import controls, look
from fleet_inbox import inbox
from fleet_patch import find
from fleet_people import PEOPLE, holders, known
from fleet_service import CLOUD
from fleet_sessions import Sessions, guest_id

PEOPLE_MAX: int = 10_000


def is_kept(name: str) -> bool:
    """A block and the owner's rights must hold for each id, also without a conversation."""
    return guest_id(CLOUD, name) in controls().blocked or not BOT.is_guest(CLOUD, name)


async def join(names: list[str], number: str, user_id: str) -> str:
    """Prefers a name that has rights, a block or a conversation, because all of them go by name."""
    ids = [*names, *filter(None, (number, user_id))]
    talking = {it for it in ids if await look(Sessions.has, f"{CLOUD}:{it}")}
    is_approved = find("nanobot.pairing:is_approved")

    def rank(name: str) -> int:
        return 4 * is_kept(name) + 2 * bool(is_approved(CLOUD, name)) + (name in talking)

    name = fleet_people.join(names, number, user_id, rank)
    if len(known) > PEOPLE_MAX:
        del known[next(it for it in known if not is_kept(it))]
    inbox().store.write(PEOPLE, known)
    return name


async def meet(number: str, user_id: str) -> str:
    """Returns the name of the guest whom a webhook names by these ids."""
    names = holders(number, user_id)
    if len(names) == 1 and {number, user_id} <= {"", *known[names[0]][:2]}:
        return names[0]
    # An erasure must not see a guest under two names.
    async with controls().lock:
        return await join(holders(number, user_id), number, user_id)


async def follow_change(name: str, number: str, user_id: str) -> None:
    """The first message with the new ids may have overtaken the notice of their change."""
    async with controls().lock:
        # The earlier ids may go to another person.
        known[name] = known.get(name, fleet_people.Person())._replace(user_id="", number="")
        await join(list(dict.fromkeys([name, *holders(number, user_id)])), number, user_id)


def forget(names: list[str]) -> None:
    if [known.pop(it) for it in names if it in known and not is_kept(it)]:
        inbox().store.write(PEOPLE, known)
