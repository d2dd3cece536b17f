"""Lists and runs the tests of each group. `.config/nextest.toml` says which slow tests belong to a group."""

import os
import subprocess
from pathlib import Path

GROUPS: dict[str, str] = {
    "waiting": "tests that mostly wait, several at once",
    "gateways": "real gateways and tools, which keep the cores busy",
    "alone": "short leases, swap, busy processors and measurements, one at a time",
    "checks": "fuzzing, licences, the index of apt, the tests without root, and the README in a fresh clone",
    "machines": "the packages on emulated machines",
}

MACHINES: str = "cluster-tests/machines/run"
# The shapes of one turn run side by side. Three emulated machines need both cores.
TURNS: list[list[str]] = [["one", "debian-13"], ["three"], ["disks"]]


def nextest(verb: str, group: str) -> list[str]:
    features: str = "fleet-cluster/server,fleet-mutants/planted,fleet-sim/planted"
    build: list[str] = ["--cargo-quiet", "--workspace", "--no-default-features", "--features", features]
    return ["cargo", "nextest", verb, *build, "--run-ignored", "all", "--profile", group]


def list_slow_tests(profile: str) -> list[str]:
    listed: str = subprocess.check_output([*nextest("list", profile), "--message-format", "oneline"], text=True)
    return [line.split()[-1] for line in listed.splitlines()]


def list_tests() -> dict[str, list[str]]:
    """Gives each slow test to exactly one group. `waiting` takes the rest, so that no test falls between groups."""
    tests: dict[str, list[str]] = {}
    taken: set[str] = set()
    for group in ["checks", "alone", "gateways", "waiting"]:
        tests[group] = [test for test in list_slow_tests(group) if test not in taken]
        taken.update(tests[group])
    tests["machines"] = subprocess.check_output([MACHINES, "--list"], text=True).split()
    return tests


def wait_for(processes: list[subprocess.Popen[bytes]]) -> None:
    try:
        for process in processes:
            process.wait()
    finally:
        # Ctrl-C reaches the processes too, and they need time to remove their clusters and machines.
        for process in processes:
            process.wait()


def run_steps(tests: list[str], reports: Path) -> None:
    """Boots each shape once. A test has the name machines::SHAPE::STEP."""
    for turn in TURNS:
        processes: list[subprocess.Popen[bytes]] = []
        for shape in turn:
            steps: list[str] = [test.split("::")[2] for test in tests if test.split("::")[1] == shape]
            if steps:
                logged: str = f'"$@" 2>&1 | tee -i "$0" | (trap "" INT; sed -u -n -E "s/^(==>|error:)/{shape}: &/p")'
                log: Path = reports / f"{shape}.log"
                processes.append(subprocess.Popen(["sh", "-c", logged, log, MACHINES, "--shape", shape, *steps]))
        wait_for(processes)


def run_tests(group: str, tests: list[str], reports: Path) -> None:
    """Ignores exit codes, because a test counts only by the result that it adds to the reports."""
    if group == "machines":
        run_steps(tests, reports)
    else:
        runner: str = f"target.'cfg(unix)'.runner = ['{os.environ['CARGO_TARGET_DIR']}/debug/timed']"
        wait_for([subprocess.Popen([*nextest("run", group), "--config", runner, "--", "--exact", *tests])])
