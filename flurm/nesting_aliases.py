"""Import aliases for `protocol`, `actors` and `supervisors` in an installed FLURM.

For example, `import protocol.codec` gives `flurm.protocol.codec`, unless another `protocol` package exists.

The wheel ships this module as `_flurm_aliases`, with a .pth file that calls `install` at every Python startup. It
therefore imports nothing until an alias is requested, not even `flurm`, which may resolve to a different copy by then.
PYTEST_DONT_REWRITE
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import ModuleType

NAMES = ("protocol", "actors", "supervisors")


class _AliasFinder:
    """An import finder and loader that maps a top-level name to the package nested in `flurm`.

    The finder for packages comes last in `sys.meta_path`, so that other packages take precedence. The finder for
    submodules must come first, or their files would be executed again under the alias.
    """

    def __init__(self, *, is_for_packages: bool) -> None:
        """Create the import finder for aliased packages such as `protocol`, or else for their submodules."""
        self._is_for_packages = is_for_packages

    def find_spec(self, name: str, path: object = None, target: object = None) -> "ModuleSpec | None":
        """Return a spec that aliases `name` to its module in `flurm`, or None if it is not an alias."""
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
        """Let Python create a default placeholder module, which `exec_module` replaces."""
        return

    def exec_module(self, module: "ModuleType") -> None:
        """Replace the placeholder in `sys.modules` with the real module, and install the submodule finder."""
        from importlib import import_module

        sys.modules[module.__name__] = import_module(f"flurm.{module.__name__}")
        if _SUBMODULE_FINDER not in sys.meta_path:
            sys.meta_path.insert(0, _SUBMODULE_FINDER)


_PACKAGE_FINDER, _SUBMODULE_FINDER = _AliasFinder(is_for_packages=True), _AliasFinder(is_for_packages=False)


def install() -> None:
    """Make `protocol`, `actors` and `supervisors` importable as aliases of the packages in `flurm`.

    This adds a finder to `sys.meta_path`, unless it is already there.
    """
    if _PACKAGE_FINDER not in sys.meta_path:
        sys.meta_path.append(_PACKAGE_FINDER)
