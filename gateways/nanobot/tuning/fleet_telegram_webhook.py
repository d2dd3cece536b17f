"""Moves a webhook of Telegram from a lost voter to one that serves.

Telegram resolves the name to one address, and keeps that address for half an hour, whatever fails.
It may report a silent address only after a minute, so waiting updates are the sign.
"""

import asyncio
import os
import random
import socket
import ssl
from contextlib import closing, suppress
from functools import cache, partial
from typing import Any
from urllib.parse import SplitResult, urlsplit

from fleet_patch import Function, find, replaces
from fleet_rules import RULES
from fleet_store import spawn, warn

# Telegram never resolves the name again after a stated address, and a resting gateway could not
# take that address back. Behind the node's proxy, a gateway has no DNS.
RESTS: bool = os.environ.get("FLEET_IDLE") in ("sleep", "stop")
CAN_WATCH: bool = not RESTS and "FLEET_PROXY" not in os.environ


@cache
def trust() -> ssl.SSLContext:
    return ssl.create_default_context()


async def is_serving(url: SplitResult, address: str) -> bool:
    with suppress(OSError, ValueError):
        async with asyncio.timeout(RULES["webhook"]["timeout_s"]):
            reader, writer = await asyncio.open_connection(
                address, url.port or 443, ssl=trust(), server_hostname=url.hostname
            )
            with closing(writer):
                writer.write(f"GET /health HTTP/1.1\r\nHost: {url.netloc}\r\n\r\n".encode())
                return (await reader.readline()).split()[1:2] == [b"200"]
    return False


class Webhook:
    def __init__(self, bot: Any, url: str, register: Function) -> None:
        self.bot: Any = bot
        self.url: str = url
        # Repeats the channel's own `setWebhook`.
        self.register: Function = register
        # The address that the gateway has stated to Telegram.
        self.stated: str | None = None
        # Addresses that Telegram has refused, such as private ones.
        self.refused: set[str | None] = set()
        # A failed `setWebhook` can leave the bot without any webhook.
        self.may_be_unset: bool = False
        self.had_waiting: bool = False

    async def move(self, address: str | None) -> None:
        """Without an address, Telegram resolves the name."""
        self.may_be_unset = True
        self.had_waiting = False
        place = address or "the address of its name"
        try:
            await self.register(ip_address=address, drop_pending_updates=False)
        except find("telegram.error:BadRequest"):
            self.refused.add(address)
            warn(f"Telegram has refused to call the webhook at {place}")
        else:
            self.may_be_unset = False
            self.stated = address
            warn(f"Telegram now calls the webhook at {place}")

    async def check(self) -> None:
        info = await self.bot.get_webhook_info()
        is_stuck = self.had_waiting and info.pending_update_count > 0
        self.had_waiting = info.pending_update_count > 0
        if info.url != self.url or not (is_stuck or self.stated):
            return
        url = urlsplit(self.url)
        # Telegram calls no address of IPv6.
        found = await asyncio.get_running_loop().getaddrinfo(url.hostname, 0, family=socket.AF_INET)
        named = {str(it[4][0]) for it in found}
        others = list(named - {info.ip_address} - self.refused)
        if self.stated and self.stated not in named:
            await self.move(None)
        elif is_stuck and others and not await is_serving(url, info.ip_address):
            answers = await asyncio.gather(*(is_serving(url, it) for it in others))
            if serving := [it for it, serves in zip(others, answers, strict=True) if serves]:
                # Chance spreads the bots of a lost voter over the others.
                await self.move(random.choice(serving))

    async def watch(self) -> None:
        while True:
            await asyncio.sleep(RULES["webhook"]["check_pause_s"])
            # The next check makes up for an outage of Telegram or of the DNS.
            with suppress(Exception):
                await (self.move(None) if self.may_be_unset else self.check())


def apply() -> None:
    watching: asyncio.Task[None] | None = None

    @replaces("telegram:Bot", "set_webhook")
    async def register(original: Function, bot: Any, **named: Any) -> Any:
        nonlocal watching
        if watching:
            watching.cancel()
        result = await original(bot, **named)
        if CAN_WATCH:
            watching = spawn(Webhook(bot, named["url"], partial(original, bot, **named)).watch())
        return result
