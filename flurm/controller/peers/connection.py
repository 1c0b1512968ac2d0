"""One TLS connection between controllers, with a thread that reads it and completes unfinished writes.

A sender writes directly if the socket has room, batching all queued frames in one system call. A heartbeat thus does
not wait for another thread to wake up, which is slow under CPU load.

An SSL object must not be used by two threads at once, and senders must not block. A sender that finds it in use leaves
its frame in the outbox, which the current user checks again afterwards.

Both sides send `Keepalive` frames when idle, and close the connection after a long silence.
"""

import contextlib
import os
import select
import ssl
import threading
import time
from collections.abc import Callable

import msgspec
import structlog

from flurm.controller.peers.frames import Frame, FrameDecoder, FrameError, Keepalive, encode
from flurm.controller.peers.outbox import Outbox, QueuedFrame

CHUNK_BYTES = 65_536
MAX_FLUSH_BYTES = 4 * CHUNK_BYTES
"""The most that one flush writes. The connection's thread writes the rest."""
_KEEPALIVE_FRAME = encode(Keepalive())

log = structlog.get_logger(__name__)


class LaneCounters(msgspec.Struct):
    """Counters of one class of traffic (Raft, snapshots or calls) with one other controller.

    They are protected only by the GIL.
    """

    sent: int = 0
    received: int = 0
    dropped: int = 0
    connects: int = 0
    bytes_sent: int = 0
    bytes_received: int = 0
    last_received_s: float | None = None
    """The monotonic time at which data last arrived."""


class KeepaliveSettings(msgspec.Struct, frozen=True):
    """How often an idle connection sends a keepalive, and how long the peer may stay silent."""

    interval_s: float
    timeout_s: float


