"""Loads the interface (`interface.c`) and plugins into this process. Standard library only."""

from __future__ import annotations

import contextlib
import ctypes
import enum
import os
from collections.abc import Callable
from ctypes import POINTER, c_char_p, c_int, c_ssize_t, c_void_p
from typing import Any

__all__ = ["DEBUG", "ERROR", "INFO", "Context", "Interface", "LoadError", "OptionRow", "Plugin"]

ERROR, INFO, DEBUG = 2, 3, 7
"""How much a listener hears."""
PATH = os.path.join(os.path.dirname(__file__), "libspank.so")  # noqa: PTH118, PTH120
OLDEST = (22, 5)
_LIBSLURM = [f"libslurm.so.{number}" for number in range(50, 37, -1)]
_ANSWER = ctypes.CFUNCTYPE(c_ssize_t, c_char_p, c_ssize_t, c_ssize_t, c_ssize_t, c_ssize_t)
_HOOK = ctypes.CFUNCTYPE(c_int, c_void_p, c_int, POINTER(c_char_p))


class Context(enum.IntEnum):
    """Where plugins are: in srun, with a step's tasks, in sbatch or salloc, with the daemon, around a job."""

    LOCAL = 1
    REMOTE = 2
    ALLOCATOR = 3
    SLURMD = 4
    JOB_SCRIPT = 5


class LoadError(Exception):
    """A plugin cannot be had; the text says why."""


class OptionRow(ctypes.Structure):
    """An option as a plugin declares it. `has_arg`: 0 no argument, 1 one that is needed, 2 one that may be there."""

    _fields_ = (
        ("name", c_char_p), ("arginfo", c_char_p), ("usage", c_char_p), ("has_arg", c_int), ("val", c_int),
        ("callback", ctypes.CFUNCTYPE(c_int, c_int, c_char_p, c_int)),
    )  # fmt: skip


class _Listener(ctypes.Structure):
    _fields_ = (("file", c_int), ("level", c_int), ("name", ctypes.c_char * 256))


class _Shared(ctypes.Structure):
    _fields_ = (("answer", _ANSWER), ("context", c_int), ("user", _Listener), ("log", _Listener))


class Interface:
    """What plugins call, once in a process. Raises LoadError where it is not built."""

    def __init__(self, context: Context, answer: Callable[[bytes, int, int, int, int], int]) -> None:
        if not os.access(PATH, os.F_OK):
            raise LoadError(
                "FLURM was installed without SPANK support, which requires Linux and a C compiler: install a "
                "compiler, then reinstall FLURM"
            )
        try:
            self._shared = _Shared.in_dll(ctypes.CDLL(PATH, os.RTLD_GLOBAL), "flurm_spank")
        except OSError as error:
            raise LoadError(str(error)) from error
        self._answer = self._shared.answer = _ANSWER(answer)
        self._shared.context = context

    def listen(self, who: str, file: int, level: int, name: str) -> None:
        """Has the `user` or the `log` hear on an open file what is said up to a level, after a name."""
        setattr(self._shared, who, _Listener(file, level, os.fsencode(name)[:255]))


class Plugin:
    """One that is loaded, by its line of plugstack.conf. Raises LoadError."""

    def __init__(self, line: dict[str, Any], slurm_conf: str = "") -> None:
        self.is_required: bool = line["required"]
        self.file: str = line["path"].rpartition("/")[2]
        self._library = _opened(line["path"])
        name, kind, version = (self.address_of(f"plugin_{each}") for each in ("name", "type", "version"))
        if not (name and kind and version) or ctypes.string_at(kind) != b"spank":
            raise LoadError("Plugin name/type/version symbol missing")
        self.name = os.fsdecode(ctypes.string_at(name))
        self.release = tuple(ctypes.c_uint.from_address(version).value.to_bytes(4)[1:])
        """That of the Slurm which it was built for, as three numbers."""
        if self.release < OLDEST:
            raise LoadError("it was built for Slurm {}.{:02}: build it for 22.05 or later".format(*self.release))
        self._count = len(line["arguments"])
        self._arguments = (c_char_p * (self._count + 1))(*map(os.fsencode, line["arguments"]))
        if self.address_of("slurm_init") or _has_libslurm():
            _start_libslurm(slurm_conf)

    def address_of(self, symbol: str) -> int:
        """0 where it has no such thing."""
        try:
            return ctypes.addressof(ctypes.c_char.in_dll(self._library, symbol))
        except ValueError:
            return 0

    def has(self, hook: str) -> bool:
        """Whether it wants to be called there."""
        return bool(self.address_of(f"slurm_spank_{hook}"))

    def call(self, hook: str, handle: int) -> int:
        """What a hook that it has returns."""
        return _HOOK(self.address_of(f"slurm_spank_{hook}"))(handle, self._count, self._arguments)


def _opened(path: str) -> ctypes.CDLL:
    """A plugin may count on finding all of libslurm, as it does in Slurm's programs: it gets the machine's own. What
    is missing even then need not be there until it is called."""
    try:
        return ctypes.CDLL(path)
    except OSError as error:
        if "undefined symbol" not in str(error):
            raise LoadError(str(error).removeprefix(f"{path}: ")) from error
        missing = str(error).removeprefix(f"{path}: ")
    _libslurm(os.RTLD_GLOBAL)
    dlopen = ctypes.CFUNCTYPE(c_void_p, c_char_p, c_int)(("dlopen", ctypes.CDLL(None)))
    if not (handle := dlopen(os.fsencode(path), os.RTLD_LAZY)):
        raise LoadError(missing)
    return ctypes.CDLL(path, handle=handle)


def _libslurm(mode: int) -> ctypes.CDLL | None:
    for name in _LIBSLURM:
        with contextlib.suppress(OSError):
            return ctypes.CDLL(name, mode)
    return None


def _has_libslurm() -> bool:
    return hasattr(ctypes.CDLL(None), "slurm_init")


def _start_libslurm(slurm_conf: str) -> None:
    """Slurm's programs have done that for their plugins. Without a slurm.conf it would end this process."""
    if slurm_conf and (library := _libslurm(os.RTLD_GLOBAL | os.RTLD_NOLOAD)):
        library.slurm_init(os.fsencode(slurm_conf))
