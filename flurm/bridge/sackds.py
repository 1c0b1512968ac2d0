"""Tracking of sackd daemons on login nodes, so that they can be sent configuration changes.

A sackd registers by fetching its files, which it does once, at startup. Registrations are not stored, so after a
controller restart a sackd gets no updates until it fetches the files again.
"""

import threading
from typing import NamedTuple

from protocol.messages import ConfigRequest


class Sackd(NamedTuple):
    """The listening address, protocol version and authenticated uid of a sackd."""

    address: tuple[str, int]
    version: int
    uid: int


MAX_SACKDS_PER_HOST = 8
"""One per host is usual. Every registered sackd is notified of each change."""


class SackdTable:
    """The sackd daemons that have fetched their files from this controller. Thread-safe."""

    def __init__(self) -> None:
        """Start with no registered sackd daemons."""
        self._by_host: dict[str, dict[int, Sackd]] = {}
        self._lock = threading.Lock()

    def register(self, host: str, request: ConfigRequest, version: int, slurmd_port: int, uid: int) -> None:
        """Record a sackd that fetched its configuration files, so that it is notified of changes.

        `slurmd_port` is used if the request has no port. A host with too many registrations loses its oldest.
        """
        # Until 24.11, sackd does not report its port and listens on SlurmdPort.
        port = request.port or slurmd_port
        with self._lock:
            others = [
                (other_port, sackd) for other_port, sackd in self._by_host.get(host, {}).items() if other_port != port
            ]
            self._by_host[host] = dict([*others[1 - MAX_SACKDS_PER_HOST :], (port, Sackd((host, port), version, uid))])

    def list_all(self) -> list[Sackd]:
        """Return all registered sackd daemons."""
        return [sackd for ports in list(self._by_host.values()) for sackd in ports.values()]
