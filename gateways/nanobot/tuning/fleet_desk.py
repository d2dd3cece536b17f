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
    SPEAKER,
    WAITS,
    Json,
    asides_path,
    contact_path,
    read_asides,
    read_contact,
    read_waits,
    web_chat_path,
)
from fleet_store import spawn

DESK: Json = RULES["desk"]
# On these channels, a person's id and this ending name the chat with that person.
CHAT_ENDINGS: dict[str, str] = {
    "telegram": "",
    "whatsapp": "@s.whatsapp.net",
    "whatsapp_cloud": "",
    "sms": "",
}


@functools.cache
def waits() -> dict[str, Json]:
    return read_waits()


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def send(channel: str, chat: str, text: str, metadata: Json) -> None:
    message = find("nanobot.bus.events:OutboundMessage")(channel, chat, text, metadata=metadata)
    inbox().outbox.add_answer(message, [])


def send_to_owner(text: str) -> None:
    for channel, ending in CHAT_ENDINGS.items():
        for owner in BOT.me.get(channel, []):
            send(channel, person_of(channel, owner) + ending, text, {})


async def announce() -> None:
    await ask_node("fleet/news")


def save_waits() -> None:
    inbox().store.write(WAITS, waits())
    spawn(announce())


def begin_wait(key: str, guest: str, reason: str = "", answered_at: float = 0) -> None:
    """`answered_at` is the time of the owner's last answer. She may still have the chat open."""
    known_ms = waits().get(key, {}).get("since_ms", 0)
    # A guest who asks again and again must not flood the owner.
    if now_ms() < known_ms + DESK["renewed_after_s"] * 1000:
        return
    is_answering = abs(time.time() - answered_at) < DESK["answering_s"]
    delay_ms = DESK["answering_s"] * 1000 if is_answering else 0
    asked = [it.message.metadata for it in inbox().questions.values() if it.session == key]
    asked = [it for it in asked if SPEAKER not in it or it[SPEAKER]["guest"] == guest]
    name = str(asked[-1].get("first_name") or "") if asked else ""
    waits().pop(key, None)
    waits()[key] = {
        "since_ms": now_ms(),
        "reason": reason[: DESK["reason_characters_max"]],
        # Stays until the outbox has the call.
        "call": {"guest": guest, "name": name, "delay_ms": delay_ms},
    }
    if len(waits()) > DESK["waits_max"]:
        del waits()[next(iter(waits()))]
    save_waits()
    make_due_calls(key)


async def call_owner(key: str, wait: Json, call: Json) -> None:
    guest = call["guest"]
    name = read_contact(key).get("name") or call["name"]
    about = await ask_node("fleet/guest", conversation=key, guest=guest, name=name)
    # Without the node's answer, the call stays due, and the next probe repeats it.
    if not about or waits().get(key) is not wait or not wait.pop("call", None):
        return
    words = DESK["to_owner"].format(guest=about["label"])
    # Only a cluster with a domain has a link to the page.
    send_to_owner(f"{words}\n{about['link'] or key}")
    # The leader tells only of a wait that is later than all before.
    wait["since_ms"] = max(now_ms(), *(it["since_ms"] + 1 for it in waits().values()))
    save_waits()


def make_due_calls(*keys: str) -> None:
    for key in keys:
        wait = waits()[key]
        # A clock that has gone back must not delay a call for long.
        if (call := wait.get("call")) and abs(now_ms() - wait["since_ms"]) >= call["delay_ms"]:
            spawn(call_owner(key, wait, call))


def end_waits(*keys: str) -> None:
    if [waits().pop(key) for key in keys if key in waits()]:
        save_waits()


def forget_caller(key: str, guests: set[str]) -> None:
    """A group goes on waiting, because another member may have called, too."""
    if wait := waits().get(key):
        wait["reason"] = ""
        if wait.get("call", {}).get("guest") in guests:
            wait["call"] |= {"guest": key, "name": ""}
        save_waits()


def report(channel: str) -> Json:
    """The node's probes are also the timer of delayed calls, which so outlast a restart."""
    own = {key: it for key, it in waits().items() if key.startswith(f"{channel}:")}
    make_due_calls(*own)
    called = [it["since_ms"] for it in own.values() if "call" not in it]
    return {"waiting_guests": len(own), "wait_ms": max(called, default=0)}


def member_of(message: Any) -> Json:
    """Each aside of a group names its member, so that an erasure finds the aside."""
    if not (speaker := message.metadata.get(SPEAKER)):
        return {}
    quotes: Json = {"quotes": speaker["quotes"]} if "quotes" in speaker else {}
    return {"guest": speaker["guest"], "guest_name": speaker["name"]} | quotes


async def add_asides(key: str, *new: Json) -> None:
    asides = [*read_asides(key), *({"at_ms": now_ms(), "tool_calls": []} | it for it in new)]
    # The first aside may be the notice, which a guest must get only once.
    inbox().store.write(asides_path(key), asides[:1] + asides[1:][-DESK["asides_max"] :])
    await inbox().store.written()


async def give_notice(message: Any) -> None:
    asides: list[Json] = read_asides(message.session_key) if BOT.notice else []
    told = [it.get("guest") for it in asides if it.get("kind") == "notice"]
    if BOT.notice and member_of(message).get("guest") not in told:
        send(message.channel, message.chat_id, BOT.notice, dict(message.metadata))
        notice: Json = {"author": "bot", "kind": "notice", "text": BOT.notice}
        await add_asides(message.session_key, notice | member_of(message))


async def forget(keys: set[str]) -> None:
    end_waits(*keys)
    for key in keys:
        inbox().store.remove(asides_path(key))
        inbox().store.remove(web_chat_path(key))
        inbox().store.remove(contact_path(key))
    await inbox().store.written()
