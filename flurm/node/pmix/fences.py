"""Fences over several nodes: each sends what its tasks have put to the step's first node, which sends all of it back.

No daemon takes part, so none has to live. The nodes of a step share a secret, made of its credential. It gives them the
few ports of which the hub has taken one, and each side of a connection proves that it knows it before anything is read:

    hub: nonce      node: nonce, HMAC("node", hub's nonce)      hub: HMAC("hub", node's nonce)
    then both ways: 32 bytes that name the fence | u32 nodes that take part | u32 length | data
"""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import os
import queue
import socket
import struct
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator

from flurm.net.ports import first_free
from flurm.threads import helper

__all__ = ["Hub", "Line", "ports_of"]

PORTS = range(20_000, 32_000)
"""Below those that the kernel gives out."""
PATIENCE_S = 300.0
"""So long the first node may be late, with its prolog for instance."""
PROOF_S = 5.0
MOST_UNPROVEN = 64
_HEADER = struct.Struct(">32sII")
_DIGEST = 32


def ports_of(secret: bytes) -> list[int]:
    """The ports that a step's hub tries, in their order."""
    return [PORTS[number % len(PORTS)] for number in struct.unpack_from(">4I", _proof(secret, b"ports"))]


class Hub:
    """The first node's part, on every address unless one is named. Raises OSError where it has no port."""

    def __init__(self, secret: bytes, host: str = "") -> None:
        self._secret = secret
        self._listener = first_free(ports_of(secret), host)
        self._unproven = threading.Semaphore(MOST_UNPROVEN)
        self._guard = threading.Lock()
        self._waiting: dict[bytes, dict[socket.socket, deque[bytes]]] = defaultdict(lambda: defaultdict(deque))
        _beside(self._accept)

    def _accept(self) -> None:
        while self._unproven.acquire():
            _beside(self._serve, self._listener.accept()[0])

    def _serve(self, node: socket.socket) -> None:
        with node, contextlib.suppress(OSError):
            try:
                self._admit(node)
            finally:
                self._unproven.release()
            for message in _messages(node):
                with self._guard:
                    self._arrive(node, *message)

    def _admit(self, node: socket.socket) -> None:
        node.settimeout(PROOF_S)
        node.sendall(ours := os.urandom(_DIGEST))
        theirs = _read(node, _DIGEST)
        port = node.getsockname()[1]  # or who holds another of the ports could pass a proof on
        _expect(node, _proof(self._secret, b"node %d " % port + ours))
        node.sendall(_proof(self._secret, b"hub" + theirs))

    def _arrive(self, node: socket.socket, name: bytes, nodes: int, data: bytes) -> None:
        waiting = self._waiting[name]
        waiting[node].append(data)
        if len(waiting) == nodes and all(waiting.values()):
            everything = b"".join(each.popleft() for each in waiting.values())
            for each in waiting:
                each.sendall(_HEADER.pack(name, nodes, len(everything)) + everything)


class Line:
    """Every node's part: it connects at its first fence. `failed` is told why a fence will never be over."""

    def __init__(self, host: str, secret: bytes, failed: Callable[[str], None]) -> None:
        self._host, self._secret, self._failed = host, secret, failed
        self._unsent: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self._waiting: dict[bytes, deque[Callable[[bytes], None]]] = defaultdict(deque)
        _beside(self._send)

    def enter(self, ranks: list[int], nodes: int, data: bytes, over: Callable[[bytes], None]) -> None:
        """Takes part in the fence of these tasks, without waiting: `over` is given what all of their nodes have."""
        name = hashlib.sha256(repr(sorted(ranks)).encode()).digest()
        self._waiting[name].append(over)
        self._unsent.put(_HEADER.pack(name, nodes, len(data)) + data)

    def _send(self) -> None:
        message = self._unsent.get()
        try:
            hub = self._connect()
            _beside(self._receive, hub)
            while True:
                hub.sendall(message)
                message = self._unsent.get()
        except OSError as error:
            self._failed(f"PMIx fence with node {self._host} failed: {error}")

    def _receive(self, hub: socket.socket) -> None:
        with hub, contextlib.suppress(OSError):
            for name, _, everything in _messages(hub):
                self._waiting[name].popleft()(everything)
        if any(self._waiting.copy().values()):
            self._failed(f"node {self._host} disconnected during a PMIx fence")

    def _connect(self) -> socket.socket:
        give_up_s, ports = time.monotonic() + PATIENCE_S, ports_of(self._secret)
        while time.monotonic() < give_up_s:
            for port in ports:
                with contextlib.suppress(OSError), socket.create_connection((self._host, port), PROOF_S) as hub:
                    ours = os.urandom(_DIGEST)
                    hub.sendall(ours + _proof(self._secret, b"node %d " % port + _read(hub, _DIGEST)))
                    _expect(hub, _proof(self._secret, b"hub" + ours))
                    return hub.dup()
            time.sleep(0.1)
        raise TimeoutError(f"no PMIx server of this step answers on ports {ports}")


def _proof(secret: bytes, about: bytes) -> bytes:
    return hmac.digest(secret, about, "sha256")


def _expect(peer: socket.socket, proof: bytes) -> None:
    """Hears a peer's proof; from then on he may take his time. Raises OSError."""
    if not hmac.compare_digest(_read(peer, _DIGEST), proof):
        raise PermissionError("the PMIx peer does not belong to this step")
    peer.settimeout(None)
    peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def _messages(peer: socket.socket) -> Iterator[tuple[bytes, int, bytes]]:
    while True:
        name, nodes, length = _HEADER.unpack(_read(peer, _HEADER.size))
        yield name, nodes, _read(peer, length)


def _read(peer: socket.socket, length: int) -> bytes:
    data = bytearray()
    while len(data) < length:
        if not (more := peer.recv(min(length - len(data), 1 << 20))):
            raise ConnectionError("the PMIx server on another node closed the connection")
        data += more
    return bytes(data)


def _beside(work: Callable[..., None], *arguments: object) -> None:
    helper("exchanges PMIx fence data between nodes", lambda: work(*arguments)).start()
