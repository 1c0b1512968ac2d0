"""The feeder, which starts the read replica when the load calls for it and passes it the applied entries.

Calls: Read -> Answer or None; AwaitHistory -> None; ReadBlob from the replica -> bytes or None.
Casts: Applied and StateReplaced from the state manager.
Infos: TICK and FLUSH from its timers; Started and CaughtUp from its threads; the replica's responses and its exit.
Effects: sets `is_attached` and `is_ready` of `env.read_replica`, and queues the replica's accounting events.
Errors: a replica that exits or falls too far behind is replaced, after a delay that grows with each failure.

The replica is a temporary child, so that its failures can never exhaust a restart intensity and stop the controller.
"""

from functools import partial
from typing import Any, Literal, NamedTuple

import msgspec
import structlog

from flurm.bridge.info.nodes import NodeLoad
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.published import PublishedState
from flurm.controller.read_replica import demand
from flurm.controller.read_replica import messages as m
from flurm.controller.read_replica.demand import Demand
from flurm.controller.read_replica.view import FORWARDED
from flurm.core import snapshot
from flurm.core.records.cluster import Cluster
from flurm.otp import (
    TEMPORARY,
    Child,
    Down,
    GenServer,
    MonitorRef,
    NoReply,
    Ok,
    Reply,
    Response,
    ResponseDown,
    Sender,
    describe,
)
from flurm.storage.errors import StorageError
from flurm.util.throttle import throttled, yielding

TICK: Literal["tick"] = "tick"
FLUSH: Literal["flush"] = "flush"
TICK_INTERVAL_S = 1.0
FLUSH_INTERVAL_S = 0.05
MAX_LAG_ENTRIES, MAX_LAG_BYTES = 100_000, 256 << 20
"""The limits on the applied entries that the replica has not confirmed."""
TASK = "running the read replica"
CHILD = Child(
    m.REPLICA,
    "actors.read_replica.replica:ReadReplica",
    restart=TEMPORARY,
    shutdown_ms=1000,
    description="serves listings and pages, and stores job history",
)

log = structlog.get_logger(__name__)


class Feed(msgspec.Struct, eq=False):
    """The progress of one replica, which starts from the state at a log index."""

    index: int
    cluster: Cluster
    """The last entry that the state manager has reported, and the state after it."""
    code_epoch: int
    monitor: MonitorRef | None = None
    """Set once the replica has been sent its snapshot."""
    unsent: list[m.Batch] = []
    lag_entries: int = 0
    lag_bytes: int = 0
    values: dict[str, Any] = {}
    loads: dict[str, NodeLoad] = {}

    def count_lag(self, batch: m.Batch, sign: int) -> None:
        """Add a batch to what the replica has not confirmed, or subtract it if `sign` is -1."""
        self.lag_entries += sign * len(batch.entries)
        self.lag_bytes += sign * sum(len(entry.payload) for entry in batch.entries)


class Following(NamedTuple):
    """The tag of a Follow: its feed, its last log index and its batches, and the caller that waits for their events."""

    feed: Feed
    last_index: int
    batches: list[m.Batch]
    waiter: Sender | None


class State(msgspec.Struct):
    """The feed of the running replica, if there is one, and the demand for it."""

    demand: Demand
    feed: Feed | None = None
    reads: int = 0
    is_starting: bool = False
    is_deriving: bool = False
    is_flush_due: bool = False
    """Whether a FLUSH is on its way. Until then, entries are collected."""


class CaughtUp(msgspec.Struct, frozen=True):
    """The end of deriving the accounting events that a replica has left undone."""


Info = Literal["tick", "flush"] | m.Started | CaughtUp | Response | ResponseDown | Down


