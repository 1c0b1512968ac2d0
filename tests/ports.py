"""Ports for daemons that a test is about to start, or to start again.

One that the kernel has picked may be given to anybody's connection in the meantime. So they come from below its range,
and a process that has taken one keeps it from all other tests, by a socket of that name, for its next few hundred.
"""

import contextlib
import random
import socket
from collections import deque

_taken: deque[socket.socket] = deque()
_chance = random.SystemRandom()


def free_ports(count: int) -> list[int]:
    """Of the loopback address."""
    ports = []
    while len(ports) < count:
        port = _chance.randrange(20_000, 32_000)
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as claim, socket.socket() as probe:
            claim.bind(f"\0flurm-tests-port-{port}")
            probe.bind(("127.0.0.1", port))
            _taken.append(claim.dup())
            ports.append(port)
    while len(_taken) > 200:
        _taken.popleft().close()
    return ports
