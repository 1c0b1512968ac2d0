"""The join protocol: one JSON line from the joining host, then one from the controller, over TLS.

`flurmd --token` sends one request, without a `step`, and receives the MUNGE key. `flurm join` sends one request for
each `Step`.
"""

import enum
import ssl
import time
from typing import Annotated

import msgspec

from flurm.config.managed.cache import ClusterConfig
from flurm.core.records.rollout import HostProgress, Package

MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES = 64 << 10, 32 << 20
"""Line length limits. Requests are unauthenticated, whereas a response carries the whole key."""
PREVIOUS_CA_NAME = "previous-ca.flurm.invalid"
"""The TLS server name with which a host asks for a certificate from the CA that was replaced last."""


class Step(enum.Enum):
    """The steps of `flurm join`."""

    INSPECT = "inspect"
    """Check the token and the name, and return the leader's time and the cluster's ports. Nothing changes."""
    ENROL = "enrol"
    """Check that the host is reachable, consume one use of the token, and return the keys of its role."""
    ADMIT = "admit"
    """Complete the join of a host whose daemon is running. A controller becomes a Raft member."""
    WITHDRAW = "withdraw"
    """Undo the enrolment of a host whose join has failed."""
    RENEW = "renew"
    """Consume one use of the token for a node or login host that has joined before: enrol it and return the key."""
    MOVE = "move"
    """Change the address of a controller, which signs the token itself."""
    FETCH = "fetch"
    """Return a host's new keys. The host's signature takes the place of the token."""
    CERTIFY = "certify"
    """Return a new TLS certificate for a node or login host, which signs the request as for FETCH."""
    ASSIGN = "assign"
    """Tell an automatic host whether it must run a controller. A spare offers itself by adding its `address`."""
    ADMINISTER = "administer"
    """Authenticate an automatic host, which then sends a line with the name and JSON of an administrative request."""
    UPGRADE = "upgrade"
    """Record a host's progress in an upgrade, and return its order. It is signed like FETCH."""


class UpgradeReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """A host's progress in the rollout that it last heard of, or its request for a `chunk` of the package."""

    rollout_id: str = ""
    progress: HostProgress = HostProgress()
    chunk: str = ""


class UpgradeOrder(msgspec.Struct, frozen=True):
    """The fields of a `Rollout` that concern one host, which reports again after `interval_s`."""

    rollout_id: str
    package: Package | None
    undoes: str
    timeout_s: float
    progress: HostProgress
    is_done: bool
    interval_s: float


class JoinRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A joining host's request. Retries with the same `attempt` ID count as one use of the token."""

    token: str
    node: str
    attempt: str
    step: Step | None = None
    address: str = ""
    """The address that a controller advertises. The default is the source address of the connection."""
    srun_ports: tuple[int, ...] = ()
    """The ports of SrunPortRange on which the host listens. Set only if the leader has sent that range."""
    slurmd_port: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    """A node's port, if its own file sets one."""
    public_key: bytes = b""
    """The credential of a node or login host."""
    is_automatic: bool = False
    """Whether the host has recognized a token of the role auto. The leader refuses one that has not."""
    host_id: str = ""
    signature: bytes = b""
    upgrade: UpgradeReport = UpgradeReport()


class Inspection(msgspec.Struct, frozen=True):
    """The time and the ports that a host checks before it uses its token. Ports are keyed by their setting."""

    now_s: float
    address: str
    """The address at which the cluster will contact the host."""
    host_ports: dict[str, int]
    leader_host: str
    leader_ports: dict[str, int]
    srun_port_range: str = ""
    leader_srun_ports: tuple[int, ...] = ()
    """The ports of that range on which the leader listens for the check."""
    gateway_port: int = 0
    """The port of each controller's gateway. If it is closed, the host gets only a warning."""


class KeyDelivery(msgspec.Struct, frozen=True):
    """A host's encrypted keys, which replace the MUNGE key `old_key_id` in `delay_s` seconds."""

    sealed_keys: bytes
    old_key_id: str
    delay_s: float


class Assignment(msgspec.Struct, frozen=True):
    """Whether the leader of `term` needs a controller on an automatic host, which asks again after `interval_s`."""

    is_needed: bool
    term: int
    last_index: int
    interval_s: float
    is_changing: bool
    """Whether voters are being added or removed."""


class JoinResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """A controller's answer to a joining node: the MUNGE key or an error.

    With `retry`, another controller or a later attempt may succeed.
    """

    munge_key: bytes = b""
    error: str = ""
    retry: bool = msgspec.field(default=False, name="again")
    leader: str = ""
    """With `retry`, the leader's "host:port". It may have joined after the token was issued."""
    inspection: Inspection | None = None
    configuration: ClusterConfig | None = None
    authority: dict[str, bytes] = {}
    """The CA certificate and key by file name. Only a controller receives them."""
    jwt_key: bytes = b""
    """The content of the leader's key file for user tokens, if it has one. Only a controller receives it."""
    is_jwt_key_supplied: bool = False
    warning: str = ""
    delivery: KeyDelivery | None = None
    upgrade: UpgradeOrder | None = None
    chunk: bytes = b""
    identity: bytes = b""
    """A host's TLS certificate and key."""
    ca_certificates: bytes = b""
    assignment: Assignment | None = None


class MessageTooLongError(Exception):
    """A message between a joining node and a controller exceeds the length limit."""


def send(connection: ssl.SSLSocket, message: JoinRequest | JoinResponse) -> None:
    """Send a message as one JSON line. Raises OSError."""
    connection.sendall(msgspec.json.encode(message) + b"\n")


def receive(connection: ssl.SSLSocket, deadline_s: float, max_bytes: int = MAX_REQUEST_BYTES) -> bytes:
    """Receive one line without its newline, or empty bytes if the peer closes first.

    `deadline_s` is on the monotonic clock and covers the whole line. Raises OSError or MessageTooLongError.
    """
    data = bytearray()
    while not data.endswith(b"\n"):
        if len(data) > max_bytes:
            raise MessageTooLongError(f"the node join message is longer than {max_bytes} bytes")
        remaining_s = deadline_s - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError("timed out waiting for the node join message")
        connection.settimeout(remaining_s)
        chunk = connection.recv(16_384)
        if not chunk:
            return b""
        data += chunk
    return bytes(data[:-1])
