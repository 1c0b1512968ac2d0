"""A barrier that keeps processes from starting in the middle of a hot upgrade.

While new code is loaded but may still be rolled back, a spawn (such as a supervisor's restart of a crashed child)
blocks. It then starts whichever version remains.
"""

from typing import Any


class SpawnBarrierMixin:
    """The `System` methods that block and unblock process spawns during a hot upgrade."""

    lock: Any
    _spawns_allowed: Any
    """An event that is set while spawns are allowed. Blocking spawns replaces it with a new event."""

    def new_event(self) -> Any:
        """Create an unset event. Implemented by the runtime."""
        raise NotImplementedError

    def block_spawns(self) -> None:
        """Make new process spawns wait until `allow_spawns` is called."""
        with self.lock:
            if self._spawns_allowed.is_set():
                self._spawns_allowed = self.new_event()

    def allow_spawns(self) -> None:
        """Let waiting and future process spawns proceed."""
        self._spawns_allowed.set()

    @property
    def spawns_blocked(self) -> bool:
        """Whether process spawns are currently blocked."""
        return not self._spawns_allowed.is_set()
