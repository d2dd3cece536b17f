"""Reads nanobot's SQLite file of sessions, without nanobot's modules, which load slowly."""

import hashlib
import json
import re
import sqlite3
import zlib
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple

from fleet_bot import person_of
from fleet_people import ids_of
from fleet_rules import RULES

Json = dict[str, Any]

DATA: Path = Path.home() / ".nanobot"
CONTROLS: Path = DATA / "inbox/controls.json"
ANSWERS: Path = DATA / "inbox/answers"
UNSENT: Path = DATA / "inbox/unsent.json"
WAITS: Path = DATA / "inbox/waits.json"
ACCOUNTS: Path = DATA / "inbox/accounts.json"
STOPPED: Path = DATA / "inbox/stopped.json"
LINKS: Path = DATA / "inbox/links/guests.json"
# The tuning's keys: the guest in a session's metadata, and the mark of an owner's message.
GUEST: str = "fleet_guest"
BY_OWNER: str = "_fleet_owner"
# In a message of a group: the note on its member, in the form of `GUEST`, and the group's title.
SPEAKER: str = "_fleet_speaker"
TITLE: str = "_fleet_title"
GROUP_KEY: re.Pattern[str] = re.compile(r"(telegram|slack|discord|matrix):group:")
# The cluster's names for nanobot's channels.
CHANNEL_NAMES: dict[str, str] = {"email": "mail", "websocket": "api"}
JOBS: tuple[str, ...] = ("cli", "cron", "dream", "heartbeat", "subagent", "system")
# The keys of the node's trials and tests begin like this.
TRIALS: str = "websocket:6be83ac6-2044-4b68-87ae-"
# The sender of each turn that a scheduled job begins.
JOB_SENDER: str = "cron"
# nanobot writes records with these keys for the model, and no guest has seen them.
HIDING_KEYS: tuple[str, ...] = ("_hidden_history", "_automation_turn", "_recovery_interrupted")
SESSIONS: str = f"""
    SELECT key, coalesce(visible_updated_at, updated_at), json_extract(metadata, '$.{GUEST}')
    FROM sessions WHERE json_extract(metadata, '$.parent_session_key') IS NULL"""


class Refusal(Exception):
    """A failure with one of the kinds that the node knows."""

    def __init__(self, kind: str, message: str = "") -> None:
        super().__init__(message)
        self.reply: Json = {"error": kind, "message": message}


class Session(NamedTuple):
    key: str
    updated_ms: int
    # nanobot's name of the channel.
    channel: str
    chat: str
    # A group has no guest, and its title as the name.
    guest: str
    name: str
    # The metadata that leads an answer into the right thread.
    route: Json


def group_key(channel: str, group: str) -> str:
    """Differs from nanobot's own key, whose session may be from a time without guests."""
    return f"{channel}:group:{group}"


def is_group(key: str) -> bool:
    return bool(GROUP_KEY.match(key))


def guest_id(channel: str, sender: object) -> str:
    has_number = channel == "whatsapp_cloud" and person_of(channel, sender).isdecimal()
    plus = "+" if channel == "whatsapp" or has_number else ""
    return f"{CHANNEL_NAMES.get(channel, channel)}:{plus}{person_of(channel, sender)}"


def split_guest(guest: str) -> tuple[str, str]:
    """Returns nanobot's names for the channel and the person."""
    stated, _, sender = guest.partition(":")
    channel = next((own for own, it in CHANNEL_NAMES.items() if it == stated), stated)
    return channel, person_of(channel, sender)


def all_ids(guest: str) -> list[str]:
    """Returns each id of a guest, first the one under which the bot takes the guest's messages."""
    channel, person = split_guest(guest)
    return [guest_id(channel, it) for it in ids_of(channel, person)]


def guess_guest(channel: str, place: str) -> Json:
    """Reads chat and guest from the key of a session that has no note of the tuning."""
    if channel == "matrix":
        chat = re.split(r":thread:|:@", place)[0]
        person = place[place.find(":@") + 1 :]
    else:
        parts = re.sub(r":(topic|thread):\d+|:\d+\.\d+", "", place).split(":")
        chat = parts[0]
        person = parts[-1].partition("@")[0] if channel == "whatsapp" else parts[-1]
    return {"chat": chat, "guest": guest_id(channel, person), "name": "", "route": {}}


def true_guest(key: str, noted: str = "") -> str:
    """Returns a session's guest. Reads old data: 0.5.0 stored the sender of jobs as the guest."""
    if is_group(key):
        return ""
    channel, _, place = key.partition(":")
    is_known = noted not in ("", guest_id(channel, JOB_SENDER))
    return noted if is_known else str(guess_guest(channel, place)["guest"])


def milliseconds(time: object) -> int:
    try:
        return int(datetime.fromisoformat(str(time)).timestamp() * 1000)
    except ValueError:
        return 0


def text_of(record: Json) -> str:
    """Returns the words of a message, without the notes that nanobot has added for the model."""
    content = record.get("content") or ""
    added = record.get("_runtime_context") or {}
    if not isinstance(content, list):
        return str(content).removesuffix(added.get("suffix", "")).rstrip()
    blocks = content[: len(content) - len(added.get("blocks", []))]
    return "\n".join(str(it.get("text", "[image]")) for it in blocks)


