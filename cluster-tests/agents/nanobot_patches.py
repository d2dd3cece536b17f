"""Compares the functions that the tuning replaces with the table in gateways/nanobot/README.md.

Run this file with the Python of a nanobot installation, in an empty HOME.
"""

import os
import re
from pathlib import Path
from pkgutil import resolve_name as find

PRIVATE_MAX = 36

os.environ["GATEWAY_BOT"] = "{}"
os.environ["FLEET_IDLE"] = "stop"
os.environ["FLEET_MODEL_URL"] = "http://127.0.0.1:7403/models/main"
for part in (*find("fleet_tuning:PARTS"), "proxy"):
    find("fleet_tuning:apply")(part)
for channel in ("telegram", "matrix", "email", "whatsapp", "slack", "discord", "signal"):
    find("nanobot.channels.registry:discover_plugins")()[channel].load_channel_class()
replaced = find("fleet_patch:replaced")
page = (Path(__file__).parents[2] / "gateways/nanobot/README.md").read_text()
rows = [re.findall("`(.+?)`", line) for line in page.splitlines() if line.startswith("| `")]
listed = {(owner, name) for owner, *names in rows for name in names}
assert listed == replaced, f"add {replaced - listed}, and remove {listed - replaced}"
private = [name for _, name in replaced if re.match("_[a-z]", name)]
assert len(private) <= PRIVATE_MAX, f"the tuning replaces {len(private)} private functions"
