"""Writes large files past the page cache, which then stays with the programs that read their files again."""

import contextlib
import ctypes
import fcntl
import os

from flurm.util.output_errors import write_all

MIN_DIRECT_BYTES = 1 << 20
_ALIGNMENT = 1 << 16
"""A multiple of every disk's block size."""


def write_uncached(fd: int, data: bytes | memoryview) -> None:
    """Write the whole content of a new file. The caller syncs it. Raises OSError."""
    if len(data) < MIN_DIRECT_BYTES:
        write_all(fd, data)
        return
    with contextlib.suppress(OSError, AttributeError):  # Not every file system has it.
        fcntl.fcntl(fd, fcntl.F_SETFL, os.O_DIRECT)
    padded_size = len(data) + -len(data) % _ALIGNMENT
    buffer = bytearray(padded_size + _ALIGNMENT)
    start = -ctypes.addressof(ctypes.c_char.from_buffer(buffer)) % _ALIGNMENT
    aligned = memoryview(buffer)[start : start + padded_size]
    aligned[: len(data)] = data
    write_all(fd, aligned)
    if padded_size > len(data):
        os.ftruncate(fd, len(data))