def is_note(record: Json) -> bool:
    """Returns whether a record is the node's note on the outcome of an approval."""
    return record.get("role") == "user" and text_of(record).startswith(RULES["desk"]["note"])


def author_of(record: Json) -> str:
    """Returns an empty text for a record that is no message of the chat."""
    if any(map(record.get, HIDING_KEYS)) or text_of(record) == RULES["desk"]["hand_back"]:
        return ""
    if is_note(record):
        return ""
    if record.get(BY_OWNER):
        return "owner"
    return {"user": "guest", "assistant": "bot"}.get(record.get("role", ""), "")


def decoded(record: str | bytes) -> str:
    return zlib.decompress(record).decode() if isinstance(record, bytes) else record


def read_waits() -> dict[str, Json]:
    with suppress(FileNotFoundError, ValueError, TypeError):
        return dict(json.loads(WAITS.read_text()))
    return {}


def web_chat_path(key: str) -> Path:
    return DATA / "inbox/web" / asides_path(key).name


def contact_path(key: str) -> Path:
    return DATA / "inbox/contacts" / asides_path(key).name


def read_contact(key: str) -> Json:
    """Returns the name and the address that a visitor of the web chat has left."""
    with suppress(FileNotFoundError, ValueError, TypeError):
        return dict(json.loads(contact_path(key).read_text())) if key.startswith("web:") else {}
    return {}


def asides_path(key: str) -> Path:
    return DATA / "inbox/asides" / f"{hashlib.sha256(key.encode()).hexdigest()[:20]}.json"


def read_asides(key: str) -> list[Json]:
    with suppress(FileNotFoundError, ValueError, TypeError):
        return list(json.loads(asides_path(key).read_text()))
    return []


def stores() -> list[Path]:
    """Returns the file of each workspace, the one in use first."""

    def last_write(path: Path) -> float:
        files = [path, path.with_name(f"{path.name}-wal")]
        return max(it.stat().st_mtime if it.exists() and it.stat().st_size else 0 for it in files)

    return sorted(DATA.glob("sessions/*/sessions.sqlite3"), key=last_write, reverse=True)


class Sessions:
    """One consistent view of the store. A bot that has never run has no sessions."""

    def __init__(self, path: Path | None) -> None:
        uri = f"{path.as_uri()}?mode=ro" if path else ":memory:"
        self.db: sqlite3.Connection = sqlite3.connect(uri, uri=True)
        self.db.execute("BEGIN")
        self.exists: bool = self.db.execute("PRAGMA user_version").fetchone()[0] > 0

    def close(self) -> None:
        self.db.close()

    def select(self, condition: str = "", *values: str) -> Iterator[Session]:
        rows = self.db.execute(f"{SESSIONS} {condition}", values) if self.exists else []
        for key, updated, noted in rows:
            channel, _, place = key.partition(":")
            if place and channel not in JOBS and not key.startswith(TRIALS):
                place = place.removeprefix("group:")
                it = json.loads(noted) if noted else guess_guest(channel, place)
                about = (it["chat"], true_guest(key, it["guest"]), it["name"], it["route"])
                yield Session(key, milliseconds(updated), channel, *about)

    def of_guest(self, guest: str) -> list[Session]:
        """Returns all sessions if `guest` is empty."""
        wanted = all_ids(guest)
        return [it for it in self.select() if not guest or it.guest in wanted]

    def on(self, channel: str) -> Iterator[Session]:
        return self.select("AND key GLOB ?", f"{channel}:*")

    def groups(self) -> list[Session]:
        return [it for it in self.select("AND key GLOB '*:group:*'") if is_group(it.key)]

    def guests_on(self, channel: str) -> set[str]:
        return {it.guest for it in self.on(channel)}

    def has(self, key: str) -> bool:
        return any(self.select("AND key = ?", key))

    def guest_of(self, key: str) -> str:
        """Also knows the guest of an expired session, because jobs outlast their sessions."""
        return next((it.guest for it in self.select("AND key = ?", key)), true_guest(key))

    def get(self, key: str) -> Session:
        for session in self.select("AND key = ?", key):
            return session
        raise Refusal("not_found")

    def records(self, key: str, start: int, backwards: bool = False) -> Iterator[tuple[int, Json]]:
        """Yields the records of a session with their positions, from the position `start` on."""
        order = "<= ? ORDER BY position DESC" if backwards else ">= ? ORDER BY position"
        query = f"SELECT position, record FROM messages WHERE session_key = ? AND position {order}"
        for position, record in self.db.execute(query, (key, start)):
            yield position, json.loads(decoded(record))

    def repeats(self, key: str) -> set[int]:
        """Returns the positions at which a turn that ran again has stored its message again."""
        first: dict[tuple[str, str], int] = {}
        return {
            position
            for position, it in self.records(key, 0)
            if it.get("role") == "user" and "timestamp" in it
            if first.setdefault((it["timestamp"], text_of(it)), position) != position
        }

    def message_count(self, key: str) -> int:
        """Parses no record, because a list has thousands of sessions. So hidden ones count."""
        query = "SELECT count(*) FROM messages WHERE session_key = ? AND record NOT LIKE ?"
        return int(self.db.execute(query, (key, '{"role":"tool"%')).fetchone()[0])
