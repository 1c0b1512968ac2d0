"""Tells one cluster's controller what has changed in flurmdbd's registry.

slurmctld reads the registry when it starts and never again, and it connects only when it has something to report. So it
is told where it has last registered, connected or not, and what it has missed is told later.
"""

from __future__ import annotations

import threading
import time

import structlog

from flurm.accounting.controllers import updates
from flurm.core.records.registry import Registry
from flurm.net import rpc
from flurm.threads import helper
from protocol.auth import FrameSigner
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.messages import AccountingUpdate, ReturnCode

__all__ = ["PUSH_S", "Herald"]

PUSH_S = 5.0
FIRST_PAUSE_S, LONGEST_PAUSE_S = 1.0, 60.0

log = structlog.get_logger(__name__)


class Herald:
    """`known` is what that controller has. For many threads; one that does not answer is not waited for again."""

    def __init__(self, cluster: str, known: Registry, signer: FrameSigner) -> None:
        self._cluster, self._signer = cluster, signer
        self._known = self._newest = known
        self._pause_s = self._next_s = 0.0
        self._is_under_way = False
        self._changed = threading.Condition()

    def tell(self, newest: Registry) -> None:
        """Set out where there is something to tell, and it is time. Waits for nothing."""
        with self._changed:
            self._newest = newest
            if newest is not self._known and not self._is_under_way and time.monotonic() >= self._next_s:
                helper("sends accounting updates to a controller", self._go).start()
                self._is_under_way = True

    def wait(self, until_s: float) -> None:
        """For the controller to know."""
        with self._changed:
            self._changed.wait_for(lambda: self._pause_s or not self._is_under_way, until_s - time.monotonic())

    def is_back(self) -> None:
        """The controller has registered."""
        self._pause_s = self._next_s = 0.0

    def _go(self) -> None:
        told, is_heard = self._newest, False
        try:
            is_heard = self._is_heard(told)
        finally:
            with self._changed:
                self._known = told if is_heard else self._known
                self._pause_s = 0.0 if is_heard else min(2 * self._pause_s or FIRST_PAUSE_S, LONGEST_PAUSE_S)
                self._next_s, self._is_under_way = time.monotonic() + self._pause_s, False
                self.tell(self._newest)
                self._changed.notify_all()

    def _is_heard(self, told: Registry) -> bool:
        site = told.sites[self._cluster]
        if not (news := updates(self._known, told, site.name)):
            return True
        address, kind = (site.host, site.port), MessageType.ACCOUNTING_UPDATE_MSG
        patience_s = PUSH_S + self._pause_s  # one that is slow is given longer each time; nobody waits for that
        try:
            answer = rpc.call(
                address, kind, AccountingUpdate(news), version=site.version, signer=self._signer,
                timeout_s=patience_s, connect_s=PUSH_S,
            ).body  # fmt: skip
        except (rpc.Unreachable, ProtocolError) as error:
            if not self._pause_s:
                log.warning(
                    "cannot send accounting updates to a controller; will retry", cluster=site.name, reason=str(error)
                )
            return False
        if answer != ReturnCode():
            log.warning("controller rejected accounting updates", cluster=site.name, answer=repr(answer))
        return answer != ReturnCode(Errno.ESLURM_IN_STANDBY_MODE)
