"""Loading of new source into running modules, with undo.

`Loader.prepare` takes the changed sources of a release, in any order, and validates them without side effects.
`Loader.apply` then executes the changes in dependency order and rebinds the names that other modules have imported.
`AppliedChanges.undo` restores every object.
"""

import ast
import importlib
import importlib.util
import linecache
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import is_dataclass
from enum import Enum
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from flurm.otp.code.errors import CodeError, NotReplaceableError
from flurm.otp.code.patching import Undo, patch_class, patch_function
from flurm.otp.code.statements import (
    CLASS,
    FUNCTION,
    ModuleDiff,
    StatementKind,
    diff_source,
    imported_modules,
    imported_names,
)

__all__ = ["AppliedChanges", "Loader", "PreparedChanges"]

_MISSING = object()


class ModuleChange(NamedTuple):
    """The compiled changes to one module, ready to be executed in a hot code load."""

    name: str
    path: Path
    source: str
    difference: ModuleDiff
    code: CodeType


class ImportBinding(NamedTuple):
    """A `from source_module import source_name as name` binding in `module`."""

    module: str
    name: str
    source_module: str
    source_name: str


class PreparedChanges(NamedTuple):
    """Compiled module changes in dependency order, and the imported names to rebind afterwards."""

    steps: tuple[ModuleChange, ...]
    bindings: tuple[ImportBinding, ...]
    equivalent_sources: tuple[tuple[str, str], ...] = ()
    """The name and new source of each loaded module that differs at most in comments and layout."""


class AppliedChanges:
    """The record of a hot code load: the changed modules, the swapped classes and how to undo it."""

    def __init__(self) -> None:
        """Start the record of a hot code load, with no changes and nothing to undo."""
        self.changed: dict[str, ModuleDiff] = {}
        self.swapped: dict[type, type] = {}
        """Maps each old actor class to its replacement."""
        self._undo: list[Undo] = []

    def add_undo(self, undo: Undo) -> None:
        """Register a function that reverts the latest change."""
        self._undo.append(undo)

    def undo(self) -> None:
        """Revert all changes in reverse order."""
        while self._undo:
            self._undo.pop()()


