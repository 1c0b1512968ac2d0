"""In-place patching of functions and classes, with undo.

A patched function keeps its identity, so references in tables, imports and closures run the new code. Existing
instances of a patched class get the new methods. Each patch returns a function that reverts it.
"""

import inspect
from collections.abc import Callable
from types import CellType, FunctionType
from typing import Any

from flurm.otp.code.errors import NotReplaceableError

__all__ = ["Undo", "patch_class", "patch_function"]

Undo = Callable[[], None]
_FUNCTION_ATTRS = ("__code__", "__defaults__", "__kwdefaults__", "__doc__", "__annotate__", "__dict__")
_UNPATCHED_CLASS_ATTRS = frozenset({"__dict__", "__weakref__", "__module__", "__qualname__", "__slots__", "_abc_impl"})


def patch_function(old: FunctionType, new: FunctionType) -> Undo:
    """Copy the code, defaults and documentation of `new` into `old`, and return an undo function.

    Raises NotReplaceableError if the closure variables differ.
    """
    if old.__code__.co_freevars != new.__code__.co_freevars:
        raise NotReplaceableError(
            f"cannot reload {old.__module__}.{old.__qualname__}: its closure variables have changed"
        )
    before = {attr: getattr(old, attr) for attr in _FUNCTION_ATTRS}
    for attr in _FUNCTION_ATTRS:
        setattr(old, attr, getattr(new, attr))

    def undo() -> None:
        """Restore the patched function's previous code, defaults and other attributes."""
        for attr, value in before.items():
            setattr(old, attr, value)

    return undo


def patch_class(old: type, new: type) -> Undo:
    """Replace the attributes of class `old` with those of `new`, and return an undo function.

    Existing instances stay valid. Raises NotReplaceableError if the bases or `__slots__` differ.
    """
    name = f"{old.__module__}.{old.__qualname__}"
    if old.__bases__ != new.__bases__:
        raise NotReplaceableError(f"the base classes of {name} have changed: this change needs a rolling upgrade")
    if getattr(old, "__slots__", None) != getattr(new, "__slots__", None):
        raise NotReplaceableError(f"the __slots__ of {name} have changed: this change needs a rolling upgrade")
    slots = {key for key, value in vars(old).items() if inspect.ismemberdescriptor(value)}
    before = {key: value for key, value in vars(old).items() if key not in _UNPATCHED_CLASS_ATTRS | slots}
    after = {key: value for key, value in vars(new).items() if key not in _UNPATCHED_CLASS_ATTRS | slots}
    _replace_attributes(old, before, after)
    for value in after.values():
        _rebind_class_cell(value, new, old)

    def undo() -> None:
        """Restore the patched class's previous methods and attributes."""
        _replace_attributes(old, after, before)

    return undo


def _replace_attributes(target: type, before: dict[str, Any], after: dict[str, Any]) -> None:
    """Change a class's attributes from `before` to `after`, deleting those that `after` lacks."""
    for key in before.keys() - after.keys():
        delattr(target, key)
    for key, value in after.items():
        if before.get(key) is not value:
            setattr(target, key, value)


def _rebind_class_cell(value: Any, new: type, old: type) -> None:
    """Point a method's `__class__` cell at `old`, so that `super()` works for existing instances."""
    functions = [value] if isinstance(value, FunctionType) else []
    if isinstance(value, classmethod | staticmethod) and isinstance(value.__func__, FunctionType):
        functions.append(value.__func__)
    elif isinstance(value, property):
        functions += [
            accessor for accessor in (value.fget, value.fset, value.fdel) if isinstance(accessor, FunctionType)
        ]
    for function in functions:
        for cell in function.__closure__ or ():
            if isinstance(cell, CellType) and _cell_contents(cell) is new:
                cell.cell_contents = old


def _cell_contents(cell: CellType) -> Any:
    """Return the value of a closure cell, or None if it is empty."""
    try:
        return cell.cell_contents
    except ValueError:
        return None
