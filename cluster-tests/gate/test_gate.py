"""The gate passes only if each test passes in this run and in time, and it leaves no test out."""

import os
import tempfile
import unittest
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path
from unittest.mock import patch

import gate
from groups import GROUPS, SHARES, Group

OTHERS: list[str] = [f"c::{number}" for number in range(SHARES + 2)]


class Gate(unittest.TestCase):
    def setUp(self) -> None:
        self.tests: list[str] = ["a::one", "a::two", "b::one", *OTHERS]
        self.seconds: float = 0
        folder: str = self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(patch.dict(os.environ, FLEET_BUILD_DIR=folder, FLEET_SEED="0"))
        self.enterContext(patch.dict(GROUPS, a=Group("", 2, ["a::*"]), b=Group("", 1, ["b::one"]), clear=True))
        self.enterContext(patch.multiple(gate, list_tests=lambda: self.tests, run_tests=self.run_tests))
        self.enterContext(patch.multiple(gate, build=lambda _: Path("abc123"), monotonic=lambda: self.seconds))

    def run_tests(self, tests: list[str], reports: Path) -> None:
        self.ran += tests
        self.seconds += self.seconds_each * len(tests)
        with (reports / "tests.tsv").open("a") as file:
            for test in tests:
                file.writelines(f"{test}\t{result}\t1\t1\n" for result in self.results.get(test, ["passed"]))

    def gate(self, *words: str, results: dict[str, list[str]] | None = None, seconds_each: int = 60) -> int:
        self.ran: list[str] = []
        self.results: dict[str, list[str]] = results or {}
        self.seconds_each: int = seconds_each
        self.said: StringIO = StringIO()
        with patch("sys.argv", ["gate", *words]), redirect_stdout(self.said), redirect_stderr(StringIO()):
            return gate.main()

    def test_only_a_pass_in_this_run_counts(self) -> None:
        for lines in (["unfinished", "failed"], ["unfinished"], []):
            self.assertEqual(self.gate(), 0)
            self.assertIn("the whole gate passed", self.said.getvalue())
            self.assertEqual(self.gate(results={"a::two": lines}), 1)
            self.assertIn("failed: a::two", self.said.getvalue())
            self.assertEqual(self.ran, ["a::one", "a::two", "b::one"])

    def test_a_group_over_its_budget_fails(self) -> None:
        self.assertEqual(self.gate("a", seconds_each=63), 1)
        self.assertRegex(self.said.getvalue(), r"a +2 +0 +2.1 +2  OVER BUDGET")

    def test_one_group_is_not_the_whole_gate(self) -> None:
        self.assertEqual((self.gate("b"), self.ran), (0, ["b::one"]))
        self.assertNotIn("whole", self.said.getvalue())

    def test_consecutive_seeds_run_each_other_test_once(self) -> None:
        searched: list[str] = []
        for seed in range(7, 7 + SHARES):
            os.environ["FLEET_SEED"] = str(seed)
            self.assertEqual(self.gate("--share"), 0)
            searched += self.ran
        self.assertEqual(sorted(searched), OTHERS)

    def test_a_group_names_only_tests_that_exist_and_that_no_other_group_has(self) -> None:
        for pattern, reason in (("b::gone", "no slow test matches b::gone"), ("a::one", "is in a and in b")):
            GROUPS["b"] = Group("", 1, [pattern])
            with self.assertRaisesRegex(SystemExit, reason):
                self.gate("--list")


if __name__ == "__main__":
    unittest.main()
