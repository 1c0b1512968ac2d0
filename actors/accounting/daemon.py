"""flurmdbd keeps the accounts of any clusters: registry and history in one database, which a second flurmdbd may share.

What a controller reports is in a file before it is confirmed, so the database may be away for any time. One that is
restored meanwhile counts as away until the daemon is restarted: nobody else knows when the restore is complete, and
controllers that were told of half a registry would turn their users away.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Any

import structlog

from actors.accounting.herald import PUSH_S, Herald
from flurm.accounting.books import Books
from flurm.accounting.desk import Desk
from flurm.accounting.errors import Away
from flurm.accounting.history import kept_registry
from flurm.accounting.importing.source import NOT_IMPORTED, is_waiting_for_import
from flurm.accounting.keeper import Keeper
from flurm.accounting.reports import Report
from flurm.config import Config, ConfigError
from flurm.config.reconfigure import in_force
from flurm.core.records.registry import FIRST, Registry, Row, Site, with_site
from flurm.net import rpc
from flurm.net.persistent import TurnedDown
from flurm.storage.errors import StorageError
from protocol.auth import FrameSigner
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError

__all__ = ["Daemon"]

HANDING_OVER_S = 1.5
"""How long a controller may stay connected when the next one has taken over."""

log = structlog.get_logger(__name__)


class Daemon(Keeper):
    """`stopping` is set when it is to end."""

    def __init__(self, config: Config, read_config: Callable[[], Config], signer: FrameSigner) -> None:
        super().__init__(Books(Path(config.state_dir), config.accounting_url))
        self._config, self._read_config, self._signer = config, read_config, signer
        self._registry: Registry | None = None
        self._controllers: dict[str, tuple[Site, Desk]] = {}
        self._heralds: dict[str, Herald] = {}
        self._changing = threading.RLock()
        self._went_back = False
        self.books.check = self._newest
        self.stopping = threading.Event()

    @property
    def config(self) -> Config:
        return self._config

    def registry(self) -> Registry:
        return self._registry or self._refreshed()

    def go_on(self) -> bool:
        self._refreshed()
        self._note_who_is_away()
        return super().go_on()

    def _note_who_is_away(self) -> None:
        """Or is back without registering, as slurmctld comes. One that has hung up and still answers stays named
        until its successor registers: so does a controller of FLURM that no longer leads."""
        for site, desk in self._controllers.copy().values():
            is_away = desk.is_over and not self.stopping.is_set() and not self._answers(site)
            with self._changing:
                if self._controllers.get(site.name) == (site, desk) and self._is_noted(site, is_away) and is_away:
                    del self._controllers[site.name]

    def _is_noted(self, site: Site, is_away: bool) -> bool:
        registry = self.registry()
        known = registry.sites.get(site.name, site)
        if known.is_away == is_away or (known.host, known.port) != (site.host, site.port):
            return True
        return self.commit(registry.version, [known.with_(is_away=is_away)], ())

    def _answers(self, site: Site) -> bool:
        address, ping = (site.host, site.port), MessageType.REQUEST_PING
        try:
            rpc.call(address, ping, None, version=site.version, signer=self._signer, timeout_s=PUSH_S)
        except (rpc.Unreachable, ProtocolError):
            return False
        return True

    def _newest(self) -> Registry:
        """Raises Away also where the database is not the one whose registry this daemon has."""
        database, known = self.books.database(), self._registry or FIRST
        if self._registry is None and is_waiting_for_import(database):
            raise Away(NOT_IMPORTED)
        try:
            if self._went_back:
                kept_registry.check_continues(database, known)
                self._went_back = False
            return kept_registry.newest(database, known)
        except kept_registry.WentBack:
            self._went_back = True
            raise

    def _refreshed(self) -> Registry:
        """As the database has it now. Controllers hear what is new; that of a removed cluster is hung up on."""
        with self._changing:
            newest = self._registry = self._newest()
            for site in newest.sites.values():
                if site.deleted and (connected := self._controllers.pop(site.name, None)):
                    connected[1].is_over = True
                elif site.port and not site.deleted:
                    self._heralds.setdefault(site.name, Herald(site.name, newest, self._signer)).tell(newest)
            return newest

    def check_can_commit(self) -> None:
        self._newest()
        kept_registry.try_writing(self.books.current())

    def commit(self, based_on: int, rows: Sequence[Row], told: Sequence[Report]) -> bool:
        self._newest()
        is_taken = kept_registry.change(self.books.current(), based_on, rows, told)
        self._refreshed()
        return is_taken

    def await_controllers(self) -> None:
        until_s = time.monotonic() + PUSH_S
        for herald in self._heralds.copy().values():
            herald.wait(until_s)

    def has_visitors(self) -> bool:
        """Whether somebody is connected who is no controller, and so will soon hang up."""
        controllers = [desk for _, desk in self._controllers.copy().values()]
        return any(desk not in controllers for desk in self.clients.copy())

    def register(self, site: Site, desk: Any) -> Site:
        if (rival := self._rival_of(site)) is not None:
            desk.is_over = True
            log.error(
                text := f"Cluster {site.name} already has another controller registered at {rival.host}:{rival.port}"
            )
            raise TurnedDown(Errno.ESLURM_INVALID_CLUSTER_NAME, text)
        self._controllers.pop(site.name, None)
        try:
            site = self._entered(site)
        except Away:
            if not self.registry().has(site):
                raise
            site = site.with_(id=site.id or self.registry().sites[site.name].id)
        self._controllers[site.name], desk.is_controller = (site, desk), True
        if herald := self._heralds.get(site.name):
            herald.is_back()
        return site

    def _rival_of(self, site: Site) -> Site | None:
        other, desk = self._controllers.get(site.name, (site, None))
        if desk is None or desk.is_over or (other.host, other.port) == (site.host, site.port):
            return None
        return other if self._answers(other) and not _hangs_up_soon(desk) else None

    def _entered(self, site: Site) -> Site:
        while True:
            before = self.registry()
            after, taken = with_site(before, site.name), {each.id for each in before.sites.values()}
            known = after.sites[site.name]
            number = site.id or known.id or next(each for each in count(2) if each not in taken)
            known = known.with_(
                id=number, host=site.host, port=site.port, version=site.version, flags=site.flags, is_away=False
            )
            rows = list(after.with_rows([known]).rows_since(before))
            if not rows or self.commit(before.version, rows, ()):
                return known

    def report(self, cluster: str, told: Sequence[Report], desk: Any) -> None:
        site, (_, other) = self.registry().sites.get(cluster), self._controllers.get(cluster, (None, None))
        if site is not None and site.host == desk.peer and (other is None or other.is_over) and not desk.is_over:
            self._controllers[cluster], desk.is_controller = (site, desk), True
        try:
            if told:
                self.books.outbox.keep(cluster, int(time.time()), told)
        except StorageError as error:
            raise Away(str(error)) from error

    def reconfigure(self) -> None:
        try:
            read = self._read_config()
        except ConfigError as error:
            log.error("flurmdbd cannot reload its configuration; keeping the previous one", reason=str(error))
            raise TurnedDown(Errno.SLURM_ERROR, str(error)) from error
        self._config = in_force(self._config, read)
        for warning in read.warnings:
            log.warning(warning)
        if read.accounting_url != self.books.url:
            log.warning("restart flurmdbd to apply the changed database, user or password")

    def shut_down(self) -> None:
        self.stopping.set()


def _hangs_up_soon(desk: Desk) -> bool:
    until_s = time.monotonic() + HANDING_OVER_S
    while not desk.is_over and time.monotonic() < until_s:
        time.sleep(HANDING_OVER_S / 50)
    return desk.is_over
