"""Pushes changes of flurmdbd's registry to a cluster's controller.

slurmctld reads the registry only at startup and connects only when it has something to report. Updates therefore go to
its last registered address whether or not it is connected, and missed updates are retried.
"""

import threading
import time

import structlog

from flurm.accounting.controller_rpc import build_registry_updates
from flurm.core.records.registry import Registry
from flurm.net import rpc
from flurm.net.transport import for_any_server
from flurm.util.backoff import next_delay_s
from flurm.util.threads import background_thread
from protocol.auth import FrameSigner
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.messages import AccountingUpdate, ReturnCode

PUSH_TIMEOUT_S = 5.0
MIN_RETRY_DELAY_S, MAX_RETRY_DELAY_S = 1.0, 60.0

log = structlog.get_logger(__name__)


class UpdateSender:
    """A sender of account, user and QOS changes from flurmdbd to one controller.

    `known` is the registry that the controller already has. Thread-safe. After a failed delivery, `wait()` returns
    immediately while retries continue.
    """

    def __init__(self, cluster: str, known: Registry, signer: FrameSigner) -> None:
        """Prepare to push user, account and QOS changes to the controller of the named cluster.

        `known` is the version of that data that the controller already has.
        """
        self._cluster, self._signer = cluster, signer
        self._known = self._latest = known
        self._retry_delay_s = self._next_attempt_s = 0.0
        self._is_sending = False
        self._changed = threading.Condition()

    def push(self, latest: Registry) -> None:
        """Start sending a controller the user, account and QOS changes up to `latest`, in the background.

        Nothing starts while a send is running or backing off.
        """
        with self._changed:
            self._latest = latest
            if latest is not self._known and not self._is_sending and time.monotonic() >= self._next_attempt_s:
                background_thread("sends accounting updates to a controller", self._run_attempt).start()
                self._is_sending = True

    def wait(self, until_s: float) -> None:
        """Wait until the current accounting update has been sent, or until the monotonic time `until_s`.

        Returns immediately after a failed delivery.
        """
        with self._changed:
            version = self._latest.version  # later changes of other clients must not prolong the wait
            self._changed.wait_for(
                lambda: self._retry_delay_s or not self._is_sending or self._known.version >= version,
                until_s - time.monotonic(),
            )

    def reset_backoff(self) -> None:
        """Allow an immediate retry, because the controller has registered again."""
        self._retry_delay_s = self._next_attempt_s = 0.0

    def _run_attempt(self) -> None:
        """Try once to send a controller its accounting updates, adjust the backoff, and go on if due."""
        registry, delivered = self._latest, False
        try:
            delivered = self._send_updates(registry)
        finally:
            with self._changed:
                self._known = registry if delivered else self._known
                self._retry_delay_s = (
                    0.0 if delivered else next_delay_s(self._retry_delay_s, MIN_RETRY_DELAY_S, MAX_RETRY_DELAY_S)
                )
                self._next_attempt_s, self._is_sending = time.monotonic() + self._retry_delay_s, False
                self.push(self._latest)
                self._changed.notify_all()

    def _send_updates(self, registry: Registry) -> bool:
        """Send a controller an ACCOUNTING_UPDATE_MSG with the changes that lead to `registry`.

        Return False if the delivery must be retried.
        """
        cluster = registry.sites[self._cluster]
        if not (changes := build_registry_updates(self._known, registry, cluster.name)):
            return True
        address, kind = (cluster.host, cluster.port), MessageType.ACCOUNTING_UPDATE_MSG
        timeout_s = PUSH_TIMEOUT_S + self._retry_delay_s  # retries block no client, so they can wait longer
        try:
            response = rpc.call(
                address, kind, AccountingUpdate(changes), version=cluster.version, signer=self._signer,
                timeout_s=timeout_s, connect_s=PUSH_TIMEOUT_S, transport=for_any_server(address),
            ).body  # fmt: skip
        except (rpc.UnreachableError, ProtocolError) as error:
            if not self._retry_delay_s:
                log.warning(
                    "cannot send accounting updates to a controller; will retry",
                    cluster=cluster.name,
                    reason=str(error),
                )
            return False
        if response != ReturnCode():
            log.warning("controller rejected accounting updates", cluster=cluster.name, answer=repr(response))
        return response != ReturnCode(Errno.ESLURM_IN_STANDBY_MODE)
