"""The controller's record of requests from unsupported Slurm releases, for the log and `flurm doctor`.

Such requests cannot be authenticated, so anyone who reaches the port can send them. They therefore do not affect the
controller's health, and both the record and the log rate are bounded by the number of releases that have a name.
"""

from collections.abc import Callable

from flurm.controller.peers.rate_limited_log import RateLimitedLog
from protocol.versions import describe_unsupported, unsupported_release

RECENT_S = 3600


class UnsupportedClients:
    """The latest sender of each unsupported release. Connection handlers and the web server share it."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """Start with no requests. `clock` returns monotonic seconds."""
        self._clock = clock
        self._log = RateLimitedLog(clock)
        self._latest: dict[str, tuple[str, float]] = {}

    def record(self, version: int, host: str) -> None:
        """Remember a refused request, and log it at most once a minute for each release."""
        if release := unsupported_release(version):
            self._latest[release] = host, self._clock()
        self._log.warn(
            "controller refused a client with an unsupported protocol version",
            release or "",
            peer=host,
            version=f"{version:#06x}",
            reason=describe_unsupported(version),
        )

    def recent(self) -> dict[str, str]:
        """Return the latest sender's address for each release that was refused within `RECENT_S`."""
        since_s = self._clock() - RECENT_S
        return {release: host for release, (host, seen_s) in self._latest.copy().items() if seen_s > since_s}
