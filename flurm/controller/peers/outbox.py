"""A connection's send queue, bounded in frames and bytes and written in batches.

Raft retransmits, so its lanes drop the oldest frames when full. A call is never dropped silently; it is rejected
instead.
"""

import threading
from collections import deque
from collections.abc import Callable

import msgspec


class QueuedFrame(msgspec.Struct):
    """An encoded frame queued for another controller. It is skipped if `before_send` returns False."""

    data: bytes
    before_send: Callable[[], bool] | None = None


class Outbox:
    """A thread-safe, bounded queue of outgoing frames. `max_frames` may be changed at any time."""

    def __init__(self, max_frames: int, max_bytes: int, *, drop_oldest: bool) -> None:
        """Create an empty send queue. When full, it drops old frames if `drop_oldest`, else rejects new ones."""
        self.max_frames = max_frames
        self.dropped = 0
        self._max_bytes = max_bytes
        self._drop_oldest = drop_oldest
        self._bytes = 0
        self._frames: deque[QueuedFrame] = deque()
        self._lock = threading.Lock()

    def __len__(self) -> int:
        """Return the number of queued frames."""
        return len(self._frames)

    @property
    def queued_bytes(self) -> int:
        """The total size of the queued frames."""
        return self._bytes

    def put(self, frame: QueuedFrame) -> bool:
        """Queue a frame. If full, drop the oldest frames with `drop_oldest`, and otherwise return False."""
        with self._lock:
            if not self._drop_oldest and self._exceeds_limits(1, len(frame.data)):
                return False
            self._frames.append(frame)
            self._bytes += len(frame.data)
            while self._drop_oldest and len(self._frames) > 1 and self._exceeds_limits(0, 0):
                self._pop()
                self.dropped += 1
            return True

    def put_first(self, frame: QueuedFrame) -> None:
        """Put a small frame at the front of the queue, ignoring the limits."""
        with self._lock:
            self._frames.appendleft(frame)
            self._bytes += len(frame.data)

    def take(self, size: int) -> tuple[bytes, int]:
        """Dequeue as many frames as fit in `size` bytes, at least one if any, and return (data, frame count)."""
        with self._lock:
            batch: list[bytes] = []
            while self._frames and (not batch or size >= len(self._frames[0].data)):
                frame = self._pop()
                if frame.before_send is None or frame.before_send():
                    batch.append(frame.data)
                    size -= len(frame.data)
        return batch[0] if len(batch) == 1 else b"".join(batch), len(batch)

    def clear(self) -> None:
        """Drop all queued frames."""
        with self._lock:
            self.dropped += len(self._frames)
            self._frames.clear()
            self._bytes = 0

    def _exceeds_limits(self, extra_frames: int, extra_bytes: int) -> bool:
        """Return whether the send queue would be over its frame or byte limit with these additions."""
        return len(self._frames) + extra_frames > self.max_frames or self._bytes + extra_bytes > self._max_bytes

    def _pop(self) -> QueuedFrame:
        """Remove and return the oldest queued frame. The caller must hold the lock."""
        frame = self._frames.popleft()
        self._bytes -= len(frame.data)
        return frame
