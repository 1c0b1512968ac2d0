"""A cgroup v2 eBPF filter that denies access to devices, whatever path is used to open them.

The kernel passes three words to the program: device and access type, major number and minor number.
"""

import contextlib
import ctypes
import os
import stat
import struct
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

_BPF_SYSCALL_BY_ARCH = {"x86_64": 321, "ppc64le": 361, "s390x": 351}
_BPF_SYSCALL_DEFAULT = 280
_PROG_LOAD, _PROG_ATTACH, _PROG_TYPE_CGROUP_DEVICE, _CGROUP_DEVICE = 5, 8, 15, 6
_ALLOW_OVERRIDE, _ALLOW_MULTI = 1, 2
_LOAD, _AND, _JUMP_IF_NOT_EQUAL, _SET, _EXIT = 0x61, 0x57, 0x55, 0xB7, 0x95
_DEVICE_TYPES = {stat.S_IFBLK: 1, stat.S_IFCHR: 2}


def is_supported() -> bool:
    """Return whether this process can load a cgroup device filter."""
    try:
        os.close(_load_program(b"".join(_assemble_filter(()))))
    except OSError:
        return False
    return True


def deny_devices(group: Path, files: Iterable[str], *, as_default: bool = False) -> None:
    """Deny a cgroup access to the given device files for its lifetime. Raises OSError.

    A filter set `as_default` replaces the previous one, and does not apply to children that have their own.
    """
    flags = _ALLOW_OVERRIDE if as_default else _ALLOW_MULTI
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, program := _load_program(b"".join(_assemble_filter(files))))
        stack.callback(os.close, cgroup_fd := os.open(group, os.O_RDONLY | os.O_DIRECTORY))
        _bpf(_PROG_ATTACH, struct.pack("=4I", cgroup_fd, program, _CGROUP_DEVICE, flags))


def _assemble_filter(files: Iterable[str]) -> Iterator[bytes]:
    """Yield the eBPF instructions that deny the given devices and allow all others."""
    yield from (_instruction(_LOAD, 2 + word, source=1, offset=4 * word) for word in range(3))
    yield _instruction(_AND, 2, 0xFFFF)
    for status in (path.stat() for path in map(Path, files) if path.exists()):
        if kind := _DEVICE_TYPES.get(stat.S_IFMT(status.st_mode)):
            words = kind, os.major(status.st_rdev), os.minor(status.st_rdev)
            yield from (
                _instruction(_JUMP_IF_NOT_EQUAL, 2 + word, value, offset=4 - word) for word, value in enumerate(words)
            )
            yield _instruction(_SET, 0, 0) + _instruction(_EXIT)
    yield _instruction(_SET, 0, 1) + _instruction(_EXIT)


def _instruction(code: int, register: int = 0, value: int = 0, *, source: int = 0, offset: int = 0) -> bytes:
    """Encode one eBPF instruction."""
    registers = source << 4 | register if sys.byteorder == "little" else register << 4 | source
    return struct.pack("=BBhi", code, registers, offset, value)


def _load_program(program: bytes) -> int:
    """Load an eBPF program into the kernel and return its file descriptor."""
    buffers = ctypes.create_string_buffer(program), ctypes.create_string_buffer(b"Apache-2.0")
    addresses = map(ctypes.addressof, buffers)
    return _bpf(_PROG_LOAD, struct.pack("=IIQQ", _PROG_TYPE_CGROUP_DEVICE, len(program) // 8, *addresses))


def _bpf(command: int, attributes: bytes) -> int:
    """Call bpf(2) and return its result. Raises OSError."""
    number = ctypes.c_long(_BPF_SYSCALL_BY_ARCH.get(os.uname().machine, _BPF_SYSCALL_DEFAULT))
    result: int = ctypes.CDLL(None, use_errno=True).syscall(number, command, attributes, len(attributes))
    if result < 0:
        raise OSError(
            ctypes.get_errno(),
            f"cannot restrict the job's device access with a cgroup device filter: {os.strerror(ctypes.get_errno())}",
        )
    return result
