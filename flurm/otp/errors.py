"""Exceptions and exit reasons of the actor runtime.

A failed call raises a `CallError`: the callee has exited (`ProcessDown`, `NoProcess`) or is too slow (`CallTimeout`). A
failed start raises `StartError`, and a request that a supervisor rejects raises `Refused`.

`ProcessExit` is raised inside a process that receives an exit signal while it waits. It is a `BaseException`, so that
`except Exception` in a handler cannot keep the process alive.
"""

import traceback
from typing import Any

import msgspec


class OtpError(Exception):
    """Base class of the errors that the runtime reports to callers."""


class SpecError(OtpError, ValueError):
    """A child or supervisor specification is invalid."""


class NotRunning(OtpError):
    """The system has been stopped, or was never started."""


class CallError(OtpError):
    """A call did not get a reply."""


class CallTimeout(CallError):
    """A call got no reply within its timeout. The callee may still execute the request."""

    def __init__(self, target: object, timeout_s: float) -> None:
        """Report that the actor with the name or pid `target` did not reply within `timeout_s`."""
        super().__init__(f"no answer from {target} within {timeout_s:g} s")
        self.target = target
        self.timeout_s = timeout_s


class Overloaded(CallError):
    """A call was rejected because the target's mailbox is full. The caller can retry later."""

    def __init__(self, target: object, waiting: int) -> None:
        """Report that the actor with the name or pid `target` already has `waiting` messages queued."""
        super().__init__(f"{target} is overloaded: {waiting} messages are waiting")
        self.target = target
        self.waiting = waiting


class ProcessDown(CallError):
    """The callee exited before it replied. `reason` is its exit reason."""

    def __init__(self, target: object, reason: Any) -> None:
        """Report that the actor with the name or pid `target` exited with the exit reason `reason`."""
        super().__init__(f"{target} is down: {describe(reason)}")
        self.target = target
        self.reason = reason


class NoProcess(ProcessDown):
    """The target process does not exist or has already exited."""

    def __init__(self, target: object) -> None:
        """Report that no live actor has the name or pid `target`, with OTP's exit reason `noproc`."""
        super().__init__(target, "noproc")


class StartError(OtpError):
    """A process failed to start. `reason` is the failure that its `init` returned or raised."""

    def __init__(self, target: object, reason: Any) -> None:
        """Report that an actor failed to start for `reason`; `target` is its name, or else its class name."""
        super().__init__(f"{target} did not start: {describe(reason)}")
        self.target = target
        self.reason = reason


class Refused(OtpError):
    """A request to a supervisor or the name registry was rejected, with an OTP `reason` like `not_found`."""

    def __init__(self, target: object, reason: Any) -> None:
        """Report a request rejected with an OTP `reason` such as `not_found`.

        `target` is the name or pid of the supervisor that rejected it, or the actor name that could not be registered
        or unregistered.
        """
        super().__init__(f"{target}: {describe(reason)}")
        self.target = target
        self.reason = reason


class ProcessExit(BaseException):
    """Raised inside a process to unwind its stack when it must exit immediately."""

    def __init__(self, reason: Any) -> None:
        """Carry the `reason` with which the current actor must exit, such as `shutdown` or `killed`."""
        super().__init__(describe(reason))
        self.reason = reason


class Crash(msgspec.Struct, frozen=True, eq=False):
    """The exit reason of a process that was ended by an unhandled exception."""

    kind: str
    message: str
    exception: BaseException
    traceback: str = ""

    @classmethod
    def of(cls, error: BaseException) -> Crash:
        """Build a Crash from an exception, replacing its traceback with text to release the frames."""
        text = "".join(traceback.format_exception(error))
        error.__traceback__ = None
        return cls(type(error).__name__, str(error), error, text)

    def __str__(self) -> str:
        """Return the exception's type and message, as in `ValueError: no`, without the traceback."""
        return f"{self.kind}: {self.message}" if self.message else self.kind


def describe(reason: Any) -> str:
    """Format an exit reason on one line.

    Examples: `shutdown`, `ValueError: no`, `shutdown: failed_to_start_child: a: ...`.
    """
    if isinstance(reason, tuple):
        return ": ".join(describe(part) for part in reason)
    return str(reason)


def is_normal_exit(reason: Any) -> bool:
    """Return whether an exit reason is `normal`, `shutdown` or `("shutdown", detail)`."""
    if isinstance(reason, tuple):
        return len(reason) > 0 and isinstance(reason[0], str) and reason[0] == "shutdown"
    return isinstance(reason, str) and reason in ("normal", "shutdown")
