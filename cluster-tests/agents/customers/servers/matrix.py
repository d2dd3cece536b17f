"""Runs Synapse with its data in the folder of the argument, and customers who each have a room with the bot.

Customers with an odd number encrypt. A customer blocks the bot by taking its right to write.
"""

import asyncio
import base64
import json
import os
import sys
from pathlib import Path
from typing import Any

import nio
from judge import PASSWORD, orders, report, start_server

FOLDER: Path = Path(sys.argv[1])
PORT: int = 8009
URL: str = f"http://127.0.0.1:{PORT}"
BOT: str = "@bot:shop.test"
UNLIMITED: dict[str, int] = {"per_second": 10_000, "burst_count": 10_000}
SETTINGS: dict[str, Any] = {
    "server_name": "shop.test",
    "listeners": [{"type": "http", "bind_addresses": ["127.0.0.1"], "port": PORT, "resources": [{"names": ["client"]}]}],
    "database": {"name": "sqlite3", "args": {"database": ":memory:"}},
    "signing_key": f"ed25519 judge {base64.b64encode(os.urandom(32)).decode().rstrip('=')}",
    "macaroon_secret_key": PASSWORD,
    "report_stats": False,
    "trusted_key_servers": [],
    "presence": {"enabled": False},
    "bcrypt_rounds": 4,
    "enable_registration": True,
    "enable_registration_without_verification": True,
    "rc_joins": {"local": UNLIMITED},
    "rc_invites": {"per_user": UNLIMITED},
    **dict.fromkeys(["rc_message", "rc_registration", "rc_room_creation"], UNLIMITED),
}


class Customer:
    def __init__(self, number: int) -> None:
        self.number: int = number
        self.encrypts: bool = number % 2 == 1
        self.messages: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        config = nio.AsyncClientConfig(encryption_enabled=self.encrypts)
        self.client: nio.AsyncClient = nio.AsyncClient(URL, store_path=str(FOLDER), config=config)
        self.client.add_event_callback(self.read, (nio.RoomMessage, nio.MegolmEvent))

    async def read(self, _room: nio.MatrixRoom, event: nio.Event) -> None:
        if event.sender == BOT:
            report("text", channel="matrix", customer=self.number, text=getattr(event, "body", "(cannot be decrypted)"))

    async def meet_bot(self, blocks: bool) -> str:
        created = await self.client.room_create(
            invite=[BOT],
            is_direct=True,
            initial_state=[nio.EnableEncryptionBuilder().as_dict()] if self.encrypts else [],
            power_level_override={"events_default": 50} if blocks else None,
        )
        while True:
            await self.client.synced.wait()
            room: nio.MatrixRoom | None = self.client.rooms.get(created.room_id)
            if room and BOT in room.users.keys() - room.invited_users.keys():
                return room.room_id

    async def run(self, tasks: asyncio.TaskGroup) -> None:
        await self.client.register(f"customer{self.number}", PASSWORD)
        tasks.create_task(self.client.sync_forever(timeout=60_000))
        room: str = ""
        while message := await self.messages.get():
            room = room or await self.meet_bot(message.get("blocks", False))
            content: dict[str, str] = {"msgtype": "m.text", "body": message["text"]}
            sent = await self.client.room_send(room, "m.room.message", content, ignore_unverified_devices=True)
            report("acknowledged" if isinstance(sent, nio.RoomSendResponse) else "given up", number=message["number"], ms=0)


async def start_synapse() -> str:
    """Returns the bot's token."""
    FOLDER.mkdir()
    (FOLDER / "settings.json").write_text(json.dumps(SETTINGS))
    await start_server([sys.executable, "-m", "synapse.app.homeserver", "-c", "settings.json"], FOLDER, "127.0.0.1", PORT)
    bot = nio.AsyncClient(URL, device_id="BOT", config=nio.AsyncClientConfig(encryption_enabled=False))
    await bot.register("bot", PASSWORD)
    await bot.close()
    return str(bot.access_token)


async def main() -> None:
    report("opened", channel="matrix", secret=await start_synapse())
    customers: dict[int, Customer] = {}
    async with asyncio.TaskGroup() as tasks:
        async for message in orders():
            number: int = message["customer"]
            if number not in customers:
                customers[number] = Customer(number)
                tasks.create_task(customers[number].run(tasks))
            customers[number].messages.put_nowait(message)
        os._exit(0)


if __name__ == "__main__":
    asyncio.run(main())
