"""Measuring and deleting several job directories for `flurm clean`, in a process that runs as their owner.

The data block holds the paths in JSON, and the results for the first of them are appended to it. The work runs on a
thread that ends with the process, so that a huge directory or a hung file server cannot delay the reply.
"""

import json
import os
import stat
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from flurm.node.job_directory import remove_tree
from flurm.unpacking import earlier_files

Result = dict[str, Any]
"""Fields of `protocol.directory_cleanup.Directory`."""


def measure_trees(request: dict[str, Any], block_fd: int) -> None:
    """Report the disk space of directories. If the first takes all the time, its result is partial. Raises OSError."""
    finished, unfinished = _run(_measure, request["time_limit_s"], block_fd)
    _reply(block_fd, finished or [unfinished | {"is_partial": True}])


def remove_trees(request: dict[str, Any], block_fd: int) -> None:
    """Remove directories. One that takes too long has no result, and a later request continues it. Raises OSError."""
    _reply(block_fd, _run(_remove, request["time_limit_s"], block_fd)[0])


def _run(work: Callable[[str, Result], None], time_limit_s: float, block_fd: int) -> tuple[list[Result], Result]:
    """Return the results that are complete in time, and what there is of the next."""
    paths = json.loads(os.pread(block_fd, os.fstat(block_fd).st_size, 0))
    results: list[Result] = [{} for _ in range(len(paths) + 1)]
    finished: list[Result] = []

    def work_on_all() -> None:
        for path, result in zip(paths, results, strict=False):
            work(path, result)
            finished.append(result)

    (thread := threading.Thread(target=work_on_all, daemon=True)).start()
    thread.join(time_limit_s)
    count = len(finished)
    return results[:count], results[count].copy()


def _reply(block_fd: int, results: list[Result]) -> None:
    with open(block_fd, "ab", closefd=False) as block:
        block.write(json.dumps(results).encode())


def _measure(path: str, result: Result) -> None:
    try:
        top = os.lstat(path)
    except OSError as error:
        result["is_partial"] = not isinstance(error, FileNotFoundError)
        return
    if not stat.S_ISDIR(top.st_mode):
        return
    result.update(identity=f"{top.st_ino} {top.st_ctime_ns}", size=top.st_blocks * 512)
    pending, linked = [path, *map(str, filter(None, [earlier_files.find(Path(path))]))], set[int]()
    while pending:
        try:
            with os.scandir(pending.pop()) as entries:
                for entry in entries:
                    info = entry.stat(follow_symlinks=False)
                    if stat.S_ISDIR(info.st_mode):
                        if os.path.ismount(entry.path):
                            continue
                        pending.append(entry.path)
                    elif info.st_ino in linked:
                        continue
                    elif info.st_nlink > 1:
                        linked.add(info.st_ino)
                    result["size"] += info.st_blocks * 512
        except OSError:
            result["is_partial"] = True


def _remove(path: str, result: Result) -> None:
    try:
        remove_tree({"path": path}, -1)
    except OSError as error:
        result["error"] = error.strerror or str(error)
    except RecursionError:
        result["error"] = "it is nested too deeply"
