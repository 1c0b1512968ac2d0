"""Writing of the files that sbcast and `srun --bcast` send to a job's nodes.

Each block is written by a child process that runs as the user (see `user_file_ops`). Only it imports cramjam.
"""

import mmap
import os
from pathlib import Path
from typing import Any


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
    import cramjam

    if not compressed:
        return b""
    buffer = bytearray(size)
    try:  # decompress_block would pad a shorter block with zeros.
        length = cramjam.lz4.decompress_block_into(compressed, buffer, output_len=size)
    except cramjam.DecompressionError as error:
        raise ValueError(f"invalid or oversized LZ4 block in a compressed sbcast file: {error}") from error
    return buffer.take_bytes(length)
