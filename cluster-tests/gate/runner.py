"""Lists and runs slow tests. A test is a test of nextest, or a step with the name machines::SHAPE::STEP."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

MACHINES: str = "cluster-tests/machines/run"
# The longest shapes begin first, so that no core idles at the end.
SHAPES: list[str] = ["three", "one", "debian-13", "disks"]
# A shape needs about one core, because its steps work on one machine at a time.
SHAPES_AT_ONCE: int = 2


def nextest(verb: str) -> list[str]:
    features: str = "fleet-cluster/server,fleet-mutants/planted,fleet-sim/planted"
    build: list[str] = ["--cargo-quiet", "--workspace", "--no-default-features", "--features", features]
    return ["cargo", "nextest", verb, *build, "--run-ignored", "all", "--profile", "long"]


def list_tests() -> list[str]:
    """Returns all slow tests. The steps of a shape have the order in which they must run."""
    listed: str = subprocess.check_output([*nextest("list"), "--message-format", "oneline"], text=True)
    steps: list[str] = subprocess.check_output([MACHINES, "--list"], text=True).split()
    return [line.split()[-1] for line in listed.splitlines()] + steps


def run_to_its_end(command: list[str]) -> None:
    # Ctrl-C reaches the command too, which needs time to remove its clusters and machines.
    process: subprocess.Popen[bytes] = subprocess.Popen(command)
    try:
        process.wait()
    finally:
        process.wait()


def run_shape(shape: str, tests: list[str], reports: Path) -> None:
    """Boots the shape once, for all its steps among the tests."""
    if steps := [test.split("::")[2] for test in tests if test.split("::")[1] == shape]:
        logged: str = f'"$@" 2>&1 | tee -i "$0" | (trap "" INT; sed -u -n -E "s/^(==>|error:)/{shape}: &/p")'
        run_to_its_end(["sh", "-c", logged, str(reports / f"{shape}.log"), MACHINES, "--shape", shape, *steps])


def run_tests(tests: list[str], reports: Path) -> None:
    """Ignores exit codes, because a test counts only by the result that it adds to the reports."""
    os.environ["FLEET_REPORTS"] = str(reports)
    steps: list[str] = [test for test in tests if test.startswith("machines::") and test.count("::") == 2]
    if others := [test for test in tests if test not in steps]:
        timed: str = f"target.'cfg(unix)'.runner = ['{os.environ['CARGO_TARGET_DIR']}/debug/timed']"
        run_to_its_end([*nextest("run"), "--config", timed, "--", "--exact", *others])
    with ThreadPoolExecutor(SHAPES_AT_ONCE) as pool:
        # After Ctrl-C, `map` begins no further shape.
        list(pool.map(lambda shape: run_shape(shape, steps, reports), SHAPES))


def list_failures(tests: list[str], reports: Path) -> list[str]:
    """Returns the tests that have not passed, including those that never began or were killed."""
    file: Path = reports / "tests.tsv"
    rows: list[list[str]] = [line.split("\t") for line in file.read_text().splitlines()] if file.exists() else []
    results: dict[str, str] = {test: result for test, result, *_ in rows}
    return [test for test in tests if results.get(test) != "passed"]
