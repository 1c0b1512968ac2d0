"""cloudpickle, and with it what the decorators of functools make of functions that a worker cannot import.

A cached function is pickled by its name, which the worker's main program does not have; the other two hold a lock or
weak references. Each is made anew from the function that it wraps, with an empty cache.

A class of the main program travels whole, and so it comes back with each result that is of it. cloudpickle would put
that copy's attributes on the class: methods that see the globals of back then, and the worker's counters.
"""

from __future__ import annotations

import functools
import io
import sys
import weakref
from collections.abc import Callable
from types import FunctionType
from typing import Any, cast

import cloudpickle

__all__ = ["dumps"]

_CACHED = type(functools.cache(abs))
_DISPATCHING = cast(FunctionType, functools.singledispatch(abs)).__code__
_is_own: weakref.WeakKeyDictionary[type, bool] = weakref.WeakKeyDictionary()
"""Of each class that has travelled whole: whether this process has sent it before it has received it."""


def dumps(value: object) -> bytes:
    """What `pickle.loads` makes the value of."""
    with io.BytesIO() as file:
        _Pickler(file).dump(value)
        return file.getvalue()


class _Pickler(cloudpickle.Pickler):
    def reducer_override(self, it: Any) -> Any:
        if type(it) is _CACHED and not _is_importable(it):
            return _cached, (it.__wrapped__, it.cache_parameters())
        if type(it) is FunctionType and it.__code__ is _DISPATCHING and not _is_importable(it):
            return _dispatching, (dict(vars(it)["registry"]),)
        if type(it) is functools.cached_property:
            return functools.cached_property, (it.func,), {"attrname": it.attrname}
        match reduced := super().reducer_override(it):
            case (make, arguments, state, None, None, furnish) if isinstance(it, type):
                _is_own.setdefault(it, True)
                return make, arguments, (furnish, state), None, None, _furnish
        return reduced


def _furnish(kind: type, how: tuple[Callable[[type, object], object], object]) -> None:
    furnish, state = how
    if not _is_own.setdefault(kind, False):
        furnish(kind, state)


def _is_importable(function: Any) -> bool:
    module = getattr(function, "__module__", "__main__")
    found: object = None if module == "__main__" else sys.modules.get(module)
    for name in getattr(function, "__qualname__", "").split("."):
        found = getattr(found, name, None)
    return found is function


def _cached(function: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    return functools.lru_cache(**parameters)(function)


def _dispatching(registry: dict[type, Callable[..., Any]]) -> Any:
    made = functools.singledispatch(registry[object])
    for kind, function in registry.items():
        made.register(kind, function)
    return made
