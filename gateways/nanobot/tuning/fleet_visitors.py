"""What a visitor of the web chat sees beside the messages, and the address that she may leave."""

import fleet_desk
from fleet_controls import controls, sessions_of
from fleet_inbox import inbox
from fleet_service import WEB
from fleet_sessions import Json, contact_path, read_contact

# Each change is a write and a line of the conversation, which no limit of messages counts.
CONTACT_CHANGES_MAX: int = 10


def activities() -> set[tuple[str, str]]:
    """Returns each visitor for whom something goes on, with the kind of that activity."""
    keys = {
        "turn": [it.session for it in inbox().questions.values()],
        "answer": [f"{channel}:{chat}" for channel, chat in inbox().outbox.chats],
        "wait": list(fleet_desk.waits()),
        "takeover": list(controls().taken_over),
    }
    pairs = ((key, kind) for kind, found in keys.items() for key in found)
    return {(key.partition(":")[2], kind) for key, kind in pairs if key.startswith(f"{WEB}:")}


def state_of(visitor: str, chat: list[Json], active: set[tuple[str, str]]) -> Json:
    key = f"{WEB}:{visitor}"
    is_open = [it["own"] for it in chat if not it.get("is_notice")][-1:] == [True]
    is_taken_over = (visitor, "takeover") in active
    is_working = (visitor, "turn") in active or (is_open and (visitor, "answer") in active)
    contact = read_contact(key)
    return {
        "is_writing": is_working and not is_taken_over,
        "is_taken_over": is_taken_over,
        "waits": (visitor, "wait") in active or (is_taken_over and is_open),
        "name": contact.get("name", ""),
        "address": contact.get("address", ""),
    }


async def keep_contact(visitor: str, contact: Json) -> bool:
    """Stores a name and an address for the owner. The model gets neither."""
    key = f"{WEB}:{visitor}"
    async with controls().lock:
        known = read_contact(key)
        changes = known.pop("changes", 0)
        if known != contact:
            # No erasure would find a contact without a session.
            has_session = key in await sessions_of(key)
            if not has_session or key in controls().blocked or changes >= CONTACT_CHANGES_MAX:
                return False
            inbox().store.write(contact_path(key), contact | {"changes": changes + 1})
            words = ", ".join(filter(None, (contact["name"], contact["address"])))
            await fleet_desk.add_asides(key, {"author": "guest", "text": f"[Contact: {words}]"})
    await inbox().store.copied()
    return True
