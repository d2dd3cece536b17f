"""Remembers which tests have passed on which inputs.

Each run has a numbered folder. The gate writes `inputs.json` there, and the tests add lines to `tests.tsv` and
`pages.tsv`. A result counts while the packages, the sources and the pages that its test has read are the same.
"""

import hashlib
import json
import subprocess
from enum import Enum
from pathlib import Path
from typing import NamedTuple


class Inputs(NamedTuple):
    """One digest of the packages and of all files but the manual, and a digest of each page."""

    code: str
    pages: dict[str, str]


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


def read_inputs(checkout: Path, packages: Path) -> Inputs:
    command: list[str] = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names: list[str] = subprocess.check_output(command, cwd=checkout, text=True).split("\0")
    files: dict[str, str] = {name: digest(checkout / name) for name in sorted(names) if (checkout / name).is_file()}
    pages: dict[str, str] = {name: value for name, value in files.items() if is_of_manual(name)}
    code: list[str] = [name + value for name, value in files.items() if name not in pages]
    code += [digest(file) for file in sorted([*packages.glob("fleet-*"), *packages.glob("programs/fleet-*")])]
    return Inputs(hashlib.sha256("\n".join(code).encode()).hexdigest(), pages)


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
        then: Inputs = Inputs(*json.loads((run / "inputs.json").read_text()))
        edited: set[str] = {
            test for test, page in rows_of(run / "pages.tsv") if then.pages.get(page) != inputs.pages.get(page)
        }
        for test, result, *_ in rows_of(run / "tests.tsv"):
            if result != "passed":
                verdicts[test] = Verdict.FAILED if result == "failed" else Verdict.NOT_RUN
            elif then.code == inputs.code and test not in edited:
                verdicts[test] = Verdict.PASSED
            else:
                verdicts[test] = Verdict.OUTDATED
    return verdicts
