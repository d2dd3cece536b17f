"""Knows which ids belong to one guest of WhatsApp's Cloud API.

Meta names a guest by a user id, and also by a number unless the guest hides it. Both change with a
new phone number. The bot keeps one of the ids as the guest's name, which names the chat, too.
"""

import json
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from fleet_service import CLOUD

PEOPLE: Path = Path.home() / ".nanobot/inbox/people.json"
FORMER_MAX: int = 8


class Person(NamedTuple):
    number: str = ""
    user_id: str = ""
    # Earlier names, under which the guest may have a conversation.
    former: tuple[str, ...] = ()


# By name.
known: dict[str, Person] = {}


def load(text: str) -> None:
    for name, (number, user_id, former) in json.loads(text).items():
        known[name] = Person(number, user_id, tuple(former))


def name_of(person: str) -> str:
    """Returns the name of the guest who has an id."""
    if person in known:
        return person
    has_it = (name for name, it in known.items() if person in (it.number, it.user_id, *it.former))
    return next(has_it, person)


def ids_of(channel: str, person: str) -> list[str]:
    """Returns all ids of a guest, the name first. A number may still name its earlier holder."""
    if channel != CLOUD:
        return [person]
    name = name_of(person)
    number, user_id, former = known.get(name, Person())
    return [name, *(it for it in (number, user_id, *former) if it and it not in known)]


def address_of(chat: str) -> str:
    person = known.get(name_of(chat), Person())
    return person.number or person.user_id or chat


def holders(number: str, user_id: str) -> list[str]:
    """Returns the names of those who have one of these ids today."""
    ids = {number, user_id} - {""}
    return [name for name, it in known.items() if it.number in ids or it.user_id in ids]


def join(names: list[str], number: str, user_id: str, rank: Callable[[str], int]) -> str:
    """Makes one guest of some names and the present ids. The name of the highest rank wins."""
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
