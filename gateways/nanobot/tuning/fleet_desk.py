"""Keeps what an owner needs beside the sessions: who waits for a person, and the asides.

An aside is a text of a chat that the model does not get, such as the notice.
"""

import functools
import time
from typing import Any

from fleet_bot import BOT, person_of
from fleet_inbox import inbox
from fleet_node import ask_node
from fleet_patch import find
from fleet_rules import RULES
from fleet_sessions import (
    WAITS,
    Json,
    asides_path,
    read_asides,
    read_waits,
    web_chat_path,
)
from fleet_store import spawn

DESK: Json = RULES["desk"]
CALLS_PERSON: bool = "call_person" in BOT.tools
# On these channels, a person's id and this ending name the chat with that person.
CHAT_ENDINGS: dict[str, str] = {"telegram": "", "whatsapp": "@s.whatsapp.net", "whatsapp_cloud": ""}


@functools.cache
def waits() -> dict[str, Json]:
    return read_waits()


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def send(channel: str, chat: str, text: str, metadata: Json) -> None:
    message = find("nanobot.bus.events:OutboundMessage")(channel, chat, text, metadata=metadata)
    inbox().outbox.add_answer(message, [])


async def announce() -> None:
    await ask_node("fleet/news")


def save_waits() -> None:
    inbox().store.write(WAITS, waits())
    spawn(announce())


def begin_wait(key: str, guest: str, reason: str = "") -> None:
    """A guest who asks again and again must not flood the owner."""
    known_ms = waits().get(key, {}).get("since_ms", 0)
    if not CALLS_PERSON or now_ms() < known_ms + DESK["renewed_after_s"] * 1000:
        return
    text = DESK["to_owner"].format(guest=guest)
    for channel, ending in CHAT_ENDINGS.items():
        for owner in BOT.me.get(channel, []):
            send(channel, person_of(channel, owner) + ending, text, {})
    # The leader tells only of a wait that is later than all before.
    since_ms = max([now_ms(), *(it["since_ms"] + 1 for it in waits().values())])
    waits().pop(key, None)
    waits()[key] = {"since_ms": since_ms, "reason": reason[: DESK["reason_characters_max"]]}
    if len(waits()) > DESK["waits_max"]:
        del waits()[next(iter(waits()))]
    save_waits()


def end_waits(*keys: str) -> None:
    if [waits().pop(key) for key in keys if key in waits()]:
        save_waits()


def report(channel: str) -> Json:
    times = [it["since_ms"] for key, it in waits().items() if key.startswith(f"{channel}:")]
    return {"waiting_guests": len(times), "wait_ms": max(times, default=0)}


async def add_asides(key: str, *new: Json) -> None:
    asides = [*read_asides(key), *({"at_ms": now_ms(), "tool_calls": []} | it for it in new)]
    # The first aside may be the notice, which a guest must get only once.
    inbox().store.write(asides_path(key), asides[:1] + asides[1:][-DESK["asides_max"] :])
    await inbox().store.written()


async def give_notice(message: Any) -> None:
    key = message.session_key
    if BOT.notice and all(it.get("kind") != "notice" for it in read_asides(key)):
        send(message.channel, message.chat_id, BOT.notice, dict(message.metadata))
        await add_asides(key, {"author": "bot", "kind": "notice", "text": BOT.notice})


async def forget(keys: set[str]) -> None:
    end_waits(*keys)
    if not CALLS_PERSON:
        inbox().store.remove(WAITS)
    for key in keys:
        inbox().store.remove(asides_path(key))
        inbox().store.remove(web_chat_path(key))
    await inbox().store.written()
