"""Reading jobs' `metrics.jsonl` and event files in a process of their owner (`flurm.node.user_file_ops`).

The process lives for one request. What it has learned about a file is a `Progress`, which flurmd keeps as opaque bytes
and gives to the next process, so each line is summarized once. Only a glance at the end of a long file, for
its latest values, comes ahead of that. What came with the snapshot is skipped (`flurm.unpacking.received_metrics`).
"""

import contextlib
import errno
import os
import stat
import time
from collections import deque
from collections.abc import Iterator
from functools import partial
from typing import Any, BinaryIO

import msgspec

from flurm.unpacking.originals import ManifestReader
from flurm.unpacking.received_metrics import Received, find_received, load_inherited
from protocol import curve_summary
from protocol.curves import (
    MAX_EVENT_FILES,
    Curves,
    EventPiece,
    EventPieces,
    ReadCurves,
    ReadEvents,
    Value,
    is_event_file,
)
from protocol.job_directory import MARKER_NAME, RESTORING, UNPACKING

BLOCK_BYTES, TAIL_BYTES, OVERLAP_BYTES = 1 << 20, 8 << 10, 256
MAX_REPLY_BYTES, MAX_EVENT_BYTES = 4 << 20, 4 << 20
MAX_SEARCHED_ENTRIES = 100_000
_SKIPPED_DIRECTORIES = {".git", ".venv", "site-packages", "node_modules", "__pycache__"}
_manifests = ManifestReader()


class Progress(msgspec.Struct):
    """The summary of a file up to `offset`, and the bytes before that, which change if the file is rewritten."""

    received: Received | None = None
    start: int = 0
    """Where the job's own lines begin."""
    summary: Curves = msgspec.field(default_factory=Curves)
    offset: int = 0
    overlap: bytes = b""
    tail_values: dict[str, Value] = {}
    """The values near the end, for as long as the summary has not got there. The file then had `tail_size`."""
    tail_size: int = 0


class Work(msgspec.Struct):
    """A request, with the path of each directory and its encoded `Progress` or b""."""

    request: ReadCurves
    directories: list[tuple[str, bytes]]


class Result(msgspec.Struct):
    """The reply for one directory, and its new encoded `Progress`."""

    curves: Curves
    progress: bytes = b""


def read_curves(operation: dict[str, Any], block_fd: int) -> None:
    """Append a `Result` for each directory of the `Work` in `block_fd`, until the reply is full."""
    work = msgspec.msgpack.decode(_read_block(block_fd), type=Work)
    results, size, deadline_s = [], 0, time.monotonic() + work.request.work_s
    for directory, known in work.directories:
        try:
            with _open_regular_file(f"{directory}/{work.request.path}") as file:
                if known:
                    progress = msgspec.msgpack.decode(known, type=Progress)
                else:
                    progress = Progress(_find_received(directory, [work.request.path])[work.request.path])
                result = _read_file(file, progress, work.request, deadline_s)
        except OSError as error:
            result = Result(Curves(error=error.errno or errno.EIO))
        results.append(result)
        if (size := size + len(msgspec.msgpack.encode(result))) > MAX_REPLY_BYTES:
            break
    _append_to_block(block_fd, msgspec.msgpack.encode(results))


def _find_received(directory: str, paths: list[str]) -> dict[str, Received | None]:
    """Return files as the job has received them. Raises FileNotFoundError while its directory is being filled."""

    def read_file(name: str, max_bytes: int) -> bytes:
        with contextlib.suppress(FileNotFoundError), _open_regular_file(f"{directory}/{name}") as file:
            return file.read(min(max_bytes, os.fstat(file.fileno()).st_size))
        return b""

    if read_file(MARKER_NAME, len(RESTORING)) in (UNPACKING, RESTORING):
        raise FileNotFoundError(errno.ENOENT, "the directory is being filled")
    originals, inherited = _manifests.read(read_file) or {}, load_inherited(read_file) or {}
    return {path: find_received(path, originals, inherited) for path in paths}


def _find_start(file: BinaryIO, status: os.stat_result, received: Received | None) -> int:
    read_at = partial(os.pread, file.fileno())
    return received.count_bytes_in(status.st_size, status.st_mtime_ns, read_at) if received else 0


def _resume(file: BinaryIO, status: os.stat_result, progress: Progress) -> Progress:
    """Return the progress if it still describes the file, or else a new one from the job's first line."""
    overlap = os.pread(file.fileno(), len(progress.overlap), progress.offset - len(progress.overlap))
    is_unchanged = overlap == progress.overlap
    if is_unchanged and (progress.received is None or progress.offset > progress.received.size):
        return progress
    start = _find_start(file, status, progress.received)
    return progress if is_unchanged and start == progress.start else Progress(progress.received, start, offset=start)


