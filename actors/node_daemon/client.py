"""Who has sent a request: its connection from the whole frame to the close.

A handler answers in its own thread as long as nothing has to be waited for. What lasts, `linger` takes over, and then
ends the connection in the handler's place.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Sequence

import structlog

from actors.net.listener import Arrival, Listener
from actors.net.sockets import send_all
from actors.node_daemon.exchange import Response
from actors.node_daemon.lingering import Lingering
from protocol.auth import Authority, Identity
from protocol.exchange import make_reply
from protocol.frame import Frame, RetItem

SEND_TIMEOUT_S = 30.0
NOBODY = Identity(0xFFFFFFFE, 0xFFFFFFFE)

log = structlog.get_logger(__name__)


class Client:
    """One connection; `identity` is whom its request comes from, once that is proven, and `lingering` whose room it
    takes where it lasts."""

    def __init__(self, arrival: Arrival, listener: Listener, authority: Authority, lingering: Lingering) -> None:
        self.peer = arrival.peer
        self.connection: socket.socket = arrival.connection
        self.identity = NOBODY
        self._arrival = arrival
        self._listener = listener
        self._authority = authority
        self.lingering = lingering
        self._lasts = False

    def identify(self, frame: Frame) -> Identity:
        """Find out whom the request comes from. Raises CredentialError."""
        self.identity = self._authority.identify(frame, time.time(), self.peer[0])
        return self.identity

    def reply(self, request: Frame, response: Response | None, others: Sequence[RetItem] = ()) -> None:
        """Answer, with what further nodes have said; None is no answer. Raises OSError."""
        if response is None:
            return
        data = make_reply(
            request,
            response.msg_type,
            response.body,
            signer=self._authority.signer_for(request),
            now_s=time.time(),
            peer_uid=self.identity.uid,
            ret_list=list(others),
        )
        connection = self.connection
        if self._lasts:
            send_all(connection, (data,), SEND_TIMEOUT_S)
            return
        rest = data[_sent_at_once(connection, data) :]
        if rest and not self.linger(lambda: send_all(connection, (rest,), SEND_TIMEOUT_S)):
            raise OSError("reply dropped: too many clients are reading their replies slowly")

    def linger(self, work: Callable[[], None]) -> bool:
        """Go on in a thread of its own, which then closes the connection; False where too many do."""
        self._lasts = True
        self._lasts = self.lingering.begin(self.identity.uid, lambda: self._go_on(work))
        return self._lasts

    def leave(self) -> None:
        """The handler has done its part: close the connection, unless a thread of its own will."""
        if not self._lasts:
            self._close()

    def _go_on(self, work: Callable[[], None]) -> None:
        try:
            work()
        except OSError as error:
            log.debug("client disconnected", peer=self.peer[0], reason=str(error))
        except Exception:
            log.exception("unexpected error while handling a request", peer=self.peer[0])
        finally:
            self._close()

    def _close(self) -> None:
        self._listener.served(self._arrival)
        self.connection.close()


def _sent_at_once(connection: socket.socket, data: bytes) -> int:
    """How many bytes the socket takes without waiting for the client."""
    try:
        return connection.send(data, socket.MSG_DONTWAIT)
    except (BlockingIOError, TimeoutError):
        return 0
