"""Prints the times of a test run from its folder of reports: test-report.py FOLDER."""

import sys
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

SLOWEST_SHOWN: int = 10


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


def print_slowest(folder: Path) -> None:
    times: list[tuple[float, str]] = [
        (float(case.get("time", "0")), f"{case.get('classname')} {case.get('name')}")
        for file in folder.glob("*.xml")
        for case in ElementTree.parse(file).iter("testcase")
    ]
    if times:
        print(f"\n{'WALL':>8}  SLOWEST OF {len(times)} TESTS")
    for seconds, name in sorted(times, reverse=True)[:SLOWEST_SHOWN]:
        print(f"{seconds:>6.1f} s  {name}")


if __name__ == "__main__":
    print_phases(Path(sys.argv[1]) / "phases.tsv")
    print_slowest(Path(sys.argv[1]))
