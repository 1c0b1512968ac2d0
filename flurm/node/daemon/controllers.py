"""flurmd's client for the cluster's controllers: failover order and protocol version.

The protocol has no version negotiation; a controller closes the connection on an unknown version. Registration finds a
working version, and all other messages use it. slurmctld is addressed in its own release even if that is newer than
`PREFERRED_VERSION`, because 26.05 mislabels the credentials of jobs with an older node.

The version applies to all controllers, since a report may reach a backup before a registration does. Every registration
checks it again, because slurmctld and FLURM's controller may replace each other while flurmd runs.
"""

import errno
import threading
import time
from collections.abc import Callable, Sequence

import structlog
from msgspec.structs import replace

from flurm.net import rpc
from flurm.node.daemon.settings import PREFERRED_VERSION, VERSIONS
from flurm.slurm import step_usage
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

VERSION_ERRORS = (Errno.SLURM_PROTOCOL_VERSION_ERROR, Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR)
STANDBY_ERRORS = (Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP)
FIRST_RETRY_S = 0.2
NO_STEPMGR_MESSAGE = (
    "the job's first node runs flurmd, which does not support stepmgr; with slurmctld, do not use enable_stepmgr "
    "or --stepmgr"
)

Address = tuple[str, int]

log = structlog.get_logger(__name__)


