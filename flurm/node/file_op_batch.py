"""Many reading operations of `flurm.node.user_file_ops` in one process of their user."""

import errno
import json
import os
import struct
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from flurm.portable.files import open_anonymous_file

TOO_LARGE = -1
"""The error number of an operation whose data is left out."""
_HEADER = struct.Struct("!iI")
"""The error number of an operation, and the length of what it has read."""


def encode_operations(operations: Iterable[tuple[Mapping[str, Any], bytes]]) -> bytes:
    """Return the block of a batch, given the request and the block of each operation."""
    return json.dumps([(request, block.decode("latin-1")) for request, block in operations]).encode()


def decode_results(data: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield the error number, the number of bytes read and the data of each operation that was performed."""
    offset = 0
    while offset < len(data):
        error_number, length = _HEADER.unpack_from(data, offset)
        start = offset + _HEADER.size
        offset = start + (0 if error_number else length)
        yield error_number, length, data[start:offset]


def run_batch(
    operations: Mapping[str, Callable[[dict[str, Any], int], None]], batch: dict[str, Any], block_fd: int
) -> None:
    """Perform the operations in `block_fd` and append their results, until `max_bytes` are read or `time_s` is up."""
    room, deadline_s = batch["max_bytes"], time.monotonic() + batch["time_s"]
    with open_anonymous_file() as scratch, open(block_fd, "ab", closefd=False) as results:
        for request, text in json.loads(os.pread(block_fd, os.fstat(block_fd).st_size, 0)):
            scratch.truncate(0)
            scratch.seek(0)
            scratch.write(block := text.encode("latin-1"))
            try:
                operations[request["do"]](request, scratch.fileno())
            except (OSError, ValueError) as error:
                number = (error.errno or errno.EIO) if isinstance(error, OSError) else errno.EINVAL
                results.write(_HEADER.pack(number, 0))
            else:
                room -= (length := os.fstat(scratch.fileno()).st_size - len(block))
                fits = length <= batch["max_item_bytes"]
                results.write(_HEADER.pack(0 if fits else TOO_LARGE, length))
                results.write(os.pread(scratch.fileno(), length, len(block)) if fits else b"")
            if room <= 0 or time.monotonic() > deadline_s:
                break
