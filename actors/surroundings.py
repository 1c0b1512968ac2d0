"""What a controller's services are given to work with; `actors.environment` adds those services for the processes.

Requests (actors.net.serving) and node agents (actors.net.agent) need no more than this: where things are stored, who is
believed, what is in force, the way to the others, and the time.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Protocol

from actors.failures import Failures
from actors.net.forwarding import Forwarder
from actors.net.peers import Peers
from actors.published import Published
from flurm.accounting.keeper import Keeper
from flurm.accounting.outbox import Outbox
from flurm.bridge.configure import Reading
from flurm.bridge.orders import Order
from flurm.bridge.sackds import Sackds
from flurm.bridge.shown.stats import Counters
from flurm.config import Config, ConfigFiles
from flurm.core.effects import Reply
from flurm.net import rpc
from flurm.otp import Environment
from flurm.storage.layout import Store
from protocol.auth import Authority

__all__ = ["Clock", "Control", "Ids", "Surroundings"]


class Clock(Protocol):
    """What is used of the module `time`."""

    def time(self) -> float:
        """Seconds since 1970."""

    def monotonic(self) -> float:
        """Seconds, for intervals."""

    def sleep(self, seconds: float, /) -> None:
        """Let time pass."""


class Ids(Protocol):
    """Gives requests their ids."""

    def next(self) -> str:
        """One that no other request of the cluster ever has."""


class Control(Protocol):
    """The application, as the processes of its tree see it."""

    pid: int

    def carry_out(self, order: Order) -> Reply:
        """Do what an administrator asks of the controller itself."""

    def reconfigure(self) -> Reply:
        """Read the configuration again, here and on the other controllers."""

    def follow(self) -> None:
        """Read the own files again, as another controller has configured the cluster."""

    def request_stop(self, reason: str) -> None:
        """Have the controller end."""

    def fail(self, reason: str) -> None:
        """Have it end with an error: it cannot go on."""


class Surroundings(Environment):
    """What is given; what is None is not there in a controller that is alone, or in a simulated one."""

    config: Config
    """The configuration in force."""
    reading: Reading | None = None
    """The files that it was read from, and what they say."""
    store: Store
    authority: Authority
    """Who sent a frame; its `signer` proves who we are, its `launch_signer` signs what nodes shall start."""
    published: Published
    """What the processes of the tree tell of themselves."""
    control: Control
    counters: Counters
    """What sdiag shows."""
    sackds: Sackds
    """Auth daemons that have asked for the configuration files."""
    started_s: int
    started_monotonic_s: float = 0.0
    clock: Clock = time
    peers: Peers | None = None
    """The other controllers."""
    forwarder: Forwarder | None = None
    """Gives requests to the controller in charge; None where this one always is."""
    request_ids: Ids | None = None
    """For requests that may be forwarded."""
    call_node: Callable[..., rpc.Answer] = staticmethod(rpc.call)
    """Asks a node's daemon."""
    accounts: Keeper | None = None
    """Keeps them, or reports to who does."""
    node_uids: dict[str, int]
    """Node -> the user that its daemon was found to run as."""

    @cached_property
    def failures(self) -> Failures:
        """Work that fails time and again."""
        return Failures(self.clock.monotonic)

    @property
    def outboxes(self) -> Sequence[Outbox]:
        """The queues of accounting records, which must be on disk before a snapshot replaces their log entries."""
        return self.accounts.outboxes if self.accounts else ()

    @property
    def uptime_s(self) -> float:
        """Since the start, however the clock has been set meanwhile."""
        return self.clock.monotonic() - self.started_monotonic_s

    @property
    def config_files(self) -> ConfigFiles | None:
        """The files for those who have none of their own."""
        return self.reading.files if self.reading is not None else None
