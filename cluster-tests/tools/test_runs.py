"""Tests the runner of plain `scripts/test`, and the report of a run."""

import json
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from basic_tests import CHOSEN

TOOLS = Path(__file__).parent
# Answers as a test program of Rust does, from the list of tests beside it.
PROGRAM = """#!/bin/sh
case "$*" in
  --list*--ignored) grep ignored "$0.tests" || true ;;
  --list*) cat "$0.tests" ;;
  *broken*) echo the reason; exit 101 ;;
  *) echo "$2" >>"$(dirname "$0")/ran" ;;
esac
"""
CLUSTER_TESTS = [f"{beginning}one" for beginning in CHOSEN["cluster"]]


class Runs(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def tool(self, name, *arguments):
        command = [sys.executable, "-B", TOOLS / name, *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def run_basics(self, **programs):
        with (self.folder / "messages").open("w") as messages:
            for target, names in programs.items():
                program = self.folder / target
                program.write_text(PROGRAM)
                program.chmod(0o755)
                program.with_suffix(".tests").write_text("".join(f"{name}: test\n" for name in names))
                message = {"executable": str(program), "profile": {"test": True}, "target": {"name": target}}
                print(json.dumps({**message, "manifest_path": str(self.folder / "Cargo.toml")}), file=messages)
        return self.tool("basic_tests.py", self.folder / "messages", "env")

    def ran(self):
        return sorted((self.folder / "ran").read_text().split())

    def test_only_the_chosen_tests_run(self):
        cluster = [*CLUSTER_TESTS, "failover::slow_one", "page::one"]
        done = self.run_basics(cluster=cluster, core=["a::one", "a::ignored", "long::one"])
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual(self.ran(), sorted([*CLUSTER_TESTS, "a::one"]))

    def test_a_failure_fails_the_run_and_hides_no_test(self):
        done = self.run_basics(cluster=CLUSTER_TESTS, core=["a::broken", "b::one"])
        self.assertEqual(done.returncode, 1)
        self.assertIn("the reason", done.stderr)
        self.assertIn("a::broken", done.stdout)
        self.assertIn("b::one", self.ran())

    def test_a_choice_that_matches_nothing_fails_the_run(self):
        for programs in ({"cluster": CLUSTER_TESTS[1:]}, {"core": ["a::one"]}):
            done = self.run_basics(**programs)
            self.assertEqual(done.returncode, 1)
            self.assertIn("correct CHOSEN", done.stderr)

    def report(self, results, *options):
        lines = [f"a\tunfinished\t0\t0\n{result}" for result in results]
        (self.folder / "tests.tsv").write_text("".join(lines))
        (self.folder / "phases.tsv").write_text("tests\t0\t0\nend\t1\t1\n")
        return self.tool("test-report.py", self.folder, *options)

    def test_a_killed_test_counts_as_failed(self):
        done = self.report(["a\tpassed\t1\t1\n", "a\tfailed\t1\t1\n", ""])
        self.assertEqual(done.stdout.splitlines()[-1], "1 passed, 2 failed")

    def test_a_fifth_more_processor_time_is_a_warning(self):
        record = self.folder / "record"
        record.write_text("# A comment.\n100\n")
        for seconds, warns in ((59, False), (60, True)):
            done = self.report([f"a\tpassed\t1\t{seconds}\n"] * 2, "--compare", record)
            self.assertIn(f"took {2 * seconds} processor seconds", done.stdout)
            self.assertEqual((done.returncode, "warning" in done.stderr), (0, warns))


if __name__ == "__main__":
    unittest.main()
