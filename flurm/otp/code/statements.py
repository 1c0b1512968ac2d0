"""Comparison of two versions of a module by top-level statement.

Statements are identified by the names that they bind. Comments and formatting do not count as changes. Imports are
always executed. Other statements that bind no name are executed only if they are new.
"""

import ast
from collections.abc import Iterator

import msgspec

from flurm.otp.code.errors import CodeError

__all__ = ["ModuleDiff", "StatementKind", "classify_statement", "diff_source", "imported_modules", "imported_names"]

StatementKind = str
FUNCTION, CLASS, VALUE, IMPORT, ACTION = "function", "class", "value", "import", "action"


class ModuleDiff(msgspec.Struct, frozen=True):
    """The changes in a new version of a module. `execute` holds the statements to run, in order."""

    execute: ast.Module
    changed: dict[str, StatementKind]
    """The names that are added or redefined, with the kind of statement that binds each."""
    removed: tuple[str, ...] = ()
    has_side_effects: bool = False
    """Whether there are new statements that define no name, such as imports, registrations or checks."""

    def __bool__(self) -> bool:
        """Return whether the new version of the module differs in any way that hot loading must apply."""
        return bool(self.changed or self.removed or self.has_side_effects)


def diff_source(module: str, old: str, new: str) -> ModuleDiff:
    """Return the changes that turn a module's `old` source into `new`. Raises CodeError on bad syntax."""
    before, after = dict(_keyed_statements(_parse(module, old))), dict(_keyed_statements(_parse(module, new)))
    changed_keys = {
        key for key, statement in after.items() if key not in before or _dump_ast(before[key]) != _dump_ast(statement)
    }
    _add_dependent_values(after, changed_keys)
    execute = [
        statement for key, statement in after.items() if key in changed_keys or classify_statement(statement) == IMPORT
    ]
    changed = {
        name: classify_statement(after[key])
        for key in after
        if key in changed_keys
        for name in _bound_names(after[key])
    }
    removed = _all_bound_names(before) - _all_bound_names(after)
    has_side_effects = any(not _bound_names(after[key]) for key in changed_keys)
    return ModuleDiff(ast.Module(execute, []), changed, tuple(sorted(removed)), has_side_effects)


def _add_dependent_values(statements: dict[str, ast.stmt], changed_keys: set[str]) -> None:
    """Add to `changed_keys` the top-level assignments that are computed from a changed value.

    Examples are tables of constants or of decorated functions. `statements` maps keys to a module's statements, in
    source order.
    """
    stale = {
        name
        for key in changed_keys
        if classify_statement(statements[key]) == VALUE
        for name in _bound_names(statements[key])
    }
    for key, statement in statements.items():
        if key in changed_keys or classify_statement(statement) != VALUE:
            continue
        if stale & {node.id for node in ast.walk(statement) if isinstance(node, ast.Name)}:
            changed_keys.add(key)
            stale.update(_bound_names(statement))


def classify_statement(statement: ast.stmt) -> StatementKind:
    """Return the kind of a top-level statement. A decorated function counts as a value."""
    match statement:
        case ast.FunctionDef(decorator_list=[]) | ast.AsyncFunctionDef(decorator_list=[]):
            return FUNCTION
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.Assign() | ast.AnnAssign() | ast.TypeAlias():
            return VALUE
        case ast.ClassDef():
            return CLASS
        case ast.Import() | ast.ImportFrom():
            return IMPORT
    return ACTION


def imported_modules(source: str) -> set[str]:
    """Return the modules that a source imports anywhere. `from a import b` gives both `a` and `a.b`."""
    modules: set[str] = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            modules.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            modules.add(node.module)
            modules.update(f"{node.module}.{alias.name}" for alias in node.names)
    return modules


def imported_names(source: str, module: str) -> Iterator[tuple[str, str]]:
    """Yield `(original name, local name)` for each top-level `from module import name` in a source."""
    for node in ast.parse(source).body:
        if isinstance(node, ast.ImportFrom) and node.module == module and not node.level:
            for alias in node.names:
                yield alias.name, alias.asname or alias.name


def _parse(module: str, source: str) -> ast.Module:
    """Parse Python source, raising a CodeError that names `module` if it is invalid."""
    try:
        return ast.parse(source)
    except SyntaxError as error:
        raise CodeError(f"{module}, line {error.lineno}: {error.msg}") from error
    except ValueError as error:
        raise CodeError(f"{module}: {error}") from error


def _keyed_statements(tree: ast.Module) -> Iterator[tuple[str, ast.stmt]]:
    """Yield `(key, statement)` for each top-level statement.

    The key is the bound names, or the AST dump if there are none. Repeated keys get a numeric suffix.
    """
    seen: dict[str, int] = {}
    for statement in tree.body:
        key = ",".join(_bound_names(statement)) or _dump_ast(statement)
        count = seen[key] = seen.get(key, 0) + 1
        yield key if count == 1 else f"{key} #{count}", statement


def _all_bound_names(statements: dict[str, ast.stmt]) -> set[str]:
    """Return the names that these function definitions, class definitions and assignments bind."""
    return {name for statement in statements.values() for name in _bound_names(statement)}


def _bound_names(statement: ast.stmt) -> list[str]:
    """Return the names that a function definition, class definition or assignment binds."""
    match statement:
        case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
            return [name]
        case ast.Assign(targets=targets):
            return [node.id for target in targets for node in ast.walk(target) if isinstance(node, ast.Name)]
        case ast.AnnAssign(target=ast.Name(id=name)) | ast.TypeAlias(name=ast.Name(id=name)):
            return [name]
    return []


def _dump_ast(statement: ast.stmt) -> str:
    """Return a statement as text for comparison, independent of its position, formatting and comments."""
    return ast.dump(statement, annotate_fields=False)
