"""Watches the Matrix server, and lets it discard keys only when another node has them.

A `/sync` acknowledges the keys of the previous one. A key that the bot publishes or uses must be
in the copy as well, or else the bot and its customers cannot read each other after a failover.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

from fleet_books import books
from fleet_inbox import inbox
from fleet_matrix_reader import Reader, id_of
from fleet_outbox import PAUSE_MAX_S, answer_name
from fleet_patch import Function, find, replaces
from fleet_service import Contact, Refused, Service, contacts, is_final_status, services
from fleet_store import fingerprint, warn

CHANNEL: str = "nanobot.channels.matrix.runtime:MatrixChannel"
CLIENT: str = "nio:AsyncClient"
# The library repeats a call only after a broken connection. After a 502 for one of these calls, it
# would give up, poll without a pause, or encrypt with a key that the customer never got.
REPEATED_CALLS: set[str] = {"login", "sync", "keys", "sendToDevice", "joined_members"}
FIRST_SYNC_TIMEOUT_S: float = 120


def words_of(path: str) -> set[str]:
    return set(urlsplit(path).path.split("/"))


def watch() -> None:
    @replaces(CLIENT, "send")
    async def send(original: Function, client: Any, method: str, path: str, *args: Any) -> Any:
        vital = words_of(path) & {"login", "sync"}
        if not vital:
            return await original(client, method, path, *args)
        call = vital.pop()
        try:
            response = await original(client, method, path, *args)
        except Exception as error:
            contacts["matrix"] = Contact(f"{call} failed: {type(error).__name__}")
            raise
        is_refused = response.status in (401, 403)
        advice = ": check the password or the accessToken" if is_refused else ""
        failure = f"{call} failed with {response.status} {response.reason}{advice}"
        contacts["matrix"] = Contact() if response.ok else Contact(failure, is_refused)
        return response


class Matrix(Service):
    has_promise = True
    reader: Reader | None = None

    def is_final(self, _error: Exception) -> bool:
        return False

    def unreadable(self) -> list[float]:
        return [it["at"] for it in self.reader.unreadable.values()] if self.reader else []


def guard() -> None:
    matrix = Matrix()
    guard_reading(matrix)
    guard_keys()
    guard_sends()
    services["matrix"] = matrix


@contextmanager
def counted(reader: Reader | None, room: Any, event: Any) -> Iterator[None]:
    if not reader or event.source.get("type") != "m.room.message":
        yield
        return
    books["matrix"].arrive(room.room_id, id_of(event))
    try:
        yield
    finally:
        fate = inbox().why_ignored(reader.channel, event.source.get("sender"))
        if room.member_count > 2:
            fate = "group"
        elif isinstance(event, find("nio:RoomMessageNotice")):
            fate = "notice"
        books["matrix"].close_unless_taken(room.room_id, id_of(event), fate)


def guard_reading(matrix: Matrix) -> None:
    find(f"{CHANNEL}._join_room_safe")

    @replaces(CHANNEL, "_sync_loop")
    async def resume(original: Function, channel: Any) -> None:
        client = channel.client
        client.config = replace(client.config, max_timeout_retry_wait_time=PAUSE_MAX_S)
        matrix.reader = Reader(channel, inbox())
        await original(channel)

    # The reader knows better than the age of a message whether the bot has seen the message.
    @replaces(CHANNEL, "_is_pre_startup_event")
    def is_old(_original: Function, _channel: Any, _event: Any) -> bool:
        return False

    @replaces(CLIENT, "receive_response")
    async def receive(original: Function, client: Any, response: Any) -> None:
        if matrix.reader and isinstance(response, find("nio:SyncResponse")):
            await matrix.reader.read(response, lambda: original(client, response))
        else:
            await original(client, response)

    @replaces(CLIENT, "_on_event")
    async def handle(original: Function, client: Any, event: Any, room: Any) -> None:
        try:
            with counted(matrix.reader, room, event):
                await original(client, event, room)
            if matrix.reader:
                matrix.reader.note(room, event)
        except Exception as error:  # noqa: BLE001
            # The library would skip all further messages of this sync.
            warn(f"matrix chat {room.room_id} has an event that nanobot fails on: {error!r}")


def guard_keys() -> None:
    @replaces(CLIENT, "send")
    async def send(original: Function, client: Any, method: str, path: str, *args: Any) -> Any:
        words = words_of(path)
        if client.olm and ("sendToDevice" in words or {"keys", "upload"} <= words):
            # The library saves new one-time keys only after their upload.
            client.olm.save_account()
            inbox().store.note_change()
            await inbox().store.copied()
        # The library sets no timeout for the first sync.
        if "sync" in words and args[-1] == 0:
            args = (*args[:-1], FIRST_SYNC_TIMEOUT_S)
        response = await original(client, method, path, *args)
        if response.status >= 500 and words & REPEATED_CALLS:
            response.release()
            raise find("aiohttp:ClientConnectionError")(f"HTTP {response.status}")
        return response

    # A copy must not have the used-up one-time key without the room's key that it has unlocked.
    @replaces(CLIENT, "_handle_decrypt_to_device")
    def decrypt(original: Function, client: Any, event: Any) -> Any:
        if not client.store:
            return original(client, event)
        with client.store.database.atomic():
            return original(client, event)

    @replaces(CLIENT, "share_group_session")
    async def share(original: Function, client: Any, room: str, **named: Any) -> Any:
        try:
            return await original(client, room, **named)
        finally:
            # After a timeout, each later send to the room would wait for this event for ever.
            if sharing := client.sharing_session.pop(room, None):
                sharing.set()


def guard_sends() -> None:
    @replaces(CLIENT, "room_send")
    async def send(original: Function, client: Any, **named: Any) -> Any:
        if answer_name.get():
            named["tx_id"] = fingerprint(answer_name.get(), named["content"])
        if client.olm and named["room_id"] not in client.rooms:
            joined = await client.joined_rooms()
            if hasattr(joined, "rooms") and named["room_id"] not in joined.rooms:
                raise Refused("the bot has left the room")
        response = await original(client, **named)
        status = response.transport_response.status
        if is_final_status(status):
            raise Refused(f"HTTP {status}")
        return response
