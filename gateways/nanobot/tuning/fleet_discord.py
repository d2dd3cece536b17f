"""Reads the history of known chats at each connection, because Discord keeps no events.

Discord gives a bot no list of its direct chats. So a stranger's first message stays unseen if the
bot is away.
"""

import asyncio
import functools
import json
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from fleet_bot import BOT
from fleet_inbox import inbox
from fleet_patch import Function, find, replaces
from fleet_service import services
from fleet_sessions import DATA
from fleet_store import read_patiently, warn

CLIENT: str = "nanobot.channels.discord.runtime:DiscordBotClient"
CURSORS: Path = DATA / "inbox/discord.json"
CHATS_MAX: int = 1000
MESSAGES_MAX: int = 1000
AGE_MAX: timedelta = timedelta(days=1)
RETRY_PAUSE_S: float = 10


async def missed_messages(client: Any, chat: int, cursor: int) -> list[Any]:
    place = client.get_channel(chat) or await client.fetch_channel(chat)
    missed: list[Any] = []
    async for message in place.history(limit=MESSAGES_MAX):
        if message.id <= cursor or datetime.now(UTC) - message.created_at > AGE_MAX:
            break
        missed.insert(0, message)
    return missed


class Reader:
    def __init__(self, handle: Function) -> None:
        self.handle: Function = handle
        # By chat: the last message that the inbox has. The chat that was used last comes last.
        self.cursors: dict[int, int] = {}
        # By chat: the last message of its history, once this connection has read that.
        self.read_until: dict[int, int] = {}
        self.locks: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        with inbox().store.dropping_if_damaged(CURSORS):
            stored = json.loads(read_patiently(CURSORS))
            self.cursors = {int(chat): int(it) for chat, it in stored.items()}
        # A named group is known before its first message, but its past is not for the bot.
        if new := set(map(int, BOT.groups.get("discord", []))) - self.cursors.keys():
            now: int = find("discord.utils:time_snowflake")(datetime.now(UTC))
            self.cursors |= dict.fromkeys(new, now)
            inbox().store.write(CURSORS, self.cursors)

    def advance(self, client: Any, message: Any) -> None:
        chat = message.channel.id
        # A bot's answer can be later than messages that it has not seen, so it moves no cursor.
        if message.author == client.user:
            is_noted = chat not in self.cursors
        else:
            is_known = chat in self.cursors
            is_addressed = message.guild is None or client.user in message.mentions
            is_noted = is_known or is_addressed and client._channel.is_allowed(message.author.id)
        # A channel that has stopped drops messages.
        if is_noted and client._channel.is_running:
            self.cursors[chat] = max(message.id, self.cursors.pop(chat, 0))
            if len(self.cursors) > CHATS_MAX:
                del self.cursors[next(iter(self.cursors))]
            inbox().store.write(CURSORS, self.cursors)

    async def read_history(self, client: Any, chat: int) -> None:
        if chat in self.cursors and chat not in self.read_until:
            try:
                for message in await missed_messages(client, chat, self.cursors[chat]):
                    await self.handle(client, message)
                    self.advance(client, message)
            except Exception as error:  # noqa: BLE001
                warn(f"discord gives no history of chat {chat}: {type(error).__name__}")
                if not services["discord"].is_final(error):
                    return
        self.read_until.setdefault(chat, self.cursors.get(chat, 0))

    async def read_all(self, client: Any) -> None:
        while not client.is_closed() and self.cursors.keys() - self.read_until.keys():
            for chat in reversed(list(self.cursors)):
                async with self.locks[chat]:
                    await self.read_history(client, chat)
            if self.cursors.keys() - self.read_until.keys():
                await asyncio.sleep(RETRY_PAUSE_S)

    async def receive(self, client: Any, message: Any) -> None:
        chat = message.channel.id
        async with self.locks[chat]:
            await self.read_history(client, chat)
            # After a failure, the next attempt finds this message behind the earlier ones.
            if message.id > self.read_until.get(chat, message.id):
                await self.handle(client, message)
                self.advance(client, message)


def catch_up() -> None:
    reader = functools.cache(functools.partial(Reader, find(f"{CLIENT}.on_message")))

    async def begin(client: Any) -> None:
        # Messages can come before `on_ready`, and the bot must not answer its own.
        client._channel._bot_user_id = str(client.user.id)
        reader().read_until.clear()

    find(CLIENT).on_connect = begin

    @replaces(CLIENT, "on_ready")
    async def read_all(original: Function, client: Any) -> None:
        await asyncio.gather(original(client), reader().read_all(client))

    @replaces(CLIENT, "on_message")
    async def receive(_original: Function, client: Any, message: Any) -> None:
        await reader().receive(client, message)