class PeerConnection:
    """An established TLS connection to a controller. One thread calls `run`, and any thread may call `flush`."""

    def __init__(
        self,
        tls: ssl.SSLSocket,
        outbox: Outbox,
        counters: LaneCounters,
        keepalive: KeepaliveSettings,
        reader: FrameDecoder,
    ) -> None:
        """Take over an authenticated TLS socket to another controller, and make it non-blocking.

        Frames are sent from `outbox` and decoded by `reader`. Nothing is read until `run` is called.
        """
        self.outbox = outbox
        self.counters = counters
        self._socket = tls
        self._keepalive = keepalive
        self._reader = reader
        self._ssl_lock = threading.Lock()
        self._unsent = memoryview(b"")
        self._chunk = memoryview(b"")
        self._blocked = False
        self._reason = ""
        self._closing = threading.Event()
        self._wakeup_lock = threading.Lock()
        self._wakeup_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._sent_s = self._received_s = time.monotonic()
        tls.setblocking(False)

    def run(self, receive: Callable[[Frame], None]) -> str:
        """Pass each frame except keepalives to `receive` until the connection closes, and return the reason."""
        try:
            self._serve(receive)
        except (OSError, FrameError) as error:
            self._reason = self._reason or str(error)
        except Exception as error:
            log.exception("unexpected error on a connection to another controller")
            self._reason = repr(error)
        finally:
            self._release_resources()
        return self._reason

    def close(self, reason: str) -> None:
        """Ask the connection to close. Safe to call from any thread."""
        self._reason = self._reason or reason
        self._closing.set()
        self.wake()

    def wake(self) -> None:
        """Wake the connection's thread so that it checks the outbox."""
        with self._wakeup_lock:
            if self._wakeup_fd >= 0:
                os.eventfd_write(self._wakeup_fd, 1)

    def send_or_close(self, queued: QueuedFrame) -> None:
        """Send a frame that must not be dropped, closing the connection if the outbox is full."""
        if self.outbox.put(queued):
            self.flush()
        else:
            self.close(f"the other controller is not reading; {len(self.outbox)} replies are queued")

    def flush(self) -> None:
        """Write as much queued data as the socket accepts immediately. Never blocks or raises."""
        if self._flush():
            self.wake()

    def _flush(self) -> bool:
        """Write queued data without blocking, and return whether any is left for the connection's thread."""
        while self._has_unsent() and not self._blocked and self._ssl_lock.acquire(blocking=False):
            try:
                if not self._write(MAX_FLUSH_BYTES):
                    return True
            except OSError as error:
                self.close(str(error))
                return False
            finally:
                self._ssl_lock.release()
        return False

    def _has_unsent(self) -> bool:
        """Return whether any queued or partly written data has yet to be written to the socket."""
        return bool(self._chunk or self._unsent or self.outbox)

    def _write(self, max_bytes: int) -> bool:
        """Write queued data, and return False if a full socket or `max_bytes` stopped it before the end."""
        while max_bytes > 0:
            if not self._chunk and not self._load_next_chunk():
                return True
            try:
                count = self._socket.send(self._chunk)
            except ssl.SSLWantWriteError, ssl.SSLWantReadError:
                self._blocked = True  # Keep the chunk: TLS requires a retry with the same bytes.
                return False
            self.counters.bytes_sent += count
            max_bytes -= count
            self._chunk = self._chunk[count:]
            self._sent_s = time.monotonic()
        return False

    def _load_next_chunk(self) -> bool:
        """Prepare the next chunk to write, and return whether there is one."""
        if not self._unsent:
            data, count = self.outbox.take(CHUNK_BYTES)
            self._unsent = memoryview(data)
            self.counters.sent += count
        self._chunk, self._unsent = self._unsent[:CHUNK_BYTES], self._unsent[CHUNK_BYTES:]
        return bool(self._chunk)

    def _serve(self, receive: Callable[[Frame], None]) -> None:
        """Read frames into `receive`, and write queued frames and keepalives, until the connection closes."""
        poll = select.poll()
        fd = self._socket.fileno()
        poll.register(self._wakeup_fd, select.POLLIN)
        self.flush()
        while not self._closing.is_set():
            poll.register(fd, select.POLLIN | (select.POLLOUT if self._blocked else 0))
            timeout_s = self._poll_timeout_s()
            due_s = time.monotonic() + timeout_s
            for ready, events in poll.poll(timeout_s * 1000):
                if ready == self._wakeup_fd:
                    self._clear_wakeup()
                    continue
                if events & select.POLLOUT:
                    self._blocked = False
                if events & ~select.POLLOUT:
                    self._read(receive)
            self._keep_alive(due_s)
            if self._flush() and not self._blocked:
                self.wake()

    def _poll_timeout_s(self) -> float:
        """Return the time until the next keepalive is due or the peer times out."""
        due_s = self._received_s + self._keepalive.timeout_s
        if not self._has_unsent():
            due_s = min(due_s, self._sent_s + self._keepalive.interval_s)
        return max(due_s - time.monotonic(), 0.0) + 0.001

    def _clear_wakeup(self) -> None:
        """Reset the eventfd with which other threads interrupt this connection's poll."""
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(self._wakeup_fd)

    def _read(self, receive: Callable[[Frame], None]) -> None:
        """Read and dispatch the available frames, with a bound so that writes are not starved."""
        for _ in range(64):
            try:
                with self._ssl_lock:
                    data = self._socket.recv(CHUNK_BYTES)
                    pending = self._socket.pending()
            except ssl.SSLWantReadError, ssl.SSLWantWriteError:
                return
            if not data:
                raise ConnectionError("the other controller closed the connection")
            self._received_s = self.counters.last_received_s = time.monotonic()
            self.counters.bytes_received += len(data)
            self._dispatch_frames(data, receive)
            if not pending and not self._reader.has_partial_frame:
                return

    def _dispatch_frames(self, data: bytes, receive: Callable[[Frame], None]) -> None:
        """Decode received bytes, and count and pass each complete frame except keepalives to `receive`."""
        for frame in self._reader.feed(data):
            if not isinstance(frame, Keepalive):
                self.counters.received += 1
                receive(frame)

    def _keep_alive(self, due_s: float) -> None:
        """Queue a keepalive if one is due. Raises ConnectionError if the peer has timed out.

        This thread should have run by `due_s`. If it is much later, that time does not count against the peer.
        """
        now_s = time.monotonic()
        if now_s - due_s > self._keepalive.interval_s:
            self._received_s = min(self._received_s + now_s - due_s, now_s)
        if now_s - self._received_s >= self._keepalive.timeout_s:
            raise ConnectionError(f"no data from the other controller for {self._keepalive.timeout_s:g} s")
        if now_s - self._sent_s >= self._keepalive.interval_s and not self._has_unsent():
            self.outbox.put_first(QueuedFrame(_KEEPALIVE_FRAME))

    def _release_resources(self) -> None:
        """Close the wakeup descriptor and the socket, under their locks so that no other thread is using them."""
        self._closing.set()
        with self._wakeup_lock:
            os.close(self._wakeup_fd)
            self._wakeup_fd = -1
        with self._ssl_lock:
            self._blocked = True
            self._socket.close()
