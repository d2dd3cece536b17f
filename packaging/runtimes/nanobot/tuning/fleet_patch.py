"""Replaces functions of nanobot and of its libraries."""

import pkgutil
from collections.abc import Callable
from typing import Any

Function = Callable[..., Any]


def find(name: str) -> Any:
    """Imports and returns an object such as `module:Class.method`."""
    return pkgutil.resolve_name(name)


def replaces(owner: str, name: str) -> Callable[[Function], Function]:
    """Puts the decorated function in place of a function, which becomes its first argument."""

    def decorate(replacement: Function) -> Function:
        original: Function = getattr(find(owner), name)
        setattr(find(owner), name, lambda *args, **named: replacement(original, *args, **named))
        return replacement

    return decorate


def require_attributes(owner: str, *names: str) -> None:
    """Fails unless the constructor of a class uses these attributes."""
    missing: set[str] = set(names) - set(find(owner).__init__.__code__.co_names)
    if missing:
        raise AttributeError(f"{owner} lacks {sorted(missing)}")


def with_telegram(patch: Callable[[], None]) -> None:
    """Runs a patch when nanobot loads Telegram, so that other gateways never import its library."""
    pending: list[Callable[[], None]] = [patch]

    @replaces("nanobot.channels.plugin:ChannelPlugin", "load_channel_class")
    def load(original: Function, plugin: Any) -> Any:
        if plugin.name == "telegram" and pending:
            pending.pop()()
        return original(plugin)
