"""Shares the package `sprawl` with `sprawl.v1`, the code that protoc generates for gRPC."""

import pkgutil
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder


class GeneratedCodeFinder:
    """Searches all of `sys.path`, also the entries that were added after `import sprawl`."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: object = None
    ) -> ModuleSpec | None:
        if name != "sprawl.v1":
            return None
        package = sys.modules["sprawl"]
        package.__path__ = pkgutil.extend_path(package.__path__, "sprawl")
        return PathFinder.find_spec(name, package.__path__)


def install() -> None:
    sys.meta_path.append(GeneratedCodeFinder())
