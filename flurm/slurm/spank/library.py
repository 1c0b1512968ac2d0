"""Loading of the SPANK interface library (`interface.c`) and of plugins."""

import contextlib
import ctypes
import enum
import os
from collections.abc import Callable
from ctypes import POINTER, c_char_p, c_int, c_ssize_t, c_void_p
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flurm.config.plugstack import PluginLine


ERROR, INFO, DEBUG = 2, 3, 7
"""Log levels for plugin messages."""
PATH = os.path.join(os.path.dirname(__file__), "libspank.so")  # noqa: PTH118, PTH120
MIN_RELEASE = (22, 5)
_LIBSLURM = [f"libslurm.so.{number}" for number in range(50, 37, -1)]
_CALLBACK = ctypes.CFUNCTYPE(c_ssize_t, c_char_p, c_ssize_t, c_ssize_t, c_ssize_t, c_ssize_t)
_HOOK = ctypes.CFUNCTYPE(c_int, c_void_p, c_int, POINTER(c_char_p))


class SpankContext(enum.IntEnum):
    """The context in which plugins run: srun, a step, sbatch or salloc, flurmd, or a prolog or epilog."""

    LOCAL = 1
    REMOTE = 2
    ALLOCATOR = 3
    SLURMD = 4
    JOB_SCRIPT = 5


class PluginLoadError(Exception):
    """A SPANK plugin or the interface library could not be loaded."""


class OptionStruct(ctypes.Structure):
    """A plugin's C `struct spank_option`. `has_arg` is 0 for no argument, 1 for required, 2 for optional."""

    _fields_ = (
        ("name", c_char_p), ("arginfo", c_char_p), ("usage", c_char_p), ("has_arg", c_int), ("val", c_int),
        ("callback", ctypes.CFUNCTYPE(c_int, c_int, c_char_p, c_int)),
    )  # fmt: skip


class _LogTargetStruct(ctypes.Structure):
    """The C record of a destination for SPANK plugin messages: descriptor, log level and line prefix."""

    _fields_ = (("file", c_int), ("level", c_int), ("name", ctypes.c_char * 256))


class _SharedStruct(ctypes.Structure):
    """The `flurm_spank` global of `interface.c`, which holds the callback, context and log targets."""

    _fields_ = (("answer", _CALLBACK), ("context", c_int), ("user", _LogTargetStruct), ("log", _LogTargetStruct))


class SpankInterface:
    """The C library that exports the `spank_*` functions to plugins. Load it once per process.

    Raises PluginLoadError if it was not built.
    """

    def __init__(self, context: SpankContext, callback: Callable[[bytes, int, int, int, int], int]) -> None:
        """Load libspank.so and route the plugins' `spank_*` calls to `callback`. Raises PluginLoadError.

        `callback` receives the function's name without "spank_", the plugin's handle and three arguments.
        """
        if not os.access(PATH, os.F_OK):
            raise PluginLoadError(
                "FLURM was installed without SPANK support, which requires Linux and a C compiler: install a "
                "compiler, then reinstall FLURM"
            )
        try:
            self._shared = _SharedStruct.in_dll(ctypes.CDLL(PATH, os.RTLD_GLOBAL), "flurm_spank")
        except OSError as error:
            raise PluginLoadError(str(error)) from error
        self._callback = self._shared.answer = _CALLBACK(callback)
        self._shared.context = context

    def set_log_target(self, audience: str, fd: int, level: int, prefix: str) -> None:
        """Send plugin messages for the audience "user" or "log" to `fd`, up to `level` and with a prefix."""
        setattr(self._shared, audience, _LogTargetStruct(fd, level, os.fsencode(prefix)[:255]))


class Plugin:
    """A loaded SPANK plugin, from one line of plugstack.conf. Raises PluginLoadError."""

    def __init__(self, line: PluginLine, slurm_conf: str = "") -> None:
        """Load and validate the SPANK plugin on one plugstack.conf line, without calling any hook.

        If libslurm is in use, it is initialized with the file `slurm_conf`. Raises PluginLoadError.
        """
        self.is_required: bool = line["required"]
        self.file: str = line["path"].rpartition("/")[2]
        self._library = _dlopen_plugin(line["path"])
        name, kind, version = (self.address_of(f"plugin_{suffix}") for suffix in ("name", "type", "version"))
        if not (name and kind and version) or ctypes.string_at(kind) != b"spank":
            raise PluginLoadError("Plugin name/type/version symbol missing")
        self.name = os.fsdecode(ctypes.string_at(name))
        self.release = tuple(ctypes.c_uint.from_address(version).value.to_bytes(4)[1:])
        """The Slurm release that the plugin was built for, as (major, minor, micro)."""
        if self.release < MIN_RELEASE:
            raise PluginLoadError("it was built for Slurm {}.{:02}: build it for 22.05 or later".format(*self.release))
        self._count = len(line["arguments"])
        self._arguments = (c_char_p * (self._count + 1))(*map(os.fsencode, line["arguments"]))
        if self.address_of("slurm_init") or _has_libslurm():
            _init_libslurm(slurm_conf)

    def address_of(self, symbol: str) -> int:
        """Return the address of a symbol in the SPANK plugin's shared library, or 0 if it is missing."""
        try:
            return ctypes.addressof(ctypes.c_char.in_dll(self._library, symbol))
        except ValueError:
            return 0

    def has_hook(self, hook: str) -> bool:
        """Return whether the SPANK plugin defines `slurm_spank_<hook>`."""
        return bool(self.address_of(f"slurm_spank_{hook}"))

    def call(self, hook: str, handle: int) -> int:
        """Call the plugin's `slurm_spank_<hook>`, which must exist, and return its return code.

        `handle` is passed as its spank_t argument.
        """
        return int(_HOOK(self.address_of(f"slurm_spank_{hook}"))(handle, self._count, self._arguments))


def _dlopen_plugin(path: str) -> ctypes.CDLL:
    """Load a SPANK plugin's shared library. Raises PluginLoadError.

    A plugin may rely on libslurm being loaded, as in Slurm's programs. If symbols are undefined, load the host's
    libslurm and retry with lazy binding.
    """
    try:
        return ctypes.CDLL(path)
    except OSError as error:
        if "undefined symbol" not in str(error):
            raise PluginLoadError(str(error).removeprefix(f"{path}: ")) from error
        missing = str(error).removeprefix(f"{path}: ")
    _load_libslurm(os.RTLD_GLOBAL)
    dlopen = ctypes.CFUNCTYPE(c_void_p, c_char_p, c_int)(("dlopen", ctypes.CDLL(None)))
    if not (handle := dlopen(os.fsencode(path), os.RTLD_LAZY)):
        raise PluginLoadError(missing)
    return ctypes.CDLL(path, handle=handle)


def _load_libslurm(mode: int) -> ctypes.CDLL | None:
    """Return the newest libslurm that opens with the dlopen(3) flags `mode`, or None."""
    for name in _LIBSLURM:
        with contextlib.suppress(OSError):
            return ctypes.CDLL(name, mode)
    return None


def _has_libslurm() -> bool:
    """Return whether libslurm's symbols are globally visible in this process."""
    return hasattr(ctypes.CDLL(None), "slurm_init")


def _init_libslurm(slurm_conf: str) -> None:
    """Call slurm_init if libslurm is loaded, as Slurm's programs do for their plugins.

    Skip it without a slurm.conf, because it would exit the process.
    """
    if slurm_conf and (library := _load_libslurm(os.RTLD_GLOBAL | os.RTLD_NOLOAD)):
        library.slurm_init(os.fsencode(slurm_conf))
