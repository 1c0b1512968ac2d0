"""The controllers of the cluster as a node daemon sees them: whom to ask first, and in which version.

There is no negotiation on the wire: a controller closes the connection of whoever speaks a release that it does not
know. Registration finds the version out, everything else uses what it found. A slurmctld is spoken to in its own
release also where that is newer than `NEWEST_SPOKEN`: 26.05 mislabels the credentials of jobs with an older node.

What is found holds for all controllers, since a report may reach a backup before a registration. It is looked at anew
with every registration: Slurm's controller and FLURM's may take each other's place while this daemon runs.
"""

from __future__ import annotations

import errno
import threading
import time
from collections.abc import Callable, Sequence

import structlog
from msgspec.structs import replace

from actors.node_daemon.settings import NEWEST_SPOKEN, VERSIONS
from flurm.accounting import measured
from flurm.net import rpc
from protocol import versions
from protocol.auth import FrameSigner
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno, errno_text
from protocol.errors import ProtocolError
from protocol.exchange import make_request
from protocol.messages import (
    BatchComplete,
    BuildInfoResponse,
    DbTresNoalloc,
    LastUpdate,
    NodeRegistrationResponse,
    StepComplete,
    StepStat,
)
from protocol.messages.replies import ReturnCode
from protocol.schema import Record
from protocol.versions import Version

REFUSED_VERSION = (Errno.SLURM_PROTOCOL_VERSION_ERROR, Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR)
NOT_IN_CHARGE = (Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP)
FIRST_RETRY_S = 0.2
NO_MANAGER = (
    "the job's first node runs flurmd, which does not support stepmgr; with slurmctld, do not use enable_stepmgr "
    "or --stepmgr"
)

Address = tuple[str, int]

log = structlog.get_logger(__name__)