class ReplicaFeeder(GenServer[ControllerEnvironment]):
    """An actor that keeps the read replica up to date, and orders each read behind the entries that precede it."""

    dispatched = True

    def init(self, args: dict[str, Any]) -> Ok:
        """Start without a replica. That of a predecessor has been stopped by the supervisor."""
        self._detach(state := State(Demand()))
        self.info(self.pid, TICK)
        return Ok(state)

    def handle_call(self, request: m.Read | m.AwaitHistory | m.ReadBlob, sender: Sender, state: State) -> Any:
        """Pass a read or a wait to the replica behind the unsent entries, or read a job script for it."""
        self._detach_if_upgrading(state)
        if isinstance(request, m.ReadBlob):
            self.system.beside(partial(self._read_blob, request.digest, sender), "reads a job script")
        elif state.feed is None or not self.system.env.read_replica.is_ready:
            return Reply(None, state)
        elif isinstance(request, m.AwaitHistory):
            self._flush(state.feed, sender)
        else:
            self._flush(state.feed)
            self.send_request(m.REPLICA, request, sender)
        return NoReply(state)

    def handle_cast(self, message: m.Applied | m.StateReplaced, state: State) -> NoReply:
        """Collect applied entries for the replica, or drop a replica whose state they do not continue."""
        self._detach_if_upgrading(state)
        if (feed := state.feed) is None:
            return NoReply(state)
        if isinstance(message, m.Applied) and message.batch.entries[-1].index <= feed.index:
            return NoReply(state)  # These entries are part of the snapshot.
        if isinstance(message, m.StateReplaced) or message.before is not feed.cluster:
            self._detach(state)
            return NoReply(state)
        feed.index, feed.cluster = message.batch.entries[-1].index, message.after
        feed.unsent.append(message.batch)
        feed.count_lag(message.batch, 1)
        if feed.lag_entries > MAX_LAG_ENTRIES or feed.lag_bytes > MAX_LAG_BYTES:
            self._fail(f"it is {feed.lag_entries} log entries behind", state)
        elif not state.is_flush_due:
            self._flush_and_pause(state)
        return NoReply(state)

    def handle_info(self, message: Info, state: State) -> NoReply:
        """Handle a timer, the end of background work, or a response or the exit of the replica."""
        match message:
            case "tick":
                self.send_after(TICK_INTERVAL_S, TICK)
                self._adjust_to_demand(state)
            case "flush":
                state.is_flush_due = False
                self._flush_and_pause(state)
            case m.Started():
                self._load(message, state)
            case CaughtUp():
                state.is_deriving = False
            case Response() | ResponseDown():
                self._on_response(message, state)
            case Down(ref, reason=reason) if state.feed is not None and ref is state.feed.monitor:
                self._on_exit(reason, state)
        return NoReply(state)

    def _adjust_to_demand(self, state: State) -> None:
        """Start or stop the replica as the load requires, and finish the work of one that is gone."""
        env, now_s = self.system.env, self.monotonic_s()
        applied = env.published.applied
        is_serving, state.reads = (
            env.published.is_active_leader or env.read_replica.reads != state.reads,
            env.read_replica.reads,
        )
        state.demand.sample(applied.cluster, applied.index, now_s, is_serving=is_serving)
        is_wanted = state.demand.is_wanted(env.config.read_replica, now_s)
        if not is_wanted and self.system.is_alive(m.REPLICA):
            log.info("stopping the read replica, which is no longer needed")
            self._detach(state)
            self.system.exit(m.REPLICA, "shutdown")
        if state.feed is not None:
            self._flush(state.feed)
        elif env.deferred_history:
            self._derive_leftovers(state)
        elif is_wanted and now_s >= state.demand.next_start_s and not (state.is_starting or env.published.is_starting):
            # In this order, every later entry is reported. The state manager publishes first and then checks the flag.
            env.read_replica.is_attached = True
            applied = env.published.applied
            state.feed, state.is_starting = Feed(applied.index, applied.cluster, self.system.code_epoch), True
            self.system.beside(partial(self._start_replica, applied), "starts the read replica")

    def _start_replica(self, base: PublishedState) -> None:
        """Start the replica unless it runs, and serialize its first state, on a background thread."""
        try:
            if not self.system.is_alive(m.REPLICA):
                self.system.start_child(m.SUPERVISOR, CHILD)
            with throttled():
                result = m.Started(base, b"".join(yielding(snapshot.dump_chunks(base.cluster), every=1)))
        except Exception as error:
            result = m.Started(base, error=str(error))
        self.info(self.pid, result)

    def _load(self, started: m.Started, state: State) -> None:
        """Send a started replica its snapshot, unless it has been dropped in the meantime."""
        state.is_starting = False
        if started.error:
            self._fail(started.error, state)
        elif (feed := state.feed) is not None:
            feed.monitor = self.monitor(m.REPLICA)
            self.send_request(m.REPLICA, m.Load(started.snapshot), None)
            self._flush(feed)

    def _flush_and_pause(self, state: State) -> None:
        """Send the unsent entries, if any, and then collect entries for a while."""
        if state.feed is not None and state.feed.unsent:
            self._flush(state.feed)
            state.is_flush_due = True
            self.send_after(FLUSH_INTERVAL_S, FLUSH)

    def _flush(self, feed: Feed, waiter: Sender | None = None) -> None:
        """Send the replica what has changed. `waiter` is answered when it has applied all of it."""
        if feed.monitor is None:
            return
        env, loads = self.system.env, {}
        values = {name: value for name, get in FORWARDED.items() if (value := get(env)) is not feed.values.get(name)}
        if (current := env.published.loads.copy()) != feed.loads:
            loads = {name: current.get(name) for name, _ in current.items() ^ feed.loads.items()}
        if feed.unsent or values or loads or waiter is not None:
            tag = Following(feed, feed.index, feed.unsent, waiter)
            self.send_request(m.REPLICA, m.Follow(feed.unsent, values, loads), tag)
            feed.unsent, feed.values, feed.loads = [], feed.values | values, current

    def _on_response(self, response: Response | ResponseDown, state: State) -> None:
        """Answer the caller of a read or a wait, and drop a replica that has no state or has missed entries."""
        tag = response.tag
        if isinstance(tag, Sender):
            self.reply(tag, response.value if isinstance(response, Response) else m.Answer(has_failed=True))
        if not isinstance(tag, Following):
            return
        if tag.feed is state.feed:
            if isinstance(response, ResponseDown):
                self._on_exit(response.reason, state)
            elif response.value is None:  # A hot upgrade has discarded its state.
                self._detach(state)
            else:
                self._on_followed(tag, response.value, state)
        if tag.waiter is not None:
            self.reply(tag.waiter, None)

    def _on_followed(self, tag: Following, results: list[m.Derived], state: State) -> None:
        """Queue the replica's accounting events, and declare a new replica ready."""
        env = self.system.env
        for batch in tag.batches:
            tag.feed.count_lag(batch, -1)
        for batch, derived in zip((batch for batch in tag.batches if batch.is_deferred), results, strict=True):
            env.deferred_history.accept(batch.entries, derived)
        if env.deferred_history.has_entries_upto(tag.last_index):  # They were deferred for an earlier replica.
            self._derive_leftovers(state)
        if not env.read_replica.is_ready:
            env.read_replica.is_ready = True
            log.info("read replica is serving", index=tag.last_index)

    def _on_exit(self, reason: Any, state: State) -> None:
        """Drop a replica that has exited or cannot be reached."""
        if reason == "shutdown":  # The controller is stopping.
            self._detach(state)
        else:
            self._fail(describe(reason), state)

    def _fail(self, reason: str, state: State) -> None:
        """Kill and drop the replica, and postpone the next one."""
        delay_s = state.demand.record_failure(self.monotonic_s())
        log.warning("read replica failed; the controller does its work meanwhile", reason=reason, again_s=delay_s)
        if delay_s >= demand.MAX_DELAY_S / 10:
            self.system.env.failures.report(TASK, reason)
        self.system.kill(m.REPLICA)
        self._detach(state)

    def _detach_if_upgrading(self, state: State) -> None:
        """Drop the replica during a hot upgrade, so that no request waits for its new OS process to start."""
        if state.feed is not None and state.feed.code_epoch != self.system.code_epoch:
            self._detach(state)

    def _detach(self, state: State) -> None:
        """Stop feeding and using the replica. If it still runs, it can be given a new state."""
        client = self.system.env.read_replica
        client.is_ready = client.is_attached = False
        if state.feed is not None and state.feed.monitor is not None:
            self.demonitor(state.feed.monitor)
        state.feed = None
        self._derive_leftovers(state)

    def _derive_leftovers(self, state: State) -> None:
        """Derive the accounting events of deferred entries on a background thread, if there are any."""
        history = self.system.env.deferred_history

        def derive() -> None:
            try:
                while history:
                    history.derive_here()
            finally:
                self.info(self.pid, CaughtUp())

        if history and not state.is_deriving:
            state.is_deriving = True
            self.system.beside(derive, "creates accounting records")

    def _read_blob(self, digest: str, sender: Sender) -> None:
        """Reply with a job script or environment, or with None if it cannot be read."""
        try:
            self.reply(sender, self.system.env.store.blobs.get(digest))
        except StorageError:
            self.reply(sender, None)

    def terminate(self, reason: Any, state: State) -> None:
        """Tell the rest of the controller that there is no replica."""
        client = self.system.env.read_replica
        client.is_ready = client.is_attached = False

    def format_status(self, state: State) -> Any:
        """Return whether the replica serves, and how far it is behind."""
        return {"serving": self.system.env.read_replica.is_ready, "lag": state.feed.lag_entries if state.feed else None}
