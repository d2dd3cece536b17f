"""The files of the inbox in `~/.nanobot/inbox`, and the wait for their copy on another node.

| file | content |
|---|---|
| `questions/TIME.json` | a message whose turn has not ended |
| `answers/TIME.json` | an answer that the service has not accepted |
| `known.json` | fingerprints of the last messages, because services repeat messages |
| `unsent.json` | keys of the owner's answers, and of notes, whose words no service has accepted |
| `guests.json` | the number of each guest's messages on one day |
| `accounts.json` | the bot's public name at Telegram |
| `controls.json` | blocked guests, and sessions that a person has taken over |
| `waits.json` | the sessions whose guests wait for a person |
| `asides/HASH.json` | texts of one chat that its session lacks |
| `web/HASH.json` | the chat that a visitor of the web chat sees |
| `contacts/HASH.json` | the name and the address that such a visitor has left |
| `slack/HASH` | exists for each signing secret that has matched a webhook |
| `refused.json` | marks of the bot's answers that it has given up, without their words |
| `quotable.json` | marks of the last texts on the Cloud API, by which a quote finds its words |
| `people.json` | the ids of each guest on the Cloud API |
| `stopped.json` | fingerprints of the guests who have sent STOP by SMS |
| `unreported.json` | each STOP, START and UNLINK of which the node has not heard yet |
| `links/guests.json` | the linked ids of guests, and the fingerprints of open codes |
| `tools.json` | the last list of the tools of the bot's servers |
| `discord.json` | the last message of each known chat |
| `BOT/UPDATE.json` | an update of Telegram that has not become a question yet |
| `matrix/ACCOUNT.json` | the position from which Matrix is read |

One thread makes all changes in the order of the calls. So a copy or a crash never shows a later
change without the earlier ones, and a slow disk does not block the gateway. The thread repeats a
write that fails, so that no message is acknowledged while the disk is full.
"""

import asyncio
import errno
import hashlib
import json
import os
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult, urlsplit

from fleet_patch import find

# A message that ends its gateway each time must not get the agent parked.
ATTEMPTS_MAX: int = 5
KNOWN_MAX: int = 2000
COPY_PAUSE_S: float = 0.5
WRITE_PAUSE_S: float = 0.5
READ_PAUSES_S: tuple[float, ...] = (0.05, 0.25, 1, 2)
REREAD_PAUSE_S: float = 1
DISK_ERRORS: set[int] = {errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO}
SQLITE_DISK_ERRORS: tuple[str, ...] = (
    "SQLITE_FULL",
    "SQLITE_IOERR",
    "SQLITE_READONLY",
    "SQLITE_CANTOPEN",
)

# The event loop keeps only weak references to tasks.
background: set[asyncio.Task[None]] = set()


def spawn(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    task = asyncio.create_task(work)
    background.add(task)
    task.add_done_callback(background.discard)
    return task


def warn(text: str) -> None:
    find("loguru:logger").warning(f"inbox: {text}")


def fingerprint(*parts: object) -> str:
    return hashlib.sha256(json.dumps(parts, sort_keys=True, default=str).encode()).hexdigest()[:20]


def storable(message: Any, *fields: str) -> dict[str, Any]:
    """Returns fields of a message, without the metadata that JSON cannot hold."""
    metadata: dict[str, Any] = {}
    for name, value in (message.metadata or {}).items():
        with suppress(TypeError, ValueError):
            metadata[name] = json.loads(json.dumps(value))
    names = ("channel", "chat_id", "content", "media", *fields)
    return {name: getattr(message, name) for name in names} | {"metadata": metadata}


def write_durably(path: Path, text: str) -> None:
    draft = path.with_suffix(".new")
    path.parent.mkdir(parents=True, exist_ok=True)
    with draft.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file)
    draft.replace(path)
    sync_folder(path.parent)


