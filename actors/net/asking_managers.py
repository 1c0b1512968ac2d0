"""How work that a connection handler does calls a manager, and waits.

Handlers run by turns on one thread (`flurm.otp.Dispatcher`). So whatever calls a manager is a generator: it yields an
`Ask`, and goes on when the handler sends it the answer or throws the error in. Whatever else may wait or take long
steps aside first, and has the thread to itself then.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, NamedTuple, TypeAlias, TypeVar

from actors import messages as m
from actors.surroundings import Clock
from flurm.otp import NoProcess, SystemPort
from flurm.threads import step_aside

__all__ = ["RESTART_POLL_S", "Ask", "Asking", "ask", "await_process", "pause"]

RESTART_TIMEOUT_S = 5.0
RESTART_POLL_S = 0.01


class Ask(NamedTuple):
    """A call that the handler is to make."""

    manager: str
    request: m.Request | m.Confirm


T = TypeVar("T")
Asking: TypeAlias = Generator[Ask, Any, T]
"""Work that asks managers on its way to a result."""


def ask(manager: str, request: m.Request | m.Confirm, system: SystemPort, clock: Clock) -> Asking[Any]:
    """Call a manager, one that is just being restarted too: what nobody has taken was certainly not carried out.

    Raises OtpError; of a manager that dies while it has the request nobody knows how far it came.
    """
    deadline_s = clock.monotonic() + RESTART_TIMEOUT_S
    while True:
        await_process(manager, system, clock)
        try:
            return (yield Ask(manager, request))
        except NoProcess:
            if clock.monotonic() > deadline_s:
                raise


def await_process(name: str, system: SystemPort, clock: Clock) -> None:
    """Give the supervisors a moment to bring back a process that is not there."""
    deadline_s = clock.monotonic() + RESTART_TIMEOUT_S
    while system.whereis(name) is None and clock.monotonic() < deadline_s:
        pause(clock, RESTART_POLL_S)


def pause(clock: Clock, seconds: float) -> None:
    """Sleep, while other handlers have their turns."""
    step_aside()
    clock.sleep(seconds)
