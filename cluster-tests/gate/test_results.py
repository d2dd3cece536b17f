"""The gate can be continued, and counts only what has passed on its inputs."""

import json
import os
import shutil
import subprocess
import tempfile
import unittest
from contextlib import chdir, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path
from unittest.mock import patch

import gate

TESTS = {group: [] for group in gate.GROUPS} | {"waiting": ["one", "two"], "alone": ["reader"]}


def rust(*tests, head=""):
    """Returns a file of tests, in which an edit can replace `own_NAME` and `helper`."""
    return head + "\nfn helper() {}\n" + "".join(f"\n#[test]\nfn {test}() {{\n    own_{test}();\n}}\n" for test in tests)


CLUSTER = "cluster-tests/tests"
SOURCES = {
    f"{CLUSTER}/main.rs": "mod a;\nmod b;\nmod c;\nmod long;\nmod scripts;\n",
    f"{CLUSTER}/a.rs": rust("slow_a1", "slow_a2", "quick"),
    f"{CLUSTER}/b.rs": rust("slow_b", head="use crate::a::helper;"),
    f"{CLUSTER}/c.rs": rust("slow_c"),
    f"{CLUSTER}/long/mod.rs": "mod a;\npub mod d;\n",
    f"{CLUSTER}/long/a.rs": rust("la"),
    f"{CLUSTER}/long/d.rs": rust("ld", head="use crate::{\n    b::{self, One},\n};"),
    f"{CLUSTER}/scripts.rs": """script_tests! {
    slow_index: "cluster-tests/machines/test-release",
    slow_units:
        "cluster-tests/tools/test-without-root",
}
""",
    "crates/bed/tests/all/main.rs": "mod a;\n",
    "crates/bed/tests/all/a.rs": rust("slow_bed", "quick"),
    "cluster-tests/machines/guests.sh": "boot() { :; }\n",
    "cluster-tests/machines/machine-steps.sh": """helper() { step_install; }

step_install() {
  own_install
}

step_power-cut() {
  cat <<<word
  cat <<TEXT
own_cut
TEXT
}
""",
}
SLOW = ["a::slow_a1", "a::slow_a2", "b::slow_b", "c::slow_c", "long::a::la", "long::d::ld", "a::slow_bed"]
SLOW += ["scripts::slow_index", "scripts::slow_units"]
STEPS = ["machines::one::install", "machines::one::power-cut"]
ALL = "a1 a2 b c la ld bed index units install power-cut"


class Checkout(unittest.TestCase):
    tests = TESTS

    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.write("abc123/fleet-cluster.deb")
        self.write("checkout/cluster-tests/gate/build", "#!/bin/sh")
        self.write("checkout/cluster-tests/tools/build-packages", f"#!/bin/sh\necho {self.folder}/abc123")
        self.enterContext(chdir(self.folder / "checkout"))
        self.enterContext(patch.dict(os.environ, FLEET_BUILD_DIR=str(self.folder)))
        self.enterContext(patch.multiple(gate, list_tests=lambda: self.tests, run_tests=self.run_tests))
        subprocess.check_call(["git", "init", "-q"])

    def write(self, name, text="text"):
        file = self.folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o644 if file.suffix == ".rs" else 0o755)

    def run_tests(self, _group, tests, reports):
        self.ran += tests
        (reports / "pages.tsv").write_text("reader\tdocs/read.md\n")
        with (reports / "tests.tsv").open("a") as file:
            file.writelines(f"{test}\t{self.results[test]}\t1\t1\n" for test in tests if self.results[test])

    def gate(self, *words, **results):
        """Returns the tests that ran, and the exit code. A test with the result None never starts."""
        self.ran = []
        self.results = {test: "passed" for tests in self.tests.values() for test in tests} | results
        with patch("sys.argv", ["gate", *words]), redirect_stdout(StringIO()), redirect_stderr(StringIO()):
            code = gate.main()
        return " ".join(self.ran), code


class Gate(Checkout):
    def setUp(self):
        super().setUp()
        self.assertEqual(self.gate(), ("one two reader", 0))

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

    def test_results_without_keys_of_single_tests_are_outdated(self):
        for file in self.folder.glob("gate/*/inputs.json"):
            file.write_text(json.dumps(json.loads(file.read_text())[:2]))
        self.assertEqual(self.gate("--continue"), ("one two reader", 0))


