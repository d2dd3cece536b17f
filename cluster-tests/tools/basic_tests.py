"""Runs the tests of plain `scripts/test`: basic_tests.py MESSAGES TIMED.

MESSAGES has the JSON lines of `cargo test --no-run`, and TIMED is the program that measures a test.
Each test gets a process of its own, as under nextest, which a newcomer would have to compile first.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import IO, NamedTuple

# The beginnings of the names of the chosen tests. A program that is missing here runs all its tests.
CHOSEN: dict[str, tuple[str, ...]] = {
    "cluster": (
        "nanobot::a_turn_survives_its_node",
        "failover::",
        "elections::",
        "joining::",
        "voters::",
        "at_most_once::",
        "homes_follow::",
        "placement::",
    ),
}
# The beginnings of the names of further tests that only `scripts/test --all` runs.
LEFT_OUT: tuple[str, ...] = (
    "long::",
    # These tests take minutes without optimisation.
    "random_worlds_",
    "at_most_once::the_guard_never_waits_for_the_processor",
    "at_most_once::mutant_no_realtime_priority_is_noticed",
)
SLOTS: int = 5 * len(os.sched_getaffinity(0))
LIMIT_SECONDS: int = 600


class Test(NamedTuple):
    """One test of a test program."""

    target: str
    name: str
    program: str
    package: Path

    def slots(self) -> int:
        """Returns the test's share of SLOTS. Cluster tests mostly wait, and the others compute."""
        return 3 if self.target == "cluster" else 5

    def __str__(self) -> str:
        return f"{self.package.name} {self.name}"


class Running(NamedTuple):
    """A test whose process has started."""

    test: Test
    process: subprocess.Popen[bytes]
    output: IO[bytes]
    began: float


def names_in(program: str, *options: str) -> list[str]:
    listed: str = subprocess.check_output([program, "--list", "--format=terse", *options], text=True)
    return [line.removesuffix(": test") for line in listed.splitlines() if line.endswith(": test")]


def choose(target: str, program: str) -> list[str]:
    """Returns the tests to run, without the slow ones and those that this build ignores."""
    ignored: list[str] = names_in(program, "--ignored")
    names: list[str] = [
        name
        for name in names_in(program)
        if name not in ignored and not name.startswith(LEFT_OUT) and "::slow_" not in name
    ]
    chosen: list[str] = []
    for beginning in CHOSEN.get(target, ("",)):
        matching: list[str] = [name for name in names if name.startswith(beginning)]
        if beginning and not matching:
            sys.exit(f"error: no test of {target} begins with {beginning}: correct CHOSEN in {__file__}")
        chosen += matching
    return chosen


def find_tests(messages: Path) -> list[Test]:
    tests: list[Test] = []
    for message in map(json.loads, messages.read_text().splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            target: str = message["target"]["name"]
            program: str = message["executable"]
            package: Path = Path(message["manifest_path"]).parent
            tests += [Test(target, name, program, package) for name in choose(target, program)]
    for target in CHOSEN.keys() - {test.target for test in tests}:
        sys.exit(f"error: cargo has built no test program {target}: correct CHOSEN in {__file__}")
    # Clusters begin first, because they take longest.
    return sorted(tests, key=lambda test: test.target != "cluster")


def start(test: Test, timed: str) -> Running:
    output: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115 - `run` closes the file
    process: subprocess.Popen[bytes] = subprocess.Popen(
        [timed, test.program, "--exact", test.name, "--nocapture"],
        cwd=test.package,
        env={**os.environ, "CARGO_MANIFEST_DIR": str(test.package)},
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        process_group=0,
    )
    return Running(test, process, output, time.monotonic())


def kill(running: Running) -> None:
    with suppress(ProcessLookupError):
        os.killpg(running.process.pid, signal.SIGKILL)
    running.process.wait()


def await_next(started: list[Running]) -> Running:
    """Returns a test that has ended, or that this function has killed at the time limit."""
    while True:
        for running in started:
            if time.monotonic() - running.began > LIMIT_SECONDS:
                kill(running)
                running.output.write(f"\nkilled after {LIMIT_SECONDS} s\n".encode())
            if running.process.poll() is not None:
                return running
        time.sleep(0.01)


def run(tests: list[Test], timed: str) -> list[tuple[Test, str]]:
    """Runs the tests, shows the progress, and returns the failed tests with their output."""
    waiting: list[Test] = list(tests)
    started: list[Running] = []
    failures: list[tuple[Test, str]] = []
    try:
        for number in range(1, len(tests) + 1):
            while waiting and waiting[0].slots() + sum(it.test.slots() for it in started) <= SLOTS:
                started.append(start(waiting.pop(0), timed))
            ended: Running = await_next(started)
            started.remove(ended)
            with ended.output as output:
                if ended.process.returncode != 0:
                    output.seek(0)
                    failures.append((ended.test, output.read().decode(errors="replace")))
            result: str = "FAIL" if ended.process.returncode else "pass"
            seconds: float = time.monotonic() - ended.began
            print(f"[{number:>4}/{len(tests)}] {result} {seconds:5.1f} s  {ended.test}", file=sys.stderr)
    finally:
        for running in started:
            kill(running)
    return failures


def main(messages: Path, timed: str) -> int:
    tests: list[Test] = find_tests(messages)
    failures: list[tuple[Test, str]] = run(tests, timed)
    for test, output in failures:
        print(f"\n--- {test} has failed:\n{output}", file=sys.stderr)
    for test, _ in failures:
        print(f"FAILED: {test}")
    return 1 if failures else 0


if __name__ == "__main__":
    # The tests have process groups of their own, so `run` must end them.
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    sys.exit(main(Path(sys.argv[1]), sys.argv[2]))
