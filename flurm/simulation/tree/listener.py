"""A simulated listener, from which the real connection handlers take requests.

A connection ends when its handler replies or exits, or when the host loses power.
"""

from collections import deque
from collections.abc import Sequence

from flurm.controller.published import Published
from flurm.controller.rpc.acceptor import IdleHandlers
from flurm.controller.rpc.forwarding import ForwardedConnection, ForwardedRequest
from flurm.net.server.listener import IncomingRequest
from flurm.net.server.request_memory import MemoryAccount
from flurm.otp.ports import ProcessPort
from flurm.simulation.tree.network import SimExchange

CLIENT_ADDRESS = ("127.0.0.1", 40_000)
"""The controller would ask the real DNS for the name of any other address."""


class SimListener:
    """An in-memory request queue that replaces a simulated controller's listening socket."""

    def __init__(self, published: Published) -> None:
        """Create a simulated controller's empty request queue.

        `published` is the state that the controller's actors share, which forwarded requests need.
        """
        self._published = published
        self._arrivals: deque[IncomingRequest] = deque()
        self._idle = IdleHandlers()
        self._open_exchanges: dict[SimExchange, None] = {}
        self._has_power = True
        self.is_open = True

    def open(self) -> None:
        """Accept clients."""
        self.is_open = True

    def refuse(self) -> bool:
        """Stop accepting clients, and return whether they were accepted until now."""
        was_open, self.is_open = self.is_open, False
        return was_open

    def accept_request(self, data: bytes, exchange: SimExchange) -> None:
        """Queue a frame from a client or node."""
        self._open_exchanges[exchange] = None
        self.enqueue(IncomingRequest(SimConnection(self, exchange), CLIENT_ADDRESS, data[4:], MemoryAccount()))

    def accept_forwarded(self, request: ForwardedRequest, exchange: SimExchange) -> None:
        """Queue a request that another controller forwarded."""
        self._open_exchanges[exchange] = None
        connection = ForwardedConnection(request, lambda reply: self.finish_exchange(exchange, reply), self._published)
        if self.is_open:
            self.enqueue(IncomingRequest(connection, request.peer, request.data, MemoryAccount(), request))
        else:
            connection.refuse()

    def enqueue(self, arrival: IncomingRequest) -> None:
        """Queue a request for the next free handler."""
        self._arrivals.append(arrival)
        self._idle.wake_one()

    def take(self, handler: ProcessPort) -> IncomingRequest | None:
        """Return the next request, or return None and wake the handler when one arrives."""
        if not self._arrivals:
            self._idle.add(handler)
            return None
        self._idle.discard(handler)
        return self._arrivals.popleft()

    def remove_handler(self, handler: ProcessPort) -> None:
        """Remove an exiting handler, and wake another one if requests are waiting."""
        self._idle.discard(handler)
        if self._arrivals:
            self._idle.wake_one()

    def set_queued(self, count: int) -> None:
        """Ignore the count of queued requests, because simulated connections hold no descriptors."""

    def release(self, incoming: IncomingRequest) -> None:
        """Do nothing, because simulated requests hold no resources."""

    def finish_exchange(self, exchange: SimExchange, reply: bytes | None) -> None:
        """Send the reply, if any, and close the connection. Do nothing after a power loss."""
        if self._has_power and exchange in self._open_exchanges:
            del self._open_exchanges[exchange]
            if reply is None:
                exchange.disconnect()
            else:
                exchange.reply(reply)

    def lose_power(self) -> None:
        """Break all open connections."""
        self._has_power = False
        for exchange in self._open_exchanges:
            exchange.disconnect()


class SimConnection:
    """A simulated client socket with the methods that connection handlers use."""

    def __init__(self, listener: SimListener, exchange: SimExchange) -> None:
        """Present the simulated call `exchange`, accepted by `listener`, as a socket for a request handler."""
        self._listener, self._exchange = listener, exchange

    def sendmsg(self, buffers: Sequence[bytes], _ancillary: object, _flags: int) -> int:
        """Send the whole reply at once and return its length."""
        reply = b"".join(buffers)
        self._listener.finish_exchange(self._exchange, reply)
        return len(reply)

    def close(self) -> None:
        """Close the connection without a reply, unless one was already sent."""
        self._listener.finish_exchange(self._exchange, None)
