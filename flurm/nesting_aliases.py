"""Has `import protocol.codec` give `flurm.protocol.codec` where nobody else has a `protocol`; so for the other two.

The wheel has this as `_flurm_aliases`, and a .pth file that calls `install` whenever Python starts. So it imports
nothing until such a name is asked for, not even `flurm`, which may be another one by then. PYTEST_DONT_REWRITE
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import ModuleType

NAMES = ("protocol", "actors", "supervisors")


class _Aliases:
    """Finds and loads. It stands last among the finders for the packages, so that everybody else's come first.

    Below a package that it has given it must stand first, or the file would be run again under the other name.
    """

    def __init__(self, *, is_for_packages: bool) -> None:
        self._is_for_packages = is_for_packages

    def find_spec(self, name: str, path: object = None, target: object = None) -> "ModuleSpec | None":
        top, dot, _ = name.partition(".")
        if top not in NAMES or bool(dot) == self._is_for_packages:
            return None
        if dot and getattr(sys.modules.get(top), "__name__", "") != f"flurm.{top}":
            return None
        from importlib.util import find_spec, spec_from_loader

        if (nested := find_spec(f"flurm.{name}")) is None:
            return None
        is_package = nested.submodule_search_locations is not None
        return spec_from_loader(name, self, origin=nested.origin, is_package=is_package)  # type: ignore[arg-type]

    def create_module(self, spec: object) -> None:
        return None

    def exec_module(self, module: "ModuleType") -> None:
        from importlib import import_module

        sys.modules[module.__name__] = import_module(f"flurm.{module.__name__}")
        if _BELOW not in sys.meta_path:
            sys.meta_path.insert(0, _BELOW)


_PACKAGES, _BELOW = _Aliases(is_for_packages=True), _Aliases(is_for_packages=False)


def install() -> None:
    """Once, however often it is called."""
    if _PACKAGES not in sys.meta_path:
        sys.meta_path.append(_PACKAGES)
