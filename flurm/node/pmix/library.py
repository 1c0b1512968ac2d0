"""The server half of libpmix 4 and later, as far as one step needs it. Names and numbers are the PMIx standard's."""

from __future__ import annotations

import ctypes
import itertools
import os
from collections.abc import Callable
from ctypes import CFUNCTYPE, POINTER, byref, c_char_p, c_int, c_size_t, c_uint16, c_uint32, c_void_p
from functools import partial
from typing import Any

__all__ = ["Fence", "Library", "PmixError", "Rank", "Short"]

NAME = "libpmix.so.2"
_DONE_AT_ONCE = -157
_STRING, _UINT16, _UINT32, _ARRAY, _RANK, _REGEX = 3, 13, 14, 39, 40, 49
_CONNECTED, _FINALIZED, _ABORT, _FENCE, _UPCALLS = 0, 1, 2, 3, 64
"""Places in the table of what the library calls, and more than any release has of them."""

Facts = list[tuple[str, Any]]
"""By attribute: a text, a number, a map of `Library.map_of`, or further facts."""
Fence = Callable[[list[int], bytes, Callable[[bytes], None]], None]
"""Is given the ranks that take part, what this node has for them, and whom to give what all nodes have."""


class PmixError(Exception):
    """The library is not there, or has refused something."""


class Rank(int):
    """A number that names a task."""


class Short(int):
    """A number of 16 bits."""


class _Process(ctypes.Structure):
    _fields_ = (("namespace", ctypes.c_char * 256), ("rank", c_uint32))


class _Array(ctypes.Structure):
    _fields_ = (("type", c_uint16), ("size", c_size_t), ("items", c_void_p))


_Release = CFUNCTYPE(None, c_void_p)
_Gathered = CFUNCTYPE(None, c_int, c_char_p, c_size_t, c_void_p, _Release, c_void_p)
_OnFence = CFUNCTYPE(c_int, POINTER(_Process), c_size_t, c_void_p, c_size_t, c_void_p, c_size_t, _Gathered, c_void_p)
_OnClient = CFUNCTYPE(c_int, POINTER(_Process), c_void_p, c_void_p, c_void_p)
_OnAbort = CFUNCTYPE(c_int, POINTER(_Process), c_void_p, c_int, c_char_p, c_void_p, c_size_t, c_void_p, c_void_p)


class Library:
    """A running server for one namespace. `fence`, `abort` (rank, status, text) and `takes_part` (rank, whether it
    has begun or finalized) are called in the library's thread.

    Everything raises PmixError.
    """

    def __init__(
        self,
        namespace: str,
        facts: Facts,
        fence: Fence,
        abort: Callable[[int, int, str], None],
        takes_part: Callable[[int, bool], None],
    ) -> None:
        try:
            self._c = ctypes.CDLL(NAME, ctypes.RTLD_GLOBAL)
            self._c.PMIx_Info_list_start.restype = c_void_p
        except (OSError, AttributeError) as error:
            raise PmixError(f"this node needs libpmix 4 or later (Debian: libpmix2): {error}") from error
        self._namespace, self._fence, self._abort = namespace.encode(), fence, abort
        self._lent: dict[int, bytes] = {}
        """What the library reads later, until it says that it has."""
        self._numbers = itertools.count(1)
        self._release = _Release(self._lent.__delitem__)
        self._takes_part = takes_part
        self._upcalls = {
            _CONNECTED: _OnClient(partial(self._on_client, True)),
            _FINALIZED: _OnClient(partial(self._on_client, False)),
            _ABORT: _OnAbort(self._on_abort),
            _FENCE: _OnFence(self._on_fence),
        }
        table = (c_void_p * _UPCALLS)()
        for place, function in self._upcalls.items():
            table[place] = ctypes.cast(function, c_void_p)
        self._call("server_init", table, *self._arguments(facts))

    def map_of(self, kind: str, text: str) -> c_void_p:
        """A list of nodes ("regex") or of their ranks ("ppn") in the library's own form."""
        made = c_void_p()
        self._call(f"generate_{kind}", text.encode(), byref(made))
        return made

    def describe(self, tasks_here: int, facts: Facts) -> None:
        """Tells it what the tasks may ask about their step."""
        self._call("server_register_nspace", self._namespace, tasks_here, *self._arguments(facts), None, None)

    def admit(self, rank: int) -> dict[str, str]:
        """Lets a task of this process's user connect; the variables by which it finds the server."""
        process, variables = _Process(self._namespace, rank), POINTER(c_char_p)()
        self._call("server_register_client", byref(process), os.getuid(), os.getgid(), None, None, None)
        self._call("server_setup_fork", byref(process), byref(variables))
        given = itertools.takewhile(bool, (variables[place] for place in itertools.count()))
        return dict(os.fsdecode(each).split("=", 1) for each in given)

    def _on_client(self, takes_part: bool, process: Any, *rest: object) -> int:
        self._takes_part(process[0].rank, takes_part)
        return _DONE_AT_ONCE

    def _on_abort(self, process: Any, _: int, status: int, text: bytes | None, *rest: object) -> int:
        self._abort(process[0].rank, status, (text or b"").decode(errors="replace"))
        return _DONE_AT_ONCE

    def _on_fence(self, processes: Any, count: int, *rest: Any) -> int:
        _, _, data, size, gathered, handle = rest

        def over(everything: bytes) -> None:
            number = next(self._numbers)
            self._lent[number] = everything
            gathered(0, everything or None, len(everything), handle, self._release, number)

        self._fence([each.rank for each in processes[:count]], ctypes.string_at(data, size) if data else b"", over)
        return 0

    def _arguments(self, facts: Facts) -> tuple[c_void_p, c_size_t]:
        array = self._array(facts)
        return c_void_p(array.items), c_size_t(array.size)

    def _array(self, facts: Facts) -> _Array:
        listed, array = c_void_p(self._c.PMIx_Info_list_start()), _Array()
        for key, value in facts:
            self._call("Info_list_add", listed, key.encode(), *self._typed(value))
        self._call("Info_list_convert", listed, byref(array))
        self._c.PMIx_Info_list_release(listed)
        return array

    def _typed(self, value: Any) -> tuple[object, int]:
        match value:
            case str():
                return value.encode(), _STRING
            case Short():
                return byref(c_uint16(value)), _UINT16
            case int():
                return byref(c_uint32(value)), _RANK if isinstance(value, Rank) else _UINT32
            case list():
                return byref(self._array(value)), _ARRAY
        return value, _REGEX

    def _call(self, name: str, *arguments: object) -> None:
        if (status := getattr(self._c, f"PMIx_{name}")(*arguments)) not in (0, _DONE_AT_ONCE):
            raise PmixError(f"PMIx_{name} has failed with status {status}")
