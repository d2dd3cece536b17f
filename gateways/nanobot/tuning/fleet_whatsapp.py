"""Lets the bot answer the WhatsApp messages that were written during its absence.

The library, which is written in Go, acknowledges by itself. So this channel has no promise.
"""

from typing import Any

from fleet_patch import Function, replaces, require_attributes

CHANNEL: str = "nanobot.channels.whatsapp.runtime:WhatsAppChannel"


def guard() -> None:
    require_attributes(CHANNEL, "_started_at")

    @replaces(CHANNEL, "_handle_neonize_message")
    def ignore_age(original: Function, channel: Any, *args: Any) -> Any:
        channel._started_at = 0
        return original(channel, *args)
