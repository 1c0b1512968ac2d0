"""Mailbox depth checks, which provide backpressure for casts.

A call to an overloaded process fails automatically (`flurm.otp`), but a cast does not. Senders of casts that can be
deferred check the mailbox here first.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from flurm.otp import Overloaded, SystemPort
from flurm.otp.messages import RuntimeEvent

MAX_BACKLOG = 1000


def is_keeping_up(system: SystemPort[object], name: str) -> bool:
    """Return whether the actor `name` has at most MAX_BACKLOG queued messages, or does not exist.

    Periodic checks skip a lagging actor, because they would only queue duplicates. Client requests are bounded
    elsewhere and never fill the mailbox.
    """
    process = system.find(name)
    return process is None or process.mailbox <= MAX_BACKLOG


def check_not_overloaded(system: SystemPort[object], name: str) -> None:
    """Raise Overloaded if the mailbox of the actor `name` is full, as a call to it would."""
    process = system.find(name)
    if process is not None and process.mailbox > process.max_mailbox:
        raise Overloaded(name, process.mailbox)


def overloaded_mailboxes(processes: Iterable[Any]) -> dict[str, int]:
    """Return the mailbox depth of each overloaded process, by name.

    This is checked from outside, because a stuck process cannot detect its own overload.
    """
    return {
        process.name or str(process.pid): process.mailbox
        for process in processes
        if process.mailbox > process.max_mailbox
    }


class OverloadCounter:
    """A system observer that counts mailbox overloads (`counts`) and restarts by process name.

    Unnamed processes (connection handlers) share the key `""`. The counts survive process restarts.
    """

    def __init__(self) -> None:
        """Start with no mailbox overloads or restarts counted for any actor."""
        self.counts: Counter[str] = Counter()
        self.restarts: Counter[str] = Counter()

    def __call__(self, event: RuntimeEvent) -> None:
        """Count an actor's mailbox overload or restart, and ignore other runtime events."""
        if event.kind == "overloaded":
            self.counts[event.name or ""] += 1
        elif event.kind == "restarted":
            self.restarts[event.name or ""] += 1
