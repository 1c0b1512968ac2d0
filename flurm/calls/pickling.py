"""cloudpickle, extended for functools decorators and for classes that make a round trip.

An `lru_cache` function is normally pickled by name, which fails if the worker cannot import it. `singledispatch` and
`cached_property` hold weak references or a lock. Each is rebuilt from the function that it wraps, with an empty cache.

A class from the main program is pickled by value, and comes back with every result of that class. cloudpickle would
overwrite the original class with the copy's attributes, such as methods with stale globals and the worker's counters.
This module prevents that.

Pickles refer to `_furnish`, `_cached` and `_dispatching` by name.
"""

import functools
import io
import sys
import weakref
from collections.abc import Callable
from types import FunctionType
from typing import Any, cast

import cloudpickle

_LRU_CACHE_TYPE = type(functools.cache(abs))
_SINGLEDISPATCH_CODE = cast(FunctionType, functools.singledispatch(abs)).__code__
_is_local_class: weakref.WeakKeyDictionary[type, bool] = weakref.WeakKeyDictionary()
"""For each class pickled by value, whether this process sent it before it received it."""


def dumps(value: object) -> bytes:
    """Serialize a value, including functions and classes that cannot be imported, for `pickle.loads`."""
    with io.BytesIO() as file:
        _Pickler(file).dump(value)
        return file.getvalue()


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # cloudpickle has no type information
    """A cloudpickle pickler that supports functools wrappers and preserves locally defined classes."""

    def reducer_override(self, obj: Any) -> Any:
        """Tell pickle how to rebuild functools wrappers, leaving other objects to cloudpickle.

        A class that is pickled by value is marked so that a returning copy does not overwrite the original.
        """
        if type(obj) is _LRU_CACHE_TYPE and not _is_importable(obj):
            return _cached, (obj.__wrapped__, obj.cache_parameters())
        if type(obj) is FunctionType and obj.__code__ is _SINGLEDISPATCH_CODE and not _is_importable(obj):
            return _dispatching, (dict(vars(obj)["registry"]),)
        if type(obj) is functools.cached_property:
            return functools.cached_property, (obj.func,), {"attrname": obj.attrname}
        match reduced := super().reducer_override(obj):
            case (constructor, arguments, state, None, None, set_state) if isinstance(obj, type):
                _is_local_class.setdefault(obj, True)
                return constructor, arguments, (set_state, state), None, None, _furnish
        return reduced


def _furnish(cls: type, setter_and_state: tuple[Callable[[type, object], object], object]) -> None:
    """Set the attributes of an unpickled class, unless the class originated in this process."""
    set_state, state = setter_and_state
    if not _is_local_class.setdefault(cls, False):
        set_state(cls, state)


def _is_importable(function: Any) -> bool:
    """Return whether a function can be found by its qualified name in a module other than `__main__`."""
    module = getattr(function, "__module__", "__main__")
    resolved: object = None if module == "__main__" else sys.modules.get(module)
    for name in getattr(function, "__qualname__", "").split("."):
        resolved = getattr(resolved, name, None)
    return resolved is function


def _cached(function: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    """Rebuild an `lru_cache` function, with an empty cache, during unpickling."""
    return functools.lru_cache(**parameters)(function)


def _dispatching(registry: dict[type, Callable[..., Any]]) -> Any:
    """Rebuild a `singledispatch` function from its registry during unpickling."""
    dispatcher = functools.singledispatch(registry[object])
    for cls, function in registry.items():
        dispatcher.register(cls, function)
    return dispatcher
