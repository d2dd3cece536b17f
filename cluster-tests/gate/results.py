"""Remembers which tests have passed on which inputs.

Each run has a numbered folder. The gate writes `inputs.json` there, and the tests add lines to `tests.tsv` and
`pages.tsv`. A result counts while the packages, the shared files, the sources of its test (see `sources.py`) and the
pages that its test has read are the same.
"""

import hashlib
import json
import stat
import subprocess
from enum import Enum
from pathlib import Path
from typing import NamedTuple

from sources import Sources, runs_tests_of_crates


class Inputs(NamedTuple):
    """One digest of the packages and of the files that all tests share, and one for each page and each test."""

    code: str
    pages: dict[str, str]
    tests: dict[str, str]


class Verdict(Enum):
    PASSED = "passed"
    OUTDATED = "passed on other inputs"
    FAILED = "failed"
    NOT_RUN = "not run"


def digest(file: Path) -> str:
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()


def is_of_manual(name: str) -> bool:
    """Markdown elsewhere, such as a persona in `examples`, is data for the tests."""
    return name.startswith("docs/") or name.endswith("/README.md") or ("/" not in name and name.endswith(".md"))


def digest_texts(texts: list[str]) -> str:
    return hashlib.sha256(json.dumps(texts).encode()).hexdigest()


def read_inputs(checkout: Path, packages: Path, tests: list[str]) -> Inputs:
    command: list[str] = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names: list[str] = subprocess.check_output(command, cwd=checkout, text=True).split("\0")
    files: dict[str, Path] = {name: checkout / name for name in sorted(names) if (checkout / name).is_file()}
    pages: dict[str, str] = {name: digest(file) for name, file in files.items() if is_of_manual(name)}
    # Latin-1 keeps every byte, also of archives.
    sources = Sources({name: file.read_bytes().decode("latin-1") for name, file in files.items() if name not in pages})
    code: list[str] = [name + digest(files[name]) for name in sources.shared]
    code += [name for name, file in files.items() if name not in pages and file.stat().st_mode & stat.S_IXUSR]
    code += [digest(file) for file in sorted([*packages.glob("fleet-*"), *packages.glob("programs/fleet-*")])]
    own: dict[str, str] = {}
    for test in tests:
        texts: list[str] = sources.inputs_of(test)
        own[test] = digest_texts([*texts, json.dumps(pages)] if runs_tests_of_crates(texts) else texts)
    return Inputs(digest_texts(code), pages, own)


def runs_in(folder: Path) -> list[Path]:
    return sorted(folder.glob("[0-9]*"))


def begin_run(folder: Path, inputs: Inputs) -> Path:
    """Returns the folder of a new run."""
    number: int = 1 + max((int(run.name) for run in runs_in(folder)), default=0)
    new: Path = folder / "new"
    new.mkdir(parents=True, exist_ok=True)
    (new / "inputs.json").write_text(json.dumps(inputs))
    return new.rename(folder / f"{number:06}")


def rows_of(file: Path) -> list[list[str]]:
    """Leaves out a last line that a power cut has torn."""
    return [line.split("\t") for line in file.read_text().split("\n")[:-1]] if file.exists() else []


def read_verdicts(folder: Path, inputs: Inputs) -> dict[str, Verdict]:
    """Returns the verdict of each test's latest attempt."""
    verdicts: dict[str, Verdict] = {}
    for run in runs_in(folder):
        # The runs of earlier versions have no digests of single tests.
        code, pages, *tests = json.loads((run / "inputs.json").read_text())
        then: Inputs = Inputs(code, pages, tests[0] if tests else {})
        edited: set[str] = {
            test for test, page in rows_of(run / "pages.tsv") if then.pages.get(page) != inputs.pages.get(page)
        }
        edited |= {test for test, value in inputs.tests.items() if then.tests.get(test) != value}
        for test, result, *_ in rows_of(run / "tests.tsv"):
            if result != "passed":
                verdicts[test] = Verdict.FAILED if result == "failed" else Verdict.NOT_RUN
            elif then.code == inputs.code and test not in edited:
                verdicts[test] = Verdict.PASSED
            else:
                verdicts[test] = Verdict.OUTDATED
    return verdicts