class Edits(Checkout):
    tests = {group: [] for group in gate.GROUPS} | {"waiting": SLOW, "machines": STEPS}

    def setUp(self):
        super().setUp()
        for name, text in SOURCES.items():
            self.write(f"checkout/{name}", text)
        self.gate()

    def edit(self, name, old="", new="// edit\n"):
        """Replaces the first `old` in a file, and returns the short names of the tests that run again."""
        text = Path(name).read_text() if Path(name).exists() else ""
        self.assertIn(old, text)
        self.write(f"checkout/{name}", text.replace(old, new, 1))
        ran, code = self.gate("--continue")
        self.assertEqual(code, 0)
        return " ".join(test.split("::")[-1].removeprefix("slow_") for test in ran.split())

    def test_an_edited_test_repeats_alone(self):
        self.assertEqual(self.edit(f"{CLUSTER}/a.rs", "own_slow_a1", "other"), "a1")
        self.assertEqual(self.edit(f"{CLUSTER}/a.rs", "own_quick", "other"), "")
        self.assertEqual(self.edit(f"{CLUSTER}/a.rs", "#[test]", "/// Why.\n#[should_panic]\n#[test]"), "a1")
        self.assertEqual(self.edit(f"{CLUSTER}/scripts.rs", "test-release", "test-release --all"), "index")

    def test_new_tests_repeat_no_others(self):
        self.assertEqual(self.edit(f"{CLUSTER}/c.rs", "\n#[test]", "\n#[test]\nfn new() {\n    a();\n}\n\n#[test]"), "")
        self.write(f"checkout/{CLUSTER}/new.rs", rust("new"))
        self.assertEqual(self.edit(f"{CLUSTER}/main.rs", "mod c;", "mod c;\nmod new;"), "")

    def test_an_edited_helper_repeats_its_file_and_all_importers(self):
        self.assertEqual(self.edit(f"{CLUSTER}/a.rs"), "a1 a2 b ld")
        self.assertEqual(self.edit(f"{CLUSTER}/long/a.rs"), "la")
        self.assertEqual(self.edit(f"{CLUSTER}/long/mod.rs"), "la ld")
        self.assertEqual(self.edit(f"{CLUSTER}/main.rs"), "a1 a2 b c la ld index units")

    def test_each_form_of_an_import_counts(self):
        for line in [
            "crate::long::a::helper();",
            "use super::long::a::*;",
            "use crate::{b, long::{d, a::{self as other}}};",
            "use crate::long as other;",
            "use crate as other;",
            "mod inner { use super::super::long::a::helper; }",
            "$crate::$module::a::helper();",
            'include!("long/a.rs");',
        ]:
            with self.subTest(line):
                self.write(f"checkout/{CLUSTER}/c.rs", rust("slow_c").replace("own_slow_c();", line))
                self.gate("--continue")
                self.assertEqual(self.edit(f"{CLUSTER}/long/a.rs"), "c la")

    def test_a_parent_passes_on_its_child(self):
        self.edit(f"{CLUSTER}/long/mod.rs", "mod a;", "mod a;\npub use a::helper;")
        self.assertEqual(self.edit(f"{CLUSTER}/long/a.rs"), "la ld")

    def test_a_test_that_others_call_is_a_helper(self):
        self.edit(f"{CLUSTER}/a.rs", "own_slow_a2", "quick")
        self.assertEqual(self.edit(f"{CLUSTER}/a.rs", "own_quick", "other"), "a1 a2 b ld")

    def test_code_that_acts_without_an_import_counts_for_its_program(self):
        for line in ["impl Drop for Foreign {}", "impl<T: A<B>> Foreign<T> {}", "#[macro_export]"]:
            with self.subTest(line):
                self.write(f"checkout/{CLUSTER}/c.rs", rust("slow_c", head=line))
                self.gate("--continue")
                self.assertEqual(self.edit(f"{CLUSTER}/c.rs"), "a1 a2 b c la ld index units")
        self.write(f"checkout/{CLUSTER}/c.rs", rust("slow_c", head="struct Own;\nimpl Drop for Own {}"))
        self.gate("--continue")
        self.assertEqual(self.edit(f"{CLUSTER}/c.rs"), "c")

    def test_the_run_without_root_depends_on_the_tests_of_crates_and_on_their_pages(self):
        self.assertEqual(self.edit("crates/bed/tests/all/a.rs", "own_slow_bed", "other"), "bed units")
        self.assertEqual(self.edit("crates/bed/tests/all/a.rs", "own_quick", "other"), "units")
        self.assertEqual(self.edit("docs/reference/limits.md"), "units")

    def test_a_file_of_two_programs_counts_in_both(self):
        self.edit(f"{CLUSTER}/c.rs", "", '#[path = "../../crates/bed/tests/all/a.rs"]\nmod shared;\n')
        self.assertEqual(self.edit("crates/bed/tests/all/a.rs"), "c bed units")

    def test_an_edited_step_repeats_alone_unless_others_call_it(self):
        steps = "cluster-tests/machines/machine-steps.sh"
        self.assertEqual(self.edit(steps, "own_cut", "other"), "power-cut")
        self.assertEqual(self.edit(steps, "own_install", "other"), "index install power-cut")
        self.assertEqual(self.edit("cluster-tests/machines/guests.sh"), "index install power-cut")

    def test_all_other_files_count_for_all_tests(self):
        for name in ["src/lib.rs", "agents/bot.py", "fixtures/data", "tests/steps.sh"]:
            self.assertEqual(self.edit(f"cluster-tests/{name}"), ALL)
        Path("cluster-tests/agents/bot.py").chmod(0o644)
        self.assertEqual(len(self.gate("--continue")[0].split()), len(ALL.split()))

    def test_all_modules_count_for_all_tests_beside_a_file_with_unknown_imports(self):
        self.assertEqual(self.edit(f"{CLUSTER}/undeclared.rs"), ALL)
        self.assertEqual(self.edit(f"{CLUSTER}/c.rs"), ALL)

    def test_a_file_of_the_harness_stays_shared_when_a_test_declares_it(self):
        self.edit(f"{CLUSTER}/c.rs", "", '#[path = "../src/lib.rs"]\nmod lib;\n')
        self.edit("cluster-tests/src/lib.rs")
        self.assertEqual(self.edit("cluster-tests/src/lib.rs"), ALL)

    def test_a_file_that_the_harness_names_counts_for_all_tests(self):
        self.edit("cluster-tests/src/lib.rs", "", 'include!("../tests/c.rs"); run("cluster-tests/machines/run");')
        self.assertEqual(self.edit(f"{CLUSTER}/c.rs", "own_slow_c", "other"), ALL)
        self.assertEqual(self.edit("cluster-tests/machines/guests.sh"), ALL)

    def test_a_test_without_a_known_source_depends_on_all_sources(self):
        self.tests = self.tests | {"checks": ["unit::slow_unknown"]}
        self.gate("--continue")
        self.assertEqual(self.edit(f"{CLUSTER}/a.rs", "own_quick", "other"), "unknown")


