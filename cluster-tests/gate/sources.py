"""Finds the sources of tests on which one test depends.

A file of tests has the text of each test, and a rest with imports and helpers. A test depends on its own text, and on
the rests of its module, of the module's parents, and of all modules that these texts import. This file reads code with
patterns, so each doubt must add an input: a text that no pattern matches stays in the rest, and every other kind of
file counts for all tests.
"""

import os
import re
from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

# The path of a module in its program, such as ("long", "backups").
Place = tuple[str, ...]

MACHINES: str = "cluster-tests/machines/"
# The call of a script that also runs cluster tests. The quotes tell the call from the name of the file.
FRESH_CLONE: str = f'"{MACHINES}test-fresh-clone"'
MODULE: re.Pattern[str] = re.compile(r"(cluster-tests|crates/[^/]+)/tests/.*\.rs")
PROGRAM: re.Pattern[str] = re.compile(r"cluster-tests/tests/main\.rs|crates/[^/]+/tests/([^/]+\.rs|[^/]+/main\.rs)")
DECLARATION: re.Pattern[str] = re.compile(r'^(?:#\[path = "(.*)"\]\n)?(?:pub\S* )?mod (\w+);\n', re.MULTILINE)
# The group `name` of these three patterns names the test. A body ends at its first line without an indent, outside a
# here-document.
FUNCTION: re.Pattern[str] = re.compile(
    r"^\n(?:(?://|#\[).*\n)*#\[test\]\n(?:#\[.*\n)*fn (?P<name>\w+)\(.*\{\n(?: .*\n|\n)*\}\n", re.MULTILINE
)
SCRIPT: re.Pattern[str] = re.compile(r'^    (?P<name>\w+):\s+r?#?".*"#?,\n', re.MULTILINE)
STEP: re.Pattern[str] = re.compile(
    r"^\n(?:#.*\n)*(?P<name>step_[\w-]+)\(\) \{\n(?: .* <<(\w+)\n(?:.*\n)*?\2\n| (?!.* <<\w+\n).*\n|\n)*\}\n",
    re.MULTILINE,
)


class Text(NamedTuple):
    """A file of tests, cut into the tests that nobody else can use, and the rest."""

    rest: str
    tests: dict[str, str]


def code_of(text: str) -> str:
    return re.sub(r"(?m)^\s*(//|# ).*", "", text)


def acts_without_import(text: str) -> bool:
    """Returns whether Rust code can change a module that does not import the code."""
    code: str = code_of(text)
    own: list[str] = re.findall(r"\b(?:struct|enum) (\w+)", code)
    heads: list[str] = re.findall(r"(?m)^\s*(?:unsafe )?impl\b([^{]*)", code)
    owned: str = rf"(<'\w+>)? (.* for )?({'|'.join(own)})(<'\w+>)? "
    attribute: str = r"#!?\[.*(macro_export|macro_use|no_mangle|export_name|link_section|global_allocator)"
    return any(not re.fullmatch(owned, head) for head in heads) or bool(re.search(attribute, code))


def cut(text: str, pattern: re.Pattern[str], callers: str) -> Text:
    """Takes out each test whose name `callers` has only once, which is in its definition."""
    tests: dict[str, str] = {}

    def take(found: re.Match[str]) -> str:
        name: str = found["name"]
        if len(re.findall(rf"{name}\b(?<!\w{name})", callers)) > 1 or acts_without_import(found[0]):
            return found[0]
        tests[name] = found[0]
        return ""

    return Text(pattern.sub(take, text), tests)


def cut_module(text: str, callers: str) -> Text:
    """Drops plain declarations of modules, too, so that a new file of tests outdates no result."""
    text = re.sub(r"(?m)(?<!\]\n)^(pub\S* )?mod \w+;\n", "", text)
    rest, tests = cut(text, FUNCTION, callers)
    for block in re.findall(r"(?m)^script_tests! \{\n(?: .*\n)*", rest):
        scripts: Text = cut(block, SCRIPT, callers)
        rest = rest.replace(block, scripts.rest)
        tests |= scripts.tests
    return Text(rest, tests)


@cache
def paths_in(text: str) -> set[Place]:
    """Returns the words and paths of Rust code. `a::{b, c}` has two paths."""
    code: str = code_of(text)
    count: int = 1
    while count:
        code, count = re.subn(
            r"\b((?:\w+::)+)\{([^{}]*)\}",
            lambda found: ", ".join(found[1] + part.strip() for part in found[2].split(",") if part.strip()),
            code,
        )
    # `pub(crate)` imports nothing, and neither does the word in a message.
    code = re.sub(r"\bpub\(\w+\)|\b(crate|super|self)\b(?!::|\s+as\b| self\b)", "", code)
    return {tuple(path.split("::")) for path in re.findall(r"\w+(?:::\w+)*", code)}


