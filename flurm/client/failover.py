"""The order in which one request tries the controllers, and how long it waits for each.

A controller is silent if it accepts no connection, or answers neither the request nor a ping, within `tcp_timeout`.
The request then moves on to the next controller. One that answers the ping is merely busy with the request, and gets
the full `message_timeout`.

A silent controller is postponed rather than abandoned, because it may be the only one that can serve, like a slurmctld
with a backup in standby. Its connection stays open, and the request returns to it after all others.

A request that the cluster cannot deduplicate is not sent until the controller has answered the ping. Moving on early
therefore never executes a request twice.
"""

import contextlib
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from flurm.net.hosts import ServerCheck
from flurm.net.rpc import (
    NotConnectedError,
    PendingRpc,
    RpcResponse,
    UnreachableError,
    first_readable,
    start_request,
)
from flurm.net.transport import PLAIN, Transport
from protocol.errors import ProtocolError

Address = tuple[str, int]

MAX_UNCONFIRMED_BYTES = 65_536
"""A larger request waits for the ping as well, because sending it to a hung controller could block."""


class Failover:
    """The attempts of one request. Iterate over it for the controllers, call `send` for each, and `close` it."""

    def __init__(
        self,
        addresses: Iterable[Address],
        make_ping: Callable[[], bytes],
        check: ServerCheck,
        *,
        timeout_s: float,
        silence_s: float,
        can_repeat: bool,
        transport: Transport = PLAIN,
    ) -> None:
        """Prepare to try `addresses` in order, for up to `timeout_s` each.

        A controller is postponed after `silence_s`, unless that is 0. `can_repeat` says whether several controllers
        may receive the request. `check` may reject a server before anything is sent.
        """
        self._queue = deque(dict.fromkeys(addresses))
        self._make_ping, self._start = make_ping, partial(start_request, check=check, transport=transport)
        self._timeout_s, self._silence_s, self._can_repeat = timeout_s, silence_s, can_repeat
        self._may_postpone = len(self._queue) > 1 and 0 < silence_s < timeout_s
        self._postponed: set[Address] = set()
        self._pending: dict[Address, PendingRpc] = {}

    def __iter__(self) -> Iterator[Address]:
        """Yield each controller, and then each postponed one again. Those that have the request come first."""
        while not self.is_exhausted:
            if self._pending and (not self._queue or self._queue[0] in self._postponed):
                oldest, *_ = pending = list(self._pending.values())
                if ready := first_readable(pending, oldest.deadline_s - time.monotonic()):
                    # Other controllers may have used up the time in which this response should have been read.
                    ready.deadline_s = max(ready.deadline_s, time.monotonic() + self._silence_s)
                yield (ready or oldest).address
            else:
                yield self._queue.popleft()

    @property
    def is_exhausted(self) -> bool:
        """Whether no controller is left to try or to wait for."""
        return not (self._queue or self._pending)

    @property
    def has_pending(self) -> bool:
        """Whether a postponed controller has the request and may still respond."""
        return bool(self._pending)

    def send(self, address: Address, request: bytes) -> RpcResponse:
        """Send the request to a controller, unless it has it already, and return the response.

        Raises NotConnectedError if the controller certainly did not get it, or else UnreachableError or ProtocolError.
        """
        if address in self._pending:
            return self._pending.pop(address).result()
        if address in self._postponed or not self._may_postpone:
            timeout_s = self._timeout_s - (self._silence_s if address in self._postponed else 0)
            return self._start(address, request, timeout_s=timeout_s).result()
        pings_first = not self._can_repeat or len(request) > MAX_UNCONFIRMED_BYTES
        try:
            if pings_first and self._is_silent(address, self._silence_s):
                raise NotConnectedError(f"{address[0]}:{address[1]}: no reply to a ping") from TimeoutError()
            pending = self._pending[address] = self._start(
                address, request, timeout_s=self._timeout_s, connect_s=self._silence_s, handshake_s=self._silence_s
            )
        except NotConnectedError as error:
            if isinstance(error.__cause__, TimeoutError):
                self._postponed.add(address)
                self._queue.append(address)
            raise
        half_s = self._silence_s / 2
        if not pings_first and not first_readable([pending], half_s) and self._is_silent(address, half_s, pending):
            raise UnreachableError(f"{address[0]}:{address[1]}: no reply yet") from TimeoutError()
        return self._pending.pop(address).result()

    def close(self) -> None:
        """Close the connections to the controllers that have not responded."""
        while self._pending:
            self._pending.popitem()[1].close()

    def _is_silent(self, address: Address, timeout_s: float, *pending: PendingRpc) -> bool:
        """Return whether a controller reacts to neither a ping nor a pending request. A refusal is a reaction."""
        try:
            ping = self._start(address, self._make_ping(), timeout_s=timeout_s)
        except UnreachableError as error:
            return isinstance(error.__cause__, TimeoutError)
        with contextlib.closing(ping):
            if (ready := first_readable([ping, *pending], ping.deadline_s - time.monotonic())) is ping:
                with contextlib.suppress(UnreachableError, ProtocolError):
                    ping.result()  # The request can then use the same connection.
            return ready is None
