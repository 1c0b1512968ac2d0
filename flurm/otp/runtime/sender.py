"""One-shot results that callers wait on.

An `Outcome` holds a lock until the first `settle` and ignores later results. The result list needs no lock of its own,
because `list.append` is atomic and the first entry wins. A reply, the callee's exit or kill, and an exit signal to the
caller can therefore race safely without a mutex per message.
"""

import _thread
from typing import Any, Final

from flurm.otp.messages import Pid, Response, ResponseDown
from flurm.otp.ports import ProcessPort

REPLIED: Final = 0
DOWN: Final = 1
EXITING: Final = 2


class Outcome:
    """A one-shot future for a `(kind, value)` pair. The first call to `settle` wins."""

    __slots__ = ("_lock", "_results")

    def __init__(self) -> None:
        """Create an unset one-shot result, on which `wait` blocks until `settle` is called."""
        self._lock: Any = _thread.allocate_lock()
        self._lock.acquire()
        self._results: list[tuple[int, Any]] = []

    def settle(self, kind: int, value: Any) -> None:
        """Set the result and wake the waiter, unless a result is already set.

        `kind` is REPLIED, DOWN (the other side failed) or EXITING (the waiter must exit).
        """
        self._results.append((kind, value))
        try:
            self._lock.release()
        except RuntimeError:  # Already settled.
            pass

    def wait(self, timeout_s: float) -> tuple[int, Any] | None:
        """Wait for `(kind, value)`, or return None on timeout. The timeout may be infinite."""
        if timeout_s == float("inf"):
            self._lock.acquire()
        elif not self._lock.acquire(timeout=max(timeout_s, 0)):
            return None
        return self._results[0]


class Sender(Outcome):
    """The reply handle of a pending call. Reply from any thread with `system.reply(sender, value)`."""

    __slots__ = ("callee", "pid")

    def __init__(self, callee: ProcessPort, pid: Pid | None) -> None:
        """Create the reply handle of a call to the actor `callee`; `pid` is the calling actor's, if any."""
        super().__init__()
        self.callee = callee
        self.pid = pid

    def reply(self, value: Any) -> None:
        """Deliver the reply to the caller."""
        self.callee.pending.pop(self, None)
        self.settle(REPLIED, value)


class AsyncSender(Sender):
    """The reply handle for `send_request`, which delivers the result to the requester's inbox."""

    __slots__ = ("process", "tag")

    def __init__(self, callee: ProcessPort, process: ProcessPort, tag: Any) -> None:
        """Create a handle that sends the reply of `callee` to the actor `process`, labelled with `tag`."""
        super().__init__(callee, process.pid)
        self.process = process
        self.tag = tag

    def settle(self, kind: int, value: Any) -> None:
        """Send Response or ResponseDown to the requester, unless a result was already sent."""
        result = (kind, value)
        self._results.append(result)
        if self._results[0] is result:
            response = Response(self.tag, value) if kind == REPLIED else ResponseDown(self.tag, value)
            self.process.put_info(response)
