"""Adds channels to nanobot's list. Only a bot that uses one of them loads its module.

nanobot looks for channels only in its own package, which an upgrade of the tuning does not touch.
"""

from typing import Any

from fleet_patch import Function, find, replaces, with_channel
from fleet_service import ADDED, WEB

OF_WEB: str = "This conversation is in a narrow web chat that renders Markdown. Use short paragraphs."


def apply() -> None:
    make = find("nanobot.channels.plugin:ChannelPlugin")
    plain = find("nanobot.channels.reply_formats:PLAIN_TEXT")
    added = {
        name: make(name, name, f"fleet_{name}:{it}", reply_format=OF_WEB if name == WEB else plain)
        for name, it in ADDED.items()
    }

    @replaces("nanobot.channels.registry", "discover_plugins")
    def discover(original: Function, enabled_names: set[str] | None = None) -> Any:
        wanted = added.keys() & (added if enabled_names is None else enabled_names)
        return original(enabled_names) | {name: added[name] for name in sorted(wanted)}

    with_channel("slack", "take_webhooks")
    with_channel("discord", "catch_up")
