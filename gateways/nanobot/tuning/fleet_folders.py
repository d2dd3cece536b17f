"""Keeps the folder of each conversation of a bot with `allow: [sandbox]`.

| below `~/.nanobot/sandboxes/DIGEST-RANDOM` | content |
|---|---|
| `files` | all that a command can write to; a command can make no link there |
| `offered` | the path of each file of the guest that no tool has needed yet |
| `named` | the path of the guest's file that each name belongs to, also for a repeated message |
| `out/DIGEST/NAME` | a copy of a file for the guest, which no later command can change |

A command can learn whether a path exists. So the name ends with a random part, and no guest finds
out who else has a folder. `fleet_erasure` removes a folder by the digest of its session.
"""

import hashlib
import os
import re
import secrets
import shutil
import stat
from contextlib import suppress
from pathlib import Path

from fleet_erasure import SANDBOXES, digest_of, sandboxes_of
from fleet_store import fingerprint
from fleet_uploads import printable

FOLDER_BYTES_MAX: int = 64 << 20
# While all folders have more together, each can grow only to the small size. So guests with many
# accounts neither fill HOME quickly, nor take the sandbox from all others.
ALL_BYTES_MAX: int = 2 << 30
SMALL_FOLDER_BYTES_MAX: int = 4 << 20
# The runner counts each file and folder with at least this size, too.
ENTRY_BYTES_MIN: int = 16 << 10
# Discord takes no more.
SENT_BYTES_MAX: int = 10 << 20
WAITING_FILES_MAX: int = 5
NAME_CHARACTERS_MAX: int = 60

# The sizes of the folders that have not changed since their measurement.
sizes: dict[str, int] = {}


class Problem(Exception):
    """A tool cannot do what the model has asked for. The model reads the text."""


def size_of(folder: Path) -> int:
    total = 0
    unread: list[str] = [str(folder)]
    while unread:
        # Another conversation's command, or an erasure, may remove a folder meanwhile.
        with suppress(OSError), os.scandir(unread.pop()) as entries:
            for it in entries:
                about = it.stat(follow_symlinks=False)
                total += max(about.st_size if stat.S_ISREG(about.st_mode) else 0, ENTRY_BYTES_MIN)
                if stat.S_ISDIR(about.st_mode):
                    unread.append(it.path)
    return total


def size_of_all() -> int:
    names: list[str] = os.listdir(SANDBOXES)
    measured = {it: sizes.get(it) or size_of(SANDBOXES / it) for it in names}
    sizes.clear()
    sizes.update(measured)
    return sum(measured.values())


def plain_name(name: str) -> str:
    """Returns a name that needs no quotes. A long one keeps its ending."""
    return re.sub(r"^[.-]|[^\w.-]", "_", name[-NAME_CHARACTERS_MAX:])


class Folder:
    def __init__(self, session: str) -> None:
        new: Path = SANDBOXES / f"{digest_of(session)}-{secrets.token_hex(8)}"
        self.path: Path = min(sandboxes_of(session), default=new)
        self.files: Path = self.path / "files"
        self.offered: Path = self.path / "offered"
        self.out: Path = self.path / "out"
        self.limit_bytes: int = SMALL_FOLDER_BYTES_MAX
        # This happens at once, so that a second caller finds the same folder.
        self.files.mkdir(parents=True, exist_ok=True)

    def note_change(self) -> None:
        sizes.pop(self.path.name, None)

    def offer(self, name: str, file: Path) -> str:
        """Notes a guest's file for the next call of a tool, and returns its name in the folder."""
        draft: Path = self.path / "offer"
        # A relative path also holds in a HOME that is restored under another name.
        source: bytes = os.fsencode(os.path.relpath(file, Path.home()))
        name = plain_name(name)
        claim: Path = self.path / "named" / name
        is_taken: bool = claim.read_bytes() != source if claim.exists() else self.has(name)
        if is_taken:
            name = f"{fingerprint(source)[:6]}-{name}"
        for folder in (claim.parent, self.offered):
            folder.mkdir(exist_ok=True)
            draft.write_bytes(source)
            draft.replace(folder / name)
        return name

    def has(self, name: str) -> bool:
        return (self.files / name).exists() or (self.offered / name).exists()

    def prepare(self, waiting: set[str]) -> str:
        """Removes the sent copies, and takes the offered files. Returns a note for the model."""
        for copy in list(self.out.glob("*/*")):
            if str(copy) not in waiting:
                copy.unlink()
                with suppress(OSError):
                    copy.parent.rmdir()
        if size_of_all() < ALL_BYTES_MAX:
            self.limit_bytes = FOLDER_BYTES_MAX
        offers: list[Path] = sorted(self.offered.iterdir()) if self.offered.exists() else []
        lacking: list[str] = [it.name for it in offers if not self.take(it)]
        if not lacking:
            return ""
        return f"[The folder is too full for {len(lacking)} of the guest's files: {lacking[0]}]\n"

    def take(self, offer: Path) -> bool:
        """Copies an offered file, so that no command changes what the owner sees of the chat."""
        target: Path = self.files / offer.name
        file: Path = Path.home() / os.fsdecode(offer.read_bytes())
        # The node removes the files of old messages, and a failover can repeat an offer.
        if file.is_file() and not target.exists():
            if size_of(self.files) + max(file.stat().st_size, ENTRY_BYTES_MIN) > self.limit_bytes:
                return False
            draft: Path = self.path / "draft"
            shutil.copyfile(file, draft)
            draft.replace(target)
        offer.unlink()
        return True

    def copy_for_sending(self, stated: str) -> Path:
        try:
            file: Path = (self.files / stated).resolve()
            # A path outside the folder gets the same answer whether it exists or not.
            is_there: bool = file.is_relative_to(self.files.resolve()) and file.is_file()
        except (OSError, ValueError):
            is_there = False
        if not is_there:
            raise Problem("This conversation's folder has no such file.")
        if not 0 < file.stat().st_size <= SENT_BYTES_MAX:
            raise Problem(f"The file is empty, or larger than {SENT_BYTES_MAX >> 20} MiB.")
        if len(list(self.out.glob("*/*"))) >= WAITING_FILES_MAX:
            raise Problem(f"{WAITING_FILES_MAX} files still wait for this chat. Try again later.")
        data: bytes = file.read_bytes()
        copy: Path = self.out / hashlib.sha256(data).hexdigest()[:32] / printable(file.name)
        # The outbox may be reading an equal copy.
        if not copy.exists():
            copy.parent.mkdir(parents=True, exist_ok=True)
            with copy.open("wb") as written:
                written.write(data)
                written.flush()
                os.fsync(written)
        return copy
