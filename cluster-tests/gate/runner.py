"""Lists and runs slow tests. A test is a test of nextest, or a step with the name machines::SHAPE::STEP."""

import os
import subprocess
from pathlib import Path

MACHINES: str = "cluster-tests/machines/run"
# The shapes of one turn run side by side. Three emulated machines need both cores.
TURNS: list[list[str]] = [["one", "debian-13"], ["three"], ["disks"]]


def nextest(verb: str) -> list[str]:
    features: str = "fleet-cluster/server,fleet-mutants/planted,fleet-sim/planted"
    build: list[str] = ["--cargo-quiet", "--workspace", "--no-default-features", "--features", features]
    return ["cargo", "nextest", verb, *build, "--run-ignored", "all", "--profile", "long"]


def list_tests() -> list[str]:
    """Returns all slow tests. The steps of a shape have the order in which they must run."""
    listed: str = subprocess.check_output([*nextest("list"), "--message-format", "oneline"], text=True)
    steps: list[str] = subprocess.check_output([MACHINES, "--list"], text=True).split()
    return [line.split()[-1] for line in listed.splitlines()] + steps


def wait_for(processes: list[subprocess.Popen[bytes]]) -> None:
    try:
        for process in processes:
            process.wait()
    finally:
        # Ctrl-C reaches the processes too, and they need time to remove their clusters and machines.
        for process in processes:
            process.wait()


def run_steps(tests: list[str], reports: Path) -> None:
    """Boots each shape once."""
    for turn in TURNS:
        processes: list[subprocess.Popen[bytes]] = []
        for shape in turn:
            steps: list[str] = [test.split("::")[2] for test in tests if test.split("::")[1] == shape]
            if steps:
                logged: str = f'"$@" 2>&1 | tee -i "$0" | (trap "" INT; sed -u -n -E "s/^(==>|error:)/{shape}: &/p")'
                log: Path = reports / f"{shape}.log"
                processes.append(subprocess.Popen(["sh", "-c", logged, log, MACHINES, "--shape", shape, *steps]))
        wait_for(processes)


def run_tests(tests: list[str], reports: Path) -> None:
    """Ignores exit codes, because a test counts only by the result that it adds to the reports."""
    os.environ["FLEET_REPORTS"] = str(reports)
    steps: list[str] = [test for test in tests if test.startswith("machines::") and test.count("::") == 2]
    if others := [test for test in tests if test not in steps]:
        timed: str = f"target.'cfg(unix)'.runner = ['{os.environ['CARGO_TARGET_DIR']}/debug/timed']"
        wait_for([subprocess.Popen([*nextest("run"), "--config", timed, "--", "--exact", *others])])
    run_steps(steps, reports)


def list_failures(tests: list[str], reports: Path) -> list[str]:
    """Returns the tests that have not passed, including those that never began or were killed."""
    file: Path = reports / "tests.tsv"
    rows: list[list[str]] = [line.split("\t") for line in file.read_text().splitlines()] if file.exists() else []
    results: dict[str, str] = {test: result for test, result, *_ in rows}
    return [test for test in tests if results.get(test) != "passed"]
