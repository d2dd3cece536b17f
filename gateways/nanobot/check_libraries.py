"""Prints `NAME: effect` for each channel whose libraries fail: check_libraries.py CHANNEL...

The contract has no server for most of these channels. Run this file with the installation's Python.
"""

import asyncio
import pkgutil
import sys
import tempfile
import time
from pathlib import Path
from types import SimpleNamespace

INSTALLATION: Path = Path(sys.prefix)


def expect(is_true: object, what: str) -> None:
    if not is_true:
        raise AssertionError(f"expected {what}")


async def crowd_the_sessions() -> None:
    """Reads 300 sessions at once. The turns of so many guests would take 40 processor seconds."""
    pkgutil.resolve_name("fleet_inbox:apply")()
    manager = pkgutil.resolve_name("nanobot.session.manager:SessionManager")
    with tempfile.TemporaryDirectory() as name:
        state = manager(Path(name, "workspace"), sessions_root=Path(name, "sessions")).state
        reads = (state.read(f"telegram:{guest}") for guest in range(300))
        results = await asyncio.gather(*reads, return_exceptions=True)
        await state.aclose()
    errors = [it for it in results if isinstance(it, Exception)]
    expect(not errors, f"that a crowd waits for its sessions, not {errors[:1]}")


def is_installed(channel: str) -> bool:
    return (INSTALLATION / "channels" / channel).exists()


async def read_old_whatsapp_message() -> None:
    """Loads the native library, and hands the channel a message from before the channel's start."""
    find = pkgutil.resolve_name
    find("nanobot.channels.whatsapp.runtime:_load_neonize")()
    find("fleet_whatsapp:guard")()
    # No inbox takes this message, so the count would warn of its loss.
    find("fleet_books:books")["whatsapp"].close = lambda *_: None
    find("fleet_inbox").opened = SimpleNamespace(is_bot=False)
    bus = find("nanobot.bus.queue:MessageBus")()
    channel = find("nanobot.channels.whatsapp.runtime:WhatsAppChannel")({"allowFrom": ["*"]}, bus)
    channel._started_at = time.time()
    phone = {"User": "15550100", "Server": "s.whatsapp.net"}
    about = {"MessageSource": {"Chat": phone, "Sender": phone}, "Timestamp": 1000}
    event = find("neonize.aioze.events:MessageEv")(Info=about, Message={"conversation": "Q5"})
    await channel._handle_neonize_message(None, event)
    expect(bus.inbound_size == 1, "that the channel passes an old message on")


def try_channel(name: str) -> None:
    expect(is_installed(name), "its libraries in the lock")
    pkgutil.resolve_name("nanobot.channels.registry:discover_plugins")()[name].load_channel_class()
    if name == "matrix":
        expect(pkgutil.resolve_name("nio.crypto:ENCRYPTION_ENABLED"), "a library for encryption")
    if name == "whatsapp":
        asyncio.run(read_old_whatsapp_message())


def main() -> None:
    for name in sys.argv[1:]:
        try:
            try_channel(name)
        except Exception as error:  # noqa: BLE001
            print(f"{name}: agents cannot use this channel ({error!r})")
    if "guests" in (INSTALLATION / "tuning/fitting").read_text().split():
        try:
            asyncio.run(crowd_the_sessions())
        except Exception as error:  # noqa: BLE001
            print(f"inbox: a crowd of guests reads errors ({error!r})")


if __name__ == "__main__":
    main()
