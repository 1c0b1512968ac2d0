"""Fetches missing accounting history from other controllers, and answers their requests for it.

`flurm.accounting.gaps` decides which source to use. All functions here block, and run in helper threads.
"""

import contextlib
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec
import structlog

from flurm.accounting import gaps
from flurm.accounting.backend import AccountingBackend
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.outbox import EventBatch, Outbox
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.peers import PeerError

if TYPE_CHECKING:
    from flurm.accounting.history.database import Database


CALLS = COPY, COPY_PARTIAL, INVENTORY = "history", "partial history", "history inventory"
INVENTORY_TIMEOUT_S, COPY_TIMEOUT_S = 10.0, 60.0
MAX_BATCH_BYTES = 4 << 20

log = structlog.get_logger(__name__)


class HistoryRecovery:
    """Both ends of the calls between controllers that fill gaps in the accounting history.

    `peer_names` returns the other controllers' names.
    """

    def __init__(
        self, backend: AccountingBackend, env: ControllerEnvironment, peer_names: Callable[[], Sequence[str]]
    ) -> None:
        """Set up the recovery of `backend`'s accounting history from the controllers `peer_names` returns."""
        self._backend, self._store, self._env, self._peer_names = backend, backend.store, env, peer_names

    def fill_gap(self, database: Database, after: int, upto: int, resynchronize: Callable[[Database], None]) -> None:
        """Write the missing accounting history of the Raft entries `(after, upto]`, fetched from peers.

        For records that no controller has, `resynchronize` is called instead. Raises `AccountingUnavailableError` if
        the gap cannot be filled yet.
        """
        from flurm.accounting.history.log_ingest import applied_index

        backend, cluster = self._backend, self._backend.local_cluster
        if backend.has_replicas and any(
            self._copy(database, member, COPY, after, upto) for member in self._peer_names()
        ):
            return
        while (after := applied_index(database, cluster)) < upto:
            source = self.find_gap_source(self._store.outbox, after, upto)
            if applied_index(database, cluster) != after:  # another controller is writing to the shared database
                continue
            if isinstance(source, EventBatch):
                self._store.write_batches([source])
                continue
            if isinstance(source, gaps.DeliveredRange) and backend.has_replicas:
                if not self._copy(database, source.member, COPY_PARTIAL, after, source.upto):
                    raise AccountingUnavailableError(f"copying the accounting history from {source.member} failed")
            elif not self._has_current_state(upto):
                raise AccountingUnavailableError(
                    "the accounting history has a gap, and waits for a leader to resynchronize it"
                )
            else:
                # A shared database that lacks delivered records has been replaced or restored.
                log.warning("accounting history has a gap that no controller can fill", after=after, upto=source.upto)
                resynchronize(database)
            self._store.write_batches([EventBatch(cluster, after, source.upto)])

    def _has_current_state(self, min_index: int) -> bool:
        """Return whether the cluster state is fresh enough to rebuild lost accounting records from.

        A follower must have applied the Raft log up to `min_index`. A stale state would end running jobs.
        """
        env, backend = self._env, self._backend
        if env.peers is None or backend.is_leader:
            return True
        return backend.has_replicas and env.listener.is_open and env.published.cluster_index >= min_index

    def find_gap_source(
        self, outbox: Outbox, after: int, upto: int
    ) -> EventBatch | gaps.DeliveredRange | gaps.LostRange:
        """Ask the controllers for the first accounting events that `outbox` lacks in `(after, upto]`.

        The bounds are Raft indexes. Return the events, the range that a controller has already delivered, or the range
        that is lost. Raises `AccountingUnavailableError` if the source cannot be determined yet.
        """
        members = self._peer_names()
        inventories = {self._backend.config.member_name: self._local_inventory(outbox, after, upto)}
        for member in members:
            if any(inventory.queued and inventory.queued.after <= after for inventory in inventories.values()):
                break
            with contextlib.suppress(PeerError):  # the decision names members that did not answer
                inventories[member] = self._fetch_inventory(member, outbox.name, after, upto)
        return gaps.choose_gap_source(after, upto, members, inventories)

    def has_complete_copy(self, member: str) -> bool:
        """Return whether the controller `member` has an up-to-date accounting history ready to be copied."""
        from flurm.accounting.history.pages import PageCursor

        try:
            return bool(self._call(member, COPY, (0, PageCursor()), INVENTORY_TIMEOUT_S))
        except PeerError:
            return False

    def _call(self, member: str, kind: str, request: object, timeout_s: float) -> bytes:
        """Send `request` as msgpack to the controller `member`, and return the raw reply. Raises PeerError."""
        assert self._env.peers is not None
        return self._env.peers.call(member, kind, msgspec.msgpack.encode(request), timeout_s)

    def _fetch_inventory(self, member: str, queue: str, after: int, upto: int) -> gaps.GapInventory:
        """Ask a controller which accounting events of the Raft entries `(after, upto]` it can supply.

        `queue` names the event queue that lacks them.
        """
        reply = self._call(member, INVENTORY, (queue, after, upto), INVENTORY_TIMEOUT_S)
        delivered_index, batch, is_final = msgspec.msgpack.decode(reply, type=tuple[int, bytes | None, bool])
        return gaps.GapInventory(delivered_index, EventBatch.decode(batch) if batch else None, is_final)

    def _copy(self, database: Database, member: str, kind: str, after: int, upto: int) -> bool:
        """Copy the accounting rows that changed after Raft index `after` from the controller `member`.

        `kind` is the peer call, COPY or COPY_PARTIAL. Return False if the member cannot supply all rows up to index
        `upto`.
        """
        from flurm.accounting.history.pages import Page, PageCursor, initial_cursor, load_page

        cursor: PageCursor | None = initial_cursor(database, after, int(time.time()))
        while cursor is not None:
            try:
                reply = self._call(member, kind, (upto, cursor), COPY_TIMEOUT_S)
            except PeerError as error:
                log.debug("cannot copy accounting history", controller=member, reason=str(error))
                return False
            if not reply:
                return False
            page, cursor = msgspec.msgpack.decode(reply, type=tuple[Page, PageCursor | None])
            load_page(database, page)
        log.info("accounting history copied from another controller", controller=member, after=after)
        return True

    def serve_copy(self, payload: bytes) -> bytes:
        """Send another controller a page of accounting rows, or nothing if this store has a gap too."""
        from flurm.accounting.history.pages import PageCursor, read_page

        upto, cursor = msgspec.msgpack.decode(payload, type=tuple[int, PageCursor])
        if self._env.published.cluster_index < upto:
            raise AccountingUnavailableError("this controller has not applied the required Raft log entries yet")
        if self._store.has_gap:
            return b""
        if fault := self._store.fault:
            raise AccountingUnavailableError(fault)
        return msgspec.msgpack.encode(read_page(self._store.flushed_database(), cursor))

    def serve_partial_copy(self, payload: bytes) -> bytes:
        """Send another controller a page of accounting rows, without writing queued events first.

        This works while the store is full or waits at a later gap. The reply is empty if the store has not reached the
        requested Raft index.
        """
        from flurm.accounting.history.pages import PageCursor, read_page

        upto, cursor = msgspec.msgpack.decode(payload, type=tuple[int, PageCursor])
        database = self._store.database()
        return msgspec.msgpack.encode(read_page(database, cursor)) if self._store.position() >= upto else b""

    def serve_inventory(self, payload: bytes) -> bytes:
        """Tell another controller which part of a gap in its accounting events this one can supply."""
        queue, after, upto = msgspec.msgpack.decode(payload, type=tuple[str, int, int])
        outbox = next((candidate for candidate in self._backend.outboxes if candidate.name == queue), None)
        inventory = self._local_inventory(outbox, after, upto) if outbox else gaps.GapInventory()
        batch = inventory.queued.encode(MAX_BATCH_BYTES) if inventory.queued else None
        return msgspec.msgpack.encode((inventory.delivered_index, batch, inventory.is_final))

    def _local_inventory(self, outbox: Outbox, after: int, upto: int) -> gaps.GapInventory:
        """Return which accounting events of the Raft entries `(after, upto]` are queued or delivered here."""
        applied = self._env.published.cluster_index
        outbox.advance_to(applied)
        # Records move from the queue to their destination, so reading in that order cannot miss any.
        queued = outbox.first_within(after, upto)
        if queued and queued.after <= after:
            return gaps.GapInventory(queued=queued)
        if not (self._backend.has_replicas and outbox is self._store.outbox):
            return gaps.GapInventory(outbox.delivered_index, queued, applied >= upto)
        try:
            return gaps.GapInventory(self._store.position(), queued, applied >= upto)
        except AccountingUnavailableError:
            return gaps.GapInventory(queued=queued, is_final=False)
