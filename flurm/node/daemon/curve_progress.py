"""How far each `metrics.jsonl` has been read (`flurm.node.curve_files.Progress`). Losing it costs only time."""

import contextlib
import errno
import threading
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterator

MAX_BYTES = 128 << 20
TURN_TIMEOUT_S = 5.0


class ProgressStore:
    """Encoded progress by user and path. When it is full, the user with the most loses the oldest. Thread-safe."""

    def __init__(self) -> None:
        """Start without any progress."""
        self._lock = threading.Lock()
        self._turns = defaultdict[int, threading.Lock](threading.Lock)
        self._entries = defaultdict[int, OrderedDict[str, bytes]](OrderedDict)
        self._sizes = Counter[int]()

    @contextlib.contextmanager
    def turn_of(self, uid: int) -> Iterator[None]:
        """Wait for a user's other requests, which would read the same lines. Raises OSError if that takes long."""
        with self._lock:
            turn = self._turns[uid]
        if not turn.acquire(timeout=TURN_TIMEOUT_S):
            raise OSError(errno.EAGAIN, "another request is still reading")
        try:
            yield
        finally:
            turn.release()

    def get(self, uid: int, path: str) -> bytes:
        """Return a file's progress, or b""."""
        with self._lock:
            return self._entries[uid].get(path, b"")

    def put(self, uid: int, path: str, progress: bytes) -> None:
        """Store a file's progress, or forget it if that is b""."""
        with self._lock:
            self._forget(uid, path)
            if progress:
                self._entries[uid][path] = progress
                self._sizes[uid] += len(path) + len(progress)
            while self._sizes.total() > MAX_BYTES:
                ((heaviest, _),) = self._sizes.most_common(1)
                self._forget(heaviest, next(iter(self._entries[heaviest])))

    def _forget(self, uid: int, path: str) -> None:
        if progress := self._entries[uid].pop(path, b""):
            self._sizes[uid] -= len(path) + len(progress)
