"""Builds the packages once, and runs the slow tests on their programs.

Exits with 0 if all tests of the chosen groups have passed on the present inputs.
"""

import argparse
import os
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

from groups import GROUPS, list_tests, run_tests
from results import (
    Inputs,
    Verdict,
    begin_run,
    read_inputs,
    read_verdicts,
    rows_of,
    runs_in,
)

# The earlier verdicts of the tests that each mode runs.
DUE: dict[str, set[Verdict]] = {
    "all": set(Verdict),
    "continue": {Verdict.FAILED, Verdict.NOT_RUN, Verdict.OUTDATED},
    "failed": {Verdict.FAILED, Verdict.NOT_RUN},
    "results": set(),
}


def read_options() -> argparse.Namespace:
    parser: argparse.ArgumentParser = argparse.ArgumentParser(
        prog="scripts/gate",
        description=__doc__,
        epilog="groups:\n" + "\n".join(f"  {group:<12}{about}" for group, about in GROUPS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("groups", nargs="*", metavar="GROUP", default=list(GROUPS), help="default: all groups")
    modes = parser.add_mutually_exclusive_group()
    for mode, about in {
        "build": "only build and install",
        "continue": "skip the tests that have passed on the present inputs",
        "failed": "after a mend: skip the tests whose last run has passed, on any inputs",
        "results": "only print the results",
    }.items():
        modes.add_argument(f"--{mode}", dest="mode", action="store_const", const=mode, default="all", help=about)
    options: argparse.Namespace = parser.parse_intermixed_args()
    for group in options.groups:
        if group not in GROUPS:
            parser.error(f"'{group}' is no group: choose from {', '.join(GROUPS)}")
    return options


def processor_seconds() -> float:
    """Returns the time for which the cores of this machine have worked."""
    user, nice, system, _, _, interrupts, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + interrupts + soft) / os.sysconf("SC_CLK_TCK")


def run_group(group: str, tests: list[str], folder: Path, inputs: Inputs) -> None:
    reports: Path = begin_run(folder, inputs)
    os.environ["FLEET_REPORTS"] = str(reports)
    print(f"==> {group}: {len(tests)} tests; their times go to {reports}", file=sys.stderr)
    # A test that cannot even start must not keep its earlier result.
    (reports / "tests.tsv").write_text("".join(f"{test}\tunfinished\t0\t0\n" for test in tests))
    began: float = time.monotonic()
    worked: float = processor_seconds()
    try:
        run_tests(group, tests, reports)
    finally:
        times: str = f"{time.monotonic() - began:.0f}\t{processor_seconds() - worked:.0f}"
        (reports / "group.tsv").write_text(f"{group}\t{len(tests)}\t{times}\n")


def print_results(tests: dict[str, list[str]], verdicts: dict[str, Verdict], folder: Path) -> None:
    last_runs: dict[str, str] = {
        group: f"{count} tests in {wall} s, with {processor} s of the processors"
        for run in runs_in(folder)
        for group, count, wall, processor in rows_of(run / "group.tsv")
    }
    for test, verdict in verdicts.items():
        if verdict == Verdict.FAILED:
            print(f"failed: {test}")
    print(f"\n{'GROUP':<10}{'PASSED':>9}{'OUTDATED':>9}{'FAILED':>9}{'NOT RUN':>9}  LAST RUN")
    for group in GROUPS:
        counts: Counter[Verdict] = Counter(verdicts[test] for test in tests[group])
        print(f"{group:<10}{''.join(f'{counts[verdict]:>9}' for verdict in Verdict)}  {last_runs.get(group, '-')}")
    missing: int = sum(verdict != Verdict.PASSED for verdict in verdicts.values())
    if missing:
        print(f"{missing} of {len(verdicts)} tests have not passed on these inputs: run scripts/gate --continue")
    else:
        print(f"the whole gate has passed on {os.environ['FLEET_GATE_PACKAGES']}")


def main() -> int:
    options: argparse.Namespace = read_options()
    command: list[str] = ["cluster-tests/tools/build-packages"]
    if options.mode == "results":
        command.append("--find")
    else:
        subprocess.check_call(["cluster-tests/gate/build", *options.groups])
    packages: Path = Path(subprocess.check_output(command, text=True).strip())
    if options.mode == "build":
        print(packages)
        return 0
    folder: Path = Path(os.environ["FLEET_BUILD_DIR"]) / "gate"
    os.environ["FLEET_GATE_PACKAGES"] = str(packages)
    os.environ["FLEET_BIN_DIR"] = str(packages / "programs")
    # A mend of a test keeps the packages, so the repeated test gets the same seed.
    os.environ.setdefault("FLEET_SEED", str(int(packages.name[:6], 16)))
    tests: dict[str, list[str]] = list_tests()
    inputs: Inputs = read_inputs(Path.cwd(), packages, [test for group in GROUPS for test in tests[group]])

    def verdicts() -> dict[str, Verdict]:
        known: dict[str, Verdict] = read_verdicts(folder, inputs)
        return {test: known.get(test, Verdict.NOT_RUN) for group in GROUPS for test in tests[group]}

    before: dict[str, Verdict] = verdicts()
    try:
        for group in options.groups:
            if due := [test for test in tests[group] if before[test] in DUE[options.mode]]:
                run_group(group, due, folder, inputs)
    finally:
        after: dict[str, Verdict] = verdicts()
        print_results(tests, after, folder)
    return int(any(after[test] != Verdict.PASSED for group in options.groups for test in tests[group]))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
    except subprocess.CalledProcessError as error:
        sys.exit(f"error: {error.cmd[0]} failed; the reason stands above")