class ControllerClient:
    """A thread-safe RPC client that fails over between controllers and prefers the last one to respond."""

    tracked_tres: Sequence[DbTresNoalloc] = ()
    """The cluster's TRES, from the reply to this daemon's first registration."""

    def __init__(
        self,
        addresses: Sequence[Address],
        signer: FrameSigner,
        timeout_s: float = 10.0,
        connect_s: float | None = None,
    ) -> None:
        """Set up flurmd's client for the controllers at `addresses`, without connecting.

        They are tried in order. `signer` authenticates the requests. `timeout_s` limits a request, and `connect_s` a
        connection attempt.
        """
        self._signer = signer
        self._lock = threading.Lock()
        self._order: list[Address] = []
        self._version: int | None = None
        self._has_config_hash = False
        self.last_contact_s = self.last_contact_monotonic_s = 0.0
        self.reconfigure(addresses, timeout_s, connect_s)

    def reconfigure(self, addresses: Sequence[Address], timeout_s: float, connect_s: float | None) -> None:
        """Replace the controller addresses and timeouts. The last one to respond stays first if it is listed."""
        with self._lock:
            preferred = [address for address in self._order[:1] if address in addresses]
            self._order = preferred + [address for address in addresses if address not in preferred]
            self.timeout_s, self._connect_s = timeout_s, connect_s

    @property
    def addresses(self) -> tuple[Address, ...]:
        """All controller addresses, starting with the last one to respond."""
        with self._lock:
            return tuple(self._order)

    @property
    def version(self) -> int:
        """The protocol version used for requests to the controllers."""
        return self._version or PREFERRED_VERSION

    @property
    def is_slurmctld(self) -> bool:
        """Whether the controller is Slurm's slurmctld instead of FLURM's."""
        return self._has_config_hash or self.version < PREFERRED_VERSION

    def detect_flurm(self) -> bool:
        """Return whether the controller is FLURM's, asking it if this daemon has not registered yet.

        Raises `flurm.net.rpc.UnreachableError` if none can be asked.
        """
        failure = None
        for address in self.addresses:
            if self._version is None:
                try:
                    self._probe_controller(address)
                except rpc.UnreachableError as error:
                    failure = error
        if self._version is None and failure:
            raise failure
        return self._version is not None and not self.is_slurmctld

    def record_contact(self) -> None:
        """Record that a controller has just been in contact."""
        self.last_contact_s, self.last_contact_monotonic_s = time.time(), time.monotonic()

    def call(self, msg_type: int, record: Record | None, version: int = 0) -> rpc.RpcResponse:
        """Send a request to each controller in turn until one responds.

        Raises `flurm.net.rpc.UnreachableError`, or `flurm.net.rpc.NoResponseError` if a controller accepted the request
        and closed the connection, as it does for messages without a reply.
        """
        record = record and self.pad_usage(record)
        # A hung controller may read the request minutes later, when the job is running again. The next controller
        # therefore gets the identical frame, which the cluster deduplicates by its credential.
        unanswered: dict[int, bytes] = {}

        def send_to(address: Address) -> rpc.RpcResponse:
            """Send the request to one controller, reusing a frame that another may already have received."""
            request_version = version or self.version
            request = unanswered.get(request_version) or make_request(
                msg_type, record, request_version, self._signer, time.time()
            )
            try:
                return self._send(address, request)
            except rpc.UnreachableError as error:
                if not isinstance(error, rpc.NotConnectedError):
                    unanswered[request_version] = request
                raise

        return self._try_controllers(send_to)

    def call_one(self, address: Address, msg_type: int, record: Record) -> rpc.RpcResponse:
        """Send a request to one controller, without failing over. Raises like `call`."""
        return self._send(address, make_request(msg_type, record, self.version, self._signer, time.time()))

    def register(self, build_registration: Callable[[int], Record]) -> rpc.RpcResponse:
        """Register this node with a controller, finding a protocol version that it accepts. Raises like `call`."""

        def register_with(address: Address) -> rpc.RpcResponse:
            """Detect one controller's kind and release, then register in a protocol version that it accepts."""
            self._probe_controller(address)
            return self._negotiate(address, build_registration)

        response = self._try_controllers(register_with)
        if isinstance(response.body, NodeRegistrationResponse):
            self.tracked_tres = response.body.tres_list or ()
        return response

    def pad_usage(self, record: Record) -> Record:
        """Extend a message's usage arrays, if it has any, to all TRES that the cluster tracks."""
        if not isinstance(record, BatchComplete | StepComplete | StepStat):
            return record
        return replace(
            record, jobacct=step_usage.pad_tres_arrays(record.jobacct, (tres.id for tres in self.tracked_tres))
        )

    def _try_controllers(self, send: Callable[[Address], rpc.RpcResponse]) -> rpc.RpcResponse:
        """Call `send` for each controller and return the first response that is not from a standby."""
        failures: list[rpc.UnreachableError] = []
        for address in self.addresses:
            try:
                response = send(address)
            except rpc.UnreachableError as error:
                if isinstance(error, rpc.NoResponseError):
                    self.prefer(address)
                    raise
                failures.append(error)
                continue
            if return_code(response) in STANDBY_ERRORS:
                failures.append(rpc.UnreachableError(f"controller {address[0]}:{address[1]} is in standby mode"))
                continue
            self.prefer(address)
            self.record_contact()
            return response
        raise rpc.UnreachableError("; ".join(map(str, failures)) or "no controller is configured")

    def _probe_controller(self, address: Address) -> None:
        """Detect whether a controller is slurmctld, and its release. FLURM's reports no configuration hash."""
        request_version = min(self.version, PREFERRED_VERSION)
        request = make_request(MessageType.REQUEST_BUILD_INFO, LastUpdate(), request_version, self._signer, time.time())
        try:
            build_info = self._send(address, request).body
        except (rpc.NoResponseError, ProtocolError) as error:
            log.debug("cannot query the controller's version and configuration", address=address, reason=str(error))
            return
        if not isinstance(build_info, BuildInfoResponse):
            return
        self._has_config_hash = build_info.hash_val != NO_VAL
        if not self._has_config_hash:
            self._version = PREFERRED_VERSION
            return
        known = (version for version in Version if versions.name(version) <= (build_info.version or ""))
        self._version = max([request_version, *known])
        if "enable_stepmgr" in (build_info.slurmctld_params or "").lower():
            log.error("jobs that have this node as their first node cannot run steps", reason=NO_STEPMGR_MESSAGE)

    def _negotiate(self, address: Address, build_registration: Callable[[int], Record]) -> rpc.RpcResponse:
        """Register this node in the known protocol version, or try each version until one is accepted.

        `build_registration` returns the message for a given version.
        """
        known, msg_type = self._version, MessageType.MESSAGE_NODE_REGISTRATION_STATUS
        for version in (known,) if known else VERSIONS:
            try:
                response = self._send(
                    address, make_request(msg_type, build_registration(version), version, self._signer, time.time())
                )
            except rpc.NoResponseError:
                log.debug("controller rejected this Slurm protocol version", address=address, version=version)
                continue
            if response.frame.version != version or return_code(response) in VERSION_ERRORS[:1]:
                continue
            self._version = version
            return response
        self._version = None
        raise rpc.UnreachableError(
            f"controller {address[0]}:{address[1]} accepts none of the Slurm protocol versions that this node supports"
        )

    def _send(self, address: Address, request: bytes) -> rpc.RpcResponse:
        """Send an encoded request to one controller and return its response, without failing over."""
        return rpc.send(address, request, timeout_s=self.timeout_s, connect_s=self._connect_s)

    def prefer(self, address: Address) -> None:
        """Move a controller to the front of the failover order."""
        with self._lock:
            if address in self._order[1:]:
                self._order.remove(address)
                self._order.insert(0, address)


def retry_delay_s(failures: int, max_s: float) -> float:
    """Return the exponential backoff delay after this many consecutive failures, capped at `max_s`."""
    return min(FIRST_RETRY_S * (1 << min(failures - 1, 30)), max_s)


def describe_controller_error(code: int | None) -> str:
    """Return a log message that explains a controller's error code."""
    if code == errno.ENOENT:
        hint = "the node was deleted, is not configured, or would exceed MaxNodeCount"
        return f"the controller returned error {code}: no such node; {hint}"
    message = f"the controller returned error {code}: {errno_text(code or 0)}"
    if code == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR:
        message += "; check that the node and the controller have synchronized clocks and the same authentication key"
    return message


def return_code(response: rpc.RpcResponse) -> int | None:
    """Return the code of a RESPONSE_SLURM_RC, or None for any other response."""
    return response.body.return_code if isinstance(response.body, ReturnCode) else None
