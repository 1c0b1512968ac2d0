"""A client's connection to flurmd, from the complete request to the close.

A handler replies in its own thread if nothing blocks. Slow work moves to `run_in_background`, which then closes the
connection instead of the handler.
"""

import socket
import time
from collections.abc import Callable, Sequence

import structlog

from flurm.net.server.listener import IncomingRequest, Listener
from flurm.net.server.sockets import send_all
from flurm.node.daemon.rpc_exchange import Response
from flurm.node.daemon.slow_requests import SlowRequestPool
from protocol.auth import Authenticator, Identity
from protocol.exchange import make_reply
from protocol.frame import Frame, RetItem

SEND_TIMEOUT_S = 30.0
NOBODY = Identity(0xFFFFFFFE, 0xFFFFFFFE)

log = structlog.get_logger(__name__)


class ClientConnection:
    """The connection of one request to flurmd.

    `identity` is the sender, once authenticated. `slow_pool` is the pool that runs the request if it is slow.
    """

    def __init__(
        self, arrival: IncomingRequest, listener: Listener, authority: Authenticator, slow_pool: SlowRequestPool
    ) -> None:
        """Take over the connection of a request to flurmd that `listener` has read, still unauthenticated.

        `authority` verifies the request and signs replies. `slow_pool` provides a thread if handling it would block.
        """
        self.peer = arrival.peer
        self.connection: socket.socket = arrival.connection
        self.identity = NOBODY
        self._arrival = arrival
        self._listener = listener
        self._authority = authority
        self.slow_pool = slow_pool
        self._in_background = False

    def authenticate(self, frame: Frame) -> Identity:
        """Authenticate the request and return its sender. Raises CredentialError."""
        self.identity = self._authority.identify(frame, time.time(), self.peer[0])
        return self.identity

    def reply(self, request: Frame, response: Response | None, forwarded_replies: Sequence[RetItem] = ()) -> None:
        """Send a response together with the replies of forwarded nodes; None sends nothing. Raises OSError."""
        if response is None:
            return
        data = make_reply(
            request,
            response.msg_type,
            response.body,
            signer=self._authority.reply_signer(request),
            now_s=time.time(),
            peer_uid=self.identity.stated_uid,
            ret_list=list(forwarded_replies),
        )
        connection = self.connection
        if self._in_background:
            send_all(connection, (data,), SEND_TIMEOUT_S)
            return
        unsent = data[_send_nonblocking(connection, data) :]
        if unsent and not self.run_in_background(lambda: send_all(connection, (unsent,), SEND_TIMEOUT_S)):
            raise OSError("reply dropped: too many clients are reading their replies slowly")

    def run_in_background(self, work: Callable[[], None]) -> bool:
        """Run `work` in a new thread, which then closes the connection. Return False if the pool is full."""
        self._in_background = True
        self._in_background = self.slow_pool.try_start(self.identity.uid, lambda: self._run_and_close(work))
        return self._in_background

    def release(self) -> None:
        """Close the connection unless a background thread has taken it over."""
        if not self._in_background:
            self._close()

    def _run_and_close(self, work: Callable[[], None]) -> None:
        """Run the slow part of a request, log any exception, and then close the client's connection."""
        try:
            work()
        except OSError as error:
            log.debug("client disconnected", peer=self.peer[0], reason=str(error))
        except Exception:
            log.exception("unexpected error while handling a request", peer=self.peer[0])
        finally:
            self._close()

    def _close(self) -> None:
        """Release the listener's resources for this request and close the client's socket."""
        self._listener.release(self._arrival)
        self.connection.close()


def _send_nonblocking(connection: socket.socket, data: bytes) -> int:
    """Send as much as the socket accepts without blocking, and return the byte count."""
    try:
        return connection.send(data, socket.MSG_DONTWAIT)
    except BlockingIOError, TimeoutError:
        return 0
