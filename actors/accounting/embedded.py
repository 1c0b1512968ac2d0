"""The controllers keep their cluster's accounts: the registry in the replicated state, the history each for itself.

A controller that goes on from another's snapshot has missed a part of the log. It copies the rows that were written
meanwhile from one that has them; what it has to report since then waits, and is taken on top of these.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
import structlog

from actors.net import proposals
from actors.net.peers import Answer, PeerError
from flurm.accounting import chronicle, reports
from flurm.accounting.books import Books
from flurm.accounting.errors import Away
from flurm.accounting.keeper import Keeper
from flurm.config import Config
from flurm.core import commands
from flurm.core.effects import Done
from flurm.core.records.case import lowered
from flurm.core.records.registry import Registry, Row
from flurm.otp import SystemPort
from flurm.threads import helper
from protocol.auth import CredentialError
from protocol.errors import DecodeError
from protocol.frame import decode_frame

if TYPE_CHECKING:
    from flurm.accounting.history.database import Database

__all__ = ["CALLS", "UNSENT", "Embedded"]

COPY, SPEND, UNSENT = CALLS = "history", "opening", "unsent"
"""The kinds of its calls on the peers' wire."""
TRY_S, COPY_S, POLL_S = 3.0, 60.0, 0.01

log = structlog.get_logger(__name__)


class Embedded(Keeper):
    """Belongs to the application, and outlives every process."""

    _restored_s: int | None = None
    """Where it has started out of a backup: the last second before, in which nothing new can have begun."""

    def __init__(self, system: SystemPort[Any]) -> None:
        self._system, self._env = system, system.env
        self.own_cluster = lowered(self.config.cluster_name)
        super().__init__(Books(Path(self.config.state_dir), self.config.accounting_url, self.own_cluster))
        self.books.bring, self.books.check = self._bring, self._end_undone_runs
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
            helper("spends a credential", partial(tell, member)).start()

    def _spend(self, opening: bytes) -> bytes:
        with contextlib.suppress(CredentialError, DecodeError):
            self._env.authority.identify(decode_frame(opening), time.time(), "")
        return b""

    def go_on(self) -> bool:
        if self.leads or (self.has_copies and self._env.listener.is_open):  # then it has the cluster's present state
            self.books.settle_restore(self._take_census)
        return super().go_on()

    def _end_undone_runs(self) -> None:
        """Jobs that waited in the backup may start sooner than the census is taken, and would overwrite their runs."""
        if (at_s := self._restored_s) is None or not (self.books.is_restored and self.leads):
            return
        from flurm.accounting.history.taking import end_runs

        jobs = self._env.published.cluster.jobs.values()
        waited = {(job.id, job.entered_s) for job in jobs if job.is_pending or job.start_s > at_s}
        end_runs(self.books.database(), self.own_cluster, waited, at_s)

    def _bring(self, database: Database, after: int, upto: int) -> None:
        silent = []
        for member in self._others() if self.has_copies else ():
            try:
                if self._copy(database, member, after, upto):
                    log.info("history copied", controller=member, after=after)
                    return
            except PeerError:
                silent.append(member)
        if silent:
            raise Away(f"a part of it is still to be copied from {' or '.join(silent)}")
        if self._others() and not self.has_copies and not self.leads:
            raise Away("the other controllers have yet to write what this one has missed")
        log.warning("nobody has a part of the log: the history goes on with the jobs that there are", after=after)
        self._take_census(database)

    def _take_census(self, database: Database) -> None:
        from flurm.accounting.history.taking import take_census

        self._end_undone_runs()
        cluster, now_s = self._env.published.cluster, int(time.time())
        told = [
            *chronicle.census(cluster, now_s),
            *chronicle.texts_of(cluster, cluster.jobs, self._env.store.blobs.get),
        ]
        take_census(database, self.own_cluster, told, list(cluster.jobs), now_s)

    def _copy(self, database: Database, member: str, after: int, upto: int) -> bool:
        """False where that member misses something itself. Raises PeerError."""
        from flurm.accounting.history.pages import Bookmark, Page, behind, load

        mark: Bookmark | None = behind(database, after, int(time.time()))
        while mark is not None:
            if not (answer := self._env.peers.call(member, COPY, msgspec.msgpack.encode((upto, mark)), COPY_S)):
                return False
            page, mark = msgspec.msgpack.decode(answer, type=tuple[Page, Bookmark | None])
            load(database, page)
        return True

    def _page(self, payload: bytes) -> bytes:
        from flurm.accounting.history.pages import Bookmark, following

        upto, mark = msgspec.msgpack.decode(payload, type=tuple[int, Bookmark])
        if self._env.published.cluster_index < upto:
            raise Away("this controller is behind")
        return b"" if self.books.has_gap else msgspec.msgpack.encode(following(self.books.current(), mark))

    def _unsent(self, payload: bytes) -> bytes:
        raise Away("this controller reports to no daemon")

    def serve(self, kind: str, payload: bytes, answer: Answer) -> None:
        """Another controller asks; it is answered from a thread that may wait."""

        served = {COPY: self._page, SPEND: self._spend, UNSENT: self._unsent}

        def work() -> None:
            try:
                answer(served[kind](payload))
            except (Away, OSError, msgspec.DecodeError) as error:
                answer.fail(str(error))

        helper("keeps accounts for another controller", work).start()
