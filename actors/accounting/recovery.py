"""Fetches missing accounting history from other controllers, and answers their requests for it.

`flurm.accounting.gaps` decides which source to use. All functions here block, and run in helper threads.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import msgspec
import structlog

from actors.net.peers import PeerError, PeerRefused
from flurm.accounting import gaps, reports
from flurm.accounting.errors import Away
from flurm.accounting.keeper import Keeper
from flurm.accounting.outbox import Outbox, Stretch

if TYPE_CHECKING:
    from flurm.accounting.history.database import Database

__all__ = ["CALLS", "UNSENT", "Recovery"]

CALLS = COPY, COPY_PARTIAL, INVENTORY, UNSENT = "history", "partial history", "history inventory", "unsent"
"""Releases of machine version 2 know only COPY and UNSENT."""
INVENTORY_TIMEOUT_S, COPY_TIMEOUT_S = 10.0, 60.0
MAX_BATCH_BYTES = 4 << 20

log = structlog.get_logger(__name__)


class Recovery:
    """Both ends of the peer calls that fill gaps in the history. `others` returns the other members' names."""

    def __init__(self, keeper: Keeper, env: Any, others: Callable[[], Sequence[str]]) -> None:
        self._keeper, self._books, self._env, self._others = keeper, keeper.books, env, others

    def fill_gap(self, database: Database, after: int, upto: int, resynchronize: Callable[[Database], None]) -> None:
        """Write the history of the log entries `(after, upto]`. `resynchronize` substitutes for lost ones.

        Raises Away if the gap cannot be filled yet.
        """
        from flurm.accounting.history.taking import position_of

        keeper, cluster = self._keeper, self._keeper.own_cluster
        if keeper.has_copies and any(self._copy(database, each, COPY, after, upto) for each in self._others()):
            return
        while (after := position_of(database, cluster)) < upto:
            step = self.next_step(self._books.outbox, after, upto)
            if position_of(database, cluster) != after:  # another controller is writing to the shared database
                continue
            if isinstance(step, Stretch):
                self._books.write_batches([step])
                continue
            if isinstance(step, gaps.Delivered) and keeper.has_copies:
                if not self._copy(database, step.member, COPY_PARTIAL, after, step.upto):
                    raise Away(f"copying the accounting history from {step.member} failed")
            elif not self._has_current_state(upto):
                raise Away("the accounting history has a gap, and waits for a leader to resynchronize it")
            else:
                # A shared database that lacks delivered records has been replaced or restored.
                log.warning("accounting history has a gap that no controller can fill", after=after, upto=step.upto)
                resynchronize(database)
            self._books.write_batches([Stretch(cluster, after, step.upto)])

    def _has_current_state(self, min_index: int) -> bool:
        """Resynchronizing from a stale state would end jobs that still run."""
        env, keeper = self._env, self._keeper
        if env.peers is None or keeper.leads:
            return True
        return keeper.has_copies and env.listener.is_open and env.published.cluster_index >= min_index

    def next_step(self, outbox: Outbox, after: int, upto: int) -> Stretch | gaps.Delivered | gaps.Lost:
        """Ask the members for the first part of a gap in `outbox`, until one can supply it. Raises Away."""
        members = self._others()
        found = {self._keeper.config.member_name: self._inventory(outbox, after, upto)}
        for member in members:
            if any(each.queued and each.queued.after <= after for each in found.values()):
                break
            with contextlib.suppress(PeerError):  # the decision names members that did not answer
                found[member] = self._ask_inventory(member, outbox.name, after, upto)
        return gaps.next_step(after, upto, members, found)

    def has_complete_copy(self, member: str) -> bool:
        """Return whether a member has an up-to-date store that it is ready to copy."""
        from flurm.accounting.history.pages import Bookmark

        try:
            return bool(self._call(member, COPY, (0, Bookmark()), INVENTORY_TIMEOUT_S))
        except PeerError:
            return False

    def _call(self, member: str, kind: str, request: object, timeout_s: float) -> bytes:
        return self._env.peers.call(member, kind, msgspec.msgpack.encode(request), timeout_s)

    def _ask_inventory(self, member: str, queue: str, after: int, upto: int) -> gaps.Inventory:
        try:
            reply = self._call(member, INVENTORY, (queue, after, upto), INVENTORY_TIMEOUT_S)
        except PeerRefused:
            if queue == self._books.outbox.name:
                raise
            return self._ask_older_release(member, after, upto)
        delivered_index, batch, is_final = msgspec.msgpack.decode(reply, type=tuple[int, bytes | None, bool])
        return gaps.Inventory(delivered_index, Stretch.decode(batch) if batch else None, is_final)

    def _ask_older_release(self, member: str, after: int, upto: int) -> gaps.Inventory:
        reply = self._call(member, UNSENT, (after, upto), INVENTORY_TIMEOUT_S)
        if not (entries := msgspec.msgpack.decode(reply, type=list[tuple[int, bytes]])):
            return gaps.Inventory()
        batch = Stretch(self._keeper.own_cluster, entries[0][0] - 1, entries[-1][0])
        batch.entries = [(index, 0, reports.decode(records)) for index, records in entries]
        return gaps.Inventory(queued=batch)

    def _copy(self, database: Database, member: str, kind: str, after: int, upto: int) -> bool:
        """Copy the rows that changed after an index. Return False if the member cannot supply all of them."""
        from flurm.accounting.history.pages import Bookmark, Page, behind, load

        mark: Bookmark | None = behind(database, after, int(time.time()))
        while mark is not None:
            try:
                reply = self._call(member, kind, (upto, mark), COPY_TIMEOUT_S)
            except PeerError as error:
                log.debug("cannot copy accounting history", controller=member, reason=str(error))
                return False
            if not reply:
                return False
            page, mark = msgspec.msgpack.decode(reply, type=tuple[Page, Bookmark | None])
            load(database, page)
        log.info("accounting history copied from another controller", controller=member, after=after)
        return True

    def serve_copy(self, payload: bytes) -> bytes:
        """Answer COPY with a page of rows, or with nothing if this store has a gap too."""
        from flurm.accounting.history.pages import Bookmark, following

        upto, mark = msgspec.msgpack.decode(payload, type=tuple[int, Bookmark])
        if self._env.published.cluster_index < upto:
            raise Away("this controller has not applied the required Raft log entries yet")
        if self._books.has_gap:
            return b""
        if fault := self._books.fault:
            raise Away(fault)
        return msgspec.msgpack.encode(following(self._books.current(), mark))

    def serve_partial_copy(self, payload: bytes) -> bytes:
        """Answer COPY_PARTIAL from the store as it is, which works while it is full or waits at a later gap."""
        from flurm.accounting.history.pages import Bookmark, following

        upto, mark = msgspec.msgpack.decode(payload, type=tuple[int, Bookmark])
        database = self._books.database()
        return msgspec.msgpack.encode(following(database, mark)) if self._books.position() >= upto else b""

    def serve_inventory(self, payload: bytes) -> bytes:
        """Answer INVENTORY."""
        queue, after, upto = msgspec.msgpack.decode(payload, type=tuple[str, int, int])
        outbox = next((each for each in self._keeper.outboxes if each.name == queue), None)
        found = self._inventory(outbox, after, upto) if outbox else gaps.Inventory()
        batch = found.queued.encode(MAX_BATCH_BYTES) if found.queued else None
        return msgspec.msgpack.encode((found.delivered_index, batch, found.is_final))

    def _inventory(self, outbox: Outbox, after: int, upto: int) -> gaps.Inventory:
        applied = self._env.published.cluster_index
        outbox.add(applied, 0, ())  # the last entries may not have been commands
        # Records move from the queue to their destination, so reading in that order cannot miss any.
        queued = outbox.first_within(after, upto)
        if queued and queued.after <= after:
            return gaps.Inventory(queued=queued)
        if not (self._keeper.has_copies and outbox is self._books.outbox):
            return gaps.Inventory(outbox.delivered_index, queued, applied >= upto)
        try:
            return gaps.Inventory(self._books.position(), queued, applied >= upto)
        except Away:
            return gaps.Inventory(queued=queued, is_final=False)
