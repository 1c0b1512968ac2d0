"""The controllers keep their cluster's accounts: the registry in the replicated state, the history each for itself.

`recovery` fills gaps in the history from other controllers, and `query_failover` has them answer queries while the
local store cannot.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence
from concurrent.futures import Future, wait
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
import structlog

from actors.accounting import query_failover, recovery
from actors.net import proposals
from actors.net.peers import Answer, PeerError
from flurm.accounting import chronicle, reports
from flurm.accounting.books import Books
from flurm.accounting.errors import Away
from flurm.accounting.keeper import Keeper
from flurm.accounting.registry.draft import Draft
from flurm.config import Config
from flurm.core import commands
from flurm.core.effects import Done
from flurm.core.records.case import lowered
from flurm.core.records.registry import Registry, Row
from flurm.os_errors import in_words
from flurm.otp import SystemPort
from flurm.threads import begun, helper
from protocol.auth import CredentialError
from protocol.errors import DecodeError
from protocol.frame import decode_frame

if TYPE_CHECKING:
    from flurm.accounting.history.database import Database

__all__ = ["CALLS", "Embedded"]

SPEND = "opening"
CALLS = (SPEND, *recovery.CALLS, *query_failover.CALLS)
"""The kinds of its calls on the peers' wire."""
TRY_S, POLL_S = 3.0, 0.01
MAINTENANCE_WAIT_S = 1.0

log = structlog.get_logger(__name__)


