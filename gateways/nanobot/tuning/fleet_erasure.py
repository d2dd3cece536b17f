"""Removes sessions from every place in HOME where nanobot keeps their words.

The session itself goes last, so that a repeat after a crash still finds the files that it names.
"""

import asyncio
import hashlib
import json
import re
import shutil
import sqlite3
import subprocess
from collections.abc import Collection
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import fleet_desk
from fleet_bot import BOT
from fleet_patch import find
from fleet_sessions import (
    DATA,
    Refusal,
    Sessions,
    decoded,
    split_guest,
    stores,
    true_guest,
)

# Records of groups, each by its session and its position.
Turns = Collection[tuple[str, int]]

# Exists while the free pages of the store may hold erased words.
SCRUB_DUE: Path = DATA / "inbox/scrub-due"
# nanobot keeps the results of jobs in this file until their service takes them.
JOB_RESULTS: Path = DATA / "delivery/outbox.sqlite3"
# `fleet_folders` fills this folder. An erasure also reaches it in a bot that has no sandbox now.
SANDBOXES: Path = DATA / "sandboxes"
# A record that matches may name a file: an attachment, an image's digest, or a folder of the node.
MENTIONS_FILE: re.Pattern[str] = re.compile(r"/media/|/message-|[0-9a-f]{64}")
# With these abilities, the bot can copy a guest's words to places that belong to no session.
SPREADING: tuple[str, ...] = ("memory", "shell", "files", "sessions", "schedules")


def store_of(agent: Any) -> Path:
    return Path(agent.sessions.sessions_dir, "sessions.sqlite3")


def attachments(
    store: Path, keys: set[str], turns: Turns = (), paths: Collection[str] = ()
) -> list[Path]:
    """Returns the files that these sessions, turns or paths name, and no other record."""
    own: list[str] = [json.dumps(it, ensure_ascii=False) for it in paths]
    others: list[str] = []
    with closing(Sessions(store)) as sessions:
        rows = sessions.db.execute("SELECT session_key, position, record FROM messages")
        for key, position, record in rows:
            if MENTIONS_FILE.search(text := decoded(record)):
                (own if key in keys or (key, position) in turns else others).append(text)
    own_text = "\n".join(own)
    other_text = "\n".join(others)
    files = [*DATA.glob("media/*/*"), *DATA.glob("session-images/*")]
    files += DATA.parent.glob(".tasks/message-*")
    names = {it: json.dumps(it.name, ensure_ascii=False)[1:-1] for it in files}
    return [it for it, name in names.items() if name in own_text and name not in other_text]


async def unnamed(agent: Any, paths: Collection[str]) -> list[Path]:
    """Returns those of these attachments that no record names."""
    return await asyncio.to_thread(attachments, store_of(agent), set(), (), paths)


def digest_of(key: str) -> str:
    return hashlib.sha256(key.encode(errors="surrogatepass")).hexdigest()[:32]


def sandboxes_of(key: str) -> list[Path]:
    return list(SANDBOXES.glob(f"{digest_of(key)}-*"))


def earlier_files(keys: set[str]) -> list[Path]:
    """Returns the files of these sessions that nanobot has kept from its version 0.3."""
    found: list[Path] = []
    for path in DATA.glob("sessions/**/*.jsonl"):
        with path.open("rb") as file, suppress(ValueError, AttributeError):
            if json.loads(file.readline()).get("key") in keys:
                found.append(path)
    return found


def job_runs(agent: Any) -> dict[Path, str]:
    """Returns the session of each file in which nanobot has recorded a job's prompt and result."""
    found: dict[Path, str] = {}
    for path in agent.cron_service.store_path.parent.glob("runs/*.json"):
        with suppress(FileNotFoundError, ValueError, KeyError):
            found[path] = json.loads(path.read_bytes())["session_key"]
    return found


async def sessions_with_jobs(agent: Any) -> set[str]:
    runs = await asyncio.to_thread(job_runs, agent)
    jobs = agent.cron_service.list_jobs(include_disabled=True)
    return set(filter(None, [*runs.values(), *(it.payload.session_key for it in jobs)]))


