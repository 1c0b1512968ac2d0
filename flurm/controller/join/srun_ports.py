"""The check of SrunPortRange during a join, in which both sides stand in for an srun at each end of the range.

Only a listening port tells an open firewall from one that rejects connections.
"""

import contextlib
import socket
import threading
import time
from collections.abc import Iterable, Iterator

from flurm.config.srun_ports import parse_srun_ports
from flurm.net.hosts import resolve_host
from flurm.net.ports import listen_on_first_free
from flurm.net.reachability import find_unreachable
from flurm.util.threads import background_thread

PROBE_TIMEOUT_S = 4.0
LISTEN_S = 60.0
"""How long the leader keeps listening after the last request of a joining host."""


@contextlib.contextmanager
def listening(port_range: str) -> Iterator[tuple[int, ...]]:
    """Listen on the lowest and the highest free port of a range, and yield those that were available."""
    with contextlib.ExitStack() as cleanup:
        allowed, sockets = parse_srun_ports(port_range), list[socket.socket]()
        with contextlib.suppress(OSError):
            for ports in (allowed, allowed[::-1]) if 0 not in allowed else ():
                sockets.append(cleanup.enter_context(listen_on_first_free(ports)))
        yield tuple(sock.getsockname()[1] for sock in sockets)


def find_problem(source: str, host: str, ports: Iterable[int], port_range: str) -> str:
    """Return a warning if this host, which the text calls `source`, cannot reach these ports of `host`, or ""."""
    try:
        closed = find_unreachable(resolve_host(host)[0], ports, PROBE_TIMEOUT_S)
    except OSError as error:
        return f"{source} cannot check the ports of SrunPortRange on {host}: {error}"
    if closed is None:
        return ""
    return (
        f"{source} cannot connect to port {closed[0]} of {host} ({closed[1]}), so srun and salloc will fail on that "
        f"host; open TCP ports {port_range} (SrunPortRange) in its firewall"
    )


class LeaderPorts:
    """The ports on which the leader listens while hosts are joining. Thread-safe."""

    def __init__(self) -> None:
        """Start without listening."""
        self._lock, self._listeners = threading.Lock(), contextlib.ExitStack()
        self._range, self._ports = "", tuple[int, ...]()
        self._until_s: float | None = None

    def open(self, port_range: str) -> tuple[int, ...]:
        """Listen in the range for the next `LISTEN_S` seconds, and return the ports."""
        with self._lock:
            if self._until_s is None:
                background_thread("releases the ports that joining hosts check", self._close_when_unused).start()
            self._until_s = time.monotonic() + LISTEN_S
            if port_range != self._range:
                self._listeners.close()
                self._range, self._ports = port_range, self._listeners.enter_context(listening(port_range))
            return self._ports

    def _close_when_unused(self) -> None:
        while True:
            with self._lock:
                if (remaining_s := (self._until_s or 0) - time.monotonic()) <= 0:
                    self._listeners.close()
                    self._range, self._ports, self._until_s = "", (), None
                    return
            time.sleep(remaining_s)
