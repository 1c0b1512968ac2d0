"""Writing of the files that sbcast and `srun --bcast` send to a job's nodes.

Each block is written by a child process that runs as the user (see `user_file_ops`). Standard library only.
"""

from __future__ import annotations

import mmap
import os
from pathlib import Path
from typing import Any

__all__ = ["decompress_lz4", "resolve_bcast_path", "write_block"]


def resolve_bcast_path(path: str, job_id: int, step: str, node: str) -> str:
    """Return the destination file, named after the step if `path` ends with a slash."""
    return f"{path}slurm_bcast_{job_id}.{step}_{node}" if path.endswith("/") else path


def write_block(request: dict[str, Any], block_fd: int) -> None:
    """Write the block of an sbcast file in `block_fd` to the path and offset in `request`.

    The data is decompressed if needed. Raises OSError or ValueError.
    """
    data = mmap.mmap(block_fd, 0, prot=mmap.PROT_READ) if os.fstat(block_fd).st_size else b""
    _write(request, decompress_lz4(bytes(data), request["size"]) if request["is_packed"] else data)


def _write(request: dict[str, Any], data: bytes | mmap.mmap) -> None:
    """Write one uncompressed block of an sbcast file to the path and offset in `request`.

    The first block creates the file, and the last sets its mode and times. An existing file is an error unless the
    request allows replacing it.
    """
    path, offset = Path(request["path"]), request["offset"]
    create_flags = os.O_CREAT | (os.O_TRUNC if request["replaces"] else os.O_EXCL)
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC | (create_flags if request["is_first"] else 0), 0o600)
    try:
        with memoryview(data) as view:
            written = 0
            while written < len(view):
                written += os.pwrite(fd, view[written:], offset + written)
        if request["is_last"]:
            os.fchmod(fd, request["mode"])
            if request["times"]:
                os.utime(fd, tuple(request["times"]))
    finally:
        os.close(fd)


def decompress_lz4(compressed: bytes, size: int) -> bytes:
    """Decompress an LZ4 block to at most `size` bytes. Raises ValueError if it is invalid."""
    out, position = bytearray(), 0
    try:
        while position < len(compressed):
            token = compressed[position]
            length, position = _read_lz4_length(compressed, position + 1, token >> 4)
            out += compressed[position : position + length]
            position += length
            if position == len(compressed):
                break
            distance = compressed[position] | compressed[position + 1] << 8
            length, position = _read_lz4_length(compressed, position + 2, token & 15)
            if not 0 < distance <= len(out) or len(out) + length + 4 > size:
                raise ValueError("invalid LZ4 block in a compressed sbcast file")
            _copy_lz4_match(out, distance, length + 4)
    except IndexError as error:
        raise ValueError("truncated LZ4 block in a compressed sbcast file") from error
    if len(out) > size:
        raise ValueError("cannot decompress the sbcast file: the LZ4 block is longer than its declared size")
    return bytes(out)


def _read_lz4_length(compressed: bytes, position: int, nibble: int) -> tuple[int, int]:
    """Decode an LZ4 length and return it with the position of the following data.

    A nibble of 15 means that the length continues in further bytes.
    """
    length = nibble
    while nibble == 15:
        length += compressed[position]
        position += 1
        if compressed[position - 1] != 255:
            break
    return length, position


def _copy_lz4_match(out: bytearray, distance: int, length: int) -> None:
    """Append `length` bytes starting `distance` bytes before the end of `out`. The ranges may overlap."""
    window = out[-distance:]
    out += (window * (length // distance + 1))[:length]
