"""Runs Synapse for `gateways/contract/matrix.mjs`, with encrypted groups and guests who join them.

A stranger invites the bot to the groups -1 to -8, and its owner to the group -9.
"""

import asyncio
import logging
import os
from typing import Any

import nio
from judge import PASSWORD, orders, report
from matrix import BOT, FOLDER, URL, start_synapse

OWNER: int = 15550100
STRANGER: int = 1
JOIN_TIMEOUT_S: float = 120
KEYS_PAUSE_S: float = 0.2
ENCRYPTED: list[dict[str, Any]] = [nio.EnableEncryptionBuilder().as_dict()]


class Person:
    def __init__(self, number: int) -> None:
        self.number: int = number
        self.client: nio.AsyncClient = nio.AsyncClient(URL, store_path=str(FOLDER))
        self.client.add_event_callback(self.read, (nio.RoomMessage, nio.MegolmEvent))
        # The rooms that this person has made, and whose texts this person reports.
        self.chats: dict[str, int] = {}

    async def read(self, room: nio.MatrixRoom, event: nio.Event) -> None:
        if event.sender == BOT and room.room_id in self.chats:
            report("text", chat=self.chats[room.room_id], text=getattr(event, "body", "(cannot be decrypted)"))

    async def register(self, name: str, tasks: asyncio.TaskGroup) -> None:
        await self.client.register(f"u{self.number}", PASSWORD)
        await self.client.set_displayname(name)
        tasks.create_task(self.client.sync_forever(timeout=60_000))

    async def make_room(self, chat: int) -> str:
        is_group: bool = chat < 0
        made = await self.client.room_create(
            name="Regulars" if is_group else None,
            preset=nio.RoomPreset.public_chat if is_group else nio.RoomPreset.private_chat,
            invite=[BOT],
            initial_state=ENCRYPTED,
        )
        self.chats[made.room_id] = chat
        return str(made.room_id)

    def is_ready(self, room: str) -> bool:
        """The bot follows no invitation to a stranger's own room."""
        known: nio.MatrixRoom | None = self.client.rooms.get(room)
        is_refused: bool = self.chats.get(room) == self.number != OWNER
        return known is not None and (is_refused or BOT in known.users.keys() - known.invited_users.keys())

    async def write(self, room: str, text: str, mentions: bool) -> None:
        await self.client.join(room)
        async with asyncio.timeout(JOIN_TIMEOUT_S):
            while not self.is_ready(room):
                await self.client.synced.wait()
            # A new bot joins its rooms before it has published its keys.
            while self.chats.get(room) != self.number and not list(self.client.device_store.active_user_devices(BOT)):
                await asyncio.sleep(KEYS_PAUSE_S)
                self.client.olm.users_for_key_query.add(BOT)
                await self.client.keys_query()
        content: dict[str, Any] = {"msgtype": "m.text", "body": text, "m.mentions": {"user_ids": [BOT] * mentions}}
        sent = await self.client.room_send(room, "m.room.message", content, ignore_unverified_devices=True)
        assert isinstance(sent, nio.RoomSendResponse), sent


async def main() -> None:
    token: str = await start_synapse()
    people: dict[int, Person] = {it: Person(it) for it in (OWNER, STRANGER)}
    async with asyncio.TaskGroup() as tasks:
        await people[OWNER].register("owner", tasks)
        await people[STRANGER].register("stranger", tasks)
        rooms: dict[int, str] = {it: await people[OWNER if it == -9 else STRANGER].make_room(it) for it in range(-9, 0)}
        # A room of two would be a direct chat.
        await people[STRANGER].client.join(rooms[-9])
        report("opened", token=token, account=BOT, server=URL, rooms=rooms)
        async for order in orders():
            number: int = order["number"]
            if number not in people:
                people[number] = Person(number)
                await people[number].register(order["name"], tasks)
            chat: int = order.get("group") or number
            if chat not in rooms:
                rooms[chat] = await people[number].make_room(chat)
            await people[number].write(rooms[chat], order["text"], order["mentions"])
            report("sent")
        os._exit(0)


# A new member cannot decrypt the past of a group, and the library would warn of each message.
logging.disable(logging.WARNING)
asyncio.run(main())
