"""Prints the times of a test run from its folder of reports: test-report.py FOLDER."""

import sys
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

DEAREST_SHOWN: int = 10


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


def print_dearest(file: Path) -> None:
    rows: list[list[str]] = [line.split("\t") for line in file.read_text().splitlines()] if file.exists() else []
    times: list[tuple[float, float, str]] = [
        (float(processor), float(wall), name) for name, result, wall, processor in rows if result != "unfinished"
    ]
    if times:
        print(f"\n{'PROCESSOR':>9}{'WALL':>9}  DEAREST OF {len(times)} TESTS IN {file}")
    for processor, wall, name in sorted(times, reverse=True)[:DEAREST_SHOWN]:
        print(f"{processor:>7.1f} s{wall:>7.1f} s  {name}")


if __name__ == "__main__":
    print_phases(Path(sys.argv[1]) / "phases.tsv")
    print_dearest(Path(sys.argv[1]) / "tests.tsv")
