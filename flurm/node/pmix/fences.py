"""Multi-node PMIx fences: each node sends its data to the step's first node, which returns all of it.

No daemon takes part, so fences work while flurmd is down. The nodes share a secret derived from the step's credential.
It determines the hub's candidate ports and authenticates both ends of a connection before any data is read:

    hub: nonce      node: nonce, HMAC("node", hub's nonce)      hub: HMAC("hub", node's nonce)
    then both ways: 32-byte fence ID | u32 participating nodes | u32 length | data

If the cluster uses TLS, the hub also serves that on a port of its own, with a certificate derived from the secret.
"""

import contextlib
import hashlib
import hmac
import os
import queue
import socket
import ssl
import struct
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from flurm.net.memory_identity import server_context_from_pem
from flurm.net.ports import listen_on_first_free
from flurm.portable.sockets import receive_exactly
from flurm.util.threads import background_thread
from flurm.util.tls_socket import Session, TlsSocket, pin_of, pinned_session

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import PmixSection


PORTS = range(20_000, 32_000)
"""Below the kernel's ephemeral port range."""
CONNECT_TIMEOUT_S = 300.0
"""How long to wait for the first node, which may be delayed by its prolog."""
AUTH_TIMEOUT_S = 5.0
MAX_UNAUTHENTICATED = 64
_HEADER = struct.Struct(">32sII")
_DIGEST_BYTES = 32
_CLOSED = "the PMIx server on another node closed the connection"


def hub_ports(secret: bytes, *, uses_tls: bool = False) -> list[int]:
    """Return the ports on which a step's first node may serve PMIx fences, in the order to try them.

    They are derived from the step's shared secret.
    """
    return [
        PORTS[number % len(PORTS)]
        for number in struct.unpack_from(">4I", _hmac(secret, b"TLS ports" if uses_tls else b"ports"))
    ]


def pin_for(layout: PmixSection, host: str) -> str:
    """Return the pin of the PMIx server on one of a step's hosts, or "" if either end cannot use TLS."""
    identity = layout.get("identity")
    return pin_of(identity) if identity and host not in layout.get("plain_hosts", ()) else ""


class FenceHub:
    """The server on a step's first node that collects and redistributes PMIx fence data.

    It listens on all addresses unless `host` is given. Raises OSError if no port is free.
    """

    def __init__(self, secret: bytes, host: str = "", identity: str = "") -> None:
        """Listen for the PMIx fence data of a step's nodes, and start accepting them in a thread.

        The step's shared `secret` selects the port and authenticates the nodes. An empty `host` means all addresses.
        Raises OSError if no port is free.
        """
        self._secret = secret
        self._listener = listen_on_first_free(hub_ports(secret), host)
        self._auth_slots = threading.Semaphore(MAX_UNAUTHENTICATED)
        self._lock = threading.Lock()
        self._waiting: dict[bytes, dict[socket.socket, deque[bytes]]] = defaultdict(lambda: defaultdict(deque))
        _start_thread(self._accept, self._listener, None)
        if identity:
            listener = listen_on_first_free(hub_ports(secret, uses_tls=True), host)
            _start_thread(self._accept, listener, server_context_from_pem(identity))

    def _accept(self, listener: socket.socket, context: ssl.SSLContext | None) -> None:
        """Accept PMIx fence connections forever, with a thread for each.

        Accepting pauses while too many connections are unauthenticated.
        """
        while self._auth_slots.acquire():
            node = listener.accept()[0]
            _start_thread(self._serve, TlsSocket(node, Session(context)) if context else node)

    def _serve(self, node: socket.socket) -> None:
        """Authenticate one node's connection, then collect its PMIx fence data until it disconnects."""
        with node, contextlib.suppress(OSError):
            try:
                self._authenticate(node)
            finally:
                self._auth_slots.release()
            for message in _read_messages(node):
                with self._lock:
                    self._add_contribution(node, *message)

    def _authenticate(self, node: socket.socket) -> None:
        """Run a mutual HMAC challenge to prove that both ends belong to the PMIx step. Raises OSError."""
        node.settimeout(AUTH_TIMEOUT_S)
        if isinstance(node, TlsSocket):
            node.handshake()
        node.sendall(nonce := os.urandom(_DIGEST_BYTES))
        peer_nonce = receive_exactly(node, _DIGEST_BYTES, _CLOSED)
        port = node.getsockname()[1]  # Prevents a listener on another candidate port from relaying the proof.
        _verify_peer(node, _hmac(self._secret, b"node %d " % port + nonce))
        node.sendall(_hmac(self._secret, b"hub" + peer_nonce))

    def _add_contribution(self, node: socket.socket, fence_id: bytes, node_count: int, data: bytes) -> None:
        """Store a node's fence data, and send the combined data to all nodes once each has contributed."""
        waiting = self._waiting[fence_id]
        waiting[node].append(data)
        if len(waiting) == node_count and all(waiting.values()):
            combined = b"".join(entry.popleft() for entry in waiting.values())
            for entry in waiting:
                entry.sendall(encode_message(fence_id, node_count, combined))


