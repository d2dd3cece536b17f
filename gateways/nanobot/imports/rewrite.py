"""Compiles packages so that their imports can wait for the first use: rewrite.py PACKAGE...

Run this file with the installation's Python, after `compileall`. It changes no source.
"""

import __future__

import ast
import builtins
import importlib.util
import marshal
import sys
import sysconfig
from pathlib import Path
from types import CodeType

from fleet_imports import Origin

HEADER_BYTES: int = 16
# A gateway loads most of these modules anyway.
CHEAP: frozenset[str] = sys.stdlib_module_names | {"typing_extensions"}
# Much of this package is docstrings and annotations, and no code reads them.
STRIPPED: str = "telegram"


def imported_by(statement: ast.stmt) -> dict[str, Origin]:
    origins: dict[str, Origin] = {}
    if isinstance(statement, ast.ImportFrom):
        module: str = "." * statement.level + (statement.module or "")
        origins = {it.asname or it.name: (module, it.name) for it in statement.names}
    elif isinstance(statement, ast.Import) and all("." not in it.name for it in statement.names):
        origins = {it.asname or it.name: (it.name, None) for it in statement.names}
    return origins


def can_wait(name: str, origin: Origin, file: Path, mentioned: set[object]) -> bool:
    if name == "*" or hasattr(builtins, name) or origin[0].split(".")[0] in CHEAP:
        return False
    if file.stem == "__init__":
        # Python gives a package an attribute for each loaded submodule, which would hide the name.
        return not origin[0].endswith(f".{name}")
    # An import of an unused name is there for its effect.
    return name in mentioned


def defer(tree: ast.Module, file: Path) -> bool:
    """Replaces the imports at the top level, and returns whether any could be replaced."""
    variables: set[object] = {it.id for it in ast.walk(tree) if isinstance(it, ast.Name)}
    # A module that lists its own names would miss those that have not been loaded.
    if not variables.isdisjoint({"globals", "locals", "__builtins__"}):
        return False
    mentioned = variables | {it.value for it in ast.walk(tree) if isinstance(it, ast.Constant)}
    before: list[ast.stmt] = list(tree.body)
    for index, statement in enumerate(before):
        origins: dict[str, Origin] = imported_by(statement)
        if origins and all(can_wait(*it, file, mentioned) for it in origins.items()):
            lines: str = "\n" * (statement.lineno - 1)
            tree.body[index] = ast.parse(f"{lines}__builtins__.add({origins!r})").body[0]
    return tree.body != before


def rewrite(file: Path, is_stripped: bool) -> None:
    tree: ast.Module = ast.parse(file.read_bytes())
    has_deferred: bool = defer(tree, file)
    flags: int = __future__.annotations.compiler_flag if is_stripped else 0
    code: CodeType = compile(tree, file, "exec", flags, optimize=2 if is_stripped else 0)
    if has_deferred:
        frame = compile("__import__('fleet_imports').execute(..., globals())", file, "exec")
        code = frame.replace(co_consts=tuple(code if it is ... else it for it in frame.co_consts))
    cached: Path = Path(importlib.util.cache_from_source(str(file)))
    cached.write_bytes(cached.read_bytes()[:HEADER_BYTES] + marshal.dumps(code))


def main() -> None:
    for package in sys.argv[1:]:
        for file in Path(sysconfig.get_path("purelib"), package).rglob("*.py"):
            if file.parent.name != "tests" and file.stem != "__main__":
                rewrite(file, package == STRIPPED)


if __name__ == "__main__":
    main()
