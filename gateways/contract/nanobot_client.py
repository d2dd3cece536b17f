"""Does for `nanobot.mjs` what needs the libraries of a nanobot installation."""

import asyncio
import ctypes
import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from pkgutil import resolve_name as find
from typing import Any
from urllib.request import urlopen

TIMEOUT_S: float = 120


def yaml(file: str) -> None:
    print(json.dumps(find("yaml:safe_load")(Path(file).read_bytes())))


def exchange(last_event: str) -> None:
    url, request = json.load(sys.stdin)
    with find("websockets.sync.client:connect")(url, proxy=None) as gateway:
        events = [json.loads(gateway.recv(TIMEOUT_S))]
        gateway.send(json.dumps(request))
        while events[-1]["event"] not in (last_event, "error"):
            events.append(json.loads(gateway.recv(TIMEOUT_S)))
    print(json.dumps(events))


def use_library(library: str) -> None:
    load = ctypes.CDLL

    def load_copy(name: str, *args: Any, **named: Any) -> Any:
        return load(library if "neonize" in str(name) else name, *args, **named)

    vars(ctypes)["CDLL"] = load_copy


async def scan_code() -> None:
    async def scan(code: bytes) -> None:
        await asyncio.to_thread(urlopen, "https://web.whatsapp.com/scan", code)

    make = find("nanobot.channels.whatsapp.runtime:WhatsAppChannel")
    channel = make({}, find("nanobot.bus.queue:MessageBus")())
    client, linked = channel.connect_open_client(scan)
    await channel.connect_start_client(client, linked)
    await linked
    # The library's threads would keep the process alive.
    os._exit(0)


def link(library: str, real_key: str, own_key: str) -> None:
    """Links WhatsApp with a copy of its library that trusts the stand-in's key."""
    original = next(Path(sys.prefix).glob("lib/*/site-packages/neonize/*.so")).read_bytes()
    Path(library).write_bytes(original.replace(bytes.fromhex(real_key), bytes.fromhex(own_key)))
    use_library(library)
    asyncio.run(scan_code())


def gateway(library: str) -> None:
    use_library(library)
    del sys.argv[2:]
    find("fleet_tuning:run_nanobot")()


def discord(url: str) -> None:
    """Runs the gateway against the stand-in, because nanobot has no key for Discord's address."""
    find("discord.http:Route").BASE = f"{url}v10"
    socket: str = url.replace("http", "ws", 1).removesuffix("api/")
    find("discord.gateway:DiscordWebSocket").DEFAULT_GATEWAY = find("yarl:URL")(socket)
    sys.argv[1:] = ["gateway"]
    find("fleet_tuning:run_nanobot")()


COMMANDS: list[Callable[..., None]] = [yaml, exchange, link, gateway, discord]

if __name__ == "__main__":
    {it.__name__: it for it in COMMANDS}[sys.argv[1]](*sys.argv[2:])
