"""Finds the local host among the configured nodes by trying its host names in slurmd's order."""

import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress

from flurm.config.records import NodeConfig


def find_local_nodes(nodes: Sequence[NodeConfig], hostname: str) -> list[str]:
    """Return the names of the nodes configured for this host, whose short name is `hostname`.

    Only the first of the host's names that matches any node is used.
    """
    for name in _candidate_hostnames(hostname):
        if matches := [node.name for node in nodes if name in (node.hostname, node.name)]:
            return matches
    return []


def _candidate_hostnames(hostname: str) -> Iterator[str]:
    """Yield this host's names lazily, so that a slow resolver is queried only if local names do not match."""
    yield hostname
    yield (full := socket.gethostname())
    with suppress(OSError, UnicodeError):
        canonical, aliases, _ = socket.gethostbyname_ex(full)
        yield from (canonical, *aliases)
    yield "localhost"
