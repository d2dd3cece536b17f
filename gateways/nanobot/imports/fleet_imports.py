"""Runs an import at the first use of its name, in the modules that `rewrite.py` has compiled.

Python looks for an unknown name in a module's built-ins, so each such module gets built-ins of its
own. This file lies beside the libraries, because their byte code needs it with every tuning.
"""

import builtins
import importlib
import importlib.util
from collections.abc import Callable
from types import CodeType
from typing import Any

# A module, with leading dots if it is relative, and a name in it or None for the module itself.
Origin = tuple[str, str | None]

# The interpreter reads these names without a call of `__missing__`.
READ_DIRECTLY: list[str] = ["__build_class__", "__import__", "getattr", "iter", "reversed"]

# The part `lean` of the tuning sets this. Until then, each import runs where its source has it.
are_deferred: bool = False


class Imports(dict[str, Any]):
    """The built-ins of one module, and the imports that the module has not needed yet."""

    def __init__(self, names: dict[str, Any]) -> None:
        super().__init__((name, getattr(builtins, name)) for name in READ_DIRECTLY)
        self.names: dict[str, Any] = names
        self.origins: dict[str, Origin] = {}
        self.own_getattr: Callable[[str], Any] | None = None

    def __missing__(self, name: str) -> Any:
        if name in self.origins:
            return self.load(name)
        return self.setdefault(name, vars(builtins)[name])

    def add(self, origins: dict[str, Origin]) -> None:
        """Stands in the place of one import statement."""
        for name, origin in origins.items():
            self.origins[name] = origin
            self.names.pop(name, None)
            if not are_deferred:
                self.load(name)

    def load(self, name: str) -> Any:
        path, member = self.origins[name]
        path = importlib.util.resolve_name(path, self.names["__package__"])
        value: Any = importlib.import_module(path)
        if member:
            # A package that asked itself for its own submodule would come back here.
            has_member: bool = member in vars(value) or (
                vars(value) is not self.names and hasattr(value, member)
            )
            if has_member:
                value = getattr(value, member)
            else:
                value = importlib.import_module(f"{path}.{member}")
        return self.names.setdefault(name, value)

    def attribute(self, name: str) -> Any:
        if name in self.origins:
            return self.load(name)
        if self.own_getattr:
            return self.own_getattr(name)
        raise AttributeError(f"module {self.names['__name__']!r} has no attribute {name!r}")


def execute(body: CodeType, names: dict[str, Any]) -> None:
    """Runs a module in a new frame, because a running frame keeps its built-ins."""
    imports: Imports = Imports(names)
    names.update(__builtins__=imports, __getattr__=imports.attribute)
    exec(body, names)  # noqa: S102
    if names["__getattr__"] != imports.attribute:
        imports.own_getattr = names["__getattr__"]
        names["__getattr__"] = imports.attribute