class Embedded(Keeper):
    """Belongs to the application, and outlives every process."""

    _restored_s: int | None = None
    """Where it has started out of a backup: the last second before, in which nothing new can have begun."""

    def __init__(self, system: SystemPort[Any]) -> None:
        self._system, self._env = system, system.env
        self.own_cluster = lowered(self.config.cluster_name)
        super().__init__(Books(Path(self.config.state_dir), self.config.accounting_url, self.own_cluster))
        self._recovery = recovery.Recovery(self, self._env, self._others)
        self._failover = query_failover.QueryFailover(self, self._env, self._others)
        self._maintenance: Future[bool] | None = None
        self.books.bring, self.books.check = self._bring, self._before_write
        if self.books.is_restored and self._env.store.snapshot is not None:
            self._restored_s = int(time.time()) - 1
        if self._lacks_a_log():
            self.books.expect_another_log()

    def _lacks_a_log(self) -> bool:
        """The one that it will get from the others may be of a restored backup."""
        return bool(self._env.peers) and self._env.store.snapshot is None and not self._env.store.segments.last_index

    @property
    def config(self) -> Config:
        return self._env.config

    @property
    def leads(self) -> bool:
        return self._env.published.in_charge

    @property
    def has_copies(self) -> bool:
        return bool(self._others()) and (self.books.url or "sqlite").startswith("sqlite")

    def registry(self) -> Registry:
        return self._env.published.cluster.registry

    def commit(self, based_on: int, rows: Sequence[Row], told: Sequence[reports.Report]) -> bool:
        change = commands.ChangeRegistry(based_on, tuple(rows), reports.encode(told), now_s=int(time.time()))
        is_taken, deadline_s = self._propose(change), time.monotonic() + TRY_S
        while self.registry().version == based_on and time.monotonic() < deadline_s:
            time.sleep(POLL_S)
        return is_taken

    def _propose(self, command: commands.AnyCommand) -> bool:
        """To whoever leads, also to the next one; whether it was carried out."""
        try:
            return proposals.propose(self._system, command, lambda: self.books.is_closed) == Done()
        except proposals.Unconfirmed as error:
            raise Away(str(error)) from None

    def _askers(self) -> list[int]:
        return list(self._env.counters.by_user)

    def _others(self) -> list[str]:
        return sorted(self._env.published.members.members - {self.config.member_name}) if self._env.peers else []

    def has_let_in(self, opening: bytes) -> None:
        """Its credential covers none of the requests that follow, so it is spent on the other controllers too."""

        def tell(member: str) -> None:
            with contextlib.suppress(PeerError):
                self._env.peers.call(member, SPEND, opening, TRY_S)

        for member in self._others():
            helper("reports a used credential to another controller to prevent replay", partial(tell, member)).start()

    def _spend(self, opening: bytes) -> bytes:
        with contextlib.suppress(CredentialError, DecodeError):
            self._env.authority.identify(decode_frame(opening), time.time(), "")
        return b""

    def go_on(self) -> bool:
        self._failover.expire_results()
        if self.leads or (self.has_copies and self._env.listener.is_open):  # then it has the cluster's present state
            self.books.settle_restore(self._take_census)
        return super().go_on()

    def _maintain_store(self) -> bool:
        """Maintain the store in a helper thread, so that a frozen store is reported and delays no other work."""
        maintain = super()._maintain_store

        def work() -> bool:
            with self._env.failures.watching(
                "accounting history", "the accounting database", lambda: self.books.long_work
            ):
                return maintain()

        running = self._maintenance = self._maintenance or begun("writes the accounting history", work)
        if wait([running], MAINTENANCE_WAIT_S).done:
            self._maintenance = None
            return running.result()
        if (fault := self.books.fault) and fault != self.books.long_work:
            raise Away(fault)
        return True

    def query(self, name: str, argument: Any, draft: Draft) -> Any:
        run = self._failover.query if self._others() else self.query_locally
        return run(name, argument, draft)

    def repair_history(self) -> None:
        """Start replacing the local SQLite store with a copy of another controller's. Raises Away or StorageError."""
        if not self.has_copies:
            raise Away("no other controller keeps a copy of this accounting history; restore it from a backup")
        if not any(map(self._recovery.has_complete_copy, self._others())):
            raise Away("no other controller with a healthy accounting history is reachable; nothing was changed")
        self.books.request_rebuild()

    def _before_write(self) -> None:
        if not self.has_copies:  # a store of its own is rebuilt after the repair, but a shared database is not
            self._check_not_diverged()
        self._end_undone_runs()

    def _check_not_diverged(self) -> None:
        if self._env.published.is_diverged:
            raise Away("this controller's state has diverged, so its accounting records cannot be trusted")

    def _end_undone_runs(self) -> None:
        """Jobs that waited in the backup may start sooner than the census is taken, and would overwrite their runs."""
        if (at_s := self._restored_s) is None or not (self.books.is_restored and self.leads):
            return
        from flurm.accounting.history.taking import end_runs

        jobs = self._env.published.cluster.jobs.values()
        waited = {(job.id, job.entered_s) for job in jobs if job.is_pending or job.start_s > at_s}
        end_runs(self.books.database(), self.own_cluster, waited, at_s)

    def _bring(self, database: Database, after: int, upto: int) -> None:
        self._recovery.fill_gap(database, after, upto, self._take_census)

    def _take_census(self, database: Database) -> None:
        from flurm.accounting.history.taking import take_census

        self._end_undone_runs()
        cluster, now_s = self._env.published.cluster, int(time.time())
        told = [
            *chronicle.census(cluster, now_s),
            *chronicle.texts_of(cluster, cluster.jobs, self._env.store.blobs.get),
        ]
        take_census(database, self.own_cluster, told, list(cluster.jobs), now_s)

    def _unsent(self, payload: bytes) -> bytes:
        raise Away("this controller does not use an external accounting daemon")

    def serve(self, kind: str, payload: bytes, answer: Answer) -> None:
        """Another controller asks; it is answered from a thread that may wait."""

        served = {
            SPEND: self._spend,
            recovery.COPY: self._recovery.serve_copy,
            recovery.COPY_PARTIAL: self._recovery.serve_partial_copy,
            recovery.INVENTORY: self._recovery.serve_inventory,
            recovery.UNSENT: self._unsent,
            query_failover.START: self._failover.serve_start,
            query_failover.FETCH: self._failover.serve_fetch,
        }

        def work() -> None:
            try:
                if kind != SPEND:
                    self._check_not_diverged()
                answer(served[kind](payload))
            except (Away, OSError, msgspec.DecodeError) as error:
                answer.fail(str(error))
            except Exception as error:
                log.exception("unexpected error in an accounting call from another controller", kind=kind)
                answer.fail(in_words(error))

        helper("handles an accounting request from another controller", work).start()