class Loader:
    """A hot code loader that tracks each module's running source, even if the file has changed.

    `is_swapped(cls)` identifies actor classes. `packages` lists the top-level packages whose modules may be replaced.
    """

    def __init__(self, packages: Iterable[str], is_swapped: Callable[[type], bool]) -> None:
        """Set up hot code loading for the modules of the given top-level packages.

        `is_swapped` identifies actor classes, which are replaced by their new version instead of being patched in
        place.
        """
        self.packages = tuple(packages)
        self._is_swapped = is_swapped
        self._sources: dict[str, str | None] = {}
        self._module_count = 0

    def cache_sources(self) -> None:
        """Cache the source of newly loaded modules. Call this before their files can change."""
        if len(sys.modules) == self._module_count:
            return
        self._module_count = len(sys.modules)
        for name, module in self.modules().items():
            if name not in self._sources:
                self._sources[name] = _read_source(module)

    def modules(self) -> dict[str, ModuleType]:
        """Return the loaded modules that may be replaced, by name."""
        return {name: module for name, module in sys.modules.copy().items() if self._is_reloadable(name)}

    def source(self, name: str) -> str | None:
        """Return a module's running source, or None if it is not loaded or has no source."""
        if name not in self._sources and name in sys.modules and self._is_reloadable(name):
            self._sources[name] = _read_source(sys.modules[name])
        return self._sources.get(name)

    def load(self, sources: Mapping[str, tuple[Path, str]]) -> AppliedChanges:
        """Prepare and apply new module sources in one call."""
        return self.apply(self.prepare(sources))

    def prepare(self, sources: Mapping[str, tuple[Path, str]], *, rollback: bool = False) -> PreparedChanges:
        """Compare and compile new sources, given by module name, without changing the running code.

        This is the slow phase, and no process has to be suspended for it. Modules that are not loaded are left for
        their first import. Only a `rollback` may remove classes, because those are the ones that the upgrade added.

        Raises CodeError for invalid code, and NotReplaceableError for code that needs a rolling upgrade.
        """
        differences = self._diff_sources(sources)
        for name, difference in differences.items():
            self._check_records_unchanged(name, difference)
            if not rollback:
                _check_classes_remain(name, difference)
        steps = []
        for name in _sort_by_imports({name: sources[name][1] for name in differences}):
            path, source = sources[name]
            code = compile(differences[name].execute, str(path), "exec", dont_inherit=True)
            steps.append(ModuleChange(name, path, source, differences[name], code))
        equivalent = tuple(
            (name, new) for name, (_, new) in sources.items() if name not in differences and self.source(name)
        )
        return PreparedChanges(tuple(steps), tuple(self._find_import_bindings(differences)), equivalent)

    def apply(self, prepared: PreparedChanges) -> AppliedChanges:
        """Apply prepared changes to the running modules. On failure, undo them and raise CodeError."""
        load = AppliedChanges()
        old_sources = {name: self._sources[name] for name, _ in prepared.equivalent_sources}
        load.add_undo(lambda: self._sources.update(old_sources))
        self._sources.update(prepared.equivalent_sources)
        try:
            for step in prepared.steps:
                self._apply_module_change(step, load)
            for binding in prepared.bindings:
                _rebind_import(binding, load)
        except BaseException as error:
            load.undo()
            if isinstance(error, CodeError) or not isinstance(error, Exception):
                raise
            raise CodeError(f"{_error_location(error)}: {type(error).__name__}: {error}") from error
        load.changed = {step.name: step.difference for step in prepared.steps}
        return load

    def _is_reloadable(self, name: str) -> bool:
        """Return whether a module belongs to one of the top-level packages that may be hot-loaded."""
        return name.partition(".")[0] in self.packages

    def _diff_sources(self, sources: Mapping[str, tuple[Path, str]]) -> dict[str, ModuleDiff]:
        """Return the diff of each loaded module whose source has changed. Raises CodeError."""
        differences = {}
        for name, (_, new) in sources.items():
            if not self._is_reloadable(name):
                raise CodeError(f"module {name} is not in any of the reloadable packages: {', '.join(self.packages)}")
            old = self.source(name)
            if old is None:
                diff_source(name, "", new)  # The module is not loaded yet, so only check its syntax.
            elif difference := diff_source(name, old, new):
                differences[name] = difference
        return differences

    def _check_records_unchanged(self, name: str, difference: ModuleDiff) -> None:
        """Raise NotReplaceableError if a record, message or enum changes, except an actor's private state."""
        module = sys.modules[name]
        classes = (symbol for symbol, kind in difference.changed.items() if kind == CLASS)
        records = [symbol for symbol in classes if _is_record_class(vars(module).get(symbol))]
        private = self._private_names(module) if records else set()
        if shared := [symbol for symbol in records if symbol not in private]:
            raise NotReplaceableError(
                f"{name}.{shared[0]} is a record, message or enum that may already have instances: this change needs a "
                "rolling upgrade"
            )

    def _private_names(self, module: ModuleType) -> set[str]:
        """Return the names in an actor's module that no other module imports.

        Records among them are the actor's state, which `code_change` migrates. The set is empty if the module defines
        no actor.
        """
        if not any(isinstance(value, type) and self._is_swapped(value) for value in _defined_in(module).values()):
            return set()
        shared = set()
        for name in self.modules():
            source = self.source(name)
            if name == module.__name__ or source is None or not _may_import(source, module.__name__):
                continue
            if module.__name__ in imported_modules(source):
                shared |= {symbol for symbol, _ in imported_names(source, module.__name__)}
                shared |= _attributes_used(source, module.__name__)
        return set(vars(module)) - shared

    def _apply_module_change(self, step: ModuleChange, load: AppliedChanges) -> None:
        """Execute a module's changed statements in its namespace, and register the undo actions in `load`."""
        module, difference = sys.modules[step.name], step.difference
        old_namespace = dict(vars(module))
        old_source = self._sources[step.name]

        def undo() -> None:
            """Restore the module's namespace and cached source."""
            vars(module).clear()
            vars(module).update(old_namespace)
            self._sources[step.name] = old_source

        load.add_undo(undo)
        linecache.checkcache(str(step.path))
        exec(step.code, vars(module))  # noqa: S102  # the module's own code
        for name in difference.removed:
            vars(module).pop(name, None)
        for name, kind in difference.changed.items():
            self._patch_or_swap(module, name, kind, old_namespace.get(name, _MISSING), load)
        module.__file__ = str(step.path)
        module.__spec__ = spec = importlib.util.spec_from_file_location(step.name, step.path)
        vars(module)["__loader__"] = spec and spec.loader
        self._sources[step.name] = step.source

    def _patch_or_swap(
        self, module: ModuleType, name: str, kind: StatementKind, old: Any, load: AppliedChanges
    ) -> None:
        """Patch a redefined function or class in place, or record an actor class's replacement in `load`."""
        new = vars(module).get(name)
        if old is _MISSING or old is new:
            return
        if isinstance(old, type) and isinstance(new, type):
            if self._is_swapped(old) and not old.__subclasses__():
                load.swapped[old] = new
            elif kind == CLASS and not _is_record_class(old):
                load.add_undo(patch_class(old, new))
                setattr(module, name, old)
        elif kind == FUNCTION and isinstance(old, FunctionType) and isinstance(new, FunctionType):
            load.add_undo(patch_function(old, new))
            setattr(module, name, old)

    def _find_import_bindings(self, differences: Mapping[str, ModuleDiff]) -> Iterator[ImportBinding]:
        """Yield each name that a loaded module imports from a changed module."""
        # Parsing every module would take seconds, so search for the import's text first.
        patterns = {
            changed: re.compile(r"\W+".join(("from", *changed.split("."), "import"))) for changed in differences
        }
        for name in self.modules():
            source = self.source(name) or ""
            for changed, pattern in patterns.items():
                if _may_import(source, changed) and pattern.search(source):
                    for source_name, local_name in imported_names(source, changed):
                        yield ImportBinding(name, local_name, changed, source_name)