def _read_file(file: BinaryIO, progress: Progress, request: ReadCurves, deadline_s: float) -> Result:
    status = os.fstat(file.fileno())
    progress = _resume(file, status, progress)
    if 0 < progress.start == status.st_size:
        return Result(Curves(error=errno.ENOENT), msgspec.msgpack.encode(progress))
    is_complete = _read_on(file, progress, status.st_size, deadline_s)
    if not is_complete and progress.tail_size != status.st_size:
        progress.tail_values, progress.tail_size = _read_tail_values(file, status.st_size), status.st_size
    reply = curve_summary.select_curves(progress.summary, request)
    reply.is_complete, reply.mtime_ns = is_complete, status.st_mtime_ns
    if not is_complete:
        reply.values = progress.tail_values
    return Result(reply, msgspec.msgpack.encode(progress))


def _read_on(file: BinaryIO, progress: Progress, size: int, deadline_s: float) -> bool:
    """Add the lines up to `size` to the summary. Return False if the time is up first and much is left."""
    while (left := size - progress.offset) > 0:
        if left > TAIL_BYTES and time.monotonic() >= deadline_s:
            return False
        block = os.pread(file.fileno(), min(left, BLOCK_BYTES), progress.offset)
        is_last = len(block) < BLOCK_BYTES
        # A line that fills a whole block is skipped in pieces, which count as invalid.
        lines = curve_summary.split_whole_lines(block) or (b"" if is_last else block)
        curve_summary.add_lines(progress.summary, lines)
        progress.offset += len(lines)
        progress.overlap = (progress.overlap + lines[-OVERLAP_BYTES:])[-OVERLAP_BYTES:]
        if is_last:
            break
    return True


def _read_tail_values(file: BinaryIO, size: int) -> dict[str, Value]:
    tail, summary = os.pread(file.fileno(), TAIL_BYTES, size - TAIL_BYTES), Curves()
    curve_summary.add_lines(summary, curve_summary.split_whole_lines(tail.partition(b"\n")[2]))
    return summary.values


def read_events(operation: dict[str, Any], block_fd: int) -> None:
    """Append the `EventPieces` for the `ReadEvents` in `block_fd`. Raises OSError if the directory is gone."""
    request, reply, room = msgspec.json.decode(_read_block(block_fd), type=ReadEvents), EventPieces(), MAX_EVENT_BYTES
    paths, reply.is_search_cut = _find_event_files(operation["path"])
    for path, received in (_find_received(operation["path"], paths) if paths else {}).items():
        with contextlib.suppress(OSError), _open_regular_file(f"{operation['path']}/{path}") as file:
            start = _find_start(file, os.fstat(file.fileno()), received)
            if data := os.pread(file.fileno(), room, start + request.sizes.get(path, 0)):
                reply.pieces.append(EventPiece(path, data))
                room -= len(data)
        if not room:
            reply.has_more = True
            break
    _append_to_block(block_fd, msgspec.json.encode(reply))


def _find_event_files(root: str) -> tuple[list[str], bool]:
    """Return the relative paths of event files, the least nested first, and whether the search was cut short."""
    os.stat(root)  # noqa: PTH116
    found, directories, budget = list[str](), deque([""]), MAX_SEARCHED_ENTRIES
    while directories:
        prefix = directories.popleft()
        with contextlib.suppress(OSError), os.scandir(f"{root}/{prefix}") as entries:
            for entry in entries:
                if (budget := budget - 1) < 0 or len(found) == MAX_EVENT_FILES:
                    return found, True
                if entry.name in _SKIPPED_DIRECTORIES or not entry.name.isprintable():
                    continue
                if entry.is_dir(follow_symlinks=False):
                    directories.append(f"{prefix}{entry.name}/")
                elif is_event_file(entry.name):
                    found.append(prefix + entry.name)
    return found, False


@contextlib.contextmanager
def _open_regular_file(path: str) -> Iterator[BinaryIO]:
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY), "rb") as file:
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            raise OSError(errno.EINVAL, "it is not a regular file")
        yield file


def _read_block(block_fd: int) -> bytes:
    return os.pread(block_fd, os.fstat(block_fd).st_size, 0)


def _append_to_block(block_fd: int, data: bytes) -> None:
    with open(block_fd, "ab", closefd=False) as block:
        block.write(data)
