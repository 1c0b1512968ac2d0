"""Processes of a step. Standard library only.

A step's manager is a child subreaper: whatever its script starts stays below it, daemons included, so the processes of
a step are the descendants of its manager; on a Mac, which has no such thing, with the orphans of its session. Numbers
of processes come back: a process is named by its number and its start time, and that is checked when it is signalled.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from flurm.portable import processes as table


class Process(int):
    """The number of a process that was found, with the time when it started and the process group that it was in. A
    plain number is that of a child that has not been waited for: nobody else gets it."""

    start: int
    group: int

    @classmethod
    def of(cls, pid: int, start: int, group: int = 0) -> Process:
        """The process of that number that started then."""
        process = cls(pid)
        process.start, process.group = start, group
        return process


def start_time(pid: int) -> int | None:
    """When a process started, as the system counts; None where there is no such process (a zombie is none)."""
    facts = table.facts_of(pid)
    return None if facts is None or facts.has_ended else facts.start


def descendants(pid: int) -> list[int]:
    """All processes below `pid`, each a `Process`, parents before children."""
    return list(_found_below(pid))


def kill_own() -> None:
    """Kills all processes below this one, which leads a session.

    One that forks and ends all the time is another by the time it is signalled, but does not fork its way out of its
    group. All in that group are ours, as none joins a group of another session; only this process's own group, which
    they may have joined, is not killed as one.
    """
    for child in _found_below(os.getpid()):
        if child.group == os.getpgrp():
            signal_all([child], signal.SIGKILL)
        else:
            with contextlib.suppress(OSError):
                os.killpg(child.group, signal.SIGKILL)


def left_behind(started: Mapping[str, Any], job_id: int) -> list[int]:
    """What is left of a step whose manager was killed, by what that had written down in this boot."""
    script = Process.of(started.get("script_pid") or 0, started.get("script_start") or 0)
    lives = bool(script) and start_time(script) == script.start
    session = started.get("session") or 0
    members = _session_members(session) if session else []
    if not lives or script not in members:  # the number of a session that has ended may be another's by now
        members = [each for each in members if table.has_variable(each, "SLURM_JOB_ID", str(job_id))]
    return list(dict.fromkeys([*members, *([script, *descendants(script)] if lives else [])]))


def signal_all(pids: Iterable[int], signum: int) -> int:
    """Sends a signal to each process that is still there and may be signalled; how many it reached."""
    reached = 0
    for pid in pids:
        with contextlib.suppress(PermissionError):
            reached += table.signal_one(pid, signum, partial(_is_still, pid))
    return reached


def exceeds_memory(pids: Sequence[int], limit_mib: int) -> bool:
    """Return whether the processes together use more than the limit, counting shared pages once."""
    # The resident size is a cheap upper bound, whereas PSS walks page tables. PSS is read twice because a process
    # that exits during one pass leaves its share to the others, where it is counted again.
    measures = (table.own_memory_of, table.pss_of, table.pss_of)
    return all(sum(map(measure, pids)) >> 20 > limit_mib for measure in measures)


def _is_still(pid: int) -> bool:
    if not isinstance(pid, Process):
        return True
    facts = table.facts_of(pid)
    return facts is not None and facts.start == pid.start


def _found_below(pid: int) -> Iterator[Process]:
    """The processes below `pid`, each at the moment at which it is found."""
    waiting = [pid]
    for number in table.orphans_of(pid):
        if facts := table.facts_of(number):
            waiting.append(Process.of(number, facts.start, facts.group))
            yield Process.of(number, facts.start, facts.group)
    while waiting:
        parent = waiting.pop()
        for number in table.children_of(parent):
            child = _child(number, parent, pid)
            if child is not None:
                yield child
                waiting.append(child)


def _child(pid: int, parent: int, root: int) -> Process | None:
    """A process that was seen below `parent`, if it still is the one; it is below `root` where the parent has ended."""
    facts = table.facts_of(pid)
    if facts is None:
        return None
    process = Process.of(pid, facts.start, facts.group)
    return process if facts.parent == root or (facts.parent == parent and _is_still(parent)) else None


def _session_members(session: int) -> list[Process]:
    found = ((pid, table.facts_of(pid)) for pid in table.numbers())
    return [Process.of(pid, facts.start) for pid, facts in found if facts is not None and facts.session == session]
