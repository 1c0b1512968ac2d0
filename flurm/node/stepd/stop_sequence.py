"""The one way in which a run is stopped, for a pause, a preemption, the time limit or a cancellation.

A child of the stepd performs it as the job's user, because reading a process can block. It needs Linux's /proc.

1. Scripts are held with SIGSTOP, so that none of their later lines runs. Trapping ones get SIGTERM.
2. The programs that catch SIGTERM get it, and are awaited. So is srun, whose step is stopped in the same way.
3. The other programs get it, once the save that they have under way is finished.
4. Workers that have outlived their programs get it.
5. The wrappers end, innermost first. A held script continues with SIGTERM pending, so only its EXIT trap runs.
6. Whatever is left gets SIGTERM, and is awaited.

When time is up, the processes that are being awaited get SIGKILL. The stepd kills the rest a moment later.
"""

import contextlib
import os
import signal
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path
from typing import Protocol

from flurm.node import processes
from flurm.node.processes import Process
from flurm.node.stepd import process_roles
from flurm.node.stepd.process_roles import Node, Role
from flurm.portable import processes as table
from flurm.portable.processes import linux
from flurm.trees.instants.open_saves import SaveWatch, list_open_for_writing

POLL_INTERVAL_S, HOLD_TIMEOUT_S = 0.02, 1.0
HELPER_EXIT_S, LAUNCHER_EXIT_S = 0.5, 3.0
"""How long workers and filters, and launchers, get to exit by themselves after their programs."""


class Stepd(Protocol):
    """The sequence's connection to its stepd."""

    def sleep(self, duration_s: float) -> bool:
        """Wait, and return whether there is time left."""

    def report(self, **facts: object) -> None:
        """Add to the fields of `orderly_stop.StopFacts`."""


