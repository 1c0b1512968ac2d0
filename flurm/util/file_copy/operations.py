"""The operations of one end of a copy. A request and a reply are each a line of JSON, followed by a page's data.

The paths in a request are relative to a root directory. A reply with the key "error" reports a failure.
"""

import json
import os
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

from flurm.util.disk_space import FILE_OVERHEAD_BYTES
from flurm.util.file_copy import pages, reading, writing

Fields = dict[str, Any]
Message = tuple[Fields, bytes]
READ_ONLY = ("find", "measure", "read")
MEASURE_TIME_S = 10.0


def encode(fields: Fields, data: bytes = b"") -> bytes:
    """Return a request or reply."""
    return b"%b\n%b" % (json.dumps(fields).encode(), data)


def decode(message: bytes) -> Message:
    """Parse a request or reply. Raises ValueError."""
    line, _, data = message.partition(b"\n")
    try:
        fields = json.loads(line)
    except RecursionError:
        fields = None
    if not isinstance(fields, dict):
        raise ValueError("the message is not a JSON object")
    return fields, data


def execute(
    root: Path, request: Fields, data: bytes, left_out: Collection[str] = (), guard: writing.Guard | None = None
) -> Message:
    """Perform a request and return its reply. Entries with the names `left_out` are not read."""
    try:
        return _OPERATIONS[request["do"]](
            root / request["path"], request | {"left_out": left_out, "guard": guard}, data
        )
    except OSError as error:
        return {"error": f"{os.fsdecode(error.filename or request['path'])}: {error.strerror}"}, b""
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError) as error:
        return {"error": f"the other end sent invalid data: {error}"}, b""


def _find(directory: Path, request: Fields, data: bytes) -> Message:
    """Say whether a source exists. Hosts that see the same file return the same `identity`."""
    if not (names := reading.list_sources(directory, request["pattern"])):
        return {"identity": ""}, b""
    status = (directory / names[0]).lstat()
    return {"identity": f"{status.st_ino} {status.st_ctime_ns}", "is_literal": names == [request["pattern"]]}, b""


def _measure(directory: Path, request: Fields, data: bytes) -> Message:
    """Return the space that a source takes, or as much of it as can be counted in time."""
    size, deadline_s = 0, time.monotonic() + MEASURE_TIME_S
    for entry in reading.list_entries(directory, request["pattern"]):
        size += entry.size + FILE_OVERHEAD_BYTES
        if time.monotonic() > deadline_s:
            break
    return {"size": size}, b""


def _read(directory: Path, request: Fields, data: bytes) -> Message:
    pattern, marker = request["pattern"], request["marker"]
    # Replacing a file with its own copy would cut off a job that is writing to it.
    if request["name"] in ("", pattern) and (directory / marker).exists():
        return {"error": "the source and the destination are the same file"}, b""
    cursor = reading.Cursor(*request["cursor"])
    entries, data, following = reading.read_page(directory, pattern, cursor, marker, request["left_out"])
    return {"entries": entries, "cursor": following}, data


def _prepare(path: Path, request: Fields, data: bytes) -> Message:
    destination = writing.prepare(path, request["marker"], is_directory=request["is_directory"])
    return {"directory": str(destination.directory), "name": destination.name}, b""


def _write(directory: Path, request: Fields, data: bytes) -> Message:
    destination = writing.Destination(directory, request["name"], request["marker"])
    entries = pages.parse_page(request["entries"], data, request["pattern"])
    return {"entries": writing.write_page(destination, entries, request["guard"])}, b""


def _finish(directory: Path, request: Fields, data: bytes) -> Message:
    unfinished = pages.parse_page(
        [pages.Entry(pages.FAILED, path) for path in request["paths"]], b"", request["pattern"]
    )
    destination = writing.Destination(directory, request["name"], request["marker"])
    writing.finish(destination, (entry.path for entry, _ in unfinished))
    return {}, b""


_OPERATIONS: dict[str, Callable[[Path, Fields, bytes], Message]] = {
    "find": _find,
    "measure": _measure,
    "read": _read,
    "prepare": _prepare,
    "write": _write,
    "finish": _finish,
}
