"""Links nanobot's WhatsApp channel to the stand-in, which gets the text of the QR code."""

import asyncio
import os
from urllib.request import urlopen

import fleet_proxy
from nanobot.bus.queue import MessageBus
from nanobot.channels.whatsapp.runtime import WhatsAppChannel


async def scan(code: bytes) -> None:
    await asyncio.to_thread(urlopen, "https://web.whatsapp.com/scan", code)


async def link() -> None:
    channel = WhatsAppChannel({}, MessageBus())
    client, linked = channel.connect_open_client(scan)
    await channel.connect_start_client(client, linked)
    await linked
    # The library's threads would keep the process alive.
    os._exit(0)


fleet_proxy.apply()
asyncio.run(link())
