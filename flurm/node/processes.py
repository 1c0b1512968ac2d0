"""Finding and signalling the processes of a step.

A stepd is a child subreaper, so a step's processes, including daemons, are the stepd's descendants. macOS has no
subreapers, so the orphans in the stepd's session are added there. Because PIDs are reused, a process is identified by
its PID and start time, which is checked before signalling it.
"""

import contextlib
import os
import signal
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from flurm.portable import processes as table

_POLL_INTERVAL_S = 0.0005


class Process(int):
    """A PID together with the process's start time and process group.

    A plain int is used for an unreaped child, whose PID cannot be reused.
    """

    start: int
    group: int

    @classmethod
    def create(cls, pid: int, start: int, group: int = 0) -> Process:
        """Create a Process from a PID, a start time and a process group."""
        process = cls(pid)
        process.start, process.group = start, group
        return process


def start_time(pid: int) -> int | None:
    """Return a process's start time in system units, or None if it is gone or a zombie."""
    info = table.get_process_info(pid)
    return None if info is None or info.has_ended else info.start


def is_alive(process: int) -> bool:
    """Return whether a process has not exited. A `Process` must also have its recorded start time."""
    start = start_time(process)
    return start is not None and start == getattr(process, "start", start)


def descendants(pid: int) -> list[int]:
    """Return all descendants of `pid` as `Process` values, parents before children."""
    return list(_iter_descendants(pid))


def kill_descendants() -> None:
    """Send SIGKILL to all descendants of this process, which must be a session leader.

    Whole process groups are killed, because a process that keeps forking and exiting changes its PID but not its group.
    This is safe, since no process can join a group in another session. Members of this process's own group are killed
    individually.
    """
    for child in _iter_descendants(os.getpid()):
        if child.group == os.getpgrp():
            signal_all([child], signal.SIGKILL)
        else:
            with contextlib.suppress(OSError):
                os.killpg(child.group, signal.SIGKILL)


def find_orphans(started: Mapping[str, Any], job_id: int) -> list[int]:
    """Return the surviving processes of a step whose stepd died.

    `started` is the spool record, from this boot, of the stepd's session and the script's PID and start time.
    """
    script = Process.create(started.get("script_pid") or 0, started.get("script_start") or 0)
    is_alive = bool(script) and start_time(script) == script.start
    session = started.get("session") or 0
    members = _session_members(session) if session else []
    if not is_alive or script not in members:  # The ID of an ended session may have been reused.
        members = [pid for pid in members if table.has_variable(pid, "SLURM_JOB_ID", str(job_id))]
    return list(dict.fromkeys([*members, *([script, *descendants(script)] if is_alive else [])]))


def signal_all(pids: Iterable[int], signum: int) -> int:
    """Signal each process that still exists and may be signalled, and return how many were signalled."""
    signalled = 0
    for pid in pids:
        with contextlib.suppress(PermissionError):
            signalled += table.send_signal(pid, signum, partial(_is_same_process, pid))
    return signalled


def stop_in_order(pids: Iterable[int], deadline_s: float) -> bool:
    """Stop processes, which come parents first, and return whether all stand still by a monotonic time.

    A process gets SIGSTOP only once its parent stands still or time is up. A shell with job control would otherwise
    see its command stop, and go on to the next.
    """
    moving: set[int] = set()
    for pid in pids:
        if (info := table.get_process_info(pid)) and info.parent in moving:
            moving = _await_stop(moving, deadline_s)
        if signal_all([pid], signal.SIGSTOP):
            moving.add(pid)
    return not _await_stop(moving, deadline_s)


def _await_stop(pids: set[int], deadline_s: float) -> set[int]:
    """Return the processes that still run at the deadline."""
    while True:
        states = ((pid, table.get_process_info(pid)) for pid in pids)
        pids = {pid for pid, info in states if info and not (info.is_stopped or info.has_ended)}
        if not pids or time.monotonic() >= deadline_s:
            return pids
        time.sleep(_POLL_INTERVAL_S)


def exceeds_memory(pids: Sequence[int], limit_mib: int) -> bool:
    """Return whether the processes together use more than the limit, counting shared pages once."""
    # The resident size is a cheap upper bound, whereas PSS walks page tables. PSS is read twice because a process
    # that exits during one pass leaves its share to the others, where it is counted again.
    measures = (table.anon_rss_of, table.pss_of, table.pss_of)
    return all(sum(map(measure, pids)) >> 20 > limit_mib for measure in measures)


def _is_same_process(pid: int) -> bool:
    """Return whether a PID still has its recorded start time, and so has not been reused.

    Only a `Process` value carries a start time. A plain int always passes.
    """
    if not isinstance(pid, Process):
        return True
    info = table.get_process_info(pid)
    return info is not None and info.start == pid.start


def _iter_descendants(pid: int) -> Iterator[Process]:
    """Yield each descendant of `pid` as soon as it is found."""
    stack = [pid]
    for candidate in table.orphans_of(pid):
        if info := table.get_process_info(candidate):
            stack.append(Process.create(candidate, info.start, info.group))
            yield Process.create(candidate, info.start, info.group)
    while stack:
        parent = stack.pop()
        for candidate in table.children_of(parent):
            child = _verify_child(candidate, parent, pid)
            if child is not None:
                yield child
                stack.append(child)


def _verify_child(pid: int, parent: int, root: int) -> Process | None:
    """Return the process if it is still a child of `parent` or was reparented to `root`, else None."""
    info = table.get_process_info(pid)
    if info is None:
        return None
    process = Process.create(pid, info.start, info.group)
    return process if info.parent == root or (info.parent == parent and _is_same_process(parent)) else None


def _session_members(session: int) -> list[Process]:
    """Return all processes on this host that have the given POSIX session ID."""
    candidates = ((pid, table.get_process_info(pid)) for pid in table.list_pids())
    return [Process.create(pid, info.start) for pid, info in candidates if info is not None and info.session == session]
