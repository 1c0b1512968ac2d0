"""Imports and lookups of modules by their former paths, in the checkout's or the wheel's spelling."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import find_spec
from types import CodeType, ModuleType

from flurm import nesting
from flurm.aliases import modules

__all__ = ["current_module_name", "find_moved_module", "former_module_names", "is_module_alias"]


def current_module_name(old_name: str) -> str | None:
    """Return the name in the running code of a module that has moved, or None if no module had that name."""
    new_name = modules.MOVED.get(nesting.convert_module_name(old_name, nested=True))
    return new_name and nesting.runtime_module_name(new_name)


def former_module_names(name: str) -> list[str]:
    """Return the names that a module had in earlier releases. A merged module has several."""
    key = nesting.convert_module_name(name, nested=True)
    return [nesting.runtime_module_name(old) for old, new in modules.MOVED.items() if new == key]


def is_module_alias(name: str, module: ModuleType) -> bool:
    """Return whether an entry of `sys.modules` only stands for a module that has another name."""
    return isinstance(module, _MovedPackage) or getattr(module, "__name__", name) != name


def find_moved_module(old_name: str) -> ModuleSpec | None:
    """Return the import spec for the old path of a module, or None if it is not one."""
    package = sys.modules.get(old_name.rpartition(".")[0])
    # Where FLURM is installed, a top-level `actors` or `protocol` may belong to the user.
    if package is None or package.__name__ != nesting.runtime_module_name(package.__name__):
        return None
    if (new_name := current_module_name(old_name)) is None or (target := find_spec(new_name)) is None:
        return None
    is_package = target.submodule_search_locations is not None
    loader = _MovedModuleLoader(new_name, str(target.origin))
    return ModuleSpec(old_name, loader, origin=target.origin, is_package=is_package)


class _MovedPackage(ModuleType):
    """The stand-in for a package at its old path.

    Its `__path__` is empty. With that of the real package, Python would execute each submodule a second time.
    """

    def __init__(self, old_name: str, package: ModuleType) -> None:
        """Create a stand-in, importable as `old_name`, that forwards attribute access to `package`."""
        super().__init__(old_name, package.__doc__)
        self.__path__, self._package = [], package

    def __getattr__(self, name: str) -> object:
        """Return the submodule that had this name, or else the real package's attribute."""
        submodule = f"{self.__name__}.{name}"
        return import_module(submodule) if current_module_name(submodule) else getattr(self._package, name)


class _MovedModuleLoader(SourceFileLoader):
    """A loader that makes an old module path refer to the current module, `name`."""

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        """Return the stand-in for a package, or None to let Python create a placeholder for a module."""
        return None if spec.submodule_search_locations is None else _MovedPackage(spec.name, import_module(self.name))

    def exec_module(self, module: ModuleType) -> None:
        """Replace the placeholder in `sys.modules` with the current module."""
        if not isinstance(module, _MovedPackage):
            sys.modules[module.__name__] = import_module(self.name)

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the current module's code, for `python -m OLD_NAME`."""
        return super().get_code(self.name)