def remove_files(agent: Any, keys: set[str], turns: Turns | None = None) -> None:
    """With `turns`, the attachments of the sessions' other turns stay."""
    paths = attachments(store_of(agent), keys if turns is None else set(), turns or ())
    paths += earlier_files(keys)
    # Nobody knows which member's words the files of a group have, so its whole folder goes.
    if folders := [it for key in keys for it in sandboxes_of(key)]:
        # A power cut during a command can leave a tree that is too deep for `rmtree`.
        subprocess.run(["/bin/rm", "-rf", "--", *folders], capture_output=True, check=True)
    paths += [path for path, key in job_runs(agent).items() if key in keys]
    for name in map(find("nanobot.utils.helpers:safe_filename"), keys):
        paths.append(DATA / "webui" / f"{name}.jsonl")
        for workspace in (agent.workspace, agent.workspace / "shared"):
            paths.append(workspace / ".nanobot/tool-results" / name)
    for path in paths:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
    memory = agent.context.memory
    with memory._append_lock:
        summaries = memory._read_entries()
        if any(it.get("session_key") in keys for it in summaries):
            memory._write_entries([it for it in summaries if it.get("session_key") not in keys])


def note_scrub() -> None:
    SCRUB_DUE.parent.mkdir(exist_ok=True)
    SCRUB_DUE.touch()


async def delete(agent: Any, keys: set[str]) -> None:
    """Deletes sessions that have no running turn. `scrub` must follow."""
    note_scrub()
    await fleet_desk.forget(keys)
    await asyncio.to_thread(remove_files, agent, keys)
    for key in keys:
        await agent.sessions.state.delete(key)
    await forget_ids(set(map(true_guest, keys)))


async def forget_ids(guests: set[str]) -> None:
    # That module needs the controls, which need this one.
    await find("fleet_identities:forget")(guests)


async def scrub(agent: Any) -> None:
    """Rewrites the store, because free pages and the write-ahead log keep deleted rows."""

    def rewrite() -> None:
        with closing(sqlite3.connect(store_of(agent), isolation_level=None)) as db:
            db.execute("VACUUM")
            if db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]:
                raise Refusal("not_now", "somebody is still reading the conversations")
        SCRUB_DUE.unlink()

    if SCRUB_DUE.exists():
        # In nanobot's own queue of writes, so that no turn runs into a locked file.
        await agent.sessions.state._execute(None, rewrite, operation_name="scrub")


def remove_jobs(agent: Any, keys: set[str]) -> None:
    for job in agent.cron_service.list_jobs(include_disabled=True):
        if job.payload.session_key in keys:
            agent.cron_service.remove_job(job.id)
    remove_results("$.delivery.session_key", keys)


def remove_results(path: str, values: set[str]) -> None:
    """Deletes the results of jobs that have one of these values at a path of JSON."""
    if JOB_RESULTS.exists() and JOB_RESULTS.stat().st_size:
        query = "DELETE FROM deliveries WHERE json_extract(payload, ?) = ?"
        with closing(sqlite3.connect(JOB_RESULTS)) as db, db:
            db.execute("PRAGMA secure_delete=ON")
            db.executemany(query, [(path, it) for it in values])


def end_wait(guest: str) -> None:
    """Takes a guest off the list of those who wait for admission."""
    pairing = find("nanobot.pairing.store")
    for waiting in pairing.list_pending():
        if (waiting["channel"], waiting["sender_id"]) == split_guest(guest):
            pairing.deny_code(waiting["code"])


def remains(is_in_group: bool) -> list[str]:
    """Names the places in HOME that may still hold a guest's words."""
    found: list[str] = []
    if opened := [it for it in SPREADING if BOT.opens(it)]:
        found.append(f"The bot may have copied the text, because it may use: {', '.join(opened)}.")
    if is_in_group:
        found.append("Other members of a group chat may have repeated the guest's words.")
    if unread := [*stores()[1:], *DATA.glob("inbox/*/*.damaged")]:
        example = unread[0].relative_to(DATA.parent)
        found.append(f"Files that the bot no longer reads stay unchanged, such as {example}.")
    return found
