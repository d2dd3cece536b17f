"""Prints the times and the count of a test run from its folder of reports: test-report.py FOLDER.

With `--compare FILE` after the folder, it only compares the tests' processor time with the last line of FILE.
"""

import sys
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

DEAREST_SHOWN: int = 10
# Runs of one commit differ by less than this factor.
TOLERATED_GROWTH: float = 1.2


class Mark(NamedTuple):
    """The clocks at the beginning of a phase, in seconds."""

    phase: str
    wall: float
    processor: float


def print_row(name: str, begin: Mark, end: Mark) -> None:
    print(f"{name:<36}{end.wall - begin.wall:>6.0f} s{end.processor - begin.processor:>10.0f} s")


def print_phases(file: Path) -> None:
    rows: list[list[str]] = [line.split("\t") for line in file.read_text().splitlines()]
    marks: list[Mark] = [Mark(phase, float(wall), float(used)) for phase, wall, used in rows]
    print(f"\n{'PHASE':<36}{'WALL':>8}{'PROCESSOR':>12}")
    for begin, end in pairwise(marks):
        print_row(begin.phase, begin, end)
    print_row("total", marks[0], marks[-1])


def read_rows(file: Path) -> list[list[str]]:
    return [line.split("\t") for line in file.read_text().splitlines()] if file.exists() else []


def print_dearest(file: Path) -> None:
    rows: list[list[str]] = read_rows(file)
    times: list[tuple[float, float, str]] = [
        (float(processor), float(wall), name) for name, result, wall, processor in rows if result != "unfinished"
    ]
    if times:
        print(f"\n{'PROCESSOR':>9}{'WALL':>9}  DEAREST OF {len(times)} TESTS IN {file}")
    for processor, wall, name in sorted(times, reverse=True)[:DEAREST_SHOWN]:
        print(f"{processor:>7.1f} s{wall:>7.1f} s  {name}")


def print_count(file: Path) -> None:
    """Counts each test that has begun and not passed as failed, because a killed test leaves no result."""
    results: list[str] = [result for _, result, _, _ in read_rows(file)]
    passed: int = results.count("passed")
    if results:
        print(f"\n{passed} passed, {results.count('unfinished') - passed} failed")


def compare(file: Path, record: Path) -> None:
    """Only warns, because a slower machine must not fail a change."""
    used: float = sum(float(processor) for _, _, _, processor in read_rows(file))
    recorded: int = int(record.read_text().splitlines()[-1])
    if used == 0:
        print("warning: the tests' processor time is unknown, because the kernel has no perf events", file=sys.stderr)
        return
    print(f"the tests took {used:.0f} processor seconds; {record} has {recorded} ({used / recorded:.2f} times)")
    if used >= recorded * TOLERATED_GROWTH:
        advice: str = f"make the dearest tests cheaper, or write the new sum into {record}"
        print(f"warning: the tests took at least a fifth more than recorded: {advice}", file=sys.stderr)


if __name__ == "__main__":
    folder: Path = Path(sys.argv[1])
    if sys.argv[2:3] == ["--compare"]:
        compare(folder / "tests.tsv", Path(sys.argv[3]))
    else:
        print_phases(folder / "phases.tsv")
        print_dearest(folder / "tests.tsv")
        print_count(folder / "tests.tsv")
