"""Adds 5,000 conversations of 10 messages to the store of the nanobot beside which this runs."""

import json
import sqlite3
from datetime import UTC, datetime
from pathlib import Path

store: Path = next(Path.home().glob(".nanobot/sessions/*/sessions.sqlite3"))
now: str = datetime.now(UTC).isoformat()
text: str = "A table for two at eight, please. " * 4
# The texts differ, because readers hide a guest's message with the time and text of an earlier one.
records: list[str] = [
    json.dumps({"role": role, "content": f"{text}{number}", "timestamp": now})
    for number, role in enumerate(["user", "assistant"] * 5)
]
with sqlite3.connect(store) as db:
    for guest in range(10_000, 15_000):
        key = f"telegram:{guest}"
        row = (key, now, now, key, now)
        db.execute("INSERT INTO sessions VALUES (?, ?, ?, '{}', NULL, 0, 1, ?, '', '', ?)", row)
        rows = [(key, *it) for it in enumerate(records)]
        db.executemany("INSERT INTO messages VALUES (?, ?, ?)", rows)
