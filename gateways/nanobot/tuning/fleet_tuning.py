"""Starts nanobot with the parts of the tuning, which docs/reference/gateways.md lists.

The build runs this file with the folder of the installation, to list the parts and the channels
that work there.
"""

import importlib
import os
import sys
from pathlib import Path
from typing import Any

from fleet_bot import BOT, VARIABLE
from fleet_patch import find
from fleet_service import ADDED, WATCHED

# Nodes do not list these parts, and every node needs them.
ALWAYS: list[str] = ["images", "accounts", "persons", "models", "catalog", "idle"]
# The module `fleet_PART` applies each part. `lean` comes first, because it makes imports cheaper.
PARTS: list[str] = ["lean", "offline", "health", "reload", "inbox", "outcome", *ALWAYS, "guests"]
# This part extends `guests`, and does nothing without it.
PARTS.append("edits")
FITTING: Path = Path(__file__).with_name("fitting")


def apply(part: str) -> None:
    importlib.import_module(f"fleet_{part}").apply()


def run_nanobot() -> None:
    """Runs nanobot's command line. Only a gateway gets all parts."""
    is_gateway: bool = sys.argv[1:2] == ["gateway"]
    wanted: list[str] = os.environ.get("GATEWAY_TUNING", " ".join(PARTS)).replace(",", " ").split()
    is_bot: bool = is_gateway and VARIABLE in os.environ
    wanted = [it for it in wanted if is_bot or it != "guests"] + ALWAYS
    fitting: list[str] = FITTING.read_text().split()
    parts: list[str] = [it for it in fitting if it in wanted and (is_gateway or it == "offline")]
    parts = [it for it in parts if it != "edits" or "guests" in parts]
    if is_bot and (BOT.has_guests or BOT.forget_after_s) and not {"inbox", "guests"} <= set(parts):
        sys.exit(
            "error: a bot with guests needs the parts inbox and guests of the tuning: "
            "use nanobot 0.5.0, and remove the variable GATEWAY_TUNING"
        )
    for part in parts:
        apply(part)
    if "FLEET_PROXY" in os.environ:
        try:
            apply("proxy")
        except (AttributeError, ImportError) as error:
            sys.exit(f"error: allowed_hosts does not fit this version: use nanobot 0.5.0 ({error})")
    report: str | None = os.environ.pop("FLEET_TUNING_REPORT", None)
    if report and is_gateway:
        Path(report).write_text(",".join(parts) + "\n")
    find("nanobot.cli.entry:main")()


def describe(installation: Path) -> None:
    """Lists the parts that fit this version, and the channels whose libraries are installed."""
    plugins: dict[str, Any] = find("nanobot.channels.registry:discover_plugins")()
    for name, plugin in plugins.items():
        libraries: list[str] = list(plugin.dependencies)
        if not libraries or find("nanobot.optional_features:extra_installed")(name, libraries):
            (installation / "channels" / name).mkdir(parents=True, exist_ok=True)
    fitting: list[str] = []
    for part in PARTS:
        if part == "edits" and "guests" not in fitting:
            continue
        try:
            apply(part)
            for name in (*WATCHED, "whatsapp", "slack", "discord", "signal"):
                if (installation / "channels" / name).exists():
                    plugins[name].load_channel_class()
            fitting.append(part)
        except (AttributeError, ImportError) as error:
            print(f"warning: the part {part} of the tuning does not fit: {error}", file=sys.stderr)
    for name in ADDED if "guests" in fitting else ():
        (installation / "channels" / name).mkdir(parents=True, exist_ok=True)
    FITTING.write_text("\n".join(fitting) + "\n")


if __name__ == "__main__":
    describe(Path(sys.argv[1]))
