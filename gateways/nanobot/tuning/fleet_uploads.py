"""Knows the names that guests have given their files, and removes the files of dropped messages.

A channel downloads a file under a name of its own, before the inbox sees the message.
"""

import json
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from fleet_bot import BOT
from fleet_patch import find
from fleet_service import CLOUD
from fleet_sessions import DATA, Sessions, decoded, stores
from fleet_store import warn

# In the metadata of a message: the guest's name for each path.
NAMES: str = "_fleet_file_names"
NAME_CHARACTERS_MAX: int = 255
# A name is needed only until its message reaches the inbox, which holds fewer messages.
NOTED_MAX: int = 2000
# These channels put an id and an underscore before the guest's name.
WITH_PREFIX: tuple[str, ...] = ("slack", "discord", "email", "mattermost")
# Persian and emoji need these two invisible characters.
JOINERS: str = "\u200c\u200d"
# Each file's name begins with an id, which every spelling of its path leaves unchanged.
FILE_ID: re.Pattern[str] = re.compile(r"/([\w-]*)", re.ASCII)
NAMING_COLUMNS: str = """SELECT t.name, c.name FROM sqlite_schema t, pragma_table_info(t.name) c
    WHERE t.type = 'table' AND c.name IN ('record', 'metadata')"""
# Beside the sessions, these files below `DATA` can name an upload.
NAMING: tuple[str, ...] = (
    "inbox/questions/*",
    "inbox/answers/*",
    "sandboxes/*/offered/*",
    "delivery/outbox.sqlite3*",
    "sessions/**/*.jsonl",
)

noted: dict[tuple[str, ...], str] = {}


def printable(name: str) -> str:
    """Returns a name that fits between quotes in one line, such as a header of a request."""
    signs = (it if it.isprintable() or it in JOINERS else "_" for it in name)
    return re.sub(r'["\\/]', "_", "".join(signs))


def note_name(name: object, *place: str) -> None:
    """Keeps a name that a channel would lose. `name_of` has the place for each channel."""
    if name and isinstance(name, str):
        noted[place] = name[-NAME_CHARACTERS_MAX:]
        if len(noted) > NOTED_MAX:
            del noted[next(iter(noted))]


def name_of(message: Any, file: Path) -> str:
    channel: str = message.channel
    if channel == "telegram":
        return noted.get((channel, message.chat_id, file.name.partition(".")[0]), "")
    if channel in ("whatsapp", CLOUD):
        return noted.get((channel, message.metadata.get("message_id")), "")
    if channel == "matrix":
        return "".join(it["filename"] for it in message.metadata.get("attachments", []))
    return file.name.partition("_")[2] if channel in WITH_PREFIX else ""


def keep_names(message: Any) -> None:
    """Puts the names into the metadata, which the inbox stores with the message."""
    names = {it: name_of(message, Path(it))[-NAME_CHARACTERS_MAX:] for it in message.media}
    if names := {path: printable(name) for path, name in names.items() if name}:
        message.metadata = message.metadata | {NAMES: names}


def note_about(message: Any, path: str) -> str:
    # Without brackets, a name can neither end this note nor begin another.
    name: str = message.metadata.get(NAMES, {}).get(path, "").replace("[", "(").replace("]", ")")
    return f"\n[The name of this file is {json.dumps(name, ensure_ascii=False)}.]" if name else ""


async def discard(paths: list[str]) -> None:
    """Removes the files of a message that no session keeps, because no erasure would find them.

    A repeated or forwarded file has the path of the first one, whose message may still need it.
    """
    if not paths:
        return
    # These modules need the channels and the admission, which need this one.
    controls, erasure = find("fleet_controls"), find("fleet_erasure")
    inbox = controls.inbox()

    def asked() -> set[str]:
        return {path for it in inbox.questions.values() for path in it.message.media}

    # An order may be moving the message into its session.
    async with controls.controls().lock:
        try:
            if not (unused := {it for it in set(paths) - asked() if Path(it).exists()}):
                return
            unnamed: list[Path] = await erasure.unnamed(inbox.agent, unused)
            for path in {Path(it) for it in unused - asked()}.intersection(unnamed):
                path.unlink(missing_ok=True)
            inbox.store.note_change()
        except Exception as error:  # noqa: BLE001
            # The words of an error could name a guest's file.
            warn(f"a file of a dropped message stays: {type(error).__name__}")


def stored_texts(workspace: Path) -> Iterator[str]:
    for store in stores():
        with closing(Sessions(store)) as sessions:
            for table, column in sessions.db.execute(NAMING_COLUMNS).fetchall():
                rows = sessions.db.execute(f"SELECT {column} FROM {table}")
                yield from (decoded(it) for (it,) in rows)
    files: list[Path] = [it for pattern in NAMING for it in DATA.glob(pattern)]
    for file in (*files, *workspace.glob("cron/*.json*"), *workspace.glob("memory/*.*")):
        yield file.read_text(errors="replace")


def sweep(workspace: Path) -> None:
    """Removes the uploads that a crash has left without a message. No channel may run yet."""
    # With these abilities, the bot may have noted a path anywhere.
    if any(map(BOT.opens, ("memory", "shell", "files"))):
        return
    try:
        unnamed: dict[str, list[Path]] = {}
        for file in filter(Path.is_file, DATA.glob("media/*/*")):
            unnamed.setdefault(FILE_ID.findall(f"/{file.name}")[0], []).append(file)
        for text in stored_texts(workspace) if unnamed else ():
            for name in FILE_ID.findall(text):
                unnamed.pop(name, None)
            if not unnamed:
                return
        for file in (it for files in unnamed.values() for it in files):
            file.unlink()
    except Exception as error:  # noqa: BLE001
        warn(f"files without a message stay until the next start: {type(error).__name__}")
