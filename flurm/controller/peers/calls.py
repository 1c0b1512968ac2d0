"""Request/response calls between controllers, multiplexed by ID on one connection."""

import itertools
import threading
from collections.abc import Callable

from flurm.controller.peers.connection import PeerConnection
from flurm.controller.peers.frames import CallFailure, CallRequest, CallResponse, FrameError, encode
from flurm.controller.peers.outbox import Outbox, QueuedFrame

TimeoutExtender = Callable[[], float]
"""Called whenever a call times out. Returns the additional seconds to wait, or 0 or less to give up."""


class PeerError(Exception):
    """A call to another controller failed. `sent` is False if the peer certainly did not receive it."""

    def __init__(self, reason: str, *, sent: bool) -> None:
        """Record why a call to another controller failed. `sent` is False if it certainly never arrived."""
        super().__init__(reason)
        self.reason, self.sent = reason, sent


class PeerUnreachableError(PeerError):
    """There is no connection to the other controller, or it closed before the response arrived."""


class PeerTimeoutError(PeerError):
    """Another controller did not respond to a call in time."""


class PeerRemoteError(PeerError):
    """Another controller reported that a call failed. Only the reason shows whether it had an effect."""


class _PendingCall:
    """One call to another controller that awaits its response, protected by its tracker's lock."""

    __slots__ = ("done", "error", "response", "sent")

    def __init__(self) -> None:
        """Create the record of a call to another controller that is neither sent nor answered yet."""
        self.done = threading.Event()
        self.sent = False
        self.response = b""
        self.error: PeerError | None = None


class CallTracker:
    """The calls to one controller that await a response. It outlives individual connections."""

    def __init__(self, to: str, outbox: Outbox, flush: Callable[[], None]) -> None:
        """Track calls to the controller named `to`, which are queued in `outbox` and written by `flush`."""
        self._to = to
        self._outbox = outbox
        self._flush = flush
        self._ids = itertools.count(1)
        self._pending: dict[int, _PendingCall] = {}
        self._close_reason = ""
        self._lock = threading.Lock()

    def __len__(self) -> int:
        """Return the number of calls that await a response."""
        return len(self._pending)

    def call(self, kind: str, payload: bytes, timeout_s: float, extend_timeout: TimeoutExtender | None = None) -> bytes:
        """Send a request to the other controller and wait for its response.

        On each timeout, `extend_timeout` may return more seconds to wait. Raises PeerError, or FrameError if the
        payload is too large.
        """
        call_id, pending = next(self._ids), _PendingCall()
        queued = QueuedFrame(encode(CallRequest(call_id, kind, payload)), lambda: self._mark_sent(pending))
        with self._lock:
            if self._close_reason:
                raise PeerUnreachableError(f"{self._to}: {self._close_reason}", sent=False)
            self._pending[call_id] = pending
        if not self._outbox.put(queued):
            self._complete(
                call_id,
                error=PeerUnreachableError(f"too many requests to controller {self._to} are queued", sent=False),
            )
        else:
            self._flush()
        wait_s = timeout_s
        while not pending.done.wait(wait_s) and extend_timeout is not None and (wait_s := extend_timeout()) > 0:
            timeout_s += wait_s
        if not pending.done.is_set():
            self._complete(
                call_id, error=PeerTimeoutError(f"no answer from {self._to} in {timeout_s:g} s", sent=pending.sent)
            )
        if pending.error is not None:
            raise pending.error
        return pending.response

    def on_response(self, frame: CallResponse | CallFailure) -> None:
        """Complete the call that a response belongs to. A late response is discarded."""
        match frame:
            case CallResponse(call_id, payload):
                self._complete(call_id, response=payload)
            case CallFailure(call_id, reason):
                self._complete(call_id, error=PeerRemoteError(f"{self._to}: {reason}", sent=True))

    def close(self, reason: str) -> None:
        """Fail all pending calls and reject all future ones."""
        with self._lock:
            self._close_reason = reason
        self.fail(reason)

    def fail(self, reason: str) -> None:
        """Fail all pending calls because the connection was lost or could not be established."""
        with self._lock:
            calls = list(self._pending.items())
        for call_id, pending in calls:
            self._complete(call_id, error=PeerUnreachableError(f"{self._to}: {reason}", sent=pending.sent))

    def _mark_sent(self, pending: _PendingCall) -> bool:
        """Mark a request as sent just before it is written. Return False to skip it if the call has ended."""
        with self._lock:
            pending.sent = not pending.done.is_set()
            return pending.sent

    def _complete(self, call_id: int, *, response: bytes = b"", error: PeerError | None = None) -> None:
        """Finish a pending call with a response or an error, and wake its caller."""
        with self._lock:
            pending = self._pending.pop(call_id, None)
            if pending is None:
                return
            if error is not None:
                error.sent = error.sent or pending.sent
            pending.response, pending.error = response, error
            pending.done.set()


class Responder:
    """A one-shot, thread-safe handle for responding to a peer's call. Call it with the payload, or use `fail`."""

    def __init__(self, number: int, connection: PeerConnection) -> None:
        """Prepare to answer another controller's call with ID `number` on `connection`."""
        self._number = number
        self._connection = connection
        self._responded = threading.Lock()

    def __call__(self, payload: bytes) -> None:
        """Send the response, or a failure if it is too large. It is lost if the caller has disconnected."""
        try:
            data = encode(CallResponse(self._number, payload))
        except FrameError as error:
            self.fail(f"the answer is too large: {error}")
            return
        self._send_once(data)

    def fail(self, reason: str) -> None:
        """Tell the calling controller that its call failed, unless it has already been answered."""
        self._send_once(encode(CallFailure(self._number, reason[:1000])))

    def _send_once(self, data: bytes) -> None:
        """Send an encoded response frame to the calling controller, unless one was already sent."""
        if self._responded.acquire(blocking=False):
            self._connection.send_or_close(QueuedFrame(data))
