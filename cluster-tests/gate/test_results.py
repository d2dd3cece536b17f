"""The gate can be continued, and counts only what has passed on its inputs."""

import os
import subprocess
import tempfile
import unittest
from contextlib import chdir, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path
from unittest.mock import patch

import gate

TESTS = {group: [] for group in gate.GROUPS} | {"waiting": ["one", "two"], "alone": ["reader"]}


class Gate(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.write("abc123/fleet-cluster.deb")
        self.write("checkout/cluster-tests/gate/build", "#!/bin/sh")
        self.write("checkout/cluster-tests/tools/build-packages", f"#!/bin/sh\necho {self.folder}/abc123")
        self.enterContext(chdir(self.folder / "checkout"))
        self.enterContext(patch.dict(os.environ, FLEET_BUILD_DIR=str(self.folder)))
        self.enterContext(patch.multiple(gate, list_tests=lambda: TESTS, run_tests=self.run_tests))
        subprocess.check_call(["git", "init", "-q"])
        self.assertEqual(self.gate(), ("one two reader", 0))

    def write(self, name, text="text"):
        file = self.folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755)

    def run_tests(self, _group, tests, reports):
        self.ran += tests
        (reports / "pages.tsv").write_text("reader\tdocs/read.md\n")
        with (reports / "tests.tsv").open("a") as file:
            file.writelines(f"{test}\t{self.results[test]}\t1\t1\n" for test in tests if self.results[test])

    def gate(self, *words, **results):
        """Returns the tests that ran, and the exit code. A test with the result None never starts."""
        self.ran = []
        self.results = dict.fromkeys(["one", "two", "reader"], "passed") | results
        with patch("sys.argv", ["gate", *words]), redirect_stdout(StringIO()), redirect_stderr(StringIO()):
            code = gate.main()
        return " ".join(self.ran), code

    def test_a_continued_run_repeats_failed_and_interrupted_tests(self):
        self.assertEqual(self.gate(two="failed", reader=None), ("one two reader", 1))
        self.assertEqual(self.gate("--results"), ("", 1))
        self.assertEqual(self.gate("--continue", two="failed"), ("two reader", 1))
        self.assertEqual(self.gate("--continue"), ("two", 0))

    def test_an_edited_page_voids_only_the_results_of_its_readers(self):
        self.write("checkout/CHANGELOG.md")
        self.write("checkout/docs/other.md")
        self.assertEqual(self.gate("--continue"), ("", 0))
        self.write("checkout/docs/read.md")
        self.assertEqual(self.gate("--continue"), ("reader", 0))

    def test_other_code_and_other_packages_void_all_results(self):
        for name in ["checkout/a.rs", "checkout/examples/SOUL.md", "abc123/fleet-cluster.deb", "abc123/programs/fleet-init"]:
            self.write(name, "other")
            self.assertEqual(self.gate("--continue"), ("one two reader", 0))

    def test_a_mend_repeats_only_failures_and_does_not_pass_the_gate(self):
        self.gate(two="failed")
        self.write("checkout/a.rs")
        self.assertEqual(self.gate("--failed"), ("two", 1))
        self.assertEqual(self.gate("--continue", "alone"), ("reader", 0))


unittest.main()
