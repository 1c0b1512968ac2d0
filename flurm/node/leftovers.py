"""The files that ended jobs have left in /dev/shm, which take memory from later jobs. FLURM only reports them.

An entry counts if its owner has had a job on this node, and it is older than all of that user's running steps.
"""

import contextlib
import json
import math
import os
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import chain
from pathlib import Path
from typing import Any

from flurm.node import output_records, spool
from protocol.sizes import format_size

SHARED_MEMORY = Path("/dev/shm")  # noqa: S108
MIN_BYTES, MAX_USERS, MAX_PATHS, MAX_NAME_CHARS = 64 << 20, 5, 1000, 100

Measure = Callable[[dict[str, Any]], int]
"""Runs `write_size` as the user that a request names."""


class Leftovers:
    """The last description, which is kept until an entry or its status changes."""

    def __init__(self, spool_dir: Path, measure: Measure, top: Path = SHARED_MEMORY) -> None:
        """Know of nothing yet."""
        self._spool_dir, self._measure, self._top = spool_dir, measure, top
        self._entries, self._text = dict[int, list[tuple[str, int]]](), ""

    def describe(self) -> str:
        """Name the users who have left much, with the amount and an entry. Raises OSError."""
        if (entries := self._list_entries()) != self._entries:
            amounts = sorted(self._measure_users(entries), reverse=True)[:MAX_USERS]
            self._entries, self._text = entries, "; ".join(text for _, text in amounts)
        return self._text

    def _list_entries(self) -> dict[int, list[tuple[str, int]]]:
        if not self._top.is_dir():
            return {}
        disk, entries = os.statvfs(self._top), defaultdict[int, list[tuple[str, int]]](list)
        if (disk.f_blocks - disk.f_bfree) * disk.f_frsize < MIN_BYTES:
            return {}
        busy_since_ns = self._find_running_users()
        for path in sorted(self._top.iterdir()):
            with contextlib.suppress(FileNotFoundError):
                if (status := path.lstat()).st_ctime_ns < busy_since_ns.get(status.st_uid, math.inf):
                    entries[status.st_uid].append((path.name, status.st_ctime_ns))
        return entries

    def _find_running_users(self) -> dict[int, float]:
        since_ns: dict[int, float] = {}
        for path in self._spool_dir.glob(f"job*/{spool.PLAN}"):
            with contextlib.suppress(FileNotFoundError):
                if not path.with_name(spool.STATUS).exists() and (plan := spool.read_plan(path.parent)):
                    since_ns[plan["uid"]] = min(since_ns.get(plan["uid"], math.inf), path.stat().st_mtime_ns)
        return since_ns

    def _measure_users(self, entries: dict[int, list[tuple[str, int]]]) -> Iterator[tuple[int, str]]:
        records, users = self._spool_dir / output_records.RECORDS_DIR, set(entries)
        for path in records.glob("[0-9]*") if users else ():
            record = spool.read_record(records, path.name) or {}
            if (uid := record.get("uid")) not in users:
                continue
            paths = [str(self._top / name) for name, _ in entries[uid][:MAX_PATHS]]
            if (
                size := self._measure({key: record[key] for key in ("uid", "gid", "gids")} | {"paths": paths})
            ) >= MIN_BYTES:
                more = f" and {len(entries[uid]) - 1:,} more" if paths[1:] else ""
                yield size, f"{record['user']} has {format_size(size)} in {paths[0][:MAX_NAME_CHARS]}{more}"
            users.remove(uid)
            if not users:
                return


def write_size(request: dict[str, Any], block_fd: int) -> None:
    """Append the memory that the files at and below the paths in `block_fd` take. Raises OSError."""
    size = 0
    for top in map(Path, json.loads(os.pread(block_fd, os.fstat(block_fd).st_size, 0))):
        below = () if top.is_symlink() else (parent / name for parent, _, names in top.walk() for name in names)
        for path in chain([top], below):
            with contextlib.suppress(OSError):
                size += path.lstat().st_blocks * 512
    os.write(block_fd, b"%d" % size)
