"""Which node of a slurm.conf this host is: it goes by several names, which are tried in slurmd's order."""

import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress

from flurm.config.records import NodeConfig

__all__ = ["nodes_here"]


def nodes_here(nodes: Sequence[NodeConfig], hostname: str) -> list[str]:
    """The nodes that have the first of this host's names that any has; `hostname` is its short one."""
    for name in _names(hostname):
        if found := [each.name for each in nodes if name in (each.hostname, each.name)]:
            return found
    return []


def _names(hostname: str) -> Iterator[str]:
    """The resolver, which may be slow, is asked only where the host's own names have not done."""
    yield hostname
    yield (full := socket.gethostname())
    with suppress(OSError, UnicodeError):
        known_as, aliases, _ = socket.gethostbyname_ex(full)
        yield from (known_as, *aliases)
    yield "localhost"
