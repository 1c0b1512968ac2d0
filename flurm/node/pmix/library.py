"""ctypes bindings for the part of the libpmix server API that one step needs.

Names and numbers follow the PMIx standard.
"""

import ctypes
import itertools
import os
from collections.abc import Callable
from ctypes import CFUNCTYPE, POINTER, byref, c_char_p, c_int, c_size_t, c_uint16, c_uint32, c_void_p
from functools import partial
from typing import Any

NAME = "libpmix.so.2"
MIN_VERSION = "4.1.3"
"""The first release of libpmix that has the PMIx_Info_list functions."""
_NOT_FOUND, _NOT_SUPPORTED = -46, -47
_OPERATION_SUCCEEDED = -157
_STRING, _UINT16, _UINT32, _ARRAY, _RANK, _REGEX = 3, 13, 14, 39, 40, 49
_CONNECTED, _FINALIZED, _ABORT, _FENCE, _MODEX, _PUBLISH, _SPAWN, _CONNECT, _DISCONNECT = 0, 1, 2, 3, 4, 5, 8, 9, 10
"""Indexes into the server's callback table."""
_UPCALLS = 64
"""A size for that table that is larger than in any release."""
_RENDEZVOUS_CALLS = {b"accept": "MPI_Comm_accept", b"connect": "MPI_Comm_connect"}
"""The calls for which Open MPI publishes a key, by the text after the key's last colon."""

PmixInfo = list[tuple[str, Any]]
"""(attribute, value) pairs. A value is a string, a number, a result of `generate_map` or a nested list."""
ModexHandler = Callable[[int, Callable[[bytes], None]], None]
"""Called with a rank and a callback for that task's data, which is empty if there is none."""
FenceHandler = Callable[[list[int], bytes, Callable[[bytes], None]], None]
"""Called with the participating ranks, this node's data, and a callback for the combined data of all nodes."""


class PmixError(Exception):
    """libpmix is missing, or one of its calls failed."""


class Rank(int):
    """An integer that is passed to libpmix as a process rank."""


class UInt16(int):
    """An integer that is passed to libpmix as a uint16."""


class _Process(ctypes.Structure):
    """libpmix's pmix_proc_t: a process identified by its namespace and rank."""

    _fields_ = (("namespace", ctypes.c_char * 256), ("rank", c_uint32))


class _Array(ctypes.Structure):
    """libpmix's pmix_data_array_t: an element type, a length and a pointer to the elements."""

    _fields_ = (("type", c_uint16), ("size", c_size_t), ("items", c_void_p))


_Release = CFUNCTYPE(None, c_void_p)
_Gathered = CFUNCTYPE(None, c_int, c_char_p, c_size_t, c_void_p, _Release, c_void_p)
_OnFence = CFUNCTYPE(c_int, POINTER(_Process), c_size_t, c_void_p, c_size_t, c_void_p, c_size_t, _Gathered, c_void_p)
_OnModex = CFUNCTYPE(c_int, POINTER(_Process), c_void_p, c_size_t, _Gathered, c_void_p)
_OnLocalData = CFUNCTYPE(None, c_int, c_void_p, c_size_t, c_void_p)
_OnClient = CFUNCTYPE(c_int, POINTER(_Process), c_void_p, c_void_p, c_void_p)
_OnPublish = CFUNCTYPE(c_int, POINTER(_Process), c_char_p, c_size_t, c_void_p, c_void_p)
"""Its second argument is an array of pmix_info_t, which starts with the first key."""
_OnSpawn = CFUNCTYPE(c_int, POINTER(_Process), c_void_p, c_size_t, c_void_p, c_size_t, c_void_p, c_void_p)
_OnConnect = CFUNCTYPE(c_int, c_void_p, c_size_t, c_void_p, c_size_t, c_void_p, c_void_p)
_OnAbort = CFUNCTYPE(c_int, POINTER(_Process), c_void_p, c_int, c_char_p, c_void_p, c_size_t, c_void_p, c_void_p)