class FenceClient:
    """A node's connection to the step's first node, which combines all nodes' PMIx fence data.

    It is opened at the first fence. `on_failure` is called with the reason if a fence cannot complete.
    """

    connect_timeout_s = CONNECT_TIMEOUT_S

    def __init__(self, host: str, secret: bytes, on_failure: Callable[[str], None], pin: str = "") -> None:
        """Start the thread that sends this node's PMIx fence data to `host`, the step's first node.

        It connects at the first fence and authenticates with `secret`. `on_failure` is called with the reason if a
        fence cannot complete.
        """
        self._host, self._secret, self._on_failure, self._pin = host, secret, on_failure, pin
        self._unsent: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self._waiting: dict[bytes, deque[Callable[[bytes], None]]] = defaultdict(deque)
        _start_thread(self._send_loop)

    def enter(self, ranks: list[int], node_count: int, data: bytes, on_complete: Callable[[bytes], None]) -> None:
        """Contribute this node's `data` to the PMIx fence of these ranks, without blocking.

        `on_complete` receives the data of all `node_count` participating nodes.
        """
        fence_id = hashlib.sha256(repr(sorted(ranks)).encode()).digest()
        self._waiting[fence_id].append(on_complete)
        self._unsent.put(encode_message(fence_id, node_count, data))

    def _send_loop(self) -> None:
        """Wait for the first PMIx fence, connect to the step's first node and send all queued fence data.

        This also starts the receiving thread. A connection error is reported to the failure callback.
        """
        message = self._unsent.get()
        try:
            hub = self._connect()
            _start_thread(self._receive_loop, hub)
            while True:
                hub.sendall(message)
                message = self._unsent.get()
        except OSError as error:
            self._on_failure(f"PMIx fence with node {self._host} failed: {error}")

    def _receive_loop(self, hub: socket.socket) -> None:
        """Complete waiting PMIx fences with the combined data from `hub`, the step's first node.

        Report a failure if the connection closes while a fence is pending.
        """
        with hub, contextlib.suppress(OSError):
            for fence_id, _, combined in _read_messages(hub):
                self._waiting[fence_id].popleft()(combined)
        if any(self._waiting.copy().values()):
            self._on_failure(f"node {self._host} disconnected during a PMIx fence")

    def _connect(self) -> socket.socket:
        """Connect and authenticate to the PMIx fence server on the step's first node.

        Its candidate ports are retried until the timeout.
        """
        deadline_s, ports = time.monotonic() + self.connect_timeout_s, hub_ports(self._secret, uses_tls=bool(self._pin))
        while time.monotonic() < deadline_s:
            for port in ports:
                with contextlib.suppress(OSError), self._open(port) as hub:
                    if isinstance(hub, TlsSocket):
                        hub.handshake()
                    nonce = os.urandom(_DIGEST_BYTES)
                    hub_nonce = receive_exactly(hub, _DIGEST_BYTES, _CLOSED)
                    hub.sendall(nonce + _hmac(self._secret, b"node %d " % port + hub_nonce))
                    _verify_peer(hub, _hmac(self._secret, b"hub" + nonce))
                    return hub.dup()
            time.sleep(0.1)
        raise TimeoutError(f"no PMIx server of this step answers on ports {ports}")

    def _open(self, port: int) -> socket.socket:
        hub = socket.create_connection((self._host, port), AUTH_TIMEOUT_S)
        return TlsSocket(hub, pinned_session(self._pin)) if self._pin else hub


def encode_message(fence_id: bytes, node_count: int, data: bytes) -> bytes:
    """Frame one message between the PMIx servers of a step."""
    return _HEADER.pack(fence_id, node_count, len(data)) + data


def _hmac(secret: bytes, message: bytes) -> bytes:
    """Return the HMAC-SHA256 digest of a message."""
    return hmac.digest(secret, message, "sha256")


def _verify_peer(peer: socket.socket, proof: bytes) -> None:
    """Read and check the peer's HMAC, then clear the socket's timeout. Raises OSError."""
    if not hmac.compare_digest(receive_exactly(peer, _DIGEST_BYTES, _CLOSED), proof):
        raise PermissionError("the PMIx peer does not belong to this step")
    peer.settimeout(None)
    peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def _read_messages(peer: socket.socket) -> Iterator[tuple[bytes, int, bytes]]:
    """Yield (fence ID, node count, data) for each PMIx fence message. Raises OSError at end of file."""
    while True:
        fence_id, node_count, length = _HEADER.unpack(receive_exactly(peer, _HEADER.size, _CLOSED))
        yield fence_id, node_count, receive_exactly(peer, length, _CLOSED)


def _start_thread(work: Callable[..., None], *arguments: object) -> None:
    """Run `work(*arguments)` in a new background thread for the exchange of PMIx fence data."""
    background_thread("exchanges PMIx fence data between nodes", lambda: work(*arguments)).start()
