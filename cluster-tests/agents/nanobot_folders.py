"""Checks the limits of the sandboxes' folders that the gateway keeps, with files that have no content.

Run this file with the Python of a nanobot installation, in an empty HOME.
"""

import os
import re
import sys
from pathlib import Path
from pkgutil import resolve_name as find

MIB = 1 << 20

os.environ["GATEWAY_BOT"] = "{}"
find("fleet_guests:apply")()
assert not {"fleet_sandbox", "fleet_folders"} & sys.modules.keys(), "each bot pays for the sandbox"
Folder = find("fleet_folders:Folder")


def fill(path: Path, size: int) -> Path:
    path.touch()
    os.truncate(path, size)
    return path


def limit_of(session: str) -> int:
    folder = Folder(session)
    folder.prepare(set())
    return folder.limit_bytes


def refusal(folder: Folder, path: str) -> str:
    try:
        folder.copy_for_sending(path)
    except find("fleet_folders:Problem") as problem:
        return str(problem)
    return ""


# A file waits until the folder has room, and its name needs no quotes.
ada = Folder("telegram:1")
name = ada.offer("-my file;.csv", fill(Path.home() / "upload", 2 * MIB))
assert name == "_my_file_.csv", name
large = fill(ada.files / "large", 63 * MIB)
assert "too full" in ada.prepare(set()) and not (ada.files / name).exists()
assert "larger than 10 MiB" in refusal(ada, "large")
large.unlink()
assert ada.prepare(set()) == "" and (ada.files / name).stat().st_size == 2 * MIB

# A second file with the same name replaces nothing, and a repeated offer keeps its name.
first, second = fill(Path.home() / "first", 1), fill(Path.home() / "second", 2)
names = [ada.offer("list.txt", it) for it in (first, second)]
assert names[0] == "list.txt" and re.fullmatch(r"[0-9a-f]{6}-list\.txt", names[1]), names
for _round in ("before the folder has the files", "afterwards"):
    assert [ada.offer("list.txt", it) for it in (first, second)] == names
    assert ada.prepare(set()) == ""
    assert [(ada.files / it).stat().st_size for it in names] == [1, 2]
assert len(list(ada.files.glob("*list.txt"))) == 2
# A command's file keeps its name, too.
fill(ada.files / "result.txt", 3)
assert ada.offer("result.txt", first).endswith("-result.txt")

# Later releases must read this folder, as release 0.8.0 stores it for the session `telegram:8`.
stored = Path.home() / ".nanobot/sandboxes/14ccf5f1d6d265c1033a9c17caa279f1-0123456789abcdef"
for path, text in (("files/note", "mine"), ("offered/a.txt", "first"), ("named/a.txt", "first")):
    (stored / path).parent.mkdir(parents=True)
    (stored / path).write_text(text)
earlier = Folder("telegram:8")
assert earlier.prepare(set()) == "" and earlier.offer("a.txt", first) == "a.txt"
assert {it.name: it.stat().st_size for it in earlier.files.iterdir()} == {"note": 4, "a.txt": 1}

# Only the folder's own files leave, and only a few wait.
for path in (str(Path.home() / "upload"), "../../../../upload", ".", "a\0", "missing"):
    assert "no such file" in refusal(ada, path), path
copies = [ada.copy_for_sending(fill(ada.files / str(it), it).name) for it in range(1, 6)]
assert "still wait" in refusal(ada, name)
ada.prepare({str(copies[0])})
assert [it.exists() for it in copies] == [True, False, False, False, False]

# Many guests together leave a small folder to each further one, until some are erased.
crowd = [Folder(f"web:{it}") for it in range(32)]
assert limit_of("telegram:2") == 64 * MIB
for it in crowd:
    fill(it.files / "large", 64 * MIB)
    it.note_change()
assert limit_of("telegram:2") == 4 * MIB
find("shutil:rmtree")(crowd[0].path)
assert limit_of("telegram:2") == 64 * MIB
