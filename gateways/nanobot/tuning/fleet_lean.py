"""Saves processor time at the start of a gateway, in each turn, and while the gateway is idle."""

import ast
import functools
import gc
import importlib
import importlib.util
import platform
import re
import sys
import threading
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any

from fleet_patch import Function, find, replaces

# New objects between two garbage collections. Python's default of 700 slows imports down.
COLLECT_AFTER: int = 20_000
# Time without a collection after the launch, because nearly all objects of a start stay.
START_S: float = 10
# nanobot looks for local triggers twice a second, and for local clients once a second.
TRIGGER_PAUSE_S: float = 3
CLIENT_PAUSE_S: float = 60
# The watcher of the configuration file wakes every 50 ms.
WATCH_PAUSE_MS: int = 1000
# These packages import a thousand modules only to offer their names.
LAZY_PACKAGES: re.Pattern[str] = re.compile(r"mcp|(openai|anthropic)\.(types|resources)(\..*)?")


def reexports(source: bytes) -> dict[str, tuple[str, str]] | None:
    """Returns the origin of each imported name, or None if the source does anything else."""
    names: dict[str, tuple[str, str]] = {}
    for statement in ast.parse(source).body:
        match statement:
            case ast.ImportFrom(module="__future__") | ast.Assign(targets=[ast.Name(id="__all__")]):
                pass
            case ast.ImportFrom(module=str(module), level=level, names=aliases):
                names |= {it.asname or it.name: ("." * level + module, it.name) for it in aliases}
            case _:
                return None
    return None if "*" in names else names


class LazyPackage(SourceFileLoader):
    """Loads a package that imports each of its names at the first use."""

    @classmethod
    def find_spec(
        cls, name: str, path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if not LAZY_PACKAGES.fullmatch(name):
            return None
        spec: ModuleSpec | None = PathFinder.find_spec(name, path)
        if spec and spec.origin and spec.submodule_search_locations:
            spec.loader = cls(name, spec.origin)
        return spec

    def exec_module(self, module: ModuleType) -> None:
        names: dict[str, tuple[str, str]] | None = reexports(self.get_data(self.path))
        if names is None:
            super().exec_module(module)
            return

        def load(name: str) -> Any:
            if name in names:
                return getattr(importlib.import_module(names[name][0], self.name), names[name][1])
            if importlib.util.find_spec(f"{self.name}.{name}"):
                return importlib.import_module(f"{self.name}.{name}")
            raise AttributeError(f"module {self.name!r} has no attribute {name!r}")

        vars(module).update(__getattr__=load, __all__=list(names))


def collect_later_garbage() -> None:
    gc.freeze()
    gc.enable()


def shorten_start() -> None:
    if importlib.util.find_spec("fleet_imports"):
        find("fleet_imports").are_deferred = True
    gc.disable()
    timer: threading.Timer = threading.Timer(START_S, collect_later_garbage)
    timer.daemon = True
    timer.start()
    # httpx works without its command line, which would load pygments and most of rich.
    sys.modules["httpx._main"] = ModuleType("httpx._main")
    # The libraries of providers would start two programs to name the system in a header.
    vars(platform)["platform"] = lambda *_, **__: platform.system()


def apply() -> None:
    shorten_start()
    sys.meta_path.insert(0, LazyPackage)
    gc.set_threshold(COLLECT_AFTER)
    # A gateway uses few of the data models that it imports.
    find("pydantic:BaseModel").model_config["defer_build"] = True
    # Each HTTP client would parse all root certificates again.
    transports: Any = find("httpx._transports.default")
    transports.create_ssl_context = functools.lru_cache(8)(transports.create_ssl_context)
    # Each turn would parse the YAML of each skill six times.
    skills: Any = find("nanobot.agent.skills")
    skills.parse_skill_metadata = functools.lru_cache(128)(skills.parse_skill_metadata)
    # From 0.5 on, nanobot looks for its own updater, which cannot change this installation.
    if importlib.util.find_spec("nanobot.update_stop"):
        find("nanobot.update_stop")._POLL_SECONDS = CLIENT_PAUSE_S

    @replaces("nanobot.triggers.local_runner", "run_local_trigger_queue")
    def poll_triggers(original: Function, **named: Any) -> Any:
        return original(**named | {"poll_interval_s": TRIGGER_PAUSE_S})

    @replaces("nanobot.gateway.runtime", "monitor_gateway_clients")
    def poll_clients(original: Function, *args: Any) -> Any:
        return original(*args, poll_interval_s=CLIENT_PAUSE_S)

    @replaces("nanobot.config.watcher", "awatch")
    def watch(original: Function, *args: Any, **named: Any) -> Any:
        return original(*args, **named | {"step": WATCH_PAUSE_MS})
