"""Imports that execute a module only when one of its attributes is first used.

After `defer_imports(["difflib"])`, `import difflib` binds an empty module, and `difflib.get_close_matches` executes it.
`from difflib import get_close_matches` is such a use, so importers of a deferred module name the module and not its
contents. The submodules of a deferred package can be imported without executing its `__init__.py`, which
`importlib.util.LazyLoader` does not allow.

Only client commands defer imports (see `flurm.client.startup`). In a daemon the same statements load everything at
once, as they must: an upgrade replaces the files while it runs.
"""

import sys
from collections.abc import Collection, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from threading import RLock
from types import ModuleType

_IMPORT_ATTRIBUTES = frozenset(
    ("__cached__", "__class__", "__file__", "__loader__", "__name__", "__package__", "__path__", "__spec__")
)
"""The attributes that the import system sets before it executes a module."""


def defer_imports(names: Collection[str], shadowed: Collection[str] = ()) -> None:
    """Defer future imports of the named modules, which must have no side effect that an importer relies on.

    `shadowed` lists the submodules of deferred packages whose `__init__.py` exports something else under that name.
    """
    sys.meta_path.insert(0, _DeferringFinder(names, shadowed))


def is_deferred(module: ModuleType) -> bool:
    """Return whether a module has been imported but not yet executed."""
    return type(module) is _DeferredModule


def load_deferred_modules() -> None:
    """Execute all deferred modules and stop deferring, before a wait that may outlast the installed release."""
    sys.meta_path[:] = [finder for finder in sys.meta_path if not isinstance(finder, _DeferringFinder)]
    for module in filter(is_deferred, list(sys.modules.values())):
        vars(module)


class _DeferringFinder:
    """An import finder that gives the selected source modules a `_DeferringLoader`."""

    def __init__(self, names: Collection[str], shadowed: Collection[str]) -> None:
        """Select the modules to defer; see `defer_imports`."""
        self._names, self._shadowed = frozenset(names), shadowed

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Return the spec of a module to defer, or None to leave the import to the other finders."""
        spec = PathFinder.find_spec(name, path) if name in self._names and target is None else None
        if spec is None or type(spec.loader) is not SourceFileLoader:
            return None
        spec.loader = _DeferringLoader(name, spec.loader.path, self._shadowed)
        return spec


class _DeferringLoader(SourceFileLoader):
    """The loader of one deferred module."""

    def __init__(self, name: str, path: str, shadowed: Collection[str]) -> None:
        """Prepare to load the module `name` from the source file `path`."""
        super().__init__(name, path)
        self._shadowed, self._lock, self._has_started = shadowed, RLock(), False

    def exec_module(self, module: ModuleType) -> None:
        """Mark the module as deferred instead of executing it."""
        module.__class__ = _DeferredModule

    def execute_for(self, module: ModuleType, attribute: str) -> None:
        """Execute the module once, unless `attribute` is an imported submodule. Other threads wait for the end."""
        if (submodule := f"{self.name}.{attribute}") in sys.modules and submodule not in self._shadowed:
            return
        with self._lock:
            if self._has_started:
                return
            self._has_started = True
            try:
                super().exec_module(module)
            except BaseException:
                self._has_started = False
                raise
            module.__class__ = ModuleType


class _DeferredModule(ModuleType):
    """A module that has not been executed. It becomes an ordinary module at its first use."""

    def __getattribute__(self, name: str) -> object:
        """Execute the module if necessary, and return its attribute."""
        if name not in _IMPORT_ATTRIBUTES:
            ModuleType.__getattribute__(self, "__loader__").execute_for(self, name)
        return ModuleType.__getattribute__(self, name)