def _load_library(path: str) -> ctypes.CDLL:
    """Load libpmix. Raises PmixError if it is missing or too old."""
    needed = f"this node needs libpmix {MIN_VERSION} or later (Debian: libpmix2)"
    try:
        library = ctypes.CDLL(path, ctypes.RTLD_GLOBAL)
        library.PMIx_Get_version.restype = c_char_p
    except (OSError, AttributeError) as error:
        raise PmixError(f"{needed}: {error}") from error
    if not hasattr(library, "PMIx_Info_list_start"):
        version = library.PMIx_Get_version().decode(errors="replace")
        raise PmixError(f"{needed}, but {path} is {version}; set MpiParams=pmix_library= to use another one")
    library.PMIx_Info_list_start.restype = c_void_p
    return library


class PmixLibrary:
    """A libpmix server running in this process for one namespace. All methods can raise PmixError.

    `fence`, `abort(rank, status, text)` and `on_client_state(rank, is_connected)` are called from the library's thread.
    `is_connected` is False when the client finalizes.
    """

    def __init__(
        self,
        namespace: str,
        info: PmixInfo,
        fence: FenceHandler,
        abort: Callable[[int, int, str], None],
        on_client_state: Callable[[int, bool], None],
        fetch: ModexHandler,
        path: str = "",
        on_refusal: Callable[[int, str], None] = lambda rank, call: None,
    ) -> None:
        """Load libpmix and start its server in this process with the attributes `info`. Raises PmixError.

        The library's thread calls `fence(ranks, data, on_complete)`, `abort(rank, status, text)` and
        `on_client_state(rank, is_connected)`. It calls `on_refusal(rank, call)` before it refuses an unsupported
        call that one task makes on behalf of others.
        """
        self._c, self._on_refusal = _load_library(path or NAME), on_refusal
        self._namespace, self._fence, self._abort = namespace.encode(), fence, abort
        self._pinned_buffers: dict[int, bytes] = {}
        """Buffers that must stay alive until libpmix releases them."""
        self._buffer_ids = itertools.count(1)
        self._release = _Release(self._pinned_buffers.__delitem__)
        self._on_client_state = on_client_state
        self._fetch, self._local_data_callback = fetch, _OnLocalData(self._on_local_data)
        self._readers: dict[int, Callable[[bytes], None]] = {}
        self._upcalls = {
            _CONNECTED: _OnClient(partial(self._on_client, True)),
            _FINALIZED: _OnClient(partial(self._on_client, False)),
            _ABORT: _OnAbort(self._on_abort),
            _MODEX: _OnModex(self._on_modex),
            _FENCE: _OnFence(self._on_fence),
            _PUBLISH: _OnPublish(self._on_publish),
            _SPAWN: _OnSpawn(self._on_spawn),
            # libpmix refuses other calls that have no callback by itself, but leaves the callers of these waiting.
            _CONNECT: _OnConnect(lambda *arguments: _NOT_SUPPORTED),
            _DISCONNECT: _OnConnect(lambda *arguments: _NOT_SUPPORTED),
        }
        table = (c_void_p * _UPCALLS)()
        for index, function in self._upcalls.items():
            table[index] = ctypes.cast(function, c_void_p)
        self._call("server_init", table, *self._info_arguments(info))

    def generate_map(self, kind: str, text: str) -> c_void_p:
        """Convert a list of nodes ("regex") or of their ranks ("ppn") to libpmix's representation."""
        result = c_void_p()
        self._call(f"generate_{kind}", text.encode(), byref(result))
        return result

    def register_namespace(self, local_tasks: int, info: PmixInfo) -> None:
        """Register the step's namespace with the attributes that its tasks can query."""
        self._call("server_register_nspace", self._namespace, local_tasks, *self._info_arguments(info), None, None)

    def register_client(self, rank: int) -> dict[str, str]:
        """Register a task of this process's user and return the variables with which it finds the server."""
        process, variables = _Process(self._namespace, rank), POINTER(c_char_p)()
        self._call("server_register_client", byref(process), os.getuid(), os.getgid(), None, None, None)
        self._call("server_setup_fork", byref(process), byref(variables))
        entries = itertools.takewhile(bool, (variables[index] for index in itertools.count()))
        return dict(os.fsdecode(entry).split("=", 1) for entry in entries)

    def read_local(self, rank: int, on_complete: Callable[[bytes], None]) -> None:
        """Pass a local task's data to `on_complete` once the task has committed it."""
        self._readers[request_id := next(self._buffer_ids)] = on_complete
        process = _Process(self._namespace, rank)
        self._call("server_dmodex_request", byref(process), self._local_data_callback, c_void_p(request_id))

    def _on_local_data(self, status: int, data: int | None, size: int, request_id: int) -> None:
        self._readers.pop(request_id)(ctypes.string_at(data, size) if data and not status else b"")

    def _on_modex(self, process: Any, info: int, count: int, gathered: Any, handle: int) -> int:
        if process[0].namespace != self._namespace:
            return _NOT_FOUND
        self._fetch(process[0].rank, lambda data: self._deliver(gathered, handle, 0 if data else _NOT_FOUND, data))
        return 0

    def _deliver(self, gathered: Any, handle: int, status: int, data: bytes) -> None:
        """Pass the data of other nodes to libpmix, keeping it alive until it is released."""
        self._pinned_buffers[buffer_id := next(self._buffer_ids)] = data
        gathered(status, data or None, len(data), handle, self._release, buffer_id)

    def _on_client(self, is_connected: bool, process: Any, *rest: object) -> int:
        """Handle libpmix's callback that a task connected or finalized, and return a PMIx success code."""
        self._on_client_state(process[0].rank, is_connected)
        return _OPERATION_SUCCEEDED

    def _on_abort(self, process: Any, _: int, status: int, text: bytes | None, *rest: object) -> int:
        """Pass a task's PMIx_Abort from libpmix to the abort handler, and return a PMIx success code."""
        self._abort(process[0].rank, status, (text or b"").decode(errors="replace"))
        return _OPERATION_SUCCEEDED

    def _on_spawn(self, process: Any, *rest: object) -> int:
        """Refuse a task's PMIx_Spawn."""
        self._on_refusal(process[0].rank, "MPI_Comm_spawn")
        return _NOT_SUPPORTED

    def _on_publish(self, process: Any, key: bytes | None, *rest: object) -> int:
        """Refuse a task's PMIx_Publish, which may be the first half of a rendezvous with another program."""
        _, colon, suffix = (key or b"").rpartition(b":")
        if colon and suffix in _RENDEZVOUS_CALLS:
            self._on_refusal(process[0].rank, _RENDEZVOUS_CALLS[suffix])
        return _NOT_SUPPORTED

    def _on_fence(self, processes: Any, count: int, *rest: Any) -> int:
        """Pass a fence's ranks and local data from libpmix to the fence handler, and return PMIX_SUCCESS.

        The handler completes the fence through a callback.
        """
        _, _, data, size, gathered, handle = rest
        on_complete = partial(self._deliver, gathered, handle, 0)
        self._fence(
            [process.rank for process in processes[:count]], ctypes.string_at(data, size) if data else b"", on_complete
        )
        return 0

    def _info_arguments(self, info: PmixInfo) -> tuple[c_void_p, c_size_t]:
        """Return attributes as the (array pointer, length) arguments of a libpmix call."""
        array = self._to_info_array(info)
        return c_void_p(array.items), c_size_t(array.size)

    def _to_info_array(self, info: PmixInfo) -> _Array:
        """Convert (attribute, value) pairs to a libpmix array of pmix_info_t."""
        info_list, array = c_void_p(self._c.PMIx_Info_list_start()), _Array()
        for key, value in info:
            self._call("Info_list_add", info_list, key.encode(), *self._to_pmix_value(value))
        self._call("Info_list_convert", info_list, byref(array))
        self._c.PMIx_Info_list_release(info_list)
        return array

    def _to_pmix_value(self, value: Any) -> tuple[object, int]:
        """Return (ctypes value, PMIx data type) for a Python value."""
        match value:
            case str():
                return value.encode(), _STRING
            case UInt16():
                return byref(c_uint16(value)), _UINT16
            case int():
                return byref(c_uint32(value)), _RANK if isinstance(value, Rank) else _UINT32
            case list():
                return byref(self._to_info_array(value)), _ARRAY
        return value, _REGEX

    def _call(self, name: str, *arguments: object) -> None:
        """Call the libpmix function `PMIx_<name>`, and raise PmixError unless it succeeds."""
        if (status := getattr(self._c, f"PMIx_{name}")(*arguments)) not in (0, _OPERATION_SUCCEEDED):
            raise PmixError(f"PMIx_{name} has failed with status {status}")
