"""Files that sbcast and `srun --bcast` send to a job's nodes: each block is written by a child that is its user.

See `errands`. Standard library only.
"""

from __future__ import annotations

import mmap
import os
from pathlib import Path
from typing import Any

__all__ = ["file_in", "unpack_lz4", "write_block"]


def file_in(path: str, job_id: int, step: str, node: str) -> str:
    """The file that a path means here: one that ends with a slash is a folder, and the file has the step's name."""
    return f"{path}slurm_bcast_{job_id}.{step}_{node}" if path.endswith("/") else path


def write_block(order: dict[str, Any], block: int) -> None:
    """Writes what the open file `block` holds where the order wants it. Raises OSError, ValueError."""
    data = mmap.mmap(block, 0, prot=mmap.PROT_READ) if os.fstat(block).st_size else b""
    _write(order, unpack_lz4(bytes(data), order["size"]) if order["is_packed"] else data)


def _write(order: dict[str, Any], data: bytes | mmap.mmap) -> None:
    """The first block makes the file, which must be new unless it may be replaced; the last gives it mode and times."""
    path, offset = Path(order["path"]), order["offset"]
    making = os.O_CREAT | (os.O_TRUNC if order["replaces"] else os.O_EXCL)
    handle = os.open(path, os.O_WRONLY | os.O_CLOEXEC | (making if order["is_first"] else 0), 0o600)
    try:
        with memoryview(data) as rest:
            done = 0
            while done < len(rest):
                done += os.pwrite(handle, rest[done:], offset + done)
        if order["is_last"]:
            os.fchmod(handle, order["mode"])
            if order["times"]:
                os.utime(handle, tuple(order["times"]))
    finally:
        os.close(handle)


def unpack_lz4(packed: bytes, size: int) -> bytes:
    """The content of an LZ4 block, `size` bytes at most. Raises ValueError where it is none."""
    out, at = bytearray(), 0
    try:
        while at < len(packed):
            token = packed[at]
            length, at = _length(packed, at + 1, token >> 4)
            out += packed[at : at + length]
            at += length
            if at == len(packed):
                break
            back = packed[at] | packed[at + 1] << 8
            length, at = _length(packed, at + 2, token & 15)
            if not 0 < back <= len(out) or len(out) + length + 4 > size:
                raise ValueError("invalid LZ4 block in a compressed sbcast file")
            _repeat(out, back, length + 4)
    except IndexError as error:
        raise ValueError("truncated LZ4 block in a compressed sbcast file") from error
    if len(out) > size:
        raise ValueError("cannot decompress the sbcast file: the LZ4 block is longer than its declared size")
    return bytes(out)


def _length(packed: bytes, at: int, nibble: int) -> tuple[int, int]:
    """A length that goes on in further bytes from 15 on, and where the data behind it begins."""
    length = nibble
    while nibble == 15:
        length += packed[at]
        at += 1
        if packed[at - 1] != 255:
            break
    return length, at


def _repeat(out: bytearray, back: int, length: int) -> None:
    """Appends what stands so far back; it may reach into what is being appended."""
    piece = out[-back:]
    out += (piece * (length // back + 1))[:length]
