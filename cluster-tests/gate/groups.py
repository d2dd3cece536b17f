"""Gives each slow test to one group of the gate, or to one share of the search."""

import tomllib
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

# The number of runs of the search, with consecutive seeds, that together have all tests outside the gate.
SHARES: int = 4


class Group(NamedTuple):
    """A table of `groups.toml`, whose `tests` are patterns."""

    about: str
    minutes: int
    tests: list[str]


GROUPS: dict[str, Group] = {
    name: Group(**table) for name, table in tomllib.loads(Path(__file__).with_suffix(".toml").read_text()).items()
}


def name_of_share(seed: int) -> str:
    return f"share-{seed % SHARES}"


def assign(tests: list[str]) -> dict[str, list[str]]:
    """Returns the tests of each group and share, in the given order. The shares take all that no group names.

    Ends the program if a pattern matches nothing, because a renamed test would otherwise leave the gate unnoticed.
    """
    owners: dict[str, str] = {}
    for name, group in GROUPS.items():
        for pattern in group.tests:
            matches: list[str] = [test for test in tests if fnmatchcase(test, pattern)]
            if not matches:
                raise SystemExit(f"error: no slow test matches {pattern}: correct cluster-tests/gate/groups.toml")
            for test in matches:
                if owners.setdefault(test, name) != name:
                    raise SystemExit(f"error: {test} is in {owners[test]} and in {name}: remove it from one group")
    # Neighbours by name take similar times, so dealing them out gives shares of similar length.
    for position, test in enumerate(sorted(set(tests) - owners.keys())):
        owners[test] = name_of_share(position)
    names: list[str] = [*GROUPS, *map(name_of_share, range(SHARES))]
    return {name: [test for test in tests if owners[test] == name] for name in names}
