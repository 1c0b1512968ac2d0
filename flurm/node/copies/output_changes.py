"""Reads what a user's jobs have added to their output, in a process that runs as that user."""

import contextlib
import json
import os
import zlib
from typing import Any

from flurm.node.output_records import open_recorded_output
from flurm.portable.files import sync_files
from flurm.trees.messages import encode

MAX_BYTES, OVERLAP_BYTES = 4 << 20, 256


def read_changes(request: dict[str, Any], block_fd: int) -> None:
    """Append a result for each file in `block_fd`, and their new data. One that cannot be read has the result None.

    Each file is a request of `output_records.read_output_chunk` with the `position` that its holder has.
    """
    files = json.loads(os.pread(block_fd, os.fstat(block_fd).st_size, 0))
    results, pieces = list[dict[str, Any] | None](), list[bytes]()
    with contextlib.ExitStack() as opened:
        changed = []
        for file in files:
            try:
                output = opened.enter_context(open_recorded_output(file))
                result, piece = _read_change(output.fd, file, MAX_BYTES // len(files)) if output else (None, b"")
            except OSError:
                result, piece = None, b""
            results.append(result)
            pieces.append(piece)
            changed += [output.fd] if piece and output else []
        sync_files(changed)  # After a power failure, the file must not be shorter than its copy.
    with open(block_fd, "ab", closefd=False) as block:
        block.write(encode({"files": results}) + b"".join(pieces))


def _read_change(fd: int, file: dict[str, Any], max_bytes: int) -> tuple[dict[str, Any] | None, bytes]:
    status, (path, inode, offset, crc) = os.fstat(fd), file["position"]
    if (path, inode, crc) != (file["path"], status.st_ino, _crc_before(fd, offset)):
        offset = 0  # The job has truncated or replaced the file.
    piece = os.pread(fd, max(0, min(max_bytes, status.st_size - offset)), offset)
    end = offset + len(piece)
    position = file["path"], status.st_ino, end, _crc_before(fd, end)
    has_more = len(piece) == max_bytes
    return {"offset": offset, "position": position, "mtime_ns": status.st_mtime_ns, "has_more": has_more}, piece


def _crc_before(fd: int, offset: int) -> int:
    return zlib.crc32(os.pread(fd, min(offset, OVERLAP_BYTES), max(0, offset - OVERLAP_BYTES)))
