"""Decides which Matrix messages are new, and keeps the position from which the bot reads.

The library saves its position before it handles the messages, and a sync has only the last few
messages of a room. So the reader fetches the gap, and saves its own position after the messages.
"""

import json
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from fleet_bot import BOT
from fleet_outbox import AGE_MAX_S
from fleet_patch import find
from fleet_questions import Inbox
from fleet_service import Contact, contacts, is_final_status
from fleet_store import fingerprint, read_patiently, spawn, warn

PAGE_EVENTS: int = 100
PAGES_MAX: int = 20
UNREADABLE_MAX: int = 100
KEY_WAIT_S: float = 3600
JOIN_PAUSE_S: float = 20
GROUPS: list[str] = BOT.groups.get("matrix", [])


def is_message(event: Any) -> bool:
    return getattr(event, "source", {}).get("type") in ("m.room.message", "m.room.encrypted")


def id_of(event: Any) -> str:
    return str(event.source.get("event_id"))


class Reader:
    def __init__(self, channel: Any, inbox: Inbox) -> None:
        self.channel: Any = channel
        self.client: Any = channel.client
        self.inbox: Inbox = inbox
        self.path: Path = inbox.store.folder / "matrix" / f"{fingerprint(self.client.user_id)}.json"
        self.token: str = self.client.loaded_sync_token or ""
        # A new bot does not answer the history of its account.
        self.first_start_ms: int = int(time.time() * 1000)
        # By room: the time of an invitation that the bot has not followed yet.
        self.invitations: dict[str, float] = {}
        self.unreadable: dict[str, dict[str, Any]] = {}
        self.next_join_at: float = 0
        # The server does not repeat an invitation that came before the owner named the group.
        self.untried_groups: set[str] = set(GROUPS)
        with inbox.store.dropping_if_damaged(self.path):
            saved = json.loads(read_patiently(self.path))
            self.token = saved["token"]
            self.first_start_ms = saved["first_start_ms"]
            self.invitations = saved["invitations"]
            self.unreadable = saved["unreadable"]
        self.client.loaded_sync_token = self.token
        self.save()

    def save(self) -> None:
        names = ("token", "first_start_ms", "invitations", "unreadable")
        self.inbox.store.write(self.path, {name: getattr(self, name) for name in names})

    async def read(self, response: Any, handle: Callable[[], Awaitable[None]]) -> None:
        """Lets the library handle a sync, and returns when the next sync may acknowledge it."""
        newest: dict[str, str] = {}
        for room, news in response.rooms.join.items():
            await self.keep_new_messages(room, news)
            if messages := list(filter(is_message, news.timeline.events)):
                newest[room] = id_of(messages[-1])
        await handle()
        # The library overlooks that customers have used up all one-time keys.
        if self.client.olm and response.device_key_count.signed_curve25519 == 0:
            self.client.olm.uploaded_key_count = 0
        await self.retry_unreadable()
        await self.follow_invitations(response.rooms)
        is_first = not self.token
        self.token = response.next_batch
        if is_first or newest or response.to_device_events or response.rooms.invite:
            self.save()
            await self.inbox.store.copied()
        for room, event in newest.items():
            spawn(self.mark_read(room, event))

    async def mark_read(self, room: str, event: str) -> None:
        """Sets the private read marker, so that a restored HOME does not answer again."""
        # A stop closes the session, which raises a RuntimeError.
        with suppress(find("aiohttp:ClientError"), RuntimeError):
            await self.client.room_read_markers(room, event)

    def is_arrival(self, event: Any) -> bool:
        """Returns whether an event invites the bot, or shows that it has joined uninvited."""
        return (
            isinstance(event, find("nio:RoomMemberEvent"))
            and event.state_key == self.client.user_id
            and event.membership in ("invite", "join")
            and event.prev_membership not in ("invite", "join")
        )

    def is_new(self, event: Any) -> bool:
        return (
            is_message(event)
            and event.source.get("sender") != self.client.user_id
            and fingerprint(id_of(event)) not in self.inbox.store.known
            and bool(self.token or event.source.get("origin_server_ts", 0) >= self.first_start_ms)
        )

    async def keep_new_messages(self, room: str, news: Any) -> None:
        """Adds the missed messages to the timeline of a room, and takes the old ones out."""
        markers = [it.event_id for it in news.account_data if hasattr(it, "event_id")]

        def is_border(event: Any) -> bool:
            return self.is_arrival(event) or id_of(event) in markers

        events = news.timeline.events
        if self.token and news.timeline.limited and not any(map(is_border, events)):
            events = await self.fetch_gap(room, news.timeline.prev_batch, is_border) + events
        border = max((at for at, it in enumerate(events) if is_border(it)), default=-1)
        others = [it for it in news.timeline.events if not is_message(it)]
        news.timeline.events = others + [it for it in events[border + 1 :] if self.is_new(it)]

    async def fetch_gap(self, room: str, start: str, is_border: Callable[[Any], bool]) -> list[Any]:
        # A customer may have written between the invitation and the previous sync.
        end = None if room in self.invitations else self.token
        events: list[Any] = []
        for _ in range(PAGES_MAX):
            page = await self.client.room_messages(room, start, end, limit=PAGE_EVENTS)
            if not hasattr(page, "chunk"):
                status = page.transport_response.status
                if is_final_status(status):
                    break
                # nanobot repeats the whole sync after a pause.
                failure = f"reading the missed messages of {room} failed with {status}"
                contacts["matrix"] = Contact(failure)
                raise ConnectionError(failure)
            events += page.chunk
            if not page.chunk or not page.end or any(map(is_border, page.chunk)):
                return events[::-1]
            start = page.end
        warn(f"matrix chat {room} has missed more than the {len(events)} events that were read")
        return events[::-1]

    def note(self, room: Any, event: Any) -> None:
        """Notes an event that the channel has handled."""
        sender = event.source.get("sender")
        if not is_message(event) or not (room.room_id in GROUPS or self.channel.is_allowed(sender)):
            return
        if isinstance(event, find("nio:MegolmEvent")):
            warn(f"matrix chat {room.room_id} has a message whose key the bot lacks")
            entry = {"at": time.time(), "room": room.room_id, "event": event.source}
            self.unreadable.setdefault(id_of(event), entry)
            return
        self.inbox.store.remember(fingerprint(id_of(event)))
        for entry in self.unreadable.values():
            if (entry["room"], entry["event"]["sender"]) == (room.room_id, sender):
                entry["is_overtaken"] = True

    async def retry_unreadable(self) -> None:
        """Handles the messages whose keys have come late, and gives up the hopeless ones."""
        for key, entry in list(self.unreadable.items()):
            event = find("nio:Event").parse_event(entry["event"])
            event.room_id = entry["room"]
            try:
                room = self.client.rooms[entry["room"]]
                await self.client._on_event(self.client.decrypt_event(event), room)
            except (KeyError, find("nio:EncryptionError"), find("nio:LocalProtocolError")):
                is_over = entry.get("is_overtaken") or time.time() - entry["at"] > KEY_WAIT_S
                if not is_over and len(self.unreadable) <= UNREADABLE_MAX:
                    continue
                self.inbox.outbox.give_up("matrix", entry["room"], "the key never came")
                self.inbox.store.remember(fingerprint(key))
            del self.unreadable[key]
            self.save()

    async def follow_invitations(self, rooms: Any) -> None:
        """Repeats failed joins, because the server reports an invitation only once."""
        for room, at in list(self.invitations.items()):
            if room in rooms.join or room in rooms.leave or time.time() - at > AGE_MAX_S:
                del self.invitations[room]
                self.save()
        for room in self.untried_groups.difference(self.client.rooms):
            await self.channel._join_room_safe(room)
        self.untried_groups.clear()
        for room in rooms.invite.keys() & GROUPS:
            self.invitations.setdefault(room, time.time())
            self.next_join_at = 0
        if self.invitations and time.monotonic() >= self.next_join_at:
            self.next_join_at = time.monotonic() + JOIN_PAUSE_S
            for room in self.invitations:
                await self.channel._join_room_safe(room)
        for room, news in rooms.invite.items():
            if any(self.channel.is_allowed(getattr(it, "sender", "")) for it in news.invite_state):
                self.invitations.setdefault(room, time.time())
