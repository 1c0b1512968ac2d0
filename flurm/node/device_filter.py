"""Keeps a control group from opening some devices, under whatever name: a small eBPF program, as cgroup v2 wants it.

The kernel shows it three words: kind of device and access, major, minor. Standard library only.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import stat
import struct
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

__all__ = ["deny", "is_possible"]

_BPF = {"x86_64": 321, "ppc64le": 361, "s390x": 351}
_BPF_ELSEWHERE = 280
_PROG_LOAD, _PROG_ATTACH, _PROG_TYPE_CGROUP_DEVICE, _CGROUP_DEVICE, _ALLOW_MULTI = 5, 8, 15, 6, 2
_LOAD, _AND, _SKIP_UNLESS, _SET, _EXIT = 0x61, 0x57, 0x55, 0xB7, 0x95
_KINDS = {stat.S_IFBLK: 1, stat.S_IFCHR: 2}


def is_possible() -> bool:
    """Whether the kernel takes such a program from this process."""
    try:
        os.close(_load(b"".join(_program(()))))
    except OSError:
        return False
    return True


def deny(group: Path, files: Iterable[str]) -> None:
    """For as long as the group lasts. Raises OSError."""
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, program := _load(b"".join(_program(files))))
        stack.callback(os.close, folder := os.open(group, os.O_RDONLY | os.O_DIRECTORY))
        _bpf(_PROG_ATTACH, struct.pack("=4I", folder, program, _CGROUP_DEVICE, _ALLOW_MULTI))


def _program(files: Iterable[str]) -> Iterator[bytes]:
    yield from (_step(_LOAD, 2 + word, source=1, offset=4 * word) for word in range(3))
    yield _step(_AND, 2, 0xFFFF)
    for status in (path.stat() for path in map(Path, files) if path.exists()):
        if kind := _KINDS.get(stat.S_IFMT(status.st_mode)):
            words = kind, os.major(status.st_rdev), os.minor(status.st_rdev)
            yield from (_step(_SKIP_UNLESS, 2 + word, value, offset=4 - word) for word, value in enumerate(words))
            yield _step(_SET, 0, 0) + _step(_EXIT)
    yield _step(_SET, 0, 1) + _step(_EXIT)


def _step(code: int, register: int = 0, value: int = 0, *, source: int = 0, offset: int = 0) -> bytes:
    registers = source << 4 | register if sys.byteorder == "little" else register << 4 | source
    return struct.pack("=BBhi", code, registers, offset, value)


def _load(program: bytes) -> int:
    texts = ctypes.create_string_buffer(program), ctypes.create_string_buffer(b"Apache-2.0")
    where = map(ctypes.addressof, texts)
    return _bpf(_PROG_LOAD, struct.pack("=IIQQ", _PROG_TYPE_CGROUP_DEVICE, len(program) // 8, *where))


def _bpf(command: int, attributes: bytes) -> int:
    number = ctypes.c_long(_BPF.get(os.uname().machine, _BPF_ELSEWHERE))
    result: int = ctypes.CDLL(None, use_errno=True).syscall(number, command, attributes, len(attributes))
    if result < 0:
        raise OSError(
            ctypes.get_errno(),
            f"cannot restrict the job's device access with a cgroup device filter: {os.strerror(ctypes.get_errno())}",
        )
    return result
