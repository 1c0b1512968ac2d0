"""Where requests come to a simulated controller: connection handlers take them from here as from the real listener.

A connection ends with its handler's last word, with its handler, or with the power of the machine.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from actors.net.forwarding import Forwarded, ForwardedConnection
from actors.net.listener import Arrival
from actors.net.reception import Idle
from actors.net.request_memory import Account
from actors.published import Published
from flurm.otp.ports import ProcessPort
from flurm.simulation.tree.network import Exchange

CLIENT = ("10.1.0.1", 40_000)


class SimListener:
    """Has what connection handlers use of `actors.net.reception.Reception`. It ends with its machine."""

    def __init__(self, published: Published) -> None:
        self._published = published
        self._arrivals: deque[Arrival] = deque()
        self._idle = Idle()
        self._open: dict[Exchange, None] = {}
        self._has_power = True

    def arrive(self, data: bytes, exchange: Exchange) -> None:
        """A client's or a node's frame."""
        self._open[exchange] = None
        self.give(Arrival(Connection(self, exchange), CLIENT, data[4:], Account()))

    def pass_on(self, request: Forwarded, exchange: Exchange) -> None:
        """A frame that came to another controller."""
        self._open[exchange] = None
        connection = ForwardedConnection(request, lambda answer: self.answer(exchange, answer), self._published)
        self.give(Arrival(connection, request.peer, request.data, Account(), request))

    def give(self, arrival: Arrival) -> None:
        """Queue a request for the next free handler."""
        self._arrivals.append(arrival)
        self._idle.wake_one()

    def take(self, handler: ProcessPort) -> Arrival | None:
        """The next request; where there is none, the handler will be told of one."""
        if not self._arrivals:
            self._idle.add(handler)
            return None
        self._idle.discard(handler)
        return self._arrivals.popleft()

    def goes(self, handler: ProcessPort) -> None:
        """What it was woken for is another's."""
        self._idle.discard(handler)
        if self._arrivals:
            self._idle.wake_one()

    def set_queued(self, count: int) -> None:
        """Do nothing, because simulated connections hold no descriptors."""

    def served(self, arrival: Arrival) -> None:
        """Nothing is held for it here."""

    def answer(self, exchange: Exchange, reply: bytes | None) -> None:
        """The end of a connection, with a reply or without; what a dead machine does no one hears."""
        if self._has_power and exchange in self._open:
            del self._open[exchange]
            if reply is None:
                exchange.hang_up()
            else:
                exchange.reply(reply)

    def lose_power(self) -> None:
        """All connections break."""
        self._has_power = False
        for exchange in self._open:
            exchange.hang_up()


class Connection:
    """Has what connection handlers use of a client's socket."""

    def __init__(self, listener: SimListener, exchange: Exchange) -> None:
        self._listener, self._exchange = listener, exchange

    def sendmsg(self, parts: Sequence[bytes], _ancillary: object, _flags: int) -> int:
        """The whole reply, which always fits."""
        reply = b"".join(parts)
        self._listener.answer(self._exchange, reply)
        return len(reply)

    def close(self) -> None:
        """No reply, unless there was one."""
        self._listener.answer(self._exchange, None)
