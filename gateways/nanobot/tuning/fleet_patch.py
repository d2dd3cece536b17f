"""Replaces functions of nanobot and of its libraries."""

import functools
import inspect
import pkgutil
from collections.abc import Callable
from typing import Any

Function = Callable[..., Any]

# A test compares these owners and names with the table in gateways/nanobot/README.md.
replaced: set[tuple[str, str]] = set()


def find(name: str) -> Any:
    """Imports and returns an object such as `module:Class.method`."""
    return pkgutil.resolve_name(name)


def replaces(owner: str, name: str) -> Callable[[Function], Function]:
    """Puts the decorated function in place of a function, which becomes its first argument.

    Keyword arguments that the replacement does not know go straight to the original, because new
    versions of nanobot often add some.
    """

    def decorate(replacement: Function) -> Function:
        original: Function = getattr(find(owner), name)
        known = inspect.getfullargspec(replacement)

        def call(*args: Any, **named: Any) -> Any:
            unknown = () if known.varkw else named.keys() - known.args
            passed = {key: named.pop(key) for key in unknown}
            return replacement(functools.partial(original, **passed), *args, **named)

        setattr(find(owner), name, call)
        replaced.add((owner, name))
        return replacement

    return decorate


def require_attributes(owner: str, *names: str) -> None:
    """Fails unless the constructor of a class uses these attributes."""
    missing: set[str] = set(names) - set(find(owner).__init__.__code__.co_names)
    if missing:
        raise AttributeError(f"{owner} lacks {sorted(missing)}")


def with_channel(name: str, patch: str | Function) -> None:
    """Runs a function when nanobot loads a channel, because libraries are large.

    A text names a function of the module `fleet_NAME`.
    """
    pending: list[Function] = [
        patch if callable(patch) else lambda: find(f"fleet_{name}:{patch}")()
    ]

    @replaces("nanobot.channels.plugin:ChannelPlugin", "load_channel_class")
    def load(original: Function, plugin: Any) -> Any:
        if plugin.name == name and pending:
            pending.pop()()
        return original(plugin)
