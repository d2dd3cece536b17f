"""Lets the node list and admit waiting persons through the WebSocket.

nanobot offers its pairing requests only to its own page, which has another login.
"""

from contextlib import suppress
from typing import Any

from fleet_patch import Function, find, replaces

STORE: str = "nanobot.pairing.store"
CHANNEL: str = "nanobot.channels.websocket.runtime:WebSocketChannel"
# An owner does not look within nanobot's 10 minutes.
WAIT_S: int = 7 * 24 * 3600
WAITING_MAX: int = 100
NAME_CHARACTERS_MAX: int = 64


def add_waiting(channel: str, person: str, name: str) -> None:
    """Adds a stranger to the list, in place of the earliest one if the list is full."""
    store = find(STORE)
    with suppress(OSError):
        code = store.generate_code(channel, person, WAIT_S)
        with store._LOCK:
            content = store._load()
            waiting = content["pending"]
            if "name" not in waiting[code]:
                waiting[code]["name"] = name[:NAME_CHARACTERS_MAX]
                store._save(content | {"pending": dict(list(waiting.items())[-WAITING_MAX:])})


async def serve(original: Function, channel: Any, caller: Any, client: str, request: Any) -> None:
    if request["type"] == "list_persons":
        await channel._send_event(caller, "persons", waiting=find(STORE).list_pending())
    elif request["type"] != "admit_person":
        await original(channel, caller, client, request)
    elif admitted := find(STORE).approve_code(str(request.get("id"))):
        await channel._send_event(caller, "admitted", sender=admitted[1])
    else:
        await channel._send_event(caller, "error", detail="this person is no longer waiting")


def apply() -> None:
    for name in ("generate_code", "list_pending", "approve_code", "_LOCK", "_load", "_save"):
        find(f"{STORE}:{name}")
    find(f"{CHANNEL}._send_event")
    replaces(CHANNEL, "_dispatch_envelope")(serve)
