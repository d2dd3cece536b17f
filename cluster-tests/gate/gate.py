"""Builds the packages once, and runs slow tests on their programs.

Exits with 0 if all tests have passed in this run, and each group has kept its budget.
"""

import argparse
import os
import shutil
import subprocess
import sys
from pathlib import Path
from time import monotonic
from typing import NamedTuple

from groups import GROUPS, SHARES, assign, name_of_share
from runner import list_failures, list_tests, run_tests


class Outcome(NamedTuple):
    """The result of a group, or of a share of the search, which has no budget."""

    name: str
    test_count: int
    failures: list[str]
    minutes: float
    budget: int | None

    def verdict(self) -> str:
        if self.failures:
            return "FAILED"
        return "OVER BUDGET" if self.budget is not None and self.minutes > self.budget else "passed"


def read_options() -> argparse.Namespace:
    rows: list[str] = [f"  {name:<10}{group.minutes:>3} min  {group.about}" for name, group in GROUPS.items()]
    parser: argparse.ArgumentParser = argparse.ArgumentParser(
        prog="scripts/gate",
        description=__doc__,
        epilog="\n".join(["groups, with their budgets:", *rows]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("groups", nargs="*", metavar="GROUP", help="default: all groups")
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--build", action="store_true", help="only build and install, and print the packages' folder")
    modes.add_argument("--list", action="store_true", help="only print each slow test with its group or share")
    modes.add_argument("--share", action="store_true", help=f"for scripts/search: run 1/{SHARES} of the other tests")
    options: argparse.Namespace = parser.parse_intermixed_args()
    for group in options.groups:
        if group not in GROUPS:
            parser.error(f"'{group}' is no group: choose from {', '.join(GROUPS)}")
    if options.groups and (options.share or options.list):
        parser.error("--share and --list take no group")
    if not os.environ.get("FLEET_SEED", "0").isdecimal():
        parser.error(f"FLEET_SEED is '{os.environ['FLEET_SEED']}': set it to a number, or unset it")
    return options


def build(groups: list[str]) -> Path:
    """Returns the folder of the packages."""
    subprocess.check_call(["cluster-tests/gate/build", *groups])
    return Path(subprocess.check_output(["cluster-tests/tools/build-packages"], text=True).strip())


def run_group(name: str, tests: list[str]) -> Outcome:
    reports: Path = Path(os.environ["FLEET_BUILD_DIR"]) / "gate" / name
    # The results of an earlier run must not count.
    if reports.exists():
        shutil.rmtree(reports)
    reports.mkdir(parents=True)
    print(f"==> {name}: {len(tests)} tests; their times go to {reports}", file=sys.stderr)
    began: float = monotonic()
    run_tests(tests, reports)
    minutes: float = (monotonic() - began) / 60
    budget: int | None = GROUPS[name].minutes if name in GROUPS else None
    return Outcome(name, len(tests), list_failures(tests, reports), minutes, budget)


def print_outcomes(outcomes: list[Outcome]) -> None:
    for outcome in outcomes:
        for test in outcome.failures:
            print(f"failed: {test}")
    print(f"\n{'GROUP':<10}{'TESTS':>7}{'FAILED':>8}{'MINUTES':>9}{'BUDGET':>8}")
    for outcome in outcomes:
        counts: str = f"{outcome.name:<10}{outcome.test_count:>7}{len(outcome.failures):>8}"
        print(f"{counts}{outcome.minutes:>9.1f}{outcome.budget or '-':>8}  {outcome.verdict()}")


def main() -> int:
    options: argparse.Namespace = read_options()
    if options.list:
        for name, members in assign(list_tests()).items():
            print("\n".join(f"{name}\t{test}" for test in members))
        return 0
    chosen: list[str] = options.groups or list(GROUPS)
    packages: Path = build(["search"] if options.share else chosen)
    if options.build:
        print(packages)
        return 0
    os.environ["FLEET_GATE_PACKAGES"] = str(packages)
    os.environ["FLEET_BIN_DIR"] = str(packages / "programs")
    # A mend of a test keeps the packages, so the repeated test gets the same seed.
    seed: int = int(os.environ.setdefault("FLEET_SEED", str(int(packages.name[:6], 16))))
    if options.share:
        chosen = [name_of_share(seed)]
    tests: dict[str, list[str]] = assign(list_tests())
    outcomes: list[Outcome] = []
    try:
        for name in chosen:
            outcomes.append(run_group(name, tests[name]))
    finally:
        print_outcomes(outcomes)
    has_passed: bool = all(outcome.verdict() == "passed" for outcome in outcomes)
    subject: str = "the whole gate" if set(chosen) == set(GROUPS) else ", ".join(chosen)
    print(f"{subject} {'passed' if has_passed else 'FAILED'} on {packages}, with FLEET_SEED={seed}")
    return int(not has_passed)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
    except subprocess.CalledProcessError as error:
        sys.exit(f"error: {error.cmd[0]} failed; the reason stands above")