class StopSequence:
    """The stop of the descendants of some processes."""

    def __init__(self, parents: Sequence[int], spared: Collection[int], stepd: Stepd, logs: Collection[str]) -> None:
        """Prepare to stop all but the `spared` branches. The real paths in `logs` are known to be no saves."""
        self._parents, self._spared, self._stepd, self._logs = parents, {*spared, *parents, os.getpid()}, stepd, logs
        self._signalled: set[int] = set()
        self._is_overdue = False

    def run(self) -> None:
        """Perform all steps."""
        roles = process_roles.assign_roles(self._survey(holds_scripts=True))

        def select(*wanted: Role) -> list[int]:
            return [node.pid for node, role in roles if role in wanted]

        self._begin(roles)
        self._stop_catchers(select(Role.CATCHER), select(Role.SRUN))
        if plain := _list_alive(select(Role.PLAIN)):
            self._stepd.report(has_plain_program=True)
            self._interrupt(plain)
            self._await_exit(plain)
        self._interrupt(self._wait(select(Role.WORKER), HELPER_EXIT_S))
        for node, role in reversed(roles):
            self._end_wrapper(node.pid, role)
        self._wait(select(Role.FILTER), HELPER_EXIT_S)
        while rest := [node.pid for root in self._survey() for node in root.walk()]:
            self._interrupt([pid for pid in rest if pid not in self._signalled])
            self._await_exit(rest)

    def _survey(self, *, holds_scripts: bool = False) -> list[Node]:
        """Return the tree of processes. A script is held before its children are listed, so that none is missed."""
        tops = [Node(pid, []) for pid in self._parents]
        waiting = list(tops)
        while waiting:
            parent = waiting.pop()
            for pid in set(table.children_of(parent.pid)) - self._spared:
                if (node := _describe(pid, holds_script=holds_scripts)) is not None:
                    parent.children.append(node)
                    waiting.append(node)
        return [child for top in tops for child in top.children]

    def _begin(self, roles: Sequence[tuple[Node, Role]]) -> None:
        """Let all but the scripts go on, children first, so that no shell finds its child stopped."""
        for node, role in reversed(roles):
            # With this pending, no SIGCONT from elsewhere can make a script run its next line.
            if role in (Role.SCRIPT, Role.TRAPPING_SCRIPT):
                self._terminate([node.pid])
            if role is not Role.SCRIPT:
                processes.signal_all([node.pid], signal.SIGCONT)

    def _stop_catchers(self, catchers: Sequence[int], sruns: Sequence[int]) -> None:
        if catchers:
            self._stepd.report(has_catcher=True)
        self._terminate(catchers)
        self._await_exit([*catchers, *sruns])

    def _end_wrapper(self, pid: int, role: Role) -> None:
        if role is Role.SCRIPT:
            # The first process of a container gets only the signals that it catches.
            processes.signal_all([pid], signal.SIGKILL if linux.is_deaf_init(pid, signal.SIGTERM) else signal.SIGCONT)
            while self._is_overdue and processes.is_alive(pid):  # Its EXIT trap has until the stepd kills all.
                time.sleep(POLL_INTERVAL_S)
        elif role is Role.LAUNCHER:
            # One that has children again has restarted its programs, as torchrun can.
            self._terminate(self._wait([pid], LAUNCHER_EXIT_S, lambda: not _list_alive(table.children_of(pid))))
        elif role is not Role.TRAPPING_SCRIPT:
            return
        self._await_exit([pid])

    def _terminate(self, pids: Sequence[int]) -> None:
        self._signalled.update(pids)
        processes.signal_all(pids, signal.SIGTERM)

    def _interrupt(self, pids: Sequence[int]) -> None:
        """Send SIGTERM to processes that may die of it, between two saves if there is time for that."""
        watch, has_time = SaveWatch(self._logs), True
        while pids and has_time and watch.is_saving(_add_descendants(pids)):
            has_time = self._stepd.sleep(POLL_INTERVAL_S)
        doomed = [pid for pid in pids if not linux.read_dispositions(pid).survives(signal.SIGTERM)]
        self._signal_and_report(doomed, self._terminate)
        self._terminate([pid for pid in pids if pid not in doomed])

    def _signal_and_report(self, pids: Sequence[int], send: Callable[[Sequence[int]], object]) -> None:
        """Send a fatal signal while the processes stand still, so that the files that it cuts are known exactly."""
        processes.stop_in_order(pids, time.monotonic() + HOLD_TIMEOUT_S)
        if pids:
            self._stepd.report(kills_s=[time.time()], interrupted=list_open_for_writing(pids))
        send(pids)
        processes.signal_all(reversed(pids), signal.SIGCONT)

    def _wait(self, pids: Iterable[int], timeout_s: float, may_exit: Callable[[], bool] = lambda: True) -> list[int]:
        """Return the processes that have not exited in time, or by when that is no longer to be expected."""
        deadline_s, pids = time.monotonic() + timeout_s, _list_alive(pids)
        while pids and time.monotonic() < deadline_s and may_exit() and self._stepd.sleep(POLL_INTERVAL_S):
            pids = _list_alive(pids)
        return pids

    def _await_exit(self, pids: Iterable[int]) -> None:
        """Wait for processes, and kill them when time is up."""
        remaining, is_killed = list(pids), False
        while remaining := self._drop_exited(remaining):
            if self._stepd.sleep(POLL_INTERVAL_S):
                continue
            if is_killed:
                time.sleep(POLL_INTERVAL_S)
                continue
            self._is_overdue = True
            self._stepd.report(is_overdue=True)
            self._signal_and_report(_add_descendants(remaining), _kill)
            is_killed = True

    def _drop_exited(self, pids: Sequence[int]) -> list[int]:
        """Return the processes that are alive, and report a crash of the others. A held script cannot."""
        alive = _list_alive(pids)
        for pid in set(pids).difference(alive):
            if linux.find_fatal_signal(pid) not in (None, signal.SIGTERM):
                self._stepd.report(crashes_s=[time.time()])
        return alive


def _describe(pid: int, *, holds_script: bool) -> Node | None:
    """Return a process without its children, or None if it has ended."""
    if (info := table.get_process_info(pid)) is None or info.has_ended:
        return None
    process = Process.create(pid, info.start, info.group)
    if holds_script and process_roles.may_start_commands(linux.read_argv(pid)):
        processes.stop_in_order([process], time.monotonic() + HOLD_TIMEOUT_S)
    stdin, *outputs = (_find_pipe(pid, fd) for fd in range(3))
    dispositions = linux.read_dispositions(pid)
    # The arguments are read again, since a shell may have executed its program just before it was stopped.
    return Node(process, linux.read_argv(pid), dispositions.caught, dispositions.ignored, stdin, {*outputs} - {""})


def _find_pipe(pid: int, fd: int) -> str:
    with contextlib.suppress(OSError):  # It is closed, or the process forbids tracing.
        if (target := str(Path(f"/proc/{pid}/fd/{fd}").readlink())).startswith("pipe:"):
            return target
    return ""


def _list_alive(pids: Iterable[int]) -> list[int]:
    return [pid for pid in pids if processes.is_alive(pid)]


def _add_descendants(pids: Iterable[int]) -> list[int]:
    return list(dict.fromkeys(each for pid in _list_alive(pids) for each in (pid, *processes.descendants(pid))))


def _kill(pids: Sequence[int]) -> None:
    processes.signal_all(pids, signal.SIGKILL)
