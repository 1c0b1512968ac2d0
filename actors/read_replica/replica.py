"""The read replica, an actor in its own OS process that keeps a copy of the cluster state.

Calls: Load -> None; Follow -> list[Derived]; Read -> Answer. Without a state, as after a hot upgrade, each gives None.
Infos: WARM and SWEEP from its timers; Warmed from its thread.
Effects: runs each read on a thread, and encodes listings while it has little else to do.
Errors: a read that raises is logged, and the controller repeats it. Any other exception crashes the replica.
"""

import gc
import time
from functools import partial
from typing import Any, Literal

import msgspec
import structlog

from flurm.controller.read_replica import messages as m
from flurm.controller.read_replica.history import follow
from flurm.controller.read_replica.view import ReplicaView
from flurm.controller.read_replica.warming import warm_listings
from flurm.core import snapshot
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from flurm.storage.errors import StorageError
from flurm.util import gc_tuning, throttle

WARM: Literal["warm"] = "warm"
SWEEP: Literal["sweep"] = "sweep"
SWEEP_INTERVAL_S = 30.0
BURST_ENTRIES = 16
"""This many entries in one Follow mean a burst, whose jobs may well change again before anyone lists them."""
QUIET_S, MAX_BURST_DELAY_S = 0.2, 5.0
WARM_PAUSE_FACTOR, MAX_WARM_PAUSE_S = 9, 1.0
BLOB_TIMEOUT_S = 60.0

log = structlog.get_logger(__name__)


class Warmed(msgspec.Struct, frozen=True):
    """The end of one round of encoding listings, which began at the monotonic time `started_s`."""

    started_s: float


class State:
    """The replica's view, and when its listings are encoded next. Times are monotonic."""

    def __init__(self) -> None:
        """Start without a cluster state."""
        self.view: ReplicaView | None = None
        self.is_outdated = self.is_warming = self.has_timer = False
        self.warmed_s = self.next_warm_s = 0.0

    def __reduce__(self) -> tuple[type[State], tuple[()]]:
        """Copy nothing to another process, because the feeder's snapshot is faster than a pickle."""
        return State, ()


class ReadReplica(GenServer[Any]):
    """An actor that applies the committed log to its own state, and serves reads from it."""

    isolated = True

    @classmethod
    def prepare_os_process(cls) -> None:
        """Tune the collector as in a controller. Reads need not yield to anything here."""
        gc_tuning.tune_gc()
        gc_tuning.untrack_map_nodes()
        gc.freeze()
        throttle.stop_backing_off()

    def init(self, args: dict[str, Any]) -> Ok:
        """Wait for a state, and start the periodic cache cleanup."""
        self.send_after(SWEEP_INTERVAL_S, SWEEP)
        return Ok(State())

    def handle_call(self, request: m.Load | m.Follow | m.Read, sender: Sender, state: State) -> Reply | NoReply:
        """Load a state, apply entries to it, or start a read."""
        if isinstance(request, m.Load):
            state.view = ReplicaView(snapshot.load(request.snapshot))
        elif isinstance(request, m.Follow) and state.view is not None:
            self.reply(sender, self._follow(request, state.view))
            if sum(len(batch.entries) for batch in request.batches) >= BURST_ENTRIES:
                state.next_warm_s = min(self.monotonic_s() + QUIET_S, state.warmed_s + MAX_BURST_DELAY_S)
            state.is_outdated = state.is_outdated or bool(
                request.batches or request.loads or "config" in request.values
            )
            self._warm_if_due(state)
            return NoReply(state)
        elif isinstance(request, m.Read) and state.view is not None:
            self.system.beside(partial(self._read, request, sender, state.view), "serves a read")
            return NoReply(state)
        return Reply(None, state)

    def _follow(self, request: m.Follow, view: ReplicaView) -> list[m.Derived]:
        """Apply entries to the view, and return the accounting events of the deferred ones."""
        results = []
        view.update(request.values, request.loads)
        for batch in request.batches:
            derived = m.Derived([], []) if batch.is_deferred else None
            view.cluster = follow(view.cluster, batch.entries, derived, self._read_blob)
            results += [derived] if derived is not None else []
        return results

    def _read_blob(self, digest: str) -> bytes:
        """Return a job script or environment from the controller's store. Raises StorageError."""
        content: bytes | None = self.call(m.FEEDER, m.ReadBlob(digest), BLOB_TIMEOUT_S)
        if content is None:
            raise StorageError(f"cannot read the job script or environment {digest}")
        return content

    def _read(self, request: m.Read, sender: Sender, view: ReplicaView) -> None:
        """Run a read on a background thread, and reply."""
        started_s = time.thread_time()
        try:
            value = request.function(view, *request.args)
            self.reply(sender, m.Answer(value, cpu_s=time.thread_time() - started_s))
        except Exception:
            log.exception("read failed in the read replica", function=request.function.__name__)
            self.reply(sender, m.Answer(has_failed=True))

    def handle_info(self, message: Literal["warm", "sweep"] | Warmed, state: State) -> NoReply:
        """Clean the caches, or continue encoding listings."""
        if message == SWEEP:
            self.send_after(SWEEP_INTERVAL_S, SWEEP)
            if state.view is not None:
                state.view.sweep()
                state.is_outdated = True
        elif isinstance(message, Warmed):
            state.is_warming, state.warmed_s = False, self.monotonic_s()
            pause_s = min(WARM_PAUSE_FACTOR * (state.warmed_s - message.started_s), MAX_WARM_PAUSE_S)
            state.next_warm_s = max(state.next_warm_s, state.warmed_s + pause_s)
        elif message == WARM:
            state.has_timer = False
        self._warm_if_due(state)
        return NoReply(state)

    def _warm_if_due(self, state: State) -> None:
        """Start encoding outdated listings, or set a timer for that."""
        if state.view is None or not state.is_outdated or state.is_warming:
            return
        if (delay_s := state.next_warm_s - self.monotonic_s()) <= 0:
            state.is_outdated, state.is_warming = False, True
            self.system.beside(partial(self._warm, state.view), "encodes listings")
        elif not state.has_timer:
            state.has_timer = True
            self.send_after(delay_s, WARM)

    def _warm(self, view: ReplicaView) -> None:
        """Encode listings on a background thread. After an exception, the thread's log entry is the only one."""
        started_s = self.monotonic_s()
        warm_listings(view, int(self.now_s()))
        self.info(self.pid, Warmed(started_s))

    def format_status(self, state: State) -> Any:
        """Return the number of jobs in the state and in the cached listings."""
        view = state.view
        return {"jobs": len(view.cluster.jobs), "listed": view.response_cache.size} if view else {"jobs": None}
