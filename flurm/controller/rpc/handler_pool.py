"""Sizes the pool of connection handlers, which grows while nearly all of them are blocked.

CPU-bound handlers do not cause growth, because the interpreter runs only one at a time.
"""

import threading

import msgspec
import structlog

from flurm.otp import OtpError, Pid, SystemPort

POOL = "flurm_acceptor_pool"

log = structlog.get_logger(__name__)


class HandlerPool:
    """Thread-safe bookkeeping for `min_size` permanent connection handlers and temporary spares."""

    def __init__(self, min_size: int, max_size: int) -> None:
        """Track `min_size` permanent connection handlers, and spares up to `max_size` in all.

        No handler is started here.
        """
        self.min_size = min_size
        self.max_size = max_size
        self.blocked = 0
        """The number of blocked handlers. Only the GIL protects it."""
        self.spares: set[Pid] = set()
        self.starting = 0
        self._lock = threading.Lock()

    def blocking(self, system: SystemPort[object]) -> _Blocked:
        """Return a context manager that counts the caller as blocked on a manager, a disk or a slow client."""
        return _Blocked(self, system)

    def add_blocked(self, system: SystemPort[object]) -> None:
        """Count a blocked handler, and start a spare if at most one is left for new connections."""
        self.blocked += 1  # First, because other handlers may block while the thread for a spare starts.
        try:
            if self.blocked + 1 >= self.min_size + len(self.spares) and self.reserve_spare(system):
                self._start_spare(system)
        except BaseException:
            self.blocked -= 1
            raise

    def reserve_spare(self, system: SystemPort[object]) -> bool:
        """Reserve room for one more handler and return whether there was any. The caller then starts it."""
        with self._lock:
            self.spares = {pid for pid in self.spares if system.is_alive(pid)}
            if len(self.spares) + self.starting >= self.max_size - self.min_size:
                return False
            self.starting += 1
            return True

    def register_spare(self, pid: Pid) -> None:
        """Count a started spare handler until its process exits."""
        with self._lock:
            self.spares.add(pid)

    def _start_spare(self, system: SystemPort[object]) -> None:
        """Start a spare handler from a background thread, because the caller has a request to serve."""
        system.beside(lambda: self._start_child(system), "starts an additional connection handler")

    def _start_child(self, system: SystemPort[object]) -> None:
        """Have the supervisor start an extra connection handler, then release its reservation.

        A failure is only logged.
        """
        try:
            system.start_child(POOL, {"spare": True})
        except OtpError as error:
            log.warning("cannot start an additional connection handler", reason=str(error))
        finally:
            with self._lock:
                self.starting -= 1


class _Blocked(msgspec.Struct):
    """A context manager within which a connection handler counts as blocked."""

    pool: HandlerPool
    system: SystemPort[object]

    def __enter__(self) -> None:
        self.pool.add_blocked(self.system)

    def __exit__(self, *_error: object) -> None:
        self.pool.blocked -= 1
