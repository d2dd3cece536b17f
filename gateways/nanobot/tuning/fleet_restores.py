"""Repeats the erasures, blocks and opt-outs that an older HOME lacks. The node names them."""

import hmac
import json
from pathlib import Path

import fleet_erasure
import fleet_people
from fleet_bot import BOT
from fleet_controls import controls, erase, has_groups, is_channel, look, sender_of
from fleet_inbox import inbox
from fleet_patch import find
from fleet_service import SMS
from fleet_sessions import STOPPED, Sessions, all_ids, guest_id, true_guest
from fleet_store import sync_folder


def stop_again(keys: list[str]) -> None:
    """Also works while the channel is off, because the owner may switch it on again."""
    if sms := inbox().manager.get_channel(SMS):
        stopped: list[str] = sms.stopped()
    else:
        stopped = json.loads(STOPPED.read_text()) if STOPPED.exists() else []
    stopped += set(keys).difference(stopped)
    inbox().store.write(STOPPED, stopped)


def protect_again(path: Path) -> None:
    """Does not wait, because the outbox would send meanwhile. A failure ends the gateway."""
    due = json.loads(path.read_text())
    controls().block_again({all_ids(it)[0] for it in due["blocks"]})
    if due["opt_outs"]:
        stop_again(due["opt_outs"])
    # The store keeps the order, so no crash removes this file and loses a block.
    inbox().store.remove(path)


def hash_of(key: bytes, guest: str) -> str:
    """Matches `hash_guest` in crates/kernel/control/src/auth/secrets.rs."""
    spelling = guest.lower().replace(":+", ":")
    return hmac.digest(key, spelling.encode(errors="replace"), "sha256")[:8].hex()


async def known_guests() -> set[str]:
    """A guest without a conversation may still have a reminder, an admission or a link."""
    pairing = find("nanobot.pairing.store")
    paired = [(it["channel"], it["sender_id"]) for it in pairing.list_pending()]
    paired += [(name, it) for name, persons in pairing._load()["approved"].items() for it in persons]
    groups: list[list[str]] = find("fleet_linked:groups") if BOT.link_guests else []
    return {
        *(it.guest for it in await look(Sessions.of_guest, "")),
        *(sender_of(it.message) for it in inbox().questions.values()),
        *map(true_guest, await fleet_erasure.sessions_with_jobs(inbox().agent)),
        *(guest_id(channel, it) for channel, it in paired if is_channel(channel)),
        *(guest_id(channel, it) for channel, known in fleet_people.people.items() for it in known),
        *(it for group in groups for it in group),
        *(await find("fleet_groups:known_guests")() if await has_groups() else ()),
    } - {""}


async def erase_again(path: Path) -> None:
    """A failure ends the gateway, because the bot would use the erased conversations."""
    # Overdue jobs wait for this lock.
    async with controls().lock:
        due = json.loads(path.read_text())
        hashes = set(due["guests"])
        for guest in await known_guests():
            ids = all_ids(guest)
            if any(hash_of(bytes(due["key"]), it) in hashes for it in ids):
                await erase({"guest": ids[0]})
        # A crash may have come after the last trace of a guest, and before this step.
        await fleet_erasure.scrub(inbox().agent)
        await inbox().store.written()
        path.unlink()
        # A file that a power cut brought back would cost a guest the next conversation.
        sync_folder(path.parent)