class Packages(unittest.TestCase):
    def test_an_edited_test_keeps_the_packages(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        script = "cluster-tests/tools/build-packages"
        for name in [script, "cluster-tests/tools/harness.sh", "scripts/lib/common.sh"]:
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(Path(__file__).parents[2] / name, folder / name)
        subprocess.check_call(["git", "init", "-q", folder])
        # The script finds each folder of packages, and so prints the digest without a build.
        stubs = 'id() { echo 0; }; rustc() { :; }; [() { [[ $* != "! -d "*/packages/* ]] && builtin [ "$@"; }'
        variables = {"PATH": os.environ["PATH"], "FLEET_IN_BUILD_TREE": "1", "CARGO_TARGET_DIR": str(folder)}

        def packages_with(*names):
            for name in names:
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                (folder / name).write_text("text")
            return subprocess.check_output(["bash", "-c", f'{stubs}; . "$0" --find', folder / script], env=variables)

        before = packages_with("crates/core/src/lib.rs")
        self.assertEqual(packages_with(*SOURCES, "cluster-tests/agents/bot.py", "cluster-tests/src/lib.rs"), before)
        self.assertNotEqual(packages_with("crates/core/src/new.rs"), before)


class Accelerator(unittest.TestCase):
    def boot_with(self, probe):
        """Returns the command that starts a guest, after a stand-in for QEMU has answered the probe of KVM."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "qemu-system-x86_64").write_text(f"#!/bin/sh\n{probe}")
        (folder / "qemu-system-x86_64").chmod(0o755)
        script = """set -euo pipefail; . "$0"; PATH=$1:$PATH work=$1 image=$1 slow=6
            say() { :; }; await() { :; }; inside() { echo "$@"; }
            choose_accelerator "$2"; boot 1"""
        guests = Path(__file__).parents[1] / "machines/guests.sh"
        seconds = "0.1" if "sleep" in probe else "60"
        return subprocess.check_output(["bash", "-c", script, guests, folder, seconds], text=True)

    def test_guests_under_kvm_have_true_clocks(self):
        command = self.boot_with(r"printf 'sum 42\r\n'")
        self.assertIn("-accel kvm", command)
        self.assertNotIn("tsc", command)

    def test_guests_are_emulated_with_slow_clocks_unless_kvm_runs_linux(self):
        for probe in ["exit 1", 'echo "$@"', "exec sleep 600"]:
            self.assertRegex(self.boot_with(probe), "-accel tcg.*tsc_early_khz=")


unittest.main()