class Program:
    """The modules of one program of tests."""

    def __init__(self, root: str, texts: dict[str, str]) -> None:
        self.files: dict[Place, str] = {}
        self.declare((), root, os.path.dirname(root), texts)
        self.modules: dict[Place, Text] = {}
        for place, file in self.files.items():
            # A test is private, so only its module and the modules below can call it.
            callers: str = "".join(texts[self.files[other]] for other in self.below(place))
            self.modules[place] = cut_module(texts[file], code_of(callers))
        self.everywhere: list[Place] = [place for place, text in self.modules.items() if acts_without_import(text.rest)]

    def declare(self, place: Place, file: str, folder: str, texts: dict[str, str]) -> None:
        self.files[place] = file
        for path, name in DECLARATION.findall(texts[file]):
            stated: str = os.path.normpath(os.path.join(os.path.dirname(file), path))
            for child in [stated] if path else [f"{folder}/{name}.rs", f"{folder}/{name}/mod.rs"]:
                if child in texts:
                    self.declare((*place, name), child, os.path.dirname(child) if path else f"{folder}/{name}", texts)

    def below(self, place: Place) -> list[Place]:
        return [other for other in self.files if other[: len(place)] == place]

    def deepest(self, path: Place) -> Place:
        return path if path in self.files else self.deepest(path[:-1])

    def imports(self, place: Place, text: str) -> Iterator[Place]:
        if "include!" in text:
            yield from self.files
        for path in paths_in(text):
            bases: list[Place] = [place] if (*place, path[0]) in self.files else []
            if path[0] == "crate":
                bases = [()]
            elif path[0] in ("super", "self"):
                # The meaning of `super` depends on the inline modules around the word.
                bases = [place[:length] for length in range(len(place) + 1)]
            for base in bases:
                target: Place = base + tuple(word for word in path if word not in ("crate", "super", "self"))
                # The name of a whole module also leads to its children.
                yield from self.below(target) if target in self.files else [self.deepest(target)]

    def inputs_of(self, test: Place) -> list[str]:
        """Returns nothing if the program lacks the test."""
        home: Place = self.deepest(test[:-1])
        rest, tests = self.modules[home]
        own: str = tests.get(test[-1], "")
        # Macros and inline modules leave their tests in the rest.
        if not all(re.search(rf"\b{word}\b", rest + own) for word in test[len(home) :]):
            return []
        reached: set[Place] = set()
        due: list[Place] = [home, *self.everywhere, *self.imports(home, own)]
        while due:
            if (place := due.pop()) not in reached:
                reached.add(place)
                due += [place[:-1], *self.imports(place, self.modules[place].rest)]
        return [own, *(f"{self.files[place]}\n{self.modules[place].rest}" for place in sorted(reached))]


class Sources:
    """Sorts the files of a checkout, apart from its manual. `texts` has the content of each file."""

    def __init__(self, texts: dict[str, str]) -> None:
        self.programs: list[Program] = [Program(name, texts) for name in texts if PROGRAM.fullmatch(name)]
        machines: dict[str, str] = {name: text for name, text in texts.items() if name.startswith(MACHINES)}
        callers: str = code_of("".join(machines.values()))
        self.machines: dict[str, Text] = {name: cut(text, STEP, callers) for name, text in machines.items()}
        self.own: dict[str, str] = machines | {name: text for name, text in texts.items() if MODULE.fullmatch(name)}
        self.shared: list[str] = [name for name in texts if name not in self.own]
        # These files name tests only to build or start them.
        starters: tuple[str, ...] = ("cluster-tests/gate/", "cluster-tests/Cargo.toml", "scripts/search")
        for text in [texts[name] for name in self.shared if not name.startswith(starters)]:
            self.shared += self.files_named(text, r'"[./]*([\w./-]*tests/[\w./-]+\.rs)"')
            if MACHINES in text and MACHINES in code_of(text):
                self.shared += machines
        # A file that no pattern finds may still be compiled, and may import any module.
        if self.own.keys() - machines.keys() - {file for program in self.programs for file in program.files.values()}:
            self.shared += self.own

    def files_named(self, text: str, pattern: str) -> list[str]:
        """Returns the files of tests that a text may include or read."""
        ends: tuple[str, ...] = tuple(f"/{end}" for end in re.findall(pattern, text)) if '.rs"' in text else ()
        return [name for name in self.own if f"/{name}".endswith(ends)] if ends else []

    def inputs_of(self, test: str) -> list[str]:
        """Returns the texts on which a test depends, beside the files in `shared`."""
        machines: list[str] = [f"{name}\n{text.rest}" for name, text in self.machines.items()]
        path: Place = tuple(test.split("::"))
        if path[0] == "machines" and any(f"step_{path[-1]}()" in self.own[name] for name in self.machines):
            return machines + [text.tests.get(f"step_{path[-1]}", "") for text in self.machines.values()]
        # Two programs can have tests of the same name.
        inputs: list[str] = [text for program in self.programs for text in program.inputs_of(path)]
        code: str = code_of("\n".join(inputs))
        files: list[str] = self.files_named(code, r'"[./]*([\w./-]+\.rs)"') if inputs else list(self.own)
        if runs_tests_of_crates(inputs):
            files += [name for name in self.own if name.startswith("crates/") or FRESH_CLONE in code]
        return inputs + (machines if MACHINES in code else []) + [f"{name}\n{self.own[name]}" for name in files]


def runs_tests_of_crates(inputs: list[str]) -> bool:
    """Such a test depends on the sources of those tests, and on all pages, because those tests note none."""
    return any("tools/test-without-root" in text or FRESH_CLONE in text for text in inputs)
