"""A thread-safe cache that detects replayed credentials. Only the lookup is locked, not the cryptography.

The cache covers only this process. State changes are also deduplicated across controllers and restarts by
`flurm.core.request_dedup`. For reads and for requests to the controller itself, such as a shutdown or a log level
change, this cache is the only protection.
"""

import threading

from protocol.auth import Credential, ReplayCache


class SharedReplayCache(ReplayCache):
    """A credential replay cache shared by all connection handlers of a daemon."""

    def __init__(self) -> None:
        """Create an empty cache of seen credentials, with a lock for use by several threads."""
        super().__init__()
        self._lock = threading.Lock()

    def check(self, credential: Credential, now_s: float) -> None:
        """Record a credential. Raises `ReplayedCredential` if it was seen before."""
        with self._lock:
            super().check(credential, now_s)
