"""Reserve ports for daemons that a test is about to start or restart.

The kernel may give an ephemeral port to another connection before the daemon binds it, so these ports come from below
the ephemeral range. A process claims a port by binding an abstract Unix socket named after it, and keeps its 200 most
recent claims.
"""

import contextlib
import random
import socket
from collections import deque

_claims: deque[socket.socket] = deque()
_rng = random.SystemRandom()


def free_ports(count: int) -> list[int]:
    """Reserve and return `count` unused ports on the loopback address."""
    ports = []
    while len(ports) < count:
        port = _rng.randrange(20_000, 32_000)
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as claim, socket.socket() as probe:
            claim.bind(f"\0flurm-tests-port-{port}")
            probe.bind(("127.0.0.1", port))
            _claims.append(claim.dup())
            ports.append(port)
    while len(_claims) > 200:
        _claims.popleft().close()
    return ports
