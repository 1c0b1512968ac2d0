"""A job's directory as one end of `flurm cp`, in a process that runs as the job's user."""

import errno
import os
import time
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from flurm.trees import live
from flurm.trees import messages as m
from flurm.trees.calls import answer
from flurm.trees.instants.open_files import Access, OwnOpenFiles, Role, Timing, read_start, role_of
from flurm.trees.listing import Verdict
from flurm.trees.walking import is_open_for_writing
from flurm.unpacking import earlier_files, submission_files, verdict_records, watch_records
from protocol.job_directory import EARLIER_NAME, OWN_NAMES

MAX_REMEMBERED = 1000
_first_seen_s: dict[tuple[int, int], float] = {}
"""When this process first found each file open that it is waiting for, by device and inode."""


def serve(directory: dict[str, Any], block_fd: int) -> None:
    """Perform the `DirectoryRequest` in `block_fd`, and append its reply. Raises OSError."""
    (root := Path(directory["path"])).stat()
    message = os.pread(block_fd, os.fstat(block_fd).st_size, 0)
    with open(block_fd, "ab", closefd=False) as block:
        block.write(answer(message, m.DirectoryRequest, partial(_perform, directory, root)))


def _perform(directory: dict[str, Any], root: Path, request: m.DirectoryRequest) -> object:
    if directory.get("is_read_only") and not isinstance(request, m.DirectoryRead):
        raise OSError(errno.EROFS, "the directory may only be read")
    if isinstance(request, m.Read) and request.is_submission and (path := submission_files.find(root)):
        return _read_submission(path, request)
    if isinstance(request, m.DirectoryRead) and _names_earlier_files(request) and (earlier := earlier_files.find(root)):
        return live.perform(live.Directory(earlier), request)
    served = live.Directory(root, OWN_NAMES, partial(_is_being_saved, root, OwnOpenFiles()), is_open_for_writing)
    reply = live.perform(served, request)
    if isinstance(request, m.Find) and "is_in_use" in directory:  # Otherwise it is only a job's working directory.
        is_in_use, is_doubted = directory["is_in_use"], directory["is_doubted"]
        verdict = Verdict() if is_in_use or is_doubted else verdict_records.read_verdict(root)
        return replace(reply, is_doubted=is_doubted, is_in_use=is_in_use, verdict=verdict)
    return reply


def _names_earlier_files(request: m.DirectoryRead) -> bool:
    return (request.path or request.pattern).partition("/")[0] == EARLIER_NAME


def _read_submission(path: Path, request: m.Read) -> m.Page:
    """Read a submission, which has its directory's name, under the name that was asked for."""
    cursor = [path.name, *request.cursor[1:]] if request.cursor else []
    page: m.Page = live.perform(
        live.Directory(path.parent), replace(request, path="", pattern=path.name, cursor=cursor)
    )
    return replace(page, entries=[[row[0], request.pattern, *row[2:]] for row in page.entries])


def _is_being_saved(root: Path, open_files: OwnOpenFiles, fd: int) -> bool:
    status = os.fstat(fd)
    if (found := open_files.find(fd)) is None:
        _first_seen_s.pop((status.st_dev, status.st_ino), None)
        return False
    if len(_first_seen_s) > MAX_REMEMBERED:
        _first_seen_s.clear()
    path, access = found
    open_s = time.monotonic() - _first_seen_s.setdefault((status.st_dev, status.st_ino), time.monotonic())
    if role_of(path, read_start(fd), access, open_s, Timing()) is not Role.SAVE:
        return False
    if not (watched := watch_records.read(root)) or watched.exempt is None:  # Nobody knows how long it has been open.
        return access != Access.UPDATE
    return os.path.relpath(path, os.path.realpath(root)) not in watched.exempt
