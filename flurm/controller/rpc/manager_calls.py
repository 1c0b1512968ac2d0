"""Calls from connection handlers to manager actors.

Handlers share one thread (`flurm.otp.Dispatcher`), so code that calls a manager is a generator. It yields a
`ManagerCall`, and the handler resumes it with the reply or throws the error into it. Any other blocking or slow code
must first hand the dispatcher off to another thread.
"""

from collections.abc import Generator
from typing import Any, NamedTuple

from flurm.controller import messages as m
from flurm.controller.base_environment import Clock
from flurm.controller.read_replica.messages import Read
from flurm.otp import NoProcess, SystemPort
from flurm.util.threads import hand_off_dispatcher

RESTART_TIMEOUT_S = 5.0
RESTART_POLL_S = 0.01


class ManagerCall(NamedTuple):
    """A call to a manager actor that a generator asks its connection handler to make."""

    manager: str
    request: m.Request | m.ConfirmLeadership | m.RenewLeases | Read


type ManagerCoroutine[T] = Generator[ManagerCall, Any, T]
"""A generator that yields manager calls and returns a result."""


def call_manager(
    manager: str, request: m.Request | m.ConfirmLeadership | m.RenewLeases, system: SystemPort[object], clock: Clock
) -> ManagerCoroutine[Any]:
    """Call the actor named `manager` from a request generator, retrying while that actor restarts.

    An undelivered request is safe to retry. Raises OtpError. If the actor dies while it has the request, the outcome is
    unknown.
    """
    deadline_s = clock.monotonic() + RESTART_TIMEOUT_S
    while True:
        await_process(manager, system, clock)
        try:
            return (yield ManagerCall(manager, request))
        except NoProcess:
            if clock.monotonic() > deadline_s:
                raise


def await_process(name: str, system: SystemPort[object], clock: Clock) -> None:
    """Wait up to `RESTART_TIMEOUT_S` for the supervisors to restart the actor `name`, if it is missing."""
    deadline_s = clock.monotonic() + RESTART_TIMEOUT_S
    while system.whereis(name) is None and clock.monotonic() < deadline_s:
        cooperative_sleep(clock, RESTART_POLL_S)


def cooperative_sleep(clock: Clock, seconds: float) -> None:
    """Sleep without blocking the other connection handlers."""
    hand_off_dispatcher()
    clock.sleep(seconds)