class Controllers:
    """Calls whichever controller answers; remembers which one did. Safe for many threads."""

    tracked_tres: Sequence[DbTresNoalloc] = ()
    """The cluster's TRES, from the reply to this daemon's first registration."""

    def __init__(
        self,
        addresses: Sequence[Address],
        signer: FrameSigner,
        timeout_s: float = 10.0,
        connect_s: float | None = None,
    ) -> None:
        self._signer = signer
        self._lock = threading.Lock()
        self._order: list[Address] = []
        self._version: int | None = None
        self._has_hash = False
        self.heard_s = self.heard_monotonic_s = 0.0
        self.renew(addresses, timeout_s, connect_s)

    def renew(self, addresses: Sequence[Address], timeout_s: float, connect_s: float | None) -> None:
        """These are the controllers from now on. The one that answered last is still asked first, where it is one."""
        with self._lock:
            known = [address for address in self._order[:1] if address in addresses]
            self._order = known + [address for address in addresses if address not in known]
            self.timeout_s, self._connect_s = timeout_s, connect_s

    @property
    def addresses(self) -> tuple[Address, ...]:
        """All controllers, the one that answered last first."""
        with self._lock:
            return tuple(self._order)

    @property
    def version(self) -> int:
        """The version that they are addressed in."""
        return self._version or NEWEST_SPOKEN

    @property
    def is_slurmctld(self) -> bool:
        """Whether they are Slurm's."""
        return self._has_hash or self.version < NEWEST_SPOKEN

    def heard(self) -> None:
        """A controller has shown that it is there."""
        self.heard_s, self.heard_monotonic_s = time.time(), time.monotonic()

    def call(self, msg_type: int, record: Record | None, version: int = 0) -> rpc.Answer:
        """Ask the controllers in turn until one answers. Raises Unreachable; NoAnswer when one took the request but
        closed without a word, as they do with messages that want no answer.

        One that hangs may read it minutes later, when the job that it is about runs again. So the next gets the same
        frame: by its credential the cluster knows that it has heard this (`flurm.core.answers`).
        """
        record = record and self.pad_usage(record)
        unanswered: dict[int, bytes] = {}

        def ask(address: Address) -> rpc.Answer:
            spoken = version or self.version
            request = unanswered.get(spoken) or make_request(msg_type, record, spoken, self._signer, time.time())
            try:
                return self._send(address, request)
            except rpc.Unreachable as error:
                if not isinstance(error, rpc.NotConnected):
                    unanswered[spoken] = request
                raise

        return self._in_turn(ask)

    def register(self, make: Callable[[int], Record]) -> rpc.Answer:
        """As `call`, finding out which version the controller takes; `make(version)` gives the registration."""

        def ask(address: Address) -> rpc.Answer:
            self._meet(address)
            return self._negotiate(address, make)

        answer = self._in_turn(ask)
        if isinstance(answer.body, NodeRegistrationResponse):
            self.tracked_tres = answer.body.tres_list or ()
        return answer

    def pad_usage(self, record: Record) -> Record:
        """Extend a message's usage arrays, if it has any, to all TRES that the cluster tracks."""
        if not isinstance(record, BatchComplete | StepComplete | StepStat):
            return record
        return replace(record, jobacct=measured.pad(record.jobacct, (each.id for each in self.tracked_tres)))

    def _in_turn(self, ask: Callable[[Address], rpc.Answer]) -> rpc.Answer:
        failures: list[rpc.Unreachable] = []
        for address in self.addresses:
            try:
                answer = ask(address)
            except rpc.Unreachable as error:
                if isinstance(error, rpc.NoAnswer):
                    self._prefer(address)
                    raise
                failures.append(error)
                continue
            if return_code(answer) in NOT_IN_CHARGE:
                failures.append(rpc.Unreachable(f"controller {address[0]}:{address[1]} is in standby mode"))
                continue
            self._prefer(address)
            self.heard()
            return answer
        raise rpc.Unreachable("; ".join(map(str, failures)) or "no controller is configured")

    def _meet(self, address: Address) -> None:
        """Learn whether it is a slurmctld, and of which release. FLURM's controller has no hash of its files."""
        spoken = min(self.version, NEWEST_SPOKEN)
        request = make_request(MessageType.REQUEST_BUILD_INFO, LastUpdate(), spoken, self._signer, time.time())
        try:
            site = self._send(address, request).body
        except (rpc.NoAnswer, ProtocolError) as error:
            log.debug("cannot query the controller's version and configuration", address=address, reason=str(error))
            return
        if not isinstance(site, BuildInfoResponse):
            return
        self._has_hash = site.hash_val != NO_VAL
        if not self._has_hash:
            self._version = NEWEST_SPOKEN
            return
        known = (each for each in Version if versions.name(each) <= (site.version or ""))
        self._version = max([spoken, *known])
        if "enable_stepmgr" in (site.slurmctld_params or "").lower():
            log.error("jobs that have this node as their first node cannot run steps", reason=NO_MANAGER)

    def _negotiate(self, address: Address, make: Callable[[int], Record]) -> rpc.Answer:
        known, msg_type = self._version, MessageType.MESSAGE_NODE_REGISTRATION_STATUS
        for version in (known,) if known else VERSIONS:
            try:
                answer = self._send(address, make_request(msg_type, make(version), version, self._signer, time.time()))
            except rpc.NoAnswer:
                log.debug("controller rejected this Slurm protocol version", address=address, version=version)
                continue
            if answer.frame.version != version or return_code(answer) in REFUSED_VERSION[:1]:
                continue
            self._version = version
            return answer
        self._version = None
        raise rpc.Unreachable(
            f"controller {address[0]}:{address[1]} accepts none of the Slurm protocol versions that this node supports"
        )

    def _send(self, address: Address, request: bytes) -> rpc.Answer:
        return rpc.send(address, request, timeout_s=self.timeout_s, connect_s=self._connect_s)

    def _prefer(self, address: Address) -> None:
        with self._lock:
            if address in self._order[1:]:
                self._order.remove(address)
                self._order.insert(0, address)


def retry_delay_s(failures: int, most_s: float) -> float:
    """How long to wait after so many failures in a row: twice as long each time, however long they stay away."""
    return min(FIRST_RETRY_S * (1 << min(failures - 1, 30)), most_s)


def refusal(code: int | None) -> str:
    """What the log says of a controller's error number."""
    if code == errno.ENOENT:
        why = "the node was deleted, is not configured, or would exceed MaxNodeCount"
        return f"the controller returned error {code}: no such node; {why}"
    said = f"the controller returned error {code}: {errno_text(code or 0)}"
    return (
        said
        + "; check that the node and the controller have synchronized clocks and the same authentication key"
        * (code == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR)
    )


def return_code(answer: rpc.Answer) -> int | None:
    """The number in a RESPONSE_SLURM_RC, None for any other answer."""
    return answer.body.return_code if isinstance(answer.body, ReturnCode) else None
