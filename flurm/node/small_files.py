"""Reading many small files in one process of their owner (`flurm.node.user_file_ops`)."""

import binascii
import errno
import json
import os
import stat
import time
from typing import Any

from flurm.trees.rows import PAGE_BYTES

TIME_LIMIT_S = 10.0


def read_small_files(request: dict[str, Any], block_fd: int) -> None:
    """Append a `protocol.job_files.JobFile` for each directory in `block_fd`, until a page is full or time is up."""
    directories = json.loads(os.pread(block_fd, os.fstat(block_fd).st_size, 0))
    files, size, deadline_s = [], 0, time.monotonic() + TIME_LIMIT_S
    for directory in directories:
        files.append(file := _read(f"{directory}/{request['path']}", request["max_bytes"]))
        size += len(file.get("data", ""))
        if size >= PAGE_BYTES or time.monotonic() > deadline_s:
            break
    with open(block_fd, "ab", closefd=False) as block:
        block.write(json.dumps(files).encode())


def _read(path: str, max_bytes: int) -> dict[str, Any]:
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY), "rb") as file:
            if not stat.S_ISREG((status := os.fstat(file.fileno())).st_mode):
                return {"error": errno.EINVAL}
            if len(data := file.read(max_bytes + 1)) > max_bytes:
                return {"error": errno.EFBIG}
    except OSError as error:
        return {"error": error.errno or errno.EIO}
    return {"data": binascii.b2a_base64(data, newline=False).decode(), "mtime_ns": status.st_mtime_ns}
