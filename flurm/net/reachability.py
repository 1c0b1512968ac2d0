"""Tests whether TCP ports of another host accept connections, without the listening program noticing.

The probe withholds the last packet of the handshake and then resets the connection, so the listener never accepts it.
Slurm's srun would report an empty connection as an error.
"""

import contextlib
import errno
import os
import select
import socket
import struct
import sys
import time
from collections.abc import Iterable

_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


def find_unreachable(address: str, ports: Iterable[int], timeout_s: float) -> tuple[int, str] | None:
    """Return a port at an IP address that cannot be reached within `timeout_s`, and the reason. None if all can."""
    deadline_s, poller, pending = time.monotonic() + timeout_s, select.poll(), {}
    with contextlib.ExitStack() as cleanup:
        for port in ports:
            probe = cleanup.enter_context(socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET))
            probe.setblocking(False)
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            if sys.platform == "linux":
                probe.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
            if (number := probe.connect_ex((address, port))) not in (0, errno.EINPROGRESS):
                return port, os.strerror(number)
            pending[probe.fileno()] = port, probe
            poller.register(probe, select.POLLOUT)
        while pending:
            if not (events := poller.poll(max(0.0, deadline_s - time.monotonic()) * 1000)):
                return min(port for port, _ in pending.values()), os.strerror(errno.ETIMEDOUT)
            for fd, _ in events:
                port, probe = pending.pop(fd)
                if number := probe.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                    return port, os.strerror(number)
                poller.unregister(fd)
                probe.close()
    return None