def _check_classes_remain(name: str, difference: ModuleDiff) -> None:
    """Raise NotReplaceableError if the new source drops the definition of a class of the module.

    Classes are matched by module and name. A moved or renamed class would exist twice, and existing instances and
    lookup tables would keep the old one.
    """
    defined = _defined_in(sys.modules[name])
    rebound = [symbol for symbol, kind in difference.changed.items() if kind != CLASS]
    for symbol in (*difference.removed, *rebound):
        if isinstance(defined.get(symbol), type):
            raise NotReplaceableError(
                f"the new code removes, renames or moves the class {name}.{symbol}, which may have instances: "
                "this change needs a rolling upgrade"
            )


def _may_import(source: str, module: str) -> bool:
    """Return whether the source mentions the last part of a module's name, a cheap test before parsing."""
    return module.rpartition(".")[2] in source


def _rebind_import(binding: ImportBinding, load: AppliedChanges) -> None:
    """Point an imported name at its new object after a hot code load, and register the undo in `load`.

    The object is a constant, a decorated function or a replaced actor class.
    """
    module, namespace = sys.modules[binding.module], vars(sys.modules[binding.source_module])
    old = vars(module).get(binding.name, _MISSING)
    if binding.source_name in namespace and old is not namespace[binding.source_name]:
        load.add_undo(_make_attribute_undo(module, binding.name, old))
        setattr(module, binding.name, namespace[binding.source_name])


def _make_attribute_undo(module: ModuleType, name: str, value: Any) -> Undo:
    """Return a function that resets a module attribute to `value`, or deletes it for `_MISSING`."""

    def undo() -> None:
        """Restore the module attribute's earlier value, or delete it if it did not exist."""
        if value is _MISSING:
            vars(module).pop(name, None)
        else:
            setattr(module, name, value)

    return undo


def _is_record_class(value: Any) -> bool:
    """Return whether `value` is a struct, dataclass, enum or tuple class."""
    if not isinstance(value, type):
        return False
    return hasattr(value, "__struct_fields__") or is_dataclass(value) or issubclass(value, Enum | tuple)


def _defined_in(module: ModuleType) -> dict[str, Any]:
    """Return the objects that a module defines rather than imports, by name."""
    return {
        name: value for name, value in vars(module).items() if getattr(value, "__module__", None) == module.__name__
    }


def _read_source(module: ModuleType) -> str | None:
    """Read a module's source file. Return None if it has none or the file is unreadable."""
    path = getattr(module, "__file__", None)
    if path is None or not path.endswith(".py"):
        return None
    try:
        return Path(path).read_text()
    except OSError:
        return None


def _attributes_used(source: str, module: str) -> set[str]:
    """Return the attributes of `module` that the source accesses in the form `module.Name`."""
    tree = ast.parse(source)
    parent, _, last = module.rpartition(".")
    aliases = {module}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module == parent:
            aliases.update(alias.asname or alias.name for alias in node.names if alias.name == last)
        elif isinstance(node, ast.Import):
            aliases.update(alias.asname for alias in node.names if alias.name == module and alias.asname)
    return {
        node.attr for node in ast.walk(tree) if isinstance(node, ast.Attribute) and ast.unparse(node.value) in aliases
    }


def _sort_by_imports(sources: Mapping[str, str]) -> list[str]:
    """Return the module names ordered so that each follows the modules that it imports."""
    dependencies = {name: imported_modules(source) & sources.keys() - {name} for name, source in sources.items()}
    order: list[str] = []
    visiting: set[str] = set()

    def visit(name: str) -> None:
        """Append a module to the order after its dependencies, ignoring cycles."""
        if name in order or name in visiting:
            return
        visiting.add(name)
        for dependency in sorted(dependencies[name]):
            visit(dependency)
        order.append(name)

    for name in sorted(sources):
        visit(name)
    return order


def _error_location(error: BaseException) -> str:
    """Return the file and line of an exception's innermost frame, as text."""
    traceback = error.__traceback__
    location = "the new code"
    while traceback is not None:
        location = f"{traceback.tb_frame.f_code.co_filename}, line {traceback.tb_lineno}"
        traceback = traceback.tb_next
    return location
