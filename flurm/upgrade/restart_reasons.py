"""Changes that the hot code loader would accept, but that take full effect only in a new process."""

import ast
from collections.abc import Iterable, Iterator
from pathlib import Path

from flurm.nesting import runtime_module_name
from flurm.otp.code import Loader
from flurm.otp.release import Release, read_new_source
from flurm.upgrade import launcher


def find_restart_reasons(release: Release, loader: Loader, helper_packages: Iterable[str], base: Path) -> Iterator[str]:
    """Yield the reasons why a daemon should not load `release` while it runs.

    The daemon's helper processes import `helper_packages` from the directory `base`, even after a hot upgrade.
    """
    prefixes = tuple(f"{runtime_module_name(package)}." for package in helper_packages)
    for module in release.modules:
        if f"{module}.".startswith(prefixes):
            path = release.path(module)
            running = base / path.relative_to(release.directory)
            if not running.is_file() or running.read_bytes() != path.read_bytes():
                yield f"{module} has changed, and the processes that start job steps may use it"
        if (old := loader.source(module)) is not None and old != (new := read_new_source(release, module, old)):
            if module == runtime_module_name("protocol.native"):
                yield "the C extension has changed"
            if module == launcher.__name__:
                yield "the launcher has changed, which the daemon reads only at startup"
            yield from find_unconverted_state(module, old, new)
            if module.startswith(f"{runtime_module_name('supervisors')}."):
                yield from find_changed_children(module, old, new)


def find_changed_children(module: str, old_source: str, new_source: str) -> Iterator[str]:
    """Yield a reason if a supervisor gains or loses a child, which a hot upgrade would neither start nor stop."""
    if changed := _child_ids(old_source) ^ _child_ids(new_source):
        yield f"{module} adds or removes the supervised process {min(changed)}"


def _child_ids(source: str) -> set[str]:
    calls = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call) and node.args)
    return {ast.unparse(call.args[0]) for call in calls if isinstance(call.func, ast.Name) and call.func.id == "Child"}


def find_unconverted_state(module: str, old_source: str, new_source: str) -> Iterator[str]:
    """Yield a description of each class whose existing instances would lack an attribute that the new code uses."""
    old_classes, new_classes = _classes(old_source), _classes(new_source)
    has_conversion = _versions(old_classes.values()) != _versions(new_classes.values())
    for name, new in new_classes.items():
        if (old := old_classes.get(name)) is None:
            continue
        if added := _assigned_in_init(new) - _assigned_in_init(old) - _class_attributes(new):
            yield f"existing instances of {module}.{name} lack the new attribute {min(added)}"
        is_struct = any(ast.unparse(base).endswith("Struct") for base in new.bases)
        if is_struct and not has_conversion and _fields(old) != _fields(new):
            yield f"the fields of the record {module}.{name} have changed"


def _classes(source: str) -> dict[str, ast.ClassDef]:
    return {node.name: node for node in ast.parse(source).body if isinstance(node, ast.ClassDef)}


def _versions(classes: Iterable[ast.ClassDef]) -> list[str]:
    """Return the `vsn` assignments of actor classes. A new one announces that `code_change` converts the state."""
    assignments = (ast.unparse(node) for cls in classes for node in cls.body if isinstance(node, ast.Assign))
    return [text for text in assignments if text.startswith("vsn = ")]


def _fields(cls: ast.ClassDef) -> list[str]:
    return [ast.unparse(node.target) for node in cls.body if isinstance(node, ast.AnnAssign)]


def _class_attributes(cls: ast.ClassDef) -> set[str]:
    plain = {ast.unparse(target) for node in cls.body if isinstance(node, ast.Assign) for target in node.targets}
    return plain | {ast.unparse(node.target) for node in cls.body if isinstance(node, ast.AnnAssign) and node.value}


def _assigned_in_init(cls: ast.ClassDef) -> set[str]:
    return {
        node.attr
        for method in cls.body
        if isinstance(method, ast.FunctionDef) and method.name == "__init__"
        for node in ast.walk(method)
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self"
    }
