"""Holding a step still for a moment, so that a copy of its directory is one instant (`flurm.trees.instants`).

    from flurmd   {"do": "freeze"}
    to flurmd     "frozen"
    from flurmd   the end of the connection
    to flurmd     "held", if the step has stood still until then

The stepd does nothing else meanwhile, and thaws the step after `MAX_FREEZE_S` whatever becomes of flurmd.
"""

import contextlib
import json
import os
import socket
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.node import spool
from flurm.node.event_loop import wait_readable
from flurm.node.stepd.control_socket import FREEZE
from flurm.node.stepd.freezer import Freezer
from flurm.portable.sockets import NO_SIGNAL, connect_unix

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

MAX_FREEZE_S = 0.2
_FROZEN, _HELD, _FAILED = b'"frozen"\n', b'"held"\n', b'"failed"\n'


def serve(plan: StepPlan, connection: socket.socket, await_lease: Callable[[], None]) -> None:
    """Freeze the step until flurmd is done. `await_lease` blocks for as long as its fence wants it frozen too."""
    freezer, deadline_s, is_held = Freezer(plan, os.getpid()), time.monotonic() + MAX_FREEZE_S, False
    try:
        if freezer.hold_still(deadline_s):
            with contextlib.suppress(OSError):
                connection.send(_FROZEN, NO_SIGNAL)
                is_held = bool(wait_readable([connection.fileno()], max(0, deadline_s - time.monotonic())))
    finally:
        await_lease()
        freezer.thaw()
    with contextlib.suppress(OSError):
        connection.send(_HELD if is_held and time.monotonic() < deadline_s + MAX_FREEZE_S else _FAILED, NO_SIGNAL)


class FrozenSteps:
    """flurmd's side of one freeze."""

    def __init__(self, directories: Iterable[Path]) -> None:
        """Freeze the steps with these spool directories. `thaw` must follow."""
        self._streams, self._is_frozen = contextlib.ExitStack(), True
        self._steps: list[tuple[socket.socket, Iterable[bytes]]] = []
        try:
            for directory in directories:
                connection = self._streams.enter_context(socket.socket(socket.AF_UNIX))
                connection.settimeout(2 * MAX_FREEZE_S)
                connect_unix(connection, directory, spool.CONTROL)
                connection.sendall(json.dumps({"do": FREEZE}).encode() + b"\n", NO_SIGNAL)
                self._steps.append((connection, self._streams.enter_context(connection.makefile("rb"))))
            self._is_frozen = all(_await_answer(lines) == _FROZEN for _, lines in self._steps)
        except OSError:
            self._is_frozen = False

    def thaw(self) -> bool:
        """Let the steps go on, and return whether all have stood still until now."""
        with self._streams, contextlib.suppress(OSError):
            for connection, _ in self._steps:
                connection.shutdown(socket.SHUT_WR)
            return self._is_frozen and all(_await_answer(lines) == _HELD for _, lines in self._steps)
        return False


def notify_step(directory: Path, text: str) -> None:
    """Write a message to the output of the step with this spool directory, if it is still running."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(2 * MAX_FREEZE_S)
        connect_unix(connection, directory, spool.CONTROL)
        connection.sendall(json.dumps({"do": "notify", "text": text}).encode() + b"\n", NO_SIGNAL)


def _await_answer(lines: Iterable[bytes]) -> bytes:
    """Skip the step's events, which every connection gets."""
    return next((line for line in lines if not line.startswith(b"{")), b"")