def sync_folder(path: Path) -> None:
    folder = os.open(path, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


def read_patiently(path: Path) -> str:
    """Outlasts a passing error. This blocks the gateway, which must not go on without the file."""
    for pause_s in READ_PAUSES_S:
        try:
            return path.read_text()
        except FileNotFoundError:
            raise
        except OSError:
            time.sleep(pause_s)
    return path.read_text()


def is_disk_failure(error: BaseException | None) -> bool:
    if isinstance(error, OSError):
        return error.errno in DISK_ERRORS
    return str(getattr(error, "sqlite_errorname", "")).startswith(SQLITE_DISK_ERRORS)


def request_copy(is_stopping: Callable[[], bool]) -> None:
    """Waits until the node allows an acknowledgement, however long that takes."""
    if "FLEET_URL" not in os.environ:
        return
    url: SplitResult = urlsplit(os.environ["FLEET_URL"])
    headers: dict[str, str] = {"Authorization": f"Bearer {os.environ['FLEET_KEY']}"}
    while True:
        # The call has no timeout, because a node holds it until a keeper has HOME.
        node: HTTPConnection = HTTPConnection(url.netloc, timeout=None)
        # The daemon may be restarting.
        with suppress(OSError, HTTPException), closing(node):
            node.request("POST", f"{url.path}/home/sync", headers=headers)
            if node.getresponse().status == 200:
                return
        # An orderly stop would wait for this thread. The next process resumes as after a crash.
        if is_stopping():
            os._exit(1)
        time.sleep(COPY_PAUSE_S)


class Store:
    """The folder of the inbox."""

    def __init__(self, is_stopping: Callable[[], bool] = lambda: False) -> None:
        self.is_stopping: Callable[[], bool] = is_stopping
        self.folder: Path = Path.home() / ".nanobot/inbox"
        self.writer: ThreadPoolExecutor = ThreadPoolExecutor(1)
        self.copying: asyncio.Lock = asyncio.Lock()
        # The previous process may have ended before its last copy.
        self.changes: int = 1
        self.copied_changes: int = 0
        self.last_number: int = 0
        self.known: dict[str, None] = {}
        self.damaged: set[Path] = set(self.folder.rglob("*.damaged"))
        # The files that `resume` keeps trying.
        self.unread: set[Path] = set()
        with self.dropping_if_damaged(self.folder / "known.json"):
            self.known = dict.fromkeys(json.loads(read_patiently(self.folder / "known.json")))

    @contextmanager
    def dropping_if_damaged(self, path: Path) -> Iterator[None]:
        """Sets a file aside if the block cannot use the file, so that other messages go on."""
        try:
            yield
        except FileNotFoundError:
            pass
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            # The words of an error could quote a guest.
            warn(f"renaming {path} to *.damaged: {type(error).__name__}")
            self.note_change()
            self.writer.submit(self.set_aside, path)

    def set_aside(self, path: Path) -> None:
        with suppress(OSError):
            path = path.replace(path.with_suffix(".damaged"))
        self.damaged.add(path)

    def damaged_file(self) -> str:
        """Names a file that the gateway cannot use, until somebody deletes the file."""
        present = filter(os.path.lexists, sorted(self.damaged | self.unread))
        return next((str(it.relative_to(Path.home())) for it in present), "")

    def resume_all(self, kind: str, take: Callable[[Path, Any], None]) -> None:
        for path in self.paths(kind):
            if path not in self.unread:
                self.resume(path, take)

    def resume(self, path: Path, take: Callable[[Path, Any], None]) -> None:
        """Passes a stored message on as soon as its file can be read. Other messages go on."""
        try:
            data = path.read_bytes()
        except FileNotFoundError:
            self.unread.discard(path)
        except OSError as error:
            if path not in self.unread:
                warn(f"a message waits until its file can be read: {error}")
            self.unread.add(path)
            asyncio.get_running_loop().call_later(REREAD_PAUSE_S, self.resume, path, take)
        else:
            self.unread.discard(path)
            with self.dropping_if_damaged(path):
                take(path, json.loads(data))

    def paths(self, kind: str) -> list[Path]:
        """Returns the files of a kind, the oldest first."""
        return sorted((self.folder / kind).glob("*.json"))

    def new_path(self, kind: str) -> Path:
        self.last_number = max(self.last_number + 1, time.time_ns())
        return self.folder / kind / f"{self.last_number:020}.json"

    def note_change(self) -> None:
        """Makes the next `copied` wait for a new copy."""
        self.changes += 1

    def write(self, path: Path, content: object) -> None:
        self.note_change()
        self.writer.submit(self.write_until_stored, path, json.dumps(content, default=str))

    def write_until_stored(self, path: Path, text: str) -> None:
        has_warned = False
        while True:
            try:
                write_durably(path, text)
                return
            except OSError as error:
                if not has_warned:
                    warn(f"messages wait until {path} can be written: {error}")
                has_warned = True
            # An orderly stop would wait for this write. The next process resumes as after a crash.
            if self.is_stopping():
                os._exit(1)
            time.sleep(WRITE_PAUSE_S)

    def remove(self, path: Path) -> None:
        self.note_change()
        self.writer.submit(path.unlink, missing_ok=True)

    def remember(self, key: str) -> None:
        self.known[key] = None
        if len(self.known) > KNOWN_MAX:
            del self.known[next(iter(self.known))]
        self.write_known()

    def write_known(self) -> None:
        self.write(self.folder / "known.json", list(self.known))

    async def written(self) -> None:
        """Waits until the disk has all changes so far."""
        await asyncio.wrap_future(self.writer.submit(lambda: None))

    async def copied(self) -> None:
        """Waits until another node has all changes so far. Concurrent callers share a copy."""
        wanted = self.changes
        async with self.copying:
            if self.copied_changes < wanted:
                covered = self.changes
                await self.written()
                await asyncio.to_thread(request_copy, self.is_stopping)
                self.copied_changes = covered
