"""The door: who connects to this controller is asked for a certificate before anything that it sends is looked at.

Everybody who connects has a thread of its own until it is known, for no longer than the handshake may take, so that
nobody waits for a stranger who says nothing. There are few of those threads: when more come, whoever has been waiting
longest from the address that most of them come from has to go. A stranger costs no memory: not a byte of a frame is
read before its certificate has been checked, and then one small frame. What does not fit is closed without a word, and
told in the log once a minute.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import partial

import actors.net.peers.wire as wire
from actors.net.peers.frames import OLDEST, VERSION, FrameError, Hello, Lane, Welcome
from actors.net.peers.identity import Stranger
from actors.net.peers.link import Own
from flurm.net.ports import listening_at_all_of
from flurm.threads import helper

MOST_STRANGERS = 32
BACKLOG = 128
ACCEPT_AGAIN_S = 0.1

Admit = Callable[[ssl.SSLSocket, str, Lane], None]


class Door:
    """Listening sockets and those who have not shown yet who they are."""

    def __init__(
        self,
        own: Own,
        host: str,
        port: int,
        members: Callable[[], frozenset[str] | None],
        admit: Admit,
        *,
        in_each_family: bool = False,
    ) -> None:
        """`admit` is called for everybody who is let in, in a thread that is its own. While `members` are not known,
        callers are hung up on without a word. Raises OSError."""
        self._own = own
        self._members = members
        self._admit = admit
        self._strangers: dict[socket.socket, str] = {}
        self._guard = threading.Lock()
        self._closed = False
        self._sockets = listening_at_all_of(host, port, in_each_family=in_each_family, backlog=BACKLOG)
        self.address: tuple[str, int] = self._sockets[0].getsockname()[:2]
        self._threads = [
            helper("accepts connections from other controllers", partial(self._run, each)) for each in self._sockets
        ]

    def start(self) -> None:
        """Begin to let members in."""
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """Let nobody in any more."""
        self._closed = True
        for listening, thread in zip(self._sockets, self._threads, strict=True):
            with contextlib.suppress(OSError):
                listening.shutdown(socket.SHUT_RDWR)
            if thread.is_alive():
                thread.join(2 * wire.HANDSHAKE_S)
            listening.close()
        with self._guard:
            for stranger in self._strangers:
                _hang_up(stranger)

    def _run(self, listening: socket.socket) -> None:
        while not self._closed:
            try:
                plain, (host, *_) = listening.accept()
            except OSError as error:
                if not self._closed:
                    self._own.complaints.tell("cannot accept a connection on raft_port", str(error), reason=str(error))
                    time.sleep(ACCEPT_AGAIN_S)  # no descriptor is free: nothing to wait for
                continue
            if self._members() is None:
                plain.close()
                continue
            with self._guard:
                self._make_room()
                self._strangers[plain] = host
            self._receive(plain, host)

    def _receive(self, plain: socket.socket, host: str) -> None:
        try:
            helper("receives messages from another controller", lambda: self._meet(plain, host)).start()
        except RuntimeError as error:  # the system has no thread left
            self._forget(plain)
            plain.close()
            self._own.complaints.tell("cannot accept a connection on raft_port", str(error), reason=str(error))

    def _make_room(self) -> None:
        if len(self._strangers) < MOST_STRANGERS:
            return
        ((crowd, _),) = Counter(self._strangers.values()).most_common(1)
        oldest = next(plain for plain, host in self._strangers.items() if host == crowd)
        del self._strangers[oldest]
        _hang_up(oldest)

    def _meet(self, plain: socket.socket, host: str) -> None:
        """From the first byte to the last of one connection."""
        deadline_s = time.monotonic() + wire.HANDSHAKE_S
        try:
            with plain:
                tls, name, lane = self._shake(plain, deadline_s)
            self._forget(plain)
            self._admit(tls, name, lane)
        except (OSError, FrameError, Stranger, ValueError) as error:
            if not self._closed:
                reason = f"{type(error).__name__}: {error}"
                self._own.complaints.tell(
                    "rejected a connection on raft_port", host, reason, address=host, reason=reason
                )
        finally:
            self._forget(plain)

    def _forget(self, plain: socket.socket) -> None:
        with self._guard:
            self._strangers.pop(plain, None)

    def _shake(self, plain: socket.socket, deadline_s: float) -> tuple[ssl.SSLSocket, str, Lane]:
        """The connection, and who it is from and for what. Raises OSError, FrameError, Stranger."""
        plain.settimeout(wire.left_s(deadline_s))
        # A duplicate, so that `plain` can be shut down from another thread without touching the TLS library's state.
        tls = self._own.tls.contexts().server.wrap_socket(
            plain.dup(), server_side=True, do_handshake_on_connect=False
        )  # fmt: skip
        try:
            tls.settimeout(wire.left_s(deadline_s))
            tls.do_handshake()
            name, _ = self._own.tls.other_side(tls)
            hello = wire.read_frame(tls, deadline_s)
            version = self._checked(hello, name)
            assert isinstance(hello, Hello)
            wire.tune(tls, hello.lane)
            wire.write_frame(tls, Welcome(version, self._own.tls.member), deadline_s)
        except BaseException:
            tls.close()
            raise
        return tls, name, hello.lane

    def _checked(self, hello: object, name: str) -> int:
        """The version to speak. Raises Stranger, FrameError."""
        if not isinstance(hello, Hello):
            raise FrameError(f"controller handshake: expected Hello, received {type(hello).__name__}")
        if hello.cluster != self._own.tls.cluster:
            raise Stranger(
                f"the peer belongs to cluster {hello.cluster!r}, but this is cluster {self._own.tls.cluster!r}"
            )
        if hello.sender != name:
            raise Stranger(f"the peer identifies itself as {hello.sender!r}, but its certificate is for {name!r}")
        if hello.receiver != self._own.tls.member:
            raise Stranger(
                f"the peer tried to reach controller {hello.receiver!r}, but this is {self._own.tls.member!r}"
            )
        if name not in (self._members() or ()):
            raise Stranger(f"{name!r} is not a member of this cluster")
        if hello.oldest > VERSION or hello.newest < OLDEST:
            spoken = (
                f"the peer supports protocol versions {hello.oldest} to {hello.newest} and this controller supports "
                f"{OLDEST} to {VERSION}"
            )
            raise Stranger(
                f"{spoken}: the two releases cannot run in one cluster; see docs/administration/upgrading.md"
            )
        return min(hello.newest, VERSION)


def _hang_up(plain: socket.socket) -> None:
    with contextlib.suppress(OSError):
        plain.shutdown(socket.SHUT_RDWR)
