"""Fails unless deferred imports give every module the same names as plain imports: check.py

A module that imports a function late gets the tuning's replacement, and one that imports it early
gets the original. Run this file with the installation's Python.
"""

import inspect
import json
import os
import pkgutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import fleet_imports

BOT: dict[str, Any] = {"audience": "everyone", "apology": "Sorry", "allow": [], "me": {}}


def replacements(value: Any) -> Iterator[str]:
    """Yields the functions of the tuning through which a call passes."""
    while inspect.isfunction(value) and value.__module__ == "fleet_patch":
        inside = inspect.getclosurevars(value).nonlocals
        yield inside["replacement"].__qualname__
        value = inside["original"]
    if callable(value) and str(getattr(value, "__module__", "")).startswith("fleet_"):
        yield value.__qualname__


def print_bindings(is_deferred: bool) -> None:
    fleet_imports.are_deferred = is_deferred
    for part in pkgutil.resolve_name("fleet_tuning:PARTS"):
        if part != "lean":
            pkgutil.resolve_name("fleet_tuning:apply")(part)
    pkgutil.resolve_name("nanobot.cli.commands")
    for name, plugin in pkgutil.resolve_name("nanobot.channels.registry:discover_plugins")().items():
        if Path(sys.prefix, "channels", name).exists():
            plugin.load_channel_class()
    done: set[str] = set()
    while name := min(sys.modules.keys() - done, default=""):
        done.add(name)
        imports = getattr(sys.modules[name], "__dict__", {}).get("__builtins__")
        if isinstance(imports, fleet_imports.Imports):
            for member in imports.origins:
                print(name, member, *replacements(getattr(sys.modules[name], member, None)))


def bindings(mode: str) -> set[str]:
    variables: dict[str, str] = {**os.environ, "GATEWAY_BOT": json.dumps(BOT)}
    command: list[str] = [sys.executable, "-BI", __file__, mode]
    return set(subprocess.check_output(command, env=variables, text=True).splitlines())


if __name__ == "__main__":
    if sys.argv[1:]:
        print_bindings(sys.argv[1] == "deferred")
    elif differing := bindings("deferred") ^ bindings("plain"):
        sys.exit(f"error: deferred imports change {sorted(differing)}: add --plain-imports")
