"""Knows which ids belong to one guest of WhatsApp, on the Cloud API and on a linked device.

Meta names a guest by a user id, and also by a number unless the guest hides it. Both can change.
The bot keeps one of the ids as the guest's name, which names the conversation, too.
"""

import json
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from fleet_service import CLOUD

# By channel.
FILES: dict[str, Path] = {
    CLOUD: Path.home() / ".nanobot/inbox/people.json",
    "whatsapp": Path.home() / ".nanobot/inbox/linked-people.json",
}
FORMER_MAX: int = 8


class Person(NamedTuple):
    number: str = ""
    user_id: str = ""
    # Earlier names, under which the guest may have a conversation.
    former: tuple[str, ...] = ()


# By channel and name.
people: dict[str, dict[str, Person]] = {it: {} for it in FILES}


def load(channel: str, text: str) -> None:
    for name, (number, user_id, former) in json.loads(text).items():
        people[channel][name] = Person(number, user_id, tuple(former))


def name_of(channel: str, person: str) -> str:
    """Returns the name of the guest who has an id."""
    known = people[channel]
    if person in known:
        return person
    has_it = (name for name, it in known.items() if person in (it.number, it.user_id, *it.former))
    return next(has_it, person)


def ids_of(channel: str, person: str) -> list[str]:
    """Returns all ids of a guest, the name first. A number may still name its earlier holder."""
    if not (known := people.get(channel)):
        return [person]
    name = name_of(channel, person)
    number, user_id, former = known.get(name, Person())
    return [name, *(it for it in (number, user_id, *former) if it and it not in known)]


def address_of(chat: str) -> str:
    person = people[CLOUD].get(name_of(CLOUD, chat), Person())
    return person.number or person.user_id or chat


def holders(channel: str, number: str, user_id: str) -> list[str]:
    """Returns the names of those who have one of these ids today."""
    ids = {number, user_id} - {""}
    return [name for name, it in people[channel].items() if it.number in ids or it.user_id in ids]


def join(
    channel: str, names: list[str], number: str, user_id: str, rank: Callable[[str], int]
) -> str:
    """Makes one guest of some names and the present ids. The name of the highest rank wins."""
    known = people[channel]
    earlier = [known.pop(it) for it in names if it in known]
    taken = {*known, *(it for each in known.values() for it in each.former)}
    free = [it for it in (number, user_id) if it and it not in taken]
    name = max([*names, *free], key=rank, default=f"{number}.{len(known)}")
    former = dict.fromkeys([*(it for each in earlier for it in each.former), *names])
    known[name] = Person(
        number or next((it.number for it in earlier if it.number), ""),
        user_id or next((it.user_id for it in earlier if it.user_id), ""),
        tuple(it for it in former if it != name)[-FORMER_MAX:],
    )
    return name
